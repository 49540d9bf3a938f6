//! Forwards the datagrams of a published UDP port, with one stream to the container for each client.

use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use boss_client::Sandbox;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{AsyncWriteExt, ReadBuf},
    net::UdpSocket,
    sync::{Notify, mpsc},
};
use tokio_util::codec::LengthDelimitedCodec;

const DATAGRAM_BYTES_MAX: usize = 65_535;
/// A further client replaces the one that has been silent longest. Resolvers use a new source port
/// for each query.
const CLIENTS_MAX: usize = 64;
/// Further datagrams of a client are dropped.
const QUEUED_MAX: usize = 128;
/// The timeout of docker-proxy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Binds the first free address.
pub(super) fn bind(addresses: &[SocketAddr]) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(addresses)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

pub(super) async fn serve(socket: Weak<UdpSocket>, sandbox: Arc<Sandbox>, port: u16) {
    let mut clients = HashMap::<SocketAddr, (u64, mpsc::Sender<Vec<u8>>)>::new();
    let mut relays = FuturesUnordered::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    for sequence in 0_u64.. {
        let mut datagram = ReadBuf::new(&mut buffer);
        let receive = poll_fn(|cx| {
            socket
                .upgrade()
                .map_or(Poll::Pending, |socket| socket.poll_recv_from(cx, &mut datagram))
        });
        // Replaced relays take time to end, so they are limited too.
        let has_room = relays.len() < 2 * CLIENTS_MAX;
        let received = tokio::select! {
            received = receive, if has_room => received,
            Some(ended) = relays.next() => {
                tracing::debug!(?ended, port, "UDP relay ended");
                clients.retain(|_, (_, queue)| !queue.is_closed());
                continue;
            }
        };
        let Ok(client) = received else { continue };
        let (last_used, queue) = clients.entry(client).or_insert_with(|| {
            let (queue, queued) = mpsc::channel(QUEUED_MAX);
            relays.push(relay(&sandbox, port, queued, &socket, client));
            (sequence, queue)
        });
        *last_used = sequence;
        let length = datagram.filled().len() as u32;
        let _ = queue.try_send([&length.to_be_bytes(), datagram.filled()].concat());
        if clients.len() > CLIENTS_MAX {
            let oldest = clients.values().map(|(last_used, _)| *last_used).min();
            clients.retain(|_, (last_used, _)| Some(*last_used) != oldest);
        }
    }
}

async fn relay(
    sandbox: &Sandbox,
    port: u16,
    mut queued: mpsc::Receiver<Vec<u8>>,
    socket: &Weak<UdpSocket>,
    client: SocketAddr,
) -> io::Result<()> {
    let (reader, mut writer) = sandbox.dial_udp(port).await?.into_split();
    let mut replies =
        LengthDelimitedCodec::builder().max_frame_length(DATAGRAM_BYTES_MAX).new_read(reader);
    let used = Notify::new();
    let send = async {
        while let Some(frame) = queued.recv().await {
            used.notify_one();
            writer.write_all(&frame).await?;
        }
        writer.shutdown().await
    };
    let receive = async {
        while let (Some(reply), Some(socket)) = (replies.next().await, socket.upgrade()) {
            used.notify_one();
            socket.send_to(&reply?, client).await?;
        }
        Ok(())
    };
    let idle = async { while tokio::time::timeout(IDLE_TIMEOUT, used.notified()).await.is_ok() {} };
    tokio::select! {
        sent = send => sent,
        received = receive => received,
        () = idle => Ok(()),
    }
}
