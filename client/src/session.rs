//! A channel to one server, for streams that callers open themselves.

use std::{sync::Arc, time::Duration};

use boss_proto::ids::ServerId;
use tonic::{Request, transport::Channel};

use crate::{
    Connection, Endpoint, Error,
    client::ClientState,
    servers::{PickedServer, Usage},
};

/// A session with one server, used until it is marked bad. Its connection opens with the first
/// request.
#[derive(Clone)]
pub struct Session {
    shared: Arc<ClientState>,
    picked: PickedServer,
}

impl Session {
    /// The error reason of [`Session::dial`] if another server of the cluster has responded.
    pub const OTHER_SERVER: &str = "OTHER_SERVER";

    pub(crate) fn new(shared: Arc<ClientState>) -> Self {
        let picked = shared.servers.pick(Usage::Call);
        Self { shared, picked }
    }

    /// Returns the connection, for generated clients. Its responses are rejected once a newer
    /// incarnation of the cluster has been observed.
    #[must_use]
    pub fn connection(&self) -> Connection {
        self.picked.connection()
    }

    /// Returns the raw channel, for any generated client. For an in-process client, every request
    /// on it fails.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.picked.channel()
    }

    /// Returns the server's address.
    #[must_use]
    pub fn server(&self) -> &Endpoint {
        self.picked.address()
    }

    /// Scales a deadline for this server's response, as [`crate::Client::set_poll_factor`] does for
    /// other requests.
    #[must_use]
    pub fn stretch(&self, deadline: Duration) -> Duration {
        self.shared.servers.scale_deadline(deadline)
    }

    /// Creates a request that carries the client's credential.
    #[must_use]
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.picked.clone().sign(&self.shared.credential, &mut request);
        request
    }

    /// Opens a dedicated connection to the server with this id, for a stream that must not block
    /// anything else. Tries this session's address first, then `address`. The connection closes
    /// when the channel and all its streams are dropped.
    ///
    /// # Errors
    /// Fails if neither address leads to that server, with the error of the last one tried.
    pub async fn dial(&self, id: ServerId, address: Option<&Endpoint>) -> Result<Channel, Error> {
        let servers = &self.shared.servers;
        match (servers.dial(self.server(), id).await, address) {
            (Err(_), Some(address)) if address != self.server() => servers.dial(address, id).await,
            (dialled, _) => dialled,
        }
    }

    /// Marks the server as failed, so that this client's other requests and its next session use
    /// another one.
    pub fn mark_bad(&self) {
        self.shared.servers.fail_over(&self.picked);
    }
}
