//! The API client of a machine's node.

use std::time::Duration;

use boss_client::{Client, Config, Credentials, Deadlines, Endpoint, Source};
use bossctl_args::Service;

use super::Machine;

/// The deadline of a call. It is short, so that a caller soon notices a service that has exited.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

impl Machine {
    /// A client with the node's certificate: a machine that has joined has no other credentials.
    #[must_use]
    pub(crate) fn node_client(&self) -> Option<Client> {
        let path = |key: &str| self.path(Service::Node, key);
        let servers = self.setting(Service::Node, "servers")?;
        let servers = servers.as_array()?.iter();
        let servers = servers.filter_map(|server| server.as_str()?.parse::<Endpoint>().ok());
        let credentials = Credentials::Certificate {
            certificate: path("tls.certificate")?,
            key: path("tls.key")?,
        };
        let mut config = Config::new(servers.collect(), Source::File(path("tls.ca")?), credentials);
        config.deadlines = Deadlines { overall: CALL_TIMEOUT, ..config.deadlines };
        Client::connect(config).ok()
    }
}
