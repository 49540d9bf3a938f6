//! Relays datagrams to and from a UDP port of a pod. The server has authorized it.

use std::{io, net::Ipv4Addr};

use boss_client::tunnel::{Incoming, Refusal};
use boss_proto::ids::Uid;
use futures_util::StreamExt;
use tokio::{
    io::{AsyncWriteExt, DuplexStream},
    net::UdpSocket,
};
use tokio_util::codec::LengthDelimitedCodec;

use super::{StreamContext, router::unknown_path};

const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Serves `/udp/UID/PORT`.
pub(super) async fn serve(request: Incoming, context: &StreamContext) {
    let target = request.path().strip_prefix("/udp/").and_then(|target| target.split_once('/'));
    let target = target.and_then(|(pod, port)| Some((Uid::from(pod), port.parse().ok()?)));
    let Some((pod, port)) = target else { return request.refuse(&unknown_path()) };
    let current = || Some(context.network.as_ref()?.addresses(&pod)?.v4);
    let Some(address) = current() else {
        return request.refuse(&Refusal::Failed("the pod has no address of its own".to_owned()));
    };
    let Ok(stream) = request.accept() else { return };
    let (near, far) = tokio::io::duplex(DATAGRAM_BYTES_MAX);
    // Another pod may get the address while the stream is open.
    let relayed = relay(near, (address, port), || current() == Some(address));
    if let (Err(error), _) = tokio::join!(relayed, stream.bridge(far)) {
        tracing::debug!(%error, %pod, port, "UDP relay failed");
    }
}

async fn relay(
    stream: DuplexStream,
    target: (Ipv4Addr, u16),
    is_current: impl Fn() -> bool,
) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(target).await?;
    let (reader, mut writer) = tokio::io::split(stream);
    let mut datagrams =
        LengthDelimitedCodec::builder().max_frame_length(DATAGRAM_BYTES_MAX).new_read(reader);
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        tokio::select! {
            datagram = datagrams.next() => {
                let Some(datagram) = datagram.filter(|_| is_current()) else { return Ok(()) };
                socket.send(&datagram?).await?;
            }
            length = socket.recv(&mut buffer) => {
                let length = length?;
                writer.write_u32(length as u32).await?;
                writer.write_all(&buffer[..length]).await?;
            }
        }
    }
}
