//! Writes the directory of a server or node that joins with a token. Its private key is generated
//! locally and never sent. The configuration is written last, so its presence means that the
//! directory is complete.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use boss_base::{
    files,
    pki::{self, CertificateRequest},
    sealing::KeyRing,
    tls::{self, PeerCertificate, renewal},
};
use boss_proto::v1::{JoinNodeResponse, JoinResponse, JoinTokenContents, Member};

use super::{
    Error, Node, Server,
    config::{self, ClusterSettings, DATA_DIR, NODE_FILE, SERVER_FILE, STATE_DIR},
};

const CA_BUNDLE: &str = "tls/ca.crt";
const SEALING_KEYS: &str = "tls/sealing.keys";
/// The file size limit, far above the size of any key or certificate request.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The file names in a server's or node's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DirLayout {
    role: &'static str,
    key: &'static str,
    request: &'static str,
    certificate: &'static str,
    config: &'static str,
    state: &'static str,
}

const SERVER: DirLayout = DirLayout {
    role: "server",
    key: "tls/server.key",
    request: "tls/server.csr",
    certificate: "tls/server.crt",
    config: SERVER_FILE,
    state: DATA_DIR,
};
const NODE: DirLayout = DirLayout {
    role: "node",
    key: "tls/node.key",
    request: "tls/node.csr",
    certificate: "tls/node.crt",
    config: NODE_FILE,
    state: STATE_DIR,
};
/// The layout for a node that rejoins in its own directory. Its old key is kept until the cluster
/// has responded.
const NODE_REJOIN: DirLayout = DirLayout { key: "tls/node.key.joining", ..NODE };

/// A join in progress: the directory of a server or node before the cluster has responded.
pub struct Joining {
    layout: DirLayout,
    directory: PathBuf,
    /// The certificate request, in DER.
    request: Vec<u8>,
    /// The paths that this attempt created, which are removed if the cluster rejects it.
    created: Vec<PathBuf>,
    /// Whether the directory is shared with a server or node of the same cluster, whose CA bundle
    /// must stay unchanged.
    is_shared: bool,
}

/// The cluster's response to a server's join, with the inputs of the request.
pub struct AcceptedJoin<'a> {
    /// The token's contents.
    pub token: &'a JoinTokenContents,
    /// The join response.
    pub response: &'a JoinResponse,
    /// The server, with the id from the response.
    pub server: &'a Server,
    /// The sealing key file, if the operator supplied one. Servers never send these keys.
    pub sealing_keys: Option<&'a Path>,
}

impl Joining {
    /// Generates a key and a certificate request in `directory`. If the response to an earlier
    /// attempt was lost, reuses that attempt's key and request, so that the token admits the same
    /// server again.
    pub fn begin(directory: &Path, cluster_id: &str, name: &str) -> Result<Self, Error> {
        Self::begin_first(SERVER, NODE, directory, cluster_id, name)
    }

    /// Like `begin`, for a node. If the directory already belongs to this node, only its key and
    /// certificates are replaced, and it keeps its configuration and pods.
    pub fn begin_node(directory: &Path, cluster_id: &str, name: &str) -> Result<Self, Error> {
        if belongs_to_node(directory, cluster_id, name) {
            return Self::begin_with_layout(NODE_REJOIN, directory, name);
        }
        Self::begin_first(NODE, SERVER, directory, cluster_id, name)
    }

    /// Begins a first join. A server and a node of the same cluster may share a directory.
    fn begin_first(
        layout: DirLayout,
        other: DirLayout,
        directory: &Path,
        cluster_id: &str,
        name: &str,
    ) -> Result<Self, Error> {
        let cluster = format!("boss://{cluster_id}/");
        let is_shared = identities(&other, directory).iter().any(|uri| uri.starts_with(&cluster));
        check_free(&layout, directory, is_shared)?;
        Ok(Self { is_shared, ..Self::begin_with_layout(layout, directory, name)? })
    }

    /// Whether the directory belongs to a node that has joined before.
    #[must_use]
    pub fn is_rejoin(&self) -> bool {
        self.layout == NODE_REJOIN
    }

    fn begin_with_layout(layout: DirLayout, directory: &Path, name: &str) -> Result<Self, Error> {
        let mut joining = Self {
            layout,
            directory: directory.to_owned(),
            request: Vec::new(),
            created: Vec::new(),
            is_shared: false,
        };
        let key = directory.join(layout.key);
        let request = directory.join(layout.request);
        if key.exists() && request.exists() {
            joining.request =
                files::read_bounded(&request, FILE_BYTES_MAX).map_err(Error::io(&request))?;
            return Ok(joining);
        }
        let generated = CertificateRequest::generate(name, &[])?;
        joining.write(layout.request, &generated.der, files::PUBLIC)?;
        joining.write(layout.key, generated.key_pem.as_bytes(), files::PRIVATE)?;
        joining.request = generated.der;
        Ok(joining)
    }

    /// Returns the certificate request for the cluster to sign.
    #[must_use]
    pub fn certificate_request(&self) -> &[u8] {
        &self.request
    }

    /// Writes the server's remaining files and returns the path of its configuration.
    pub fn finish(mut self, accepted: &AcceptedJoin<'_>) -> Result<PathBuf, Error> {
        let AcceptedJoin { token, response, server, sealing_keys } = accepted;
        if let Some(path) = sealing_keys {
            KeyRing::load(path)?;
            let keys = files::read_bounded(path, FILE_BYTES_MAX).map_err(Error::io(path))?;
            self.write(SEALING_KEYS, &keys, files::PRIVATE)?;
        }
        self.write_ca_bundle(&ca_bundle_pem(token))?;
        self.write(self.layout.certificate, response.certificate_pem.as_bytes(), files::PUBLIC)?;
        let mut token_keys = Vec::new();
        for (number, key) in (1..).zip(&response.token_keys) {
            let name = if number == 1 {
                "tls/token.pub".to_owned()
            } else {
                format!("tls/token-{number}.pub")
            };
            self.write(&name, key.as_bytes(), files::PUBLIC)?;
            token_keys.push(name);
        }
        let others = response.members.iter().filter(|member| member.id != server.id);
        let mut members: Vec<config::Member> =
            others.map(|member: &Member| member.into()).collect();
        members.push(config::Member::from(*server));
        let settings = ClusterSettings {
            cluster_id: &token.cluster_id,
            profile: &response.profile,
            members: &members,
            token_keys: &token_keys,
            // The CA key is never sent over the network.
            has_ca_key: false,
            has_sealing_keys: sealing_keys.is_some(),
        };
        let text = config::server_toml(server, &settings)?;
        self.write_config(&text)
    }

    /// Writes the node's remaining files and returns the path of its configuration.
    pub fn finish_node(
        mut self,
        response: &JoinNodeResponse,
        labels: &BTreeMap<String, String>,
    ) -> Result<PathBuf, Error> {
        self.write_ca_bundle(&response.authorities_pem)?;
        if self.is_rejoin() {
            return self.replace_certificate(&response.certificate_pem);
        }
        self.write(self.layout.certificate, response.certificate_pem.as_bytes(), files::PUBLIC)?;
        let voters = response.members.iter().filter(|member| member.voter);
        let servers: Vec<&str> = voters.map(|member| &*member.api_address).collect();
        let node = Node {
            labels: labels.clone(),
            ..Node::for_servers(response.name.clone(), servers.iter().copied())
        };
        self.write_config(&config::node_toml(&node, servers))
    }

    /// Replaces the certificate together with its key, so that a crash leaves a matching pair.
    fn replace_certificate(&self, certificate_pem: &str) -> Result<PathBuf, Error> {
        let path = |name: &str| self.directory.join(name);
        let new_key = path(self.layout.key);
        let key_pem = fs::read_to_string(&new_key).map_err(Error::io(&new_key))?;
        let node_files = tls::Files {
            certificate: path(NODE.certificate),
            key: path(NODE.key),
            ca: path(CA_BUNDLE),
        };
        renewal::install(&node_files, certificate_pem, &key_pem)
            .map_err(Error::io(&node_files.certificate))?;
        for obsolete in [path(self.layout.request), new_key] {
            fs::remove_file(&obsolete).map_err(Error::io(&obsolete))?;
        }
        Ok(path(self.layout.config))
    }

    fn write_ca_bundle(&mut self, pem: &str) -> Result<(), Error> {
        if self.is_shared && self.directory.join(CA_BUNDLE).exists() {
            return Ok(());
        }
        self.write(CA_BUNDLE, pem.as_bytes(), files::PUBLIC)
    }

    fn write_config(&mut self, text: &str) -> Result<PathBuf, Error> {
        self.write(self.layout.config, text.as_bytes(), files::PUBLIC)?;
        // The certificate request is no longer needed.
        let _ = fs::remove_file(self.directory.join(self.layout.request));
        Ok(self.directory.join(self.layout.config))
    }

    /// Removes the files that this attempt created, after the cluster rejected it.
    pub fn discard(self) {
        for path in self.created.iter().rev() {
            // A directory that contains other files is kept.
            let _ = if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
        }
    }

    fn write(&mut self, name: &str, bytes: &[u8], mode: u32) -> Result<(), Error> {
        let path = self.directory.join(name);
        if let Some(dir) = path.parent() {
            let missing: Vec<_> = dir
                .ancestors()
                .take_while(|ancestor| !ancestor.exists())
                .map(Path::to_owned)
                .collect();
            files::create_private_directory(dir).map_err(Error::io(dir))?;
            self.created.extend(missing.into_iter().rev());
        }
        files::write_atomic(&path, bytes, mode).map_err(Error::io(&path))?;
        self.created.push(path);
        Ok(())
    }
}

/// Returns all CA certificates in a token as a PEM bundle.
pub fn ca_bundle_pem(token: &JoinTokenContents) -> String {
    pki::bundle_pem(std::iter::once(&token.ca).chain(&token.other_authorities).map(AsRef::as_ref))
}

/// Whether the directory is complete and its certificate, valid or not, names this node of this
/// cluster.
fn belongs_to_node(directory: &Path, cluster_id: &str, name: &str) -> bool {
    identities(&NODE, directory).contains(&format!("boss://{cluster_id}/node/{name}"))
}

/// The URIs in the certificate of the server or node in this directory; none unless it has a configuration.
fn identities(layout: &DirLayout, directory: &Path) -> Vec<String> {
    let pem = fs::read_to_string(directory.join(layout.certificate)).unwrap_or_default();
    let der = pki::certificate_der(&pem).ok().filter(|_| directory.join(layout.config).exists());
    let certificate = der.and_then(|der| PeerCertificate::from_der(&der.into()).ok());
    certificate.map(|certificate| certificate.uris).unwrap_or_default()
}

/// Checks that joining would overwrite nothing in the directory. Files left by an attempt whose
/// response was lost are allowed.
fn check_free(layout: &DirLayout, directory: &Path, is_shared: bool) -> Result<(), Error> {
    let in_use = |content: String| Err(Error::InUse { path: directory.to_owned(), found: content });
    for name in [layout.config, layout.state] {
        if directory.join(name).exists() {
            return in_use(format!("the {name} of a {}", layout.role));
        }
    }
    if directory.join(layout.request).exists() {
        return Ok(());
    }
    if is_shared {
        let key_pair = [layout.key, layout.certificate].map(|name| directory.join(name));
        let existing = key_pair.iter().find(|path| path.exists());
        return existing.map_or(Ok(()), |path| in_use(path.display().to_string()));
    }
    let tls = directory.join("tls");
    let mut entries = match fs::read_dir(&tls) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Error::io(&tls))?,
    };
    match entries.next() {
        Some(entry) => in_use(entry.map_err(Error::io(&tls))?.path().display().to_string()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
