//! Serves one connection of a pod. TLS is terminated only for a host that has a credential; all
//! other connections are relayed unchanged.

use std::{
    io::{self, Cursor},
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use rustls::server::Acceptor;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes},
    net::TcpStream,
    time::timeout,
};

use super::{
    ca,
    config::Source,
    dial::{self, Route},
    forward,
    process::{PORT, Proxy},
};
use crate::is_local_address;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
const HELLO_BYTES_MAX: usize = 64 << 10;
const RELAY_BUFFER_BYTES: usize = 32 << 10;

pub(super) async fn serve(
    proxy: Arc<Proxy>,
    pod: Ipv4Addr,
    source: Source,
    mut stream: TcpStream,
) -> io::Result<()> {
    let destination = stream.local_addr()?;
    let port = destination.port();
    // Only the firewall may send connections here, since it also verifies their source.
    if (port == PORT && is_local_address(destination.ip())) || dial::is_reserved(destination.ip()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    dial::configure(&stream)?;
    let config = source.current()?;
    let route = Route { proxy, pod, destination, source };
    let mut received = Vec::new();
    let mut name = None;
    // On other ports, the server may be the first to send.
    if config.rules.iter().flat_map(|rule| &rule.hosts).any(|host| host.1 == port) {
        let reading = timeout(HANDSHAKE_TIMEOUT, read_server_name(&mut stream, &mut received));
        name = reading.await.ok().flatten();
    }
    match name {
        Some(host) if config.rules.iter().any(|rule| rule.has_host(&host, port)) => {
            let acceptor = ca::acceptor(&config.ca_key, &host)?;
            let (reader, writer) = stream.into_split();
            let replayed = tokio::io::join(Cursor::new(received).chain(reader), writer);
            let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(replayed)).await??;
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(&b"h2"[..]);
            forward::serve(route, host, stream, is_http2).await.map_err(io::Error::other)
        }
        name => {
            let relayed = relay(&route, name.as_deref(), &received, &mut stream).await;
            if relayed.is_err() {
                // Send a reset, so that the pod does not take a failure for the end of the data.
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
            }
            relayed
        }
    }
}

async fn relay(
    route: &Route,
    name: Option<&str>,
    received: &[u8],
    pod: &mut TcpStream,
) -> io::Result<()> {
    let mut server = route.connect(name).await?;
    server.write_all(received).await?;
    copy_bidirectional_with_sizes(pod, &mut server, RELAY_BUFFER_BYTES, RELAY_BUFFER_BYTES).await?;
    Ok(())
}

/// Reads a TLS ClientHello into `received`, and returns its SNI. `None` for any other data.
async fn read_server_name(stream: &mut TcpStream, received: &mut Vec<u8>) -> Option<String> {
    let mut acceptor = Acceptor::default();
    while received.len() < HELLO_BYTES_MAX {
        let start = received.len();
        received.reserve(4_096);
        stream.read_buf(received).await.ok().filter(|length| *length > 0)?;
        let mut rest = &received[start..];
        while !rest.is_empty() {
            acceptor.read_tls(&mut rest).ok().filter(|length| *length > 0)?;
            if let Some(accepted) = acceptor.accept().ok()? {
                let hello = accepted.client_hello();
                return Some(hello.server_name()?.trim_end_matches('.').to_ascii_lowercase());
            }
        }
    }
    None
}
