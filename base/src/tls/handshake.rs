//! The server side of a handshake, with the key exchange that the client prefers.

use std::{io, sync::Arc};

use rustls::{NamedGroup, ServerConfig, crypto::CryptoProvider};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::provider;

/// Accepts TLS connections. Cheap to clone.
///
/// A rustls server that has P-384 makes every client that supports this group repeat its hello for
/// it, which adds 2 ms. So only a client that prefers P-384 gets a configuration that has it.
#[derive(Debug, Clone)]
pub struct TlsAcceptor {
    with_p384: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl TlsAcceptor {
    /// Creates an acceptor from a function that builds the configuration for a crypto provider.
    ///
    /// # Errors
    /// Returns the error of `configure`.
    pub fn new<E>(
        configure: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
    ) -> Result<Self, E> {
        let mut reduced = Arc::unwrap_or_clone(provider());
        reduced.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Self {
            with_p384: Arc::new(configure(provider())?),
            without_p384: Arc::new(configure(Arc::new(reduced))?),
        })
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// Fails if the connection or the handshake does.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let config = Arc::clone(self.config(start.client_hello().named_groups()));
        start.into_stream(config).await
    }

    fn config(&self, offered: Option<&[NamedGroup]>) -> &Arc<ServerConfig> {
        let supported = &self.with_p384.crypto_provider().kx_groups;
        let is_supported =
            |name: &&NamedGroup| supported.iter().any(|group| group.name() == **name);
        match offered.unwrap_or_default().iter().find(is_supported) {
            Some(NamedGroup::secp384r1) => &self.with_p384,
            _ => &self.without_p384,
        }
    }
}
