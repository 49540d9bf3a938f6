//! Creates the files that a new cluster needs before its first start: CA, certificates, token key,
//! and each machine's configuration. Starts no process and uses no network.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{files, jwt::SigningKey, pki};
use boss_proto::{limits::SERVER_CERTIFICATE_LIFETIME, v1};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Contexts};

mod config;
mod expiry;
mod identity;
mod joining;
mod plan;
mod rotation;

pub use expiry::read_if_expired;
pub use identity::{ADMIN, ADMIN_GROUP};
pub use joining::{AcceptedJoin, Joining, ca_bundle_pem};
pub use plan::{
    BadPlan, Node, POD_USER, Plan, Server, assign_http_ports, is_loopback, random_cluster_id,
};

/// The version of the directory layout that this binary reads and writes.
const FORMAT: u32 = 1;
/// The file that marks a cluster directory and describes the cluster.
const CLUSTER_FILE: &str = "cluster.toml";
/// Locked by commands that start or stop a local cluster. The only file allowed in a directory
/// before a cluster is created there.
pub(crate) const LOCK_FILE: &str = "lock";
/// The size limit of `cluster.toml`: about ten times its size with several hundred nodes.
const CLUSTER_FILE_BYTES_MAX: usize = 1024 * 1024;
/// The lifetime of the administrator's token. `dev up` issues a new one each time.
pub const ADMIN_TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3_600);

/// An error in creating or using a cluster directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The plan is invalid.
    #[error(transparent)]
    Plan(#[from] BadPlan),
    /// The directory contains other files.
    #[error("{} is not empty and holds no cluster", .0.display())]
    Occupied(PathBuf),
    /// The directory already contains a cluster.
    #[error("{} already holds a cluster", .0.display())]
    Exists(PathBuf),
    /// A server's directory already exists, or contains files that would be overwritten.
    #[error("{} is in use: it has {found}", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// A description of the existing content.
        found: String,
    },
    /// The directory contains no cluster.
    #[error("{} holds no cluster", .0.display())]
    Missing(PathBuf),
    /// The directory was written by a newer release.
    #[error("{} has layout version {found}, but this binary supports versions up to {FORMAT}", path.display())]
    Newer {
        /// The directory.
        path: PathBuf,
        /// Its layout version.
        found: u64,
    },
    /// A file cannot be parsed.
    #[error("{}: {problem}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The parse error.
        problem: String,
    },
    /// Reading or writing failed.
    #[error("{}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A certificate or key could not be generated.
    #[error("cannot create a certificate")]
    Certificate(#[from] pki::Error),
    /// A sealing key could not be generated.
    #[error("cannot create a sealing key")]
    Sealing(#[from] boss_base::sealing::Error),
    /// The sealing key file is invalid.
    #[error("the sealing keys cannot be used")]
    SealingKeys(#[from] boss_base::sealing::BadKeys),
    /// The token key could not be used.
    #[error("cannot create a token")]
    Token(#[from] boss_base::jwt::KeyError),
}

impl Error {
    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + '_ {
        |source| Error::Io { path: path.to_owned(), source }
    }
}

/// The contents of `cluster.toml`.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Description {
    format: u32,
    #[serde(flatten)]
    plan: Plan,
}

/// A cluster directory on this machine.
#[derive(Debug, Clone)]
pub struct Cluster {
    directory: PathBuf,
    plan: Plan,
}

/// Creates the directory of a new cluster. `directory` must be empty or missing. The description is
/// written last, so its presence means that the directory is complete.
pub fn create(directory: &Path, plan: &Plan) -> Result<Cluster, Error> {
    plan.check()?;
    check_free(directory)?;
    files::create_private_directory(directory).map_err(Error::io(directory))?;
    let directory = directory.canonicalize().map_err(Error::io(directory))?;
    let cluster = Cluster { directory, plan: plan.clone() };
    let ca = identity::create_ca(&cluster)?;
    let key = identity::create_token_key(&cluster)?;
    identity::create_sealing_key(&cluster)?;
    let members: Vec<_> = plan.servers.iter().map(config::Member::from).collect();
    for server in &plan.servers {
        identity::create_server_credentials(&cluster, &ca, &key.public_pem(), server)?;
        config::write_server(&cluster, server, &members)?;
    }
    for node in &plan.nodes {
        identity::create_node_credentials(&cluster, &ca, node)?;
        config::write_node(&cluster, node)?;
    }
    identity::create_admin_credentials(&cluster, &ca)?;
    cluster.renew_admin_token()?;
    cluster.write_context()?;
    let description = Description { format: FORMAT, plan: plan.clone() };
    cluster.write(CLUSTER_FILE, config::to_toml(&description).as_bytes(), files::PUBLIC)?;
    Ok(cluster)
}

/// Whether the directory contains a cluster description, of any layout version.
#[must_use]
pub fn exists(directory: &Path) -> bool {
    directory.join(CLUSTER_FILE).exists()
}

/// The only entry of a newly formatted file system, which counts as empty.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Checks that the directory is empty or missing, so that a cluster can be created in it.
pub fn check_free(directory: &Path) -> Result<(), Error> {
    if exists(directory) {
        return Err(Error::Exists(directory.to_owned()));
    }
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Error::io(directory))?,
    };
    let is_unexpected = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| {
            entry.file_name() != LOCK_FILE && entry.file_name() != LOST_AND_FOUND
        })
    };
    if entries.into_iter().any(is_unexpected) {
        Err(Error::Occupied(directory.to_owned()))
    } else {
        Ok(())
    }
}

impl Cluster {
    /// Opens an existing cluster directory.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let path = directory.join(CLUSTER_FILE);
        let bytes = match files::read_bounded(&path, CLUSTER_FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::Missing(directory.to_owned()));
            }
            read => read.map_err(Error::io(&path))?,
        };
        let corrupt = |problem: String| Error::Corrupt { path: path.clone(), problem };
        let text = String::from_utf8(bytes).map_err(|error| corrupt(error.to_string()))?;
        let table: toml::Table =
            text.parse().map_err(|error: toml::de::Error| corrupt(error.message().to_owned()))?;
        // Check the version first: a newer layout may differ in everything else.
        match table
            .get("format")
            .and_then(toml::Value::as_integer)
            .and_then(|format| u64::try_from(format).ok())
        {
            None => return Err(corrupt("`format` is missing or not a number".to_owned())),
            Some(format) if format > u64::from(FORMAT) => {
                return Err(Error::Newer { path: directory.to_owned(), found: format });
            }
            Some(_) => {}
        }
        let description: Description = toml::from_str(&text)
            .map_err(|error: toml::de::Error| corrupt(error.message().to_owned()))?;
        description.plan.check()?;
        let directory = directory.canonicalize().map_err(Error::io(directory))?;
        Ok(Self { directory, plan: description.plan })
    }

    /// Returns the absolute path of the directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether all servers listen on loopback, so that one command can run the cluster.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.plan.servers.iter().flat_map(Server::addresses).all(plan::is_loopback)
    }

    /// Returns the plan that the cluster was created from.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns a server's directory.
    #[must_use]
    pub fn server_directory(&self, server: &Server) -> PathBuf {
        self.directory.join(&server.folder)
    }

    /// Returns a node's directory.
    #[must_use]
    pub fn node_directory(&self, node: &Node) -> PathBuf {
        self.directory.join(&node.folder)
    }

    /// Returns the path of the `bossctl` context file, which uses the administrator's token.
    #[must_use]
    pub fn context_path(&self) -> PathBuf {
        self.directory.join("bossctl.toml")
    }

    /// Returns the path of the CA certificate.
    #[must_use]
    pub fn ca_path(&self) -> PathBuf {
        self.directory.join(identity::CA_CERTIFICATE)
    }

    /// Whether the cluster has sealing keys. Only those created by old releases have none.
    fn has_sealing_keys(&self) -> bool {
        self.directory.join(identity::SEALING_KEYS).exists()
    }

    /// Returns the path of the administrator's token.
    #[must_use]
    pub fn admin_token_path(&self) -> PathBuf {
        self.directory.join(identity::ADMIN_TOKEN)
    }

    /// Loads the CA, to issue further certificates.
    pub fn load_ca(&self) -> Result<pki::CertificateAuthority, Error> {
        let certificate = self.read(identity::CA_CERTIFICATE)?;
        let key = self.read(identity::CA_KEY)?;
        Ok(pki::CertificateAuthority::load(&certificate, &key)?)
    }

    /// Checks that the CA key is present and usable.
    pub fn check_can_sign(&self) -> Result<(), Error> {
        self.load_ca().map(drop)
    }

    /// Issues a token for `user` as a member of `groups`, valid for `lifetime`.
    pub fn issue_token(
        &self,
        user: &str,
        groups: &[&str],
        lifetime: Duration,
    ) -> Result<String, Error> {
        let key = SigningKey::load(&self.directory.join(identity::TOKEN_KEY))?;
        identity::sign_token(&key, &self.plan.cluster_id, user, groups, lifetime)
    }

    /// Issues a client certificate for `user` as a member of `groups`.
    pub fn issue_user_certificate(
        &self,
        user: &str,
        groups: &[&str],
        lifetime: Duration,
    ) -> Result<pki::IssuedCert, Error> {
        Ok(self.load_ca()?.issue(&identity::user_subject(
            &self.plan.cluster_id,
            user,
            groups,
            lifetime,
        ))?)
    }

    /// Issues a server certificate with the same names that a renewal would use. Unlike a renewed
    /// certificate, it is not linked to a previous certificate.
    pub fn issue_server_certificate(&self, server: &Server) -> Result<pki::IssuedCert, Error> {
        let subject = identity::server_subject(&self.plan.cluster_id, server)?;
        Ok(self
            .load_ca()?
            .issue(&pki::Subject { lifetime: SERVER_CERTIFICATE_LIFETIME, ..subject })?)
    }

    /// Issues a new certificate for the server or node with these URIs. Returns `None` if the plan
    /// has no such machine.
    pub fn reissue_certificate(&self, uris: &[String]) -> Result<Option<pki::IssuedCert>, Error> {
        let id = &self.plan.cluster_id;
        for server in &self.plan.servers {
            if identity::server_subject(id, server)?.uris == uris {
                return self.issue_server_certificate(server).map(Some);
            }
        }
        let mut nodes = self.plan.nodes.iter().map(|node| identity::node_subject(id, node));
        let Some(subject) = nodes.find(|subject| subject.uris == uris) else { return Ok(None) };
        Ok(Some(self.load_ca()?.issue(&subject)?))
    }

    /// Replaces the administrator's token with a new one.
    pub fn renew_admin_token(&self) -> Result<(), Error> {
        let token = self.issue_token(ADMIN, &[ADMIN_GROUP], ADMIN_TOKEN_LIFETIME)?;
        self.write(identity::ADMIN_TOKEN, token.as_bytes(), files::PRIVATE)
    }

    /// Creates the directory of an additional server, with the id that the cluster assigned, and
    /// adds it to the plan.
    pub fn add_server(&mut self, server: Server, members: &[v1::Member]) -> Result<(), Error> {
        let mut plan = self.plan.clone();
        plan.servers.retain(|planned| members.iter().any(|member| member.id == planned.id));
        plan.servers.push(server.clone());
        plan.check()?;
        let path = self.server_directory(&server);
        if path.exists() {
            return Err(Error::InUse {
                path,
                found: "the directory of an earlier server".to_owned(),
            });
        }
        let mut members: Vec<_> = members.iter().map(config::Member::from).collect();
        members.retain(|member| member.id != server.id);
        members.push(config::Member::from(&server));
        identity::create_server_credentials(
            self,
            &self.load_ca()?,
            &self.read(identity::TOKEN_PUBLIC)?,
            &server,
        )?;
        config::write_server(self, &server, &members)?;
        let description = Description { format: FORMAT, plan: plan.clone() };
        self.write(CLUSTER_FILE, config::to_toml(&description).as_bytes(), files::PUBLIC)?;
        self.plan = plan;
        Ok(())
    }

    /// Writes the context file. Its paths are relative, so that the directory can be moved.
    fn write_context(&self) -> Result<(), Error> {
        let servers = self.plan.servers.iter().map(|server| server.api.clone()).collect();
        let token_file = Some(PathBuf::from(identity::ADMIN_TOKEN));
        let context = Context {
            servers,
            ca: identity::CA_CERTIFICATE.to_owned(),
            token_file,
            ..Context::default()
        };
        let name = self.plan.context.clone();
        let contexts = Contexts { current: Some(name.clone()), contexts: [(name, context)].into() };
        self.write("bossctl.toml", config::to_toml(&contexts).as_bytes(), files::PRIVATE)
    }

    fn read(&self, name: &str) -> Result<String, Error> {
        let path = self.directory.join(name);
        let bytes = files::read_bounded(&path, CLUSTER_FILE_BYTES_MAX).map_err(Error::io(&path))?;
        String::from_utf8(bytes)
            .map_err(|error| Error::Corrupt { path, problem: error.to_string() })
    }

    fn write(&self, name: &str, bytes: &[u8], mode: u32) -> Result<(), Error> {
        let path = self.directory.join(name);
        if let Some(parent) = path.parent() {
            files::create_private_directory(parent).map_err(Error::io(parent))?;
        }
        files::write_atomic(&path, bytes, mode).map_err(Error::io(&path))
    }
}

#[cfg(test)]
mod tests;
