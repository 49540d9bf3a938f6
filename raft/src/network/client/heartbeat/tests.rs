//! Tests of heartbeats against a scripted peer. The cluster tests cover the real one.
#![expect(
    clippy::disallowed_methods,
    reason = "the scripted peer rejects the RPCs that no test uses"
)]

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{
    ids::ServerId,
    raft::v1::{append_response::Result as AppendOutcome, peer_server},
};
use openraft::{RaftNetworkFactory, RaftNetworkV2, network::RPCOption, raft::AppendError};
use tokio::{net::TcpListener, sync::watch};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Endpoint, Server},
};

use super::*;
use crate::{
    PeerDialer,
    network::known_members::KnownMembers,
    network::{DialError, Peers},
    types::{Address, LogId, Member, Vote},
};

/// The scripted peer's reaction to one heartbeat.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    /// Acknowledges the heartbeat's log id.
    Respond,
    /// Never responds, and signals the test that the heartbeat has arrived.
    Withhold,
    /// Responds with a higher vote and ends the stream, as a real peer does.
    Depose,
    /// Responds and then ends the stream.
    End,
}

struct Script {
    behaviors: Vec<Behavior>,
    heartbeats: AtomicUsize,
    streams: AtomicUsize,
    withheld: watch::Sender<bool>,
}

/// A peer that follows a script.
#[derive(Clone)]
struct ScriptedPeer(Arc<Script>);

impl ScriptedPeer {
    fn streams(&self) -> usize {
        self.0.streams.load(Ordering::SeqCst)
    }

    fn next(&self) -> Behavior {
        let index = self.0.heartbeats.fetch_add(1, Ordering::SeqCst);
        self.0.behaviors.get(index).copied().unwrap_or(Behavior::Respond)
    }

    /// Starts the peer on a free port, and returns it with the leader's client for it.
    async fn serve(behaviors: &[Behavior], tasks: &Tasks) -> (Self, Peer) {
        let script = Script {
            behaviors: behaviors.to_vec(),
            heartbeats: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            withheld: watch::Sender::new(false),
        };
        let scripted = Self(Arc::new(script));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = Server::builder()
            .add_service(peer_server::PeerServer::new(scripted.clone()))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tasks.spawn("scripted-peer", OnExit::Log, async { serving.await.unwrap() });
        let dialer = PeerDialer::new(|member: &Member| {
            let endpoint = Endpoint::from_shared(format!("http://{}", member.peer));
            let dial_error = |error: tonic::transport::Error| DialError {
                peer: String::new(),
                problem: error.to_string(),
            };
            Ok(endpoint.map_err(dial_error)?.connect_lazy())
        });
        let known_members = KnownMembers::new(ServerId(1), "storage-id".to_owned());
        let mut peers =
            Peers::new(dialer, &"c1".into(), ServerId(1), Duration::from_secs(30), known_members)
                .unwrap();
        let address = Address { name: "server-2".to_owned(), peer: address, ..Address::default() };
        let peer = peers.new_heartbeat_client(2, &address).await;
        (scripted, peer)
    }
}

#[tonic::async_trait]
impl peer_server::Peer for ScriptedPeer {
    type AppendStream = BoxStream<'static, Result<v1::AppendResponse, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.0.streams.fetch_add(1, Ordering::SeqCst);
        let state = Some((self.clone(), request.into_inner()));
        let responses = stream::unfold(state, |state| async move {
            let (scripted, mut requests) = state?;
            let message = requests.message().await.ok()??;
            let behavior = scripted.next();
            if behavior == Behavior::Withhold {
                scripted.0.withheld.send_replace(true);
                std::future::pending::<()>().await;
            }
            let result = match behavior {
                Behavior::Depose => {
                    AppendOutcome::HigherVote(v1::Vote { term: 9, server_id: 3, committed: true })
                }
                _ => AppendOutcome::Matching(v1::Matching { log_id: message.previous }),
            };
            let continues = behavior == Behavior::Respond;
            Some((
                Ok(v1::AppendResponse { result: Some(result), disk_full: false }),
                continues.then_some((scripted, requests)),
            ))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn request_vote(
        &self,
        _: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteResponse>, Status> {
        Err(unscripted())
    }

    async fn install_snapshot(
        &self,
        _: Request<Streaming<v1::SnapshotPart>>,
    ) -> Result<Response<v1::SnapshotResponse>, Status> {
        Err(unscripted())
    }

    async fn transfer_leader(
        &self,
        _: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        Err(unscripted())
    }

    async fn read_index(
        &self,
        _: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexResponse>, Status> {
        Err(unscripted())
    }

    async fn snapshot_progress(
        &self,
        _: Request<v1::SnapshotHeader>,
    ) -> Result<Response<v1::SnapshotProgressResponse>, Status> {
        Err(unscripted())
    }

    async fn state_hashes(
        &self,
        _: Request<v1::StateHashesRequest>,
    ) -> Result<Response<v1::StateHashesResponse>, Status> {
        Err(unscripted())
    }

    async fn step_aside(
        &self,
        _: Request<v1::StepAsideRequest>,
    ) -> Result<Response<v1::StepAsideResponse>, Status> {
        Err(unscripted())
    }

    type FetchSnapshotStream = BoxStream<'static, Result<v1::SnapshotPart, Status>>;

    async fn fetch_snapshot(
        &self,
        _: Request<v1::FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        Err(unscripted())
    }

    async fn describe(
        &self,
        _: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        Err(unscripted())
    }
}

fn unscripted() -> Status {
    Status::unimplemented("not used in heartbeat tests")
}

/// Sends one heartbeat as openraft does: on its own stream, which is read to the end.
async fn send_heartbeat(peer: &mut Peer, index: u64) -> AppendResult {
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(4, 1),
        prev_log_id: Some(LogId::new_term_index(4, index)),
        leader_commit: None,
        entries: Vec::new(),
    };
    let mut responses =
        peer.stream_append(stream::iter([request]), RPCOption::new(Duration::from_secs(1))).await?;
    let response = responses.next().await.unwrap();
    assert!(responses.next().await.is_none(), "one response per heartbeat");
    response
}

fn matched(index: u64) -> Option<LogId> {
    Some(LogId::new_term_index(4, index))
}

#[tokio::test]
async fn all_heartbeats_share_one_stream() {
    let tasks = Tasks::new();
    let (scripted, mut peer) = ScriptedPeer::serve(&[], &tasks).await;
    for index in 1..=20 {
        assert_eq!(send_heartbeat(&mut peer, index).await.unwrap().unwrap(), matched(index));
    }
    assert_eq!(scripted.streams(), 1);
}

#[tokio::test]
async fn a_late_response_is_not_matched_to_a_later_heartbeat() {
    let tasks = Tasks::new();
    let (scripted, mut peer) =
        ScriptedPeer::serve(&[Behavior::Respond, Behavior::Withhold], &tasks).await;
    assert_eq!(send_heartbeat(&mut peer, 1).await.unwrap().unwrap(), matched(1));
    let mut withheld = scripted.0.withheld.subscribe();
    tokio::select! {
        biased;
        _ = send_heartbeat(&mut peer, 2) => panic!("the response is withheld"),
        // A timeout cancels a heartbeat in the same way, by dropping it.
        _ = withheld.wait_for(|withheld| *withheld) => {}
    }
    assert_eq!(send_heartbeat(&mut peer, 3).await.unwrap().unwrap(), matched(3));
    assert_eq!(scripted.streams(), 2);
}

#[tokio::test]
async fn a_heartbeat_without_a_response_fails_before_an_append_would() {
    let tasks = Tasks::new();
    let (_, mut peer) = ScriptedPeer::serve(&[Behavior::Withhold], &tasks).await;
    let limit = peer.peers.append_timeout / 2;
    let result = tokio::time::timeout(limit, send_heartbeat(&mut peer, 1)).await;
    assert!(result.expect("the heartbeat has its own timeout").is_err());
    assert_eq!(send_heartbeat(&mut peer, 2).await.unwrap().unwrap(), matched(2));
}

#[tokio::test]
async fn a_stream_that_the_peer_ended_is_opened_again() {
    let tasks = Tasks::new();
    let (scripted, mut peer) = ScriptedPeer::serve(&[Behavior::End], &tasks).await;
    assert_eq!(send_heartbeat(&mut peer, 1).await.unwrap().unwrap(), matched(1));
    // Whether or not the end of the stream has arrived, at most this heartbeat is lost, and it
    // fails immediately.
    if let Err(error) = send_heartbeat(&mut peer, 2).await {
        assert!(matches!(error, RPCError::Unreachable(_)), "{error}");
    }
    assert_eq!(send_heartbeat(&mut peer, 3).await.unwrap().unwrap(), matched(3));
    assert_eq!(scripted.streams(), 2);
}

#[tokio::test]
async fn a_higher_vote_ends_the_stream() {
    let tasks = Tasks::new();
    let (scripted, mut peer) = ScriptedPeer::serve(&[Behavior::Depose], &tasks).await;
    let deposed = send_heartbeat(&mut peer, 1).await.unwrap();
    assert!(
        matches!(deposed, Err(AppendError::HigherVote(vote)) if vote == Vote::new_committed(9, 3))
    );
    assert_eq!(send_heartbeat(&mut peer, 2).await.unwrap().unwrap(), matched(2));
    assert_eq!(scripted.streams(), 2);
}

#[tokio::test]
async fn a_peer_that_does_not_listen_is_unreachable() {
    let tasks = Tasks::new();
    let (_, peer) = ScriptedPeer::serve(&[], &tasks).await;
    let unused_address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let address = Address {
        name: "server-3".to_owned(),
        peer: unused_address.to_string(),
        ..Address::default()
    };
    let mut offline = peer.peers.clone().new_heartbeat_client(3, &address).await;
    assert!(matches!(send_heartbeat(&mut offline, 1).await, Err(RPCError::Unreachable(_))));
}
