//! TLS to servers whose CAs come from an API object.

use std::sync::Arc;

use boss_base::tls::{self, Identity};
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::Socket;

/// The certificates that a server may present.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// Those that this PEM bundle verifies. If it is empty, the system's bundle is used.
    Bundle(&'a [u8]),
    /// Any certificate. Only for pods, which the tunnel has already identified.
    Any,
}

/// Performs the handshake. Presents the certificate of `identity` if the server asks for one.
pub async fn connect_tls(
    socket: Box<dyn Socket>,
    host: &str,
    trust: Trust<'_>,
    identity: Option<&Identity>,
) -> Result<Box<dyn Socket>, String> {
    let trusted = match trust {
        Trust::Any => tls::Trust::any(),
        Trust::Bundle([]) => Some(tls::Trust::system())
            .filter(|system| !system.is_empty())
            .ok_or("caBundle is empty, and the system has no CAs")?,
        Trust::Bundle(pem) => {
            tls::Trust::default().with_pem(pem).map_err(|_| "caBundle has no PEM certificate")?
        }
    };
    let mut config = trusted.client_config();
    if let Some(identity) = identity {
        config.client_auth_cert_resolver = identity.client_certificate();
    }
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    match TlsConnector::from(Arc::new(config)).connect(name, socket).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(format!("tls: {error}")),
    }
}
