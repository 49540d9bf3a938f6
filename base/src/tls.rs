//! Mutual TLS 1.3 on top of ring: identities that reload from files, an acceptor, a listener that
//! tolerates misbehaving peers, and a connector that verifies the peer's identity. Roles and
//! authorization are left to the caller.

mod connection_limits;
mod connections;
mod connector;
mod handshake;
mod identity;
mod listener;
mod peer;
mod pem_sources;
pub mod renewal;
mod system;
pub mod testing;
mod trust;
mod write_coalescing;

pub use connection_limits::{ConnectionCounts, ConnectionLimit, Slot, Slots};
pub use connections::OpenConnections;
pub use connector::{
    ClientStream, ConnectError, Connector, ExpectedPeer, OutgoingStream, connector,
    is_validity_period_error, refusal,
};
pub use handshake::TlsAcceptor;
pub use identity::{Error, Files, Identity, Pem, Reloaded};
pub use listener::{Acceptor, Incoming, Limits, Listener, PeerInfo, TlsStream, server_acceptor};
pub(crate) use peer::hex;
pub use peer::{BadCertificate, PeerCertificate};
pub use pem_sources::{PemSource, PemSources};
pub use system::system_ca_bundle;
pub use trust::Trust;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Whether clients must present a certificate. A presented certificate must always be valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// Connections without a certificate are rejected.
    Required,
    /// Clients may authenticate later by other means.
    Optional,
}

/// The ALPN protocol of Boss's own binaries.
const ALPN: &[u8] = b"h2";
/// HTTP/1.1, also offered if client certificates are optional. WebSockets and many clients need it.
const ALPN_HTTP1: &[u8] = b"http/1.1";

/// The crypto provider. It is passed to each configuration, so that no process-wide default can
/// override it.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but builds far faster than AWS-LC"
)]
pub fn provider() -> Arc<CryptoProvider> {
    use rustls::crypto::ring::{default_provider, kx_group};
    // rustls prefers P-384, which adds over a millisecond to each connection.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..default_provider() })
}

#[cfg(test)]
mod tests;
