//! Tests of both ends of a tunnel, over in-memory pipes.

use boss_base::tasks::{OnExit, Tasks};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    sync::{mpsc, oneshot},
};

use super::*;

struct Tunnel {
    tasks: Tasks,
    dialer: Dialer,
    incoming: mpsc::UnboundedReceiver<Incoming>,
}

/// A socket, and the result of its bridge.
type End = (DuplexStream, oneshot::Receiver<Result<(), Broken>>);

fn target(address: Option<&str>) -> Target {
    Target { pod_uid: "u-1".into(), address: address.map(|text| text.parse().unwrap()), port: 80 }
}

impl Tunnel {
    async fn new() -> Self {
        let tasks = Tasks::new();
        let (server, node) = duplex(64 * 1024);
        let (accepted, incoming) = mpsc::unbounded_channel();
        tasks.spawn("node", OnExit::Log, async move {
            let mut listener = Listener::handshake(node).await.unwrap();
            while let Some(request) = listener.accept().await {
                let _ = accepted.send(request);
            }
        });
        let (dialer, traffic) = Dialer::handshake(server).await.unwrap();
        tasks.spawn("server", OnExit::Log, async move { drop(traffic.await) });
        Self { tasks, dialer, incoming }
    }

    /// Opens a stream, and returns the server's and the agent's end.
    async fn streams(&mut self) -> (Stream, Stream) {
        let path = target(None).to_string();
        let accept = async { self.incoming.recv().await.unwrap().accept().unwrap() };
        let (dialled, accepted) =
            tokio::join!(self.dialer.clone().open(&path, Bytes::new()), accept);
        (dialled.unwrap().unwrap(), accepted)
    }

    fn bridge(&self, stream: Stream) -> End {
        let (local, remote) = duplex(1024);
        let (end, bridge_result) = oneshot::channel();
        let bridge = async move { drop(end.send(stream.bridge(remote).await)) };
        self.tasks.spawn("bridge", OnExit::Log, bridge);
        (local, bridge_result)
    }

    /// Opens a connection, and returns the caller's and the pod's end.
    async fn connect(&mut self) -> (End, End) {
        let (dialled, accepted) = self.streams().await;
        (self.bridge(dialled), self.bridge(accepted))
    }
}

async fn assert_transfers(from: &mut DuplexStream, to: &mut DuplexStream, data: &[u8]) {
    let mut received = Vec::new();
    let send = async {
        from.write_all(data).await.unwrap();
        from.shutdown().await.unwrap();
    };
    tokio::join!(send, to.read_to_end(&mut received)).1.unwrap();
    assert!(received == data, "{} of {} bytes", received.len(), data.len());
}

#[tokio::test]
async fn targets_and_refusals_round_trip() {
    let mut tunnel = Tunnel::new().await;
    for (address, refusal) in [
        (None, Refusal::NotRunning),
        (Some("10.0.0.7"), Refusal::PortClosed),
        (Some("fd00::7"), Refusal::TimedOut),
        (None, Refusal::TooMany),
        (None, Refusal::Busy(quota::StreamLimitReached::Pod.to_string())),
        (None, Refusal::Failed("too many open files".into())),
    ] {
        let target = target(address);
        let path = target.to_string();
        let refuse = async {
            let request = tunnel.incoming.recv().await.unwrap();
            assert_eq!(request.target().as_ref(), Some(&target));
            request.refuse(&refusal);
        };
        let (dialled, ()) = tokio::join!(tunnel.dialer.clone().open(&path, Bytes::new()), refuse);
        assert_eq!(dialled.unwrap().err(), Some(refusal));
    }
    assert_eq!(Target::from_path("/blobs/sha256:00"), None);
}

#[tokio::test]
async fn each_direction_continues_after_the_other_is_closed() {
    let mut tunnel = Tunnel::new().await;
    let data: Vec<u8> =
        (0..3 * POD_CONNECTION_WINDOW_BYTES).map(|index| (index % 251) as u8).collect();
    for caller_first in [true, false] {
        let (caller, pod) = tunnel.connect().await;
        let (mut first, mut second) = if caller_first { (caller, pod) } else { (pod, caller) };
        assert_transfers(&mut first.0, &mut second.0, &data).await;
        assert_transfers(&mut second.0, &mut first.0, &data).await;
        first.1.await.unwrap().unwrap();
        second.1.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn stalled_connections_use_one_window_each_and_block_no_other() {
    let mut tunnel = Tunnel::new().await;
    let window = vec![0; POD_CONNECTION_WINDOW_BYTES as usize];
    let mut stalled = Vec::new();
    for _ in 0..8 {
        let (mut caller, mut pod) = tunnel.connect().await;
        caller.0.write_all(&window).await.unwrap();
        pod.0.write_all(&window).await.unwrap();
        stalled.push((caller, pod));
    }
    let (mut caller, mut pod) = tunnel.connect().await;
    let data = window.repeat(8);
    tokio::select! {
        _ = stalled[0].0.0.write_all(&window) => panic!("a write beyond the flow-control window was accepted"),
        () = assert_transfers(&mut caller.0, &mut pod.0, &data) => {}
    }
}

#[tokio::test]
async fn a_response_arrives_intact_if_the_pod_closes_without_reading() {
    let mut tunnel = Tunnel::new().await;
    let ((caller, bridge_result), (mut pod, _)) = tunnel.connect().await;
    let (mut reader, mut writer) = tokio::io::split(caller);
    pod.write_all(b"too large").await.unwrap();
    drop(pod);
    while writer.write_all(&[0; 4096]).await.is_ok() {}
    let mut response = String::new();
    reader.read_to_string(&mut response).await.unwrap();
    assert_eq!(response, "too large");
    bridge_result.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_dropped_stream_ends_the_bridge_of_an_idle_pod() {
    let mut tunnel = Tunnel::new().await;
    let (dialled, accepted) = tunnel.streams().await;
    let (_pod, bridge_result) = tunnel.bridge(accepted);
    drop(dialled);
    assert!(bridge_result.await.unwrap().is_err());
}

#[tokio::test]
async fn frames_keep_the_released_format_and_the_data_that_follows_them() {
    let data = b"\0\0\0\x03oneblob";
    assert_eq!(frame_bytes("one".into()), data[..7]);
    assert!(Frames::new(&data[..], 2).next_encoded().await.is_err(), "above the limit");
    assert!(Frames::new(&data[..6], 3).next_encoded().await.is_err(), "truncated");
    let mut frames = Frames::new(&data[..], 3);
    assert_eq!(frames.next_encoded().await.unwrap(), "one");
    let mut remainder = String::new();
    frames.into_remainder().read_to_string(&mut remainder).await.unwrap();
    assert_eq!(remainder, "blob");
}
