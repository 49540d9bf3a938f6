//! Dedicated connections, each carrying a single stream to one specific server.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use boss_base::tls::{ConnectError, PeerCertificate};
use boss_proto::ids::ServerId;
use http::Uri;
use tonic::transport::Channel;

use super::{Servers, connect, transport};
use crate::{Endpoint, Error, Session, error::Detail};

impl Servers {
    /// Connects to `address`, and verifies that the server with this id responds there.
    pub(crate) async fn dial(&self, address: &Endpoint, id: ServerId) -> Result<Channel, Error> {
        let connector = self.dial_settings.connector();
        let connector =
            connector.ok_or_else(|| Error::config("an in-process client cannot dial a server"))?;
        // The connector's error does not tell this check from its others, such as revocation.
        let is_other_server = Arc::new(AtomicBool::new(false));
        let mismatch = Arc::clone(&is_other_server);
        let connector = connector.with_check(move |certificate| {
            check_id(id, certificate).inspect_err(|_| mismatch.store(true, Ordering::Relaxed))
        });
        let timeout = self.dial_settings.timeout;
        let dial = tower::service_fn(move |uri: Uri| {
            let connector = connector.clone();
            async move { connect(&connector, &uri, timeout).await }
        });
        let connected =
            transport(address, self.dial_settings.keep_alive)?.connect_with_connector(dial).await;
        connected.map_err(|error| {
            let message = reason(&error);
            let reason =
                if is_other_server.load(Ordering::Relaxed) { Session::OTHER_SERVER } else { "" };
            Error::Unavailable(Detail { reason: reason.to_owned(), ..Detail::new(message) })
        })
    }
}

fn check_id(id: ServerId, certificate: &PeerCertificate) -> Result<(), String> {
    let suffix = format!("/server/{id}");
    if certificate.uris.iter().any(|uri| uri.starts_with("boss://") && uri.ends_with(&suffix)) {
        return Ok(());
    }
    Err(format!("expected server {id}, found [{}]", certificate.uris.join(", ")))
}

/// Extracts our connect error, which names the address and the cause. Tonic's wrapper shows
/// neither.
fn reason(error: &tonic::transport::Error) -> String {
    let mut cause: Option<&dyn std::error::Error> = Some(error);
    while let Some(current) = cause {
        if let Some(connect_error) = current.downcast_ref::<ConnectError>() {
            return connect_error.to_string();
        }
        cause = current.source();
    }
    error.to_string()
}
