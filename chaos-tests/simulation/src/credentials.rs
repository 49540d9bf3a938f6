//! The certificates, keys and configurations of a simulated cluster, on the in-memory file system.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{
    files,
    jwt::SigningKey,
    pki::{CertificateAuthority, Subject},
    telemetry::Format,
    tls,
};
use boss_proto::{
    SERVER_DNS_NAME,
    ids::{ClusterId, ServerId},
};
use boss_raft::{ElectionProfile, Member, ReadMode};
use boss_server::config::{Config, Listen, LogLimits};
use boss_server_access::audit;
use serde_json::json;

use super::clock::EPOCH_UNIX;

const CLUSTER: &str = "simulated";
const API_PORT: u16 = 7_400;
const PEER_PORT: u16 = 7_401;
const HTTP_PORT: u16 = 7_402;
/// A small disk reserve, so that the in-memory file system never counts as full.
const DISK_RESERVE_BYTES: u64 = 1 << 20;
/// Small log limits, so that snapshots are taken and sent to lagging servers.
const LOG: LogLimits = LogLimits { snapshot_every_entries: 150, keep_entries: 40 };
/// The lifetime of certificates and tokens, which outlasts any simulation.
const LIFETIME: Duration = Duration::from_secs(6 * 3_600);

/// The CA, keys and members of a simulated cluster.
pub(super) struct ClusterCredentials {
    dir: PathBuf,
    ca: CertificateAuthority,
    signing_key: SigningKey,
    members: Vec<Member>,
    joiner: Option<Member>,
}

/// The host of a server.
pub(super) fn host(id: u64) -> String {
    format!("server-{id}")
}

impl ClusterCredentials {
    /// Generates credentials for `servers` servers, and optionally for one that joins later.
    pub(super) fn generate(dir: &Path, servers: u64, has_joiner: bool) -> io::Result<Self> {
        let ca = CertificateAuthority::generate(CLUSTER).map_err(io::Error::other)?;
        let signing_key = SigningKey::generate().map_err(io::Error::other)?;
        let sealing = boss_base::sealing::new_key_line().map_err(io::Error::other)?;
        std::fs::write(dir.join("ca.pem"), ca.cert_pem())?;
        std::fs::write(dir.join("token.pem"), signing_key.public_pem())?;
        files::write_atomic(&dir.join("sealing.keys"), sealing.as_bytes(), files::PRIVATE)?;
        let member = |id: u64| Member {
            id: ServerId(id),
            name: host(id),
            peer: format!("{}:{PEER_PORT}", host(id)),
            api: format!("{}:{API_PORT}", host(id)),
        };
        let members = (1..=servers).map(member).collect();
        let joiner = has_joiner.then(|| member(servers + 1));
        Ok(Self { dir: dir.to_owned(), ca, signing_key, members, joiner })
    }

    /// The initial servers.
    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// The server that joins later, if any.
    pub(super) fn joiner(&self) -> Option<&Member> {
        self.joiner.as_ref()
    }

    /// The CA certificate.
    pub(super) fn ca_pem(&self) -> &str {
        self.ca.cert_pem()
    }

    /// Writes a server's files and returns its configuration.
    pub(super) fn config(&self, member: &Member, reads: ReadMode) -> io::Result<Config> {
        let dir = self.dir.join(&member.name);
        std::fs::create_dir_all(&dir)?;
        let any_address = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        Ok(Config {
            id: member.id,
            name: member.name.clone(),
            cluster_id: ClusterId::from(CLUSTER),
            data_dir: dir.join("data"),
            listen: Listen {
                api: any_address(API_PORT),
                peer: any_address(PEER_PORT),
                http: any_address(HTTP_PORT),
            },
            tls: self.tls_files(&dir, member.id)?,
            token_keys: vec![self.dir.join("token.pem")],
            ingress: None,
            proxy: None,
            compat: Default::default(),
            token_issuer: None,
            oidc: None,
            ca_key: None,
            lifetimes: Default::default(),
            sealing_keys: Some(self.dir.join("sealing.keys")),
            bucket: None,
            profile: ElectionProfile::Standard,
            reads,
            apply_version_max: boss_raft_state::ApplyVersion::NEWEST,
            disk_reserve_bytes: DISK_RESERVE_BYTES,
            lifecycle: Default::default(),
            terminated_pods_max: 0,
            usage_interval: boss_server::config::USAGE_INTERVAL,
            log: LOG,
            // sled uses its own threads, which would break determinism.
            store: boss_raft::config::Store::None,
            audit: audit::Settings::in_dir(dir.join("audit")),
            members: self
                .members
                .iter()
                .chain(self.joiner.as_ref().filter(|joiner| joiner.id == member.id))
                .cloned()
                .collect(),
            initialize: member.id == ServerId(1),
            log_format: Format::Text,
            tracing: None,
        })
    }

    fn tls_files(&self, dir: &Path, id: ServerId) -> io::Result<tls::Files> {
        let subject = Subject {
            common_name: id.to_string(),
            uris: vec![format!("boss://{CLUSTER}/server/{id}")],
            dns_names: vec![SERVER_DNS_NAME.to_owned()],
            server_auth: true,
            client_auth: true,
            lifetime: LIFETIME,
            ..Subject::default()
        };
        let issued = self.ca.issue(&subject).map_err(io::Error::other)?;
        let certificate = dir.join("server.crt");
        let key = dir.join("server.key");
        std::fs::write(&certificate, issued.cert_pem)?;
        files::write_atomic(&key, issued.key_pem.as_bytes(), files::PRIVATE)?;
        Ok(tls::Files { certificate, key, ca: self.dir.join("ca.pem") })
    }

    /// Signs an administrator token.
    pub(super) fn admin_token(&self) -> io::Result<String> {
        let now = EPOCH_UNIX.as_secs();
        // Backdate it, so that it is also valid on a server whose clock is behind.
        let since = now - LIFETIME.as_secs();
        let claims = json!({
            "iss": "boss", "aud": CLUSTER, "sub": "user:admin", "jti": "admin", "iat": since, "nbf": since,
            "exp": now + LIFETIME.as_secs(), "name": "admin", "groups": ["system:admins"],
        });
        self.signing_key.sign(&claims).map_err(io::Error::other)
    }
}
