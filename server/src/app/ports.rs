//! Serves the two gRPC ports, each with its services behind the authorization middleware.

use std::sync::Arc;

use boss_base::{
    tasks::{OnExit, Tasks},
    tls,
};
use boss_proto::ids::{ClusterId, ServerId};
use boss_raft::Handle;
use boss_server_access::{
    auth::{Principal, Role},
    error,
};
use boss_server_api::{
    AuthorizeLayer, Services,
    middleware::{CatchUp, CurrentIncarnation},
};
use boss_server_registry::writes;
use http::HeaderMap;
use tokio::{runtime, sync::mpsc};
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};
use tower::Layer;

use super::{
    http_apis::{self, ContentTypeRouter, Grpc},
    http1,
};
use crate::listeners::grpc_server;

/// Above this number of connections, new agent connections are served by a separate runtime.
/// Thousands of concurrent agents would otherwise delay Raft heartbeats and user requests by
/// seconds. Below it, switching threads for each request is not worth the cost.
const SHARED_RUNTIME_CONNECTIONS_MAX: usize = 256;

/// Checks whether another server may send requests to this one.
pub(super) fn check_peer(
    raft: &Handle,
    id: ServerId,
    headers: &HeaderMap,
) -> Result<(), error::Error> {
    // Check the incarnation first, because a mismatch also explains why the caller is not a member.
    writes::check_incarnation(raft, headers)?;
    if raft.is_removed(id) {
        return Err(error::Error::Forbidden(format!(
            "server {id} has been removed from the cluster"
        )));
    }
    let members = raft.members();
    // A newly started server knows no members yet. Its caller is then a server that it contacted,
    // or the leader.
    if !members.is_empty() && !members.iter().any(|member| member.id == id) {
        return Err(error::Error::Forbidden(format!("server {id} is not a member of the cluster")));
    }
    Ok(())
}

/// Returns a function that waits until this server has applied everything that is committed.
pub(super) fn catch_up(raft: &Handle) -> CatchUp {
    let raft = raft.clone();
    Arc::new(move || {
        let raft = raft.clone();
        Box::pin(async move { raft.linearizable_read().await.map(drop) })
    })
}

/// Returns a function that reads this server's incarnation and revision.
pub(super) fn current_incarnation(raft: &Handle) -> CurrentIncarnation {
    let raft = raft.clone();
    Arc::new(move || Some((raft.incarnation()?, raft.view().revision())))
}

/// Serves clients and nodes until the tasks are cancelled. Returns the compatibility APIs, which the
/// sandbox proxy shares, and a client of the API.
pub(super) fn serve_clients(
    tasks: &Tasks,
    listener: tls::Listener,
    authorize: AuthorizeLayer,
    services: &Services,
    agents_runtime: Option<runtime::Handle>,
) -> (boss_gateway::compat::Api, boss_client::Client) {
    let token = tasks.token();
    let placement = boss_server_placement::routes(services.reads.clone(), services.clock.clone());
    let grpc = authorize.layer(services.for_clients(placement, token.clone()));
    let http = http_apis::mount(Grpc::new(grpc.clone()), services, tasks);
    let shared = (http.compat.clone(), http.client.clone());
    let service = ContentTypeRouter { grpc, http: http.clone() };
    let agents = agents_runtime.map(|runtime| {
        // The listener's connection limit also limits this channel.
        let (agents, incoming) = mpsc::unbounded_channel::<std::io::Result<tls::TlsStream>>();
        let service = service.clone();
        let stopping = token.clone().cancelled_owned();
        let _entered = runtime.enter();
        tasks.spawn("api-for-agents", OnExit::StopProcess, async move {
            let incoming = UnboundedReceiverStream::new(incoming);
            let serving = grpc_server().serve_with_incoming_shutdown(service, incoming, stopping);
            if let Err(error) = serving.await {
                tracing::error!(%error, "serving the agents failed");
            }
        });
        agents
    });
    let owner = tasks.clone();
    let slots = listener.slots();
    let cluster_id = services.cluster_id.clone();
    let http2 = listener.accept(tasks).filter_map(move |accepted| match accepted {
        Ok(stream) if !stream.is_http2() => {
            owner.spawn("http1", OnExit::Log, http1::serve(stream, http.clone(), owner.token()));
            None
        }
        Ok(stream)
            if slots.counts().open > SHARED_RUNTIME_CONNECTIONS_MAX
                && is_agent(stream.peer(), &cluster_id) =>
        {
            match &agents {
                Some(agents) => agents.send(Ok(stream)).err().map(|unsent| unsent.0),
                None => Some(Ok(stream)),
            }
        }
        other => Some(other),
    });
    tasks.spawn("api", OnExit::StopProcess, async move {
        if let Err(error) = grpc_server()
            .serve_with_incoming_shutdown(service, http2, token.cancelled_owned())
            .await
        {
            tracing::error!(%error, "serving the API failed");
        }
    });
    shared
}

/// Returns whether the peer is an agent. Used only to choose a runtime, never for authorization.
fn is_agent(peer: &tls::PeerInfo, cluster_id: &ClusterId) -> bool {
    let principal = peer
        .certificate
        .as_ref()
        .and_then(|certificate| Principal::from_certificate(certificate, cluster_id).ok());
    principal.is_some_and(|principal| matches!(principal.role, Role::Node(_)))
}

/// Serves the other servers until the tasks are cancelled.
pub(super) fn serve_peers(
    tasks: &Tasks,
    listener: tls::Listener,
    authorize: AuthorizeLayer,
    services: &Services,
) {
    let token = tasks.token();
    let router = services.for_servers(grpc_server().layer(authorize));
    let incoming = listener.accept(tasks);
    tasks.spawn("peers", OnExit::StopProcess, async move {
        if let Err(error) =
            router.serve_with_incoming_shutdown(incoming, token.cancelled_owned()).await
        {
            tracing::error!(%error, "serving the other servers failed");
        }
    });
}
