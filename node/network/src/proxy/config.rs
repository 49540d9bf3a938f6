//! The file that the agent writes for each pod, and the proxy reads. A running proxy may be of an
//! earlier release. These types hold secret values, so they do not implement `Debug`.

use std::{
    fs::{self, File, Metadata},
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use boss_proto::{credentials::host_matches, prefix::Prefix, v1::AllowList};
use serde::{Deserialize, Serialize};

/// The proxy's subdirectory of the network state directory.
pub(super) const DIRECTORY: &str = "proxy";

pub(super) fn path(dir: &Path, pod: Ipv4Addr) -> PathBuf {
    dir.join(DIRECTORY).join(pod.to_string())
}

/// What the proxy does for one pod.
#[derive(Default, Serialize, Deserialize)]
pub struct Config {
    /// The pod's UID.
    pub uid: String,
    /// The pod's namespace.
    #[serde(default)]
    pub namespace: String,
    /// The private key of the CA, as PEM.
    pub ca_key: String,
    /// The requests that get credentials.
    pub rules: Vec<Rule>,
    /// The pod's `hostAliases`.
    pub aliases: Vec<(String, IpAddr)>,
    /// The host names and wildcards in the pod's deny list.
    #[serde(default)]
    pub denied_hosts: Vec<String>,
    /// The proxy through which the pod's connections go, if any.
    pub upstream: Option<Upstream>,
}

/// A credential with its values.
#[derive(Default, Serialize, Deserialize)]
pub struct Rule {
    /// The host patterns, each with its port.
    pub hosts: Vec<(String, u16)>,
    /// The HTTP methods that match.
    pub methods: Vec<String>,
    /// The paths that match.
    pub paths: Vec<String>,
    /// The placeholder and its value.
    pub placeholder: Option<(String, String)>,
    /// The names and values of the headers to set.
    pub headers: Vec<(String, String)>,
    /// The secret parts of `headers`.
    pub header_secrets: Vec<String>,
    /// Why a value is missing. Requests that need the rule then fail.
    pub problem: Option<String>,
}

impl Rule {
    pub(super) fn has_host(&self, name: &str, port: u16) -> bool {
        self.hosts.iter().any(|host| host.1 == port && host_matches(&host.0, name))
    }
}

/// An upstream proxy.
#[derive(Default, Serialize, Deserialize)]
pub struct Upstream {
    /// The proxy's URL.
    pub url: String,
    /// The user name and password.
    pub login: Option<(String, String)>,
    /// Why the login is missing. Connections then fail.
    pub problem: Option<String>,
    /// The destinations that the pod may reach through it.
    pub restrictions: Restrictions,
}

/// Where an upstream proxy may be. The node connects to it, so the pod's firewall rules do not apply.
#[derive(Default, Serialize, Deserialize)]
pub struct Restrictions {
    /// The CIDRs of pods and Services.
    pub(super) cluster: Vec<Prefix>,
    pub(super) servers: Vec<SocketAddr>,
    /// The pod's egress and deny lists.
    pub policy: crate::Policy,
    /// The pod's egress rules, if a NetworkPolicy isolates it.
    pub(super) network_policy: Option<AllowList>,
}

/// The inode and modification time of a file.
type Version = (u64, i64, i64);

/// A pod's file, which is parsed again when it has changed.
pub(super) struct Source {
    path: PathBuf,
    loaded: Mutex<(Version, Arc<Config>)>,
}

impl Source {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        Ok(Self { loaded: Mutex::new(load(&path)?), path })
    }

    /// Returns the current content. Fails once the pod is gone, even if another has its address.
    pub(super) fn current(&self) -> io::Result<Arc<Config>> {
        let latest = version(&fs::metadata(&self.path)?);
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.0 != latest {
            let new = load(&self.path)?;
            if new.1.uid != loaded.1.uid {
                return Err(io::ErrorKind::NotFound.into());
            }
            *loaded = new;
        }
        Ok(Arc::clone(&loaded.1))
    }
}

fn load(path: &Path) -> io::Result<(Version, Arc<Config>)> {
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    // The parser's message could quote a value.
    let config = serde_json::from_slice(&bytes).map_err(|_| io::ErrorKind::InvalidData)?;
    Ok((version(&file.metadata()?), Arc::new(config)))
}

fn version(metadata: &Metadata) -> Version {
    (metadata.ino(), metadata.mtime(), metadata.mtime_nsec())
}
