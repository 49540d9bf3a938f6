//! The server's listeners: how connections are accepted, and the limits of each connection.

use std::{io, net::SocketAddr, time::Duration};

use boss_base::{
    net::{Network, Port},
    tls::{self, ClientAuth, Limits, Listener, OpenConnections, server_acceptor},
};
use boss_proto::limits::{
    CONNECTIONS_MAX, CONNECTIONS_PER_SOURCE_MAX, HEADER_LIST_BYTES_HARD_MAX,
    STREAMS_PER_CONNECTION_MAX,
};
use tonic::transport::Server;

use crate::config::Listen;

/// The time from accepting a connection to the end of its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time after which a keepalive ping is sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The time after which a connection is closed if a keepalive ping is not acknowledged.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of streams that a peer may open and reset before they are accepted. More
/// indicates a rapid reset attack.
const PENDING_RESETS_MAX: usize = 64;

/// The receive window of one connection. `h2` closes a connection whose unread small frames,
/// counted as 256 bytes each, exceed half of the window. A tunnel may deliver many thousands of
/// frames while the server is briefly busy.
///
/// A stalled upload occupies one stream window, so 63 stalled uploads still leave room for other
/// calls. A larger window would let each connection make the server buffer more.
const CONNECTION_WINDOW_BYTES: u32 = 64 * STREAM_WINDOW_BYTES;
/// Receive window of one stream.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// The limits that a port enforces before authentication.
const LIMITS: Limits = Limits {
    connections_max: CONNECTIONS_MAX,
    connections_per_source_max: CONNECTIONS_PER_SOURCE_MAX,
    handshake_timeout: HANDSHAKE_TIMEOUT,
};

/// A listen address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({purpose}): {source}")]
pub struct ListenError {
    /// The listen address.
    pub address: SocketAddr,
    /// The purpose of the listener.
    pub purpose: &'static str,
    /// The cause.
    pub source: io::Error,
}

/// All listeners, bound but not yet accepting.
pub struct BoundListeners {
    /// The listener for clients and nodes.
    pub api: Listener,
    /// The listener for the other servers.
    pub peer: Listener,
    /// The listener for health and metrics.
    pub http: Port,
}

impl BoundListeners {
    /// Binds all ports, or none. Connections from other servers are tracked in `peers`.
    pub async fn bind(
        listen: Listen,
        identity: &tls::Identity,
        network: &Network,
        peers: &OpenConnections,
    ) -> Result<Self, ListenError> {
        let listen_error =
            |address, purpose| move |source| ListenError { address, purpose, source };
        let optional = server_acceptor(identity.clone(), ClientAuth::Optional);
        let required =
            server_acceptor(identity.clone(), ClientAuth::Required).tracked_by(peers.clone());
        Ok(Self {
            api: Listener::bind_on(network, listen.api, optional, LIMITS)
                .await
                .map_err(listen_error(listen.api, "API"))?,
            peer: Listener::bind_on(network, listen.peer, required, LIMITS)
                .await
                .map_err(listen_error(listen.peer, "servers"))?,
            http: network
                .bind(listen.http)
                .await
                .map_err(listen_error(listen.http, "health and metrics"))?,
        })
    }
}

/// Returns a gRPC server builder with the limits that all ports share.
#[must_use]
pub fn grpc_server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(HEADER_LIST_BYTES_HARD_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .tcp_nodelay(true)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        path::{Path, PathBuf},
    };

    use boss_base::{
        pki::{CertificateAuthority, Subject},
        tls::{Identity, Pem},
    };

    use super::*;

    #[tokio::test]
    async fn both_tls_listeners_use_the_connection_limits() {
        let ca = CertificateAuthority::generate("x").unwrap();
        let subject =
            Subject { server_auth: true, lifetime: Duration::from_secs(60), ..Subject::default() };
        let own = ca.issue(&subject).unwrap();
        let own = Some((own.cert_pem.into_bytes(), own.key_pem.into_bytes()));
        let identity = Identity::from_pem(Pem { own, ca: ca.cert_pem().into() }).unwrap();
        let any_port: SocketAddr = ([127, 0, 0, 1], 0).into();
        let listen = Listen { api: any_port, peer: any_port, http: any_port };
        let bound = BoundListeners::bind(
            listen,
            &identity,
            &Network::default(),
            &OpenConnections::default(),
        )
        .await
        .unwrap();
        for listener in [&bound.api, &bound.peer] {
            let limits = listener.limits();
            assert_eq!(limits.connections_max, CONNECTIONS_MAX);
            assert_eq!(limits.connections_per_source_max, CONNECTIONS_PER_SOURCE_MAX);
            assert_eq!(limits.handshake_timeout, HANDSHAKE_TIMEOUT);
        }
    }

    /// A server that dialled caller-supplied addresses could be directed anywhere. Only
    /// administrators set the addresses of members, and the egress list of life cycle webhooks.
    #[test]
    fn only_the_peer_dialer_and_the_webhook_sender_open_connections() {
        let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut files = Vec::new();
        collect_sources(crate_dir, &mut files);
        collect_sources(&crate_dir.join("../raft/src"), &mut files);
        collect_sources(&crate_dir.join("../raft/state/src"), &mut files);
        assert!(files.len() > 100, "the source files were found");
        let patterns = [
            "connect_with_connector",
            "TcpStream::connect",
            "UdpSocket",
            "lookup_host",
            "TcpSocket::new",
        ];
        let dials = |path: &PathBuf| {
            let text = fs::read_to_string(path).unwrap();
            // Tests may dial the port that they test.
            let text = text.split("#[cfg(test)]").next().unwrap_or_default();
            patterns.iter().any(|pattern| text.contains(pattern))
        };
        let found: Vec<_> = files
            .into_iter()
            .filter(dials)
            .map(|path| path.strip_prefix(crate_dir).unwrap().display().to_string())
            .collect();
        assert_eq!(
            found,
            ["registry/src/lifecycle/webhook/sender.rs", "../raft/src/network/dial.rs"]
        );
    }

    fn collect_sources(dir: &Path, files: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let is_test = path.file_stem().is_some_and(|name| name == "tests" || name == "testing");
            if path.is_dir() && path != Path::new(env!("CARGO_MANIFEST_DIR")).join("tests") {
                collect_sources(&path, files);
            } else if path.extension().is_some_and(|extension| extension == "rs") && !is_test {
                files.push(path);
            }
        }
    }
}
