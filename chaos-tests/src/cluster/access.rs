//! Clients and credentials for accessing a test cluster.

use std::time::Duration;

use boss_client::{Client, Config, Credentials, Endpoint, Source};
use bossctl_bootstrap::provision::Server;

use super::{Cluster, index_of};
use crate::{
    api::{Api, Credential, ObservedRevision},
    bossctl_run::Bossctl,
};

/// The lifetime of user certificates. It also covers clocks that are an hour ahead.
const USER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

impl Cluster {
    /// A client of one server with the given credential.
    #[must_use]
    pub fn api(&self, id: u64, credential: Credential) -> Api {
        let api = Api::new(&self.addresses(id).api, &self.ca_pem(), credential);
        api.unwrap_or_else(|error| panic!("{error}"))
            .with_observed_revision(&self.observed_revision)
    }

    /// The administrator's connection settings for all current servers.
    #[must_use]
    pub fn endpoints(&self) -> Endpoints {
        Endpoints {
            addresses: self.all_servers.iter().map(|server| server.api.clone()).collect(),
            ca_pem: self.ca_pem(),
            credential: Credential::Token(self.token("admin", &["system:admins"])),
            observed_revision: self.observed_revision.clone(),
        }
    }

    /// The administrator's connection settings, with a client certificate instead of a token.
    #[must_use]
    pub fn endpoints_with_certificate(&self) -> Endpoints {
        let certificate = self.layout.issue_user_certificate(
            "admin",
            &["system:admins"],
            USER_CERTIFICATE_LIFETIME,
        );
        let certificate =
            certificate.unwrap_or_else(|error| panic!("failed to issue a certificate: {error}"));
        Endpoints { credential: Credential::Certificate(certificate), ..self.endpoints() }
    }

    /// An administrator client of one server.
    #[must_use]
    pub fn admin_at(&self, id: u64) -> Api {
        self.api(id, Credential::Token(self.token("admin", &["system:admins"])))
    }

    /// An administrator client of the first running server.
    #[must_use]
    pub fn admin(&self) -> Api {
        self.admin_at(*self.running_servers().first().expect("a server is running"))
    }

    /// A client of the first running server, for a user without groups.
    #[must_use]
    pub fn user(&self, name: &str) -> Api {
        let id = *self.running_servers().first().expect("a server is running");
        self.api(id, Credential::Token(self.token(name, &[])))
    }

    /// An administrator SDK client that is connected to this server and has discovered the others.
    pub async fn client_at(&self, id: u64) -> Client {
        let credentials =
            Credentials::Token(Source::Inline(self.token("admin", &["system:admins"])));
        let server = self.addresses(id).api.parse::<Endpoint>();
        let config = server.map(|server| {
            Config::new(vec![server], Source::File(self.layout.ca_path()), credentials)
        });
        let client = config
            .and_then(Client::connect)
            .unwrap_or_else(|error| panic!("failed to create the client: {error}"));
        client
            .refresh_servers()
            .await
            .unwrap_or_else(|error| panic!("server {id} did not list the servers: {error}"));
        client
    }

    /// An administrator SDK client that starts with this server and fails over to the others.
    #[must_use]
    pub fn client(&self, first: u64) -> Client {
        self.client_with(first, self.token("admin", &["system:admins"]))
    }

    /// An SDK client for a user without groups.
    #[must_use]
    pub fn user_client(&self, user: &str, first: u64) -> Client {
        self.client_with(first, self.token(user, &[]))
    }

    fn client_with(&self, first: u64, token: String) -> Client {
        let endpoint = |server: &Server| server.api.parse::<Endpoint>();
        let mut servers = self.all_servers.clone();
        servers.rotate_left(index_of(first));
        let servers: Result<Vec<Endpoint>, _> = servers.iter().map(endpoint).collect();
        let token = Credentials::Token(Source::Inline(token));
        let config = servers.map(|servers| Config {
            begin_at_first: true,
            ..Config::new(servers, Source::File(self.layout.ca_path()), token)
        });
        config
            .and_then(Client::connect)
            .unwrap_or_else(|error| panic!("failed to create the client: {error}"))
    }

    /// Issues a token that is valid for an hour.
    #[must_use]
    pub fn token(&self, user: &str, groups: &[&str]) -> String {
        let token = self.layout.issue_token(user, groups, Duration::from_secs(3_600));
        token.unwrap_or_else(|error| panic!("failed to issue a token: {error}"))
    }

    /// The cluster's CA certificate.
    #[must_use]
    pub fn ca_pem(&self) -> String {
        std::fs::read_to_string(self.layout.ca_path())
            .unwrap_or_else(|error| panic!("failed to read the CA: {error}"))
    }
}

/// The addresses and credentials of all servers, for clients in other network namespaces.
#[derive(Clone)]
pub struct Endpoints {
    addresses: Vec<String>,
    ca_pem: String,
    credential: Credential,
    observed_revision: ObservedRevision,
}

impl Endpoints {
    /// Creates a client for each server. They connect from the caller's network namespace.
    #[must_use]
    pub fn open(&self) -> Vec<Api> {
        let open = |address: &String| {
            let api = Api::new(address, &self.ca_pem, self.credential.clone());
            api.unwrap_or_else(|error| panic!("{error}"))
                .with_observed_revision(&self.observed_revision)
        };
        self.addresses.iter().map(open).collect()
    }
}

impl Bossctl {
    /// Creates a runner with the administrator's context of a test cluster.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        Self::with_config(cluster.dir(), &cluster.layout().context_path())
    }
}
