//! The files in a remote sandbox's directory, which its shim and the agent share.

use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use boss_base::files::{PRIVATE, write_atomic};
use boss_client::{Client, Config, Credentials, Endpoint, Sandbox, Source};
use boss_proto::{key::Key, kind::Kind, labels, object::Resource, references::REMOTE_SECRET, v1};
use boss_sandbox::files::{self, Plan};
use serde::{Deserialize, Serialize};

use crate::config;

const SETTINGS: &str = "remote.json";
/// The token is stored on disk, because the remote pod must be stopped and deleted even after a
/// reboot or after the Secret is deleted.
const TOKEN: &str = "remote-token";
const STATUS_OVERRIDE: &str = "remote-notice.json";
/// A marker file: the remote pod is confirmed not to be running.
const ABSENT: &str = "remote-absent";
/// The writable layer. The sandbox that holds it owns the remote pod and its files.
const LAYER: &str = "remote-pod";
const RECORD: &str = "pod.json";

/// The credentials from a namespace's Secret.
pub(super) struct Login {
    token: Vec<u8>,
    /// The namespace in the remote cluster.
    namespace: String,
}

/// The settings that are fixed when the sandbox is prepared.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) cluster: config::Remote,
    /// The namespace of the Secret; empty for the trial sandbox.
    pub(super) local_namespace: String,
    pub(super) remote_namespace: String,
    /// The pod's local network, in the mode `nat`.
    pub(super) network: Option<LocalNetwork>,
}

/// The pod's network on this node, in which only the shim's listener runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LocalNetwork {
    /// The network namespace file.
    pub(super) namespace: PathBuf,
    pub(super) address: Ipv4Addr,
}

/// Identifies the pod in the remote cluster. Written before that pod is created.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) namespace: String,
    pub(super) name: String,
    /// Whether the pod has been observed to exist. If not, a create request may still be in flight.
    pub(super) was_seen: bool,
    /// Whether a Secret of the same name holds the variables that come from Secrets and ConfigMaps.
    pub(super) has_secret: bool,
}

impl Record {
    pub(super) fn sandbox(&self, client: &Client) -> Sandbox {
        Sandbox::named(client, &self.namespace, &self.name)
    }
}

/// The reason why a sandbox whose shim has started is not reported as running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusOverride {
    /// The remote cluster has not started the pod yet.
    Starting(String),
    /// The state of the remote pod is unknown.
    Unknown(String),
}

/// The state files in one remote sandbox's directory.
#[derive(Debug, Clone)]
pub struct State {
    dir: PathBuf,
}

/// A problem with the Secret, reported in the pod's status.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginError {
    #[error("the Secret {REMOTE_SECRET} {NEEDS_TOKEN}: {0}")]
    ReadFailed(boss_client::Error),
    #[error("the Secret {REMOTE_SECRET} {NEEDS_TOKEN}: key not found")]
    NoToken,
    #[error("the key namespace of the Secret {REMOTE_SECRET} is not a valid name")]
    InvalidNamespace,
}

const NEEDS_TOKEN: &str = "must have a token of the remote cluster in its key token";

pub(super) async fn read_login(client: &Client, namespace: &str) -> Result<Login, LoginError> {
    let key = Key::new(Kind::Secret, namespace, REMOTE_SECRET);
    let object = client.get(&key).await.map_err(LoginError::ReadFailed)?;
    let value = |name: &str| {
        let data = &v1::Secret::from_object(&object)?.data;
        Some(data.get(name)?.trim_ascii().to_vec()).filter(|value| !value.is_empty())
    };
    let token = value("token").ok_or(LoginError::NoToken)?;
    let namespace = value("namespace").map(|name| String::from_utf8_lossy(&name).into_owned());
    let namespace = namespace.unwrap_or_else(|| "default".to_owned());
    labels::check_name(&namespace).map_err(|_| LoginError::InvalidNamespace)?;
    Ok(Login { token, namespace })
}

impl State {
    /// Uses the files in a sandbox's directory.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    pub(super) fn create(
        &self,
        cluster: &config::Remote,
        local_namespace: &str,
        login: Option<&Login>,
        network: Option<LocalNetwork>,
    ) -> io::Result<()> {
        if let Some(login) = login {
            write_atomic(&self.dir.join(TOKEN), &login.token, PRIVATE)?;
        }
        let settings = Settings {
            cluster: cluster.clone(),
            local_namespace: local_namespace.to_owned(),
            remote_namespace: login.map(|login| login.namespace.clone()).unwrap_or_default(),
            network,
        };
        self.set_status_override(Some(&StatusOverride::Starting(String::new())));
        files::write(&self.dir, SETTINGS, &settings)
    }

    pub(super) fn settings(&self) -> io::Result<Settings> {
        files::read(&self.dir, SETTINGS)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn plan(&self) -> io::Result<Plan> {
        files::read(&self.dir, files::PLAN)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Creates a client of the remote cluster, which rereads the token file when the token is
    /// rejected.
    pub(super) fn connect(&self) -> io::Result<Client> {
        let Settings { cluster, local_namespace, .. } = self.settings()?;
        let servers: Result<Vec<Endpoint>, _> =
            cluster.servers.iter().map(|server| server.parse()).collect();
        let credentials = if local_namespace.is_empty() {
            Credentials::Anonymous
        } else {
            Credentials::Token(Source::File(self.dir.join(TOKEN)))
        };
        let config =
            servers.map(|servers| Config::new(servers, Source::File(cluster.ca), credentials));
        config.and_then(Client::connect).map_err(io::Error::other)
    }

    /// Stores the Secret's token if it has changed. If the Secret cannot be read, the old token is
    /// kept.
    pub async fn refresh_token(&self, local: &Client) {
        let Ok(settings) = self.settings() else { return };
        let path = self.dir.join(TOKEN);
        if let Ok(login) = read_login(local, &settings.local_namespace).await
            && fs::read(&path).is_ok_and(|old| old != login.token)
            && let Err(error) = write_atomic(&path, &login.token, PRIVATE)
        {
            tracing::warn!(%error, "cannot store the new token of the remote cluster");
        }
    }

    pub(super) fn layer(&self) -> PathBuf {
        self.dir.join(LAYER)
    }

    pub(super) fn record(&self) -> io::Result<Option<Record>> {
        files::read(&self.layer(), RECORD)
    }

    /// Writes the record. The plan is synced first: an agent that finds no plan after a power
    /// failure would start a second copy.
    pub(super) fn set_record(&self, record: &Record) -> io::Result<()> {
        fs::File::open(self.dir.join(files::PLAN))?.sync_all()?;
        for directory in self.dir.ancestors().take(3) {
            boss_base::files::sync_directory(directory)?;
        }
        files::write(&self.layer(), RECORD, record)
    }

    /// Reads what the shim has reported for the status, if anything.
    pub fn status_override(&self) -> Option<StatusOverride> {
        files::read(&self.dir, STATUS_OVERRIDE).ok().flatten()
    }

    /// Sets or clears the status override. Errors are ignored, because only the pod's status
    /// depends on it.
    pub(super) fn set_status_override(&self, status_override: Option<&StatusOverride>) {
        if self.status_override().as_ref() != status_override {
            let _ = match status_override {
                Some(status_override) => {
                    files::write_without_sync(&self.dir, STATUS_OVERRIDE, status_override)
                }
                None => fs::remove_file(self.dir.join(STATUS_OVERRIDE)),
            };
        }
    }

    /// Whether the remote pod is known not to run, or the sandbox has been removed.
    pub fn is_absent(&self) -> bool {
        self.dir.join(ABSENT).exists() || !self.dir.exists()
    }

    /// Writes the marker file. If that fails, the remote cluster is simply queried again.
    pub(super) fn mark_absent(&self) {
        let _ = fs::write(self.dir.join(ABSENT), b"");
    }
}
