//! The user's configuration file of contexts: cluster addresses and credentials. It refers to
//! secrets, so only its owner may read it.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use boss_base::{files, text};
use serde::{Deserialize, Serialize};

/// The size limit of the configuration file: about ten times the size of several hundred contexts
/// with inline CA certificates.
const FILE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// An error in reading, writing or using the configuration file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file does not exist.
    #[error("no cluster is configured: {} does not exist", path.display())]
    NoContext {
        /// The expected path.
        path: PathBuf,
    },
    /// Contexts exist, but none is current.
    #[error("no current context is set")]
    NoCurrent,
    /// No context has this name.
    #[error("context {name:?} not found")]
    Unknown {
        /// The requested name.
        name: String,
        /// The names of the existing contexts.
        known: Vec<String>,
    },
    /// The file is readable or writable by group or others.
    #[error("{} can be read or changed by other users", path.display())]
    OpenToOthers {
        /// The file.
        path: PathBuf,
    },
    /// The file cannot be parsed.
    #[error("{}: {problem}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The parse error.
        problem: String,
    },
    /// A context is incomplete or contradictory.
    #[error("context {name:?}: {problem}")]
    Incomplete {
        /// The context's name.
        name: String,
        /// A description of the problem.
        problem: &'static str,
    },
    /// The home directory is unknown, so the file cannot be located.
    #[error("cannot locate the configuration file: neither BOSS_CONFIG nor HOME is set")]
    NoHome,
    /// Reading or writing failed.
    #[error("{}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// The contents of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The default context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// The contexts, by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

/// A cluster and the credentials for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// The `host:port` of one or more servers. Listing several allows failover.
    pub servers: Vec<String>,
    /// The CA certificate: a path, or inline PEM.
    pub ca: String,
    /// A file with a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// A file with a client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    /// A file with the client certificate's private key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// The OpenID Connect provider for interactive logins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider: Option<Provider>,
    /// The default namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// An OpenID Connect identity provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Provider {
    /// The issuer URL, as it appears in tokens.
    pub issuer: String,
    /// The OAuth client ID for this cluster.
    pub client_id: String,
    /// The CA that signed the provider's certificate. Defaults to the system trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The OAuth scope to request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
}

impl Contexts {
    /// Reads the file and resolves relative paths. Returns `None` if the file does not exist.
    pub fn load(path: &Path) -> Result<Option<Self>, Error> {
        let Some(mut contexts) = Self::load_unresolved(path)? else { return Ok(None) };
        let dir = path.parent().unwrap_or(Path::new("."));
        contexts.contexts.values_mut().for_each(|context| context.resolve(dir));
        Ok(Some(contexts))
    }

    /// Updates only the server list of a context. Returns whether it changed.
    pub fn remember_servers(path: &Path, name: &str, servers: &[String]) -> Result<bool, Error> {
        let Some(mut contexts) = Self::load_unresolved(path)? else { return Ok(false) };
        match contexts.contexts.get_mut(name) {
            Some(context) if context.servers != servers => {
                context.servers = servers.to_vec();
                contexts.save(path)?;
                Ok(true)
            }
            Some(_) | None => Ok(false),
        }
    }

    /// Saves a token in a private file next to the configuration, and switches the context to it.
    pub fn save_token(path: &Path, name: &str, token: &str) -> Result<(), Error> {
        let mut contexts = Self::load_unresolved(path)?
            .ok_or_else(|| Error::NoContext { path: path.to_owned() })?;
        let unknown = contexts.unknown(name);
        let context = contexts.contexts.get_mut(name).ok_or(unknown)?;
        let file = saved_token_path(name);
        let token_path = path.parent().unwrap_or(Path::new(".")).join(&file);
        let io = |source| Error::Io { path: token_path.clone(), source };
        files::create_private_directory(token_path.parent().unwrap_or(Path::new(".")))
            .map_err(io)?;
        files::write_atomic(&token_path, token.as_bytes(), files::PRIVATE).map_err(io)?;
        (context.token_file, context.certificate, context.key) = (Some(file), None, None);
        contexts.save(path)
    }

    /// Replaces a context's trusted CA certificates, inline or in its CA file. Returns whether they
    /// changed.
    pub fn save_ca_bundle(path: &Path, name: &str, pem: &str) -> Result<bool, Error> {
        let mut contexts = Self::load_unresolved(path)?
            .ok_or_else(|| Error::NoContext { path: path.to_owned() })?;
        let unknown = contexts.unknown(name);
        let context = contexts.contexts.get_mut(name).ok_or(unknown)?;
        let Some(file) = context.ca_file() else {
            let is_changed = context.ca != pem;
            pem.clone_into(&mut context.ca);
            return if is_changed { contexts.save(path).map(|()| true) } else { Ok(false) };
        };
        let file = path.parent().unwrap_or(Path::new(".")).join(file);
        if std::fs::read(&file).is_ok_and(|current| current == pem.as_bytes()) {
            return Ok(false);
        }
        files::write_atomic(&file, pem.as_bytes(), files::PUBLIC)
            .map_err(|source| Error::Io { path: file, source })?;
        Ok(true)
    }

    /// Deletes the token that was saved for a context. A token file supplied by the user is left
    /// alone.
    pub fn delete_token(path: &Path, name: &str) -> Result<(), Error> {
        let file = path.parent().unwrap_or(Path::new(".")).join(saved_token_path(name));
        match std::fs::remove_file(&file) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(Error::Io { path: file, source })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns the path of the file that records the last observed incarnation of a context's
    /// cluster.
    #[must_use]
    pub fn incarnation_file(path: &Path, name: &str) -> PathBuf {
        path.with_file_name("incarnations").join(file_name(name))
    }

    /// Reads the file without resolving paths, so that it can be written back unchanged.
    fn load_unresolved(path: &Path) -> Result<Option<Self>, Error> {
        let bytes = match files::read_bounded(path, FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|source| Error::Io { path: path.to_owned(), source })?,
        };
        require_private(path)?;
        let corrupt = |problem: String| Error::Corrupt { path: path.to_owned(), problem };
        let text = text::decode(bytes).map_err(|error| corrupt(error.to_string()))?;
        toml::from_str(&text).map(Some).map_err(|error| corrupt(format_parse_error(&text, &error)))
    }

    /// Writes the file with owner-only permissions.
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        let io = |source| Error::Io { path: path.to_owned(), source };
        let text = toml::to_string(self).map_err(|error| io(io::Error::other(error)))?;
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            files::create_private_directory(dir).map_err(io)?;
        }
        files::write_atomic(path, text.as_bytes(), files::PRIVATE).map_err(io)
    }

    /// Returns the named context, or else the current one.
    pub fn choose(&self, name: Option<&str>) -> Result<(&str, &Context), Error> {
        let name = name.or(self.current.as_deref()).ok_or(Error::NoCurrent)?;
        let entry = self.contexts.get_key_value(name);
        let (name, context) = entry.ok_or_else(|| self.unknown(name))?;
        Ok((name, context))
    }

    /// Makes the named context the current one.
    pub fn set_current(&mut self, name: &str) -> Result<(), Error> {
        if !self.contexts.contains_key(name) {
            return Err(self.unknown(name));
        }
        self.current = Some(name.to_owned());
        Ok(())
    }

    /// Removes a context. If it was the current one, no context is current afterwards.
    pub fn remove(&mut self, name: &str) -> Result<(), Error> {
        if self.contexts.remove(name).is_none() {
            return Err(self.unknown(name));
        }
        self.current.take_if(|current| current == name);
        Ok(())
    }

    fn unknown(&self, name: &str) -> Error {
        Error::Unknown { name: name.to_owned(), known: self.contexts.keys().cloned().collect() }
    }
}

impl Context {
    /// Checks that the context is complete and consistent.
    pub fn check(&self, name: &str) -> Result<(), Error> {
        let incomplete = |problem| Err(Error::Incomplete { name: name.to_owned(), problem });
        if self.servers.is_empty() {
            return incomplete("servers must not be empty");
        }
        if self.ca.is_empty() {
            return incomplete("ca must not be empty");
        }
        match (&self.token_file, &self.certificate, &self.key) {
            (Some(_), None, None) | (None, Some(_), Some(_)) => Ok(()),
            (None, None, None) if self.provider.is_some() => Ok(()),
            (None, None, None) => {
                incomplete("either token_file or certificate and key must be set")
            }
            (Some(_), _, _) => incomplete("token_file cannot be combined with certificate or key"),
            _ => incomplete("certificate and key must be set together"),
        }
    }

    /// Returns the path of the CA certificate, or `None` if it is inline.
    #[must_use]
    pub fn ca_file(&self) -> Option<PathBuf> {
        (!self.ca.starts_with("-----BEGIN")).then(|| PathBuf::from(&self.ca))
    }

    fn resolve(&mut self, dir: &Path) {
        if let Some(path) = self.ca_file().filter(|path| !path.as_os_str().is_empty()) {
            self.ca = dir.join(path).to_string_lossy().into_owned();
        }
        let provider_ca = self.provider.as_mut().map(|provider| &mut provider.ca);
        let credential_paths = [&mut self.token_file, &mut self.certificate, &mut self.key];
        for path in credential_paths.into_iter().chain(provider_ca).flatten() {
            *path = dir.join(&*path);
        }
    }
}

/// Formats a parse error with its line number. The line itself is omitted because it may contain a
/// secret.
fn format_parse_error(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    let line = before.map(|before| 1 + before.matches('\n').count());
    match line {
        Some(line) => format!("line {line}: {}", error.message()),
        None => error.message().to_owned(),
    }
}

/// Returns the path of a context's saved token, relative to the configuration directory.
fn saved_token_path(name: &str) -> PathBuf {
    Path::new("tokens").join(file_name(name))
}

/// Escapes a context name, which may be any text, for use as a file name.
fn file_name(name: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.bytes()
        .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02x}") })
        .collect()
}

/// Returns the default path of the configuration file, `~/.boss/config`.
pub fn default_path() -> Result<PathBuf, Error> {
    boss_home_dir().map(|dir| dir.join("config"))
}

/// Returns `~/.boss`.
pub fn boss_home_dir() -> Result<PathBuf, Error> {
    std::env::home_dir()
        .filter(|home| !home.as_os_str().is_empty())
        .map(|home| home.join(".boss"))
        .ok_or(Error::NoHome)
}

/// Fails if a file that holds a secret is accessible to other users.
pub fn require_private(path: &Path) -> Result<(), Error> {
    match files::is_open_to_others(path) {
        Ok(false) => Ok(()),
        Ok(true) => Err(Error::OpenToOthers { path: path.to_owned() }),
        Err(source) => Err(Error::Io { path: path.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    fn context() -> Context {
        Context {
            servers: vec!["127.0.0.1:7400".into()],
            ca: "ca.crt".into(),
            token_file: Some("token".into()),
            ..Context::default()
        }
    }

    fn saved_config() -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sub/config");
        let contexts =
            Contexts { current: Some("a".into()), contexts: [("a".to_owned(), context())].into() };
        contexts.save(&path).unwrap();
        (directory, path)
    }

    #[test]
    fn the_file_is_written_for_its_owner_and_read_back_with_its_paths_resolved() {
        let (_guard, path) = saved_config();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let read = Contexts::load(&path).unwrap().unwrap();
        let (name, context) = read.choose(None).unwrap();
        assert_eq!(name, "a");
        assert_eq!(context.token_file.as_deref(), Some(path.with_file_name("token").as_path()));
        assert_eq!(context.ca, path.with_file_name("ca.crt").to_string_lossy());
    }

    #[test]
    fn updating_the_servers_changes_nothing_else() {
        let (_guard, path) = saved_config();
        let servers = ["127.0.0.1:7410".to_owned(), "127.0.0.1:7420".to_owned()];
        assert!(Contexts::remember_servers(&path, "a", &servers).unwrap());
        let read = Contexts::load_unresolved(&path).unwrap().unwrap();
        assert_eq!(
            read.contexts["a"],
            Context { servers: servers.to_vec(), ..context() },
            "paths stay relative"
        );
        assert!(
            !Contexts::remember_servers(&path, "a", &servers).unwrap(),
            "the list is unchanged"
        );
        assert!(!Contexts::remember_servers(&path, "b", &servers).unwrap());
        assert!(!Contexts::remember_servers(&path.with_file_name("none"), "a", &servers).unwrap());
    }

    #[test]
    fn the_ca_bundle_is_updated_inline_or_in_its_file() {
        let (_guard, path) = saved_config();
        assert!(Contexts::save_ca_bundle(&path, "a", "-----BEGIN 1").unwrap());
        assert!(
            !Contexts::save_ca_bundle(&path, "a", "-----BEGIN 1").unwrap(),
            "the bundle is unchanged"
        );
        assert_eq!(fs::read_to_string(path.with_file_name("ca.crt")).unwrap(), "-----BEGIN 1");
        let inline = Context { ca: "-----BEGIN 1".into(), ..context() };
        Contexts { current: None, contexts: [("b".to_owned(), inline)].into() }
            .save(&path)
            .unwrap();
        assert!(Contexts::save_ca_bundle(&path, "b", "-----BEGIN 2").unwrap());
        assert!(!Contexts::save_ca_bundle(&path, "b", "-----BEGIN 2").unwrap());
        assert_eq!(Contexts::load(&path).unwrap().unwrap().contexts["b"].ca, "-----BEGIN 2");
        assert!(Contexts::save_ca_bundle(&path, "c", "").is_err());
    }

    #[test]
    fn a_token_is_saved_privately_and_can_be_deleted() {
        let (_guard, path) = saved_config();
        Contexts::save_token(&path, "a", "x.y.z").unwrap();
        let read = Contexts::load(&path).unwrap().unwrap();
        let file = read.contexts["a"].token_file.clone().unwrap();
        assert_eq!(file, path.with_file_name("tokens").join("a"));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(&file).unwrap(), "x.y.z");
        Contexts::delete_token(&path, "a").unwrap();
        assert!(!file.exists());
        Contexts::delete_token(&path, "a").unwrap();
        assert!(Contexts::save_token(&path, "b", "x.y.z").is_err());
        assert_eq!(
            saved_token_path("../a/b"),
            Path::new("tokens/%2e%2e%2fa%2fb"),
            "the path must not escape its directory"
        );
    }

    #[test]
    fn a_file_that_others_can_read_or_write_is_refused() {
        let (_guard, path) = saved_config();
        for mode in [0o640, 0o604, 0o620, 0o602, 0o666] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert!(matches!(Contexts::load(&path), Err(Error::OpenToOthers { .. })), "{mode:o}");
        }
    }

    #[test]
    fn a_secret_that_others_can_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let token = directory.path().join("token");
        assert!(matches!(require_private(&token), Err(Error::Io { .. })));
        fs::write(&token, "a.b.c").unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(require_private(&token), Err(Error::OpenToOthers { .. })));
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
        assert!(require_private(&token).is_ok());
    }

    #[test]
    fn a_corrupt_file_is_reported_without_its_content() {
        let (_guard, path) = saved_config();
        for text in [
            "][",
            "current = 5",
            "unknown = 1",
            "[contexts.a]\nservers = []\nca = \"x\"\ntoken = \"secret\"",
        ] {
            fs::write(&path, text).unwrap();
            let error = Contexts::load(&path).unwrap_err();
            assert!(matches!(error, Error::Corrupt { .. }), "{text}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        assert_eq!(Contexts::load(&path.with_file_name("other")).unwrap(), None);
    }

    #[test]
    fn an_incomplete_context_is_rejected() {
        let check = |change: fn(&mut Context)| {
            let mut context = context();
            change(&mut context);
            context.check("a")
        };
        assert!(check(|_| {}).is_ok());
        assert!(check(|c| c.servers.clear()).is_err());
        assert!(check(|c| c.ca.clear()).is_err());
        assert!(check(|c| c.token_file = None).is_err());
        let provider =
            Provider { issuer: "https://a".into(), client_id: "b".into(), ca: None, scope: None };
        let logged_out = Context { token_file: None, provider: Some(provider), ..context() };
        assert!(logged_out.check("a").is_ok(), "a provider is enough to log in");
        assert!(check(|c| c.key = Some("k".into())).is_err());
        assert!(check(|c| (c.token_file, c.certificate) = (None, Some("c".into()))).is_err());
        assert!(
            check(|c| (c.token_file, c.certificate, c.key) =
                (None, Some("c".into()), Some("k".into())))
            .is_ok()
        );
    }

    #[test]
    fn the_current_context_can_be_set_and_removed() {
        let mut contexts =
            Contexts { current: None, contexts: [("a".to_owned(), context())].into() };
        assert!(matches!(contexts.choose(None), Err(Error::NoCurrent)));
        assert!(matches!(contexts.choose(Some("b")), Err(Error::Unknown { .. })));
        assert!(contexts.set_current("b").is_err());
        contexts.set_current("a").unwrap();
        assert!(contexts.choose(None).is_ok());
        contexts.remove("a").unwrap();
        assert_eq!(contexts, Contexts::default());
        assert!(contexts.remove("a").is_err());
    }
}
