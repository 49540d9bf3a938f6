//! A command's connection to a cluster: the selected context, a client and the namespace.

mod expiry;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::Tasks,
};
use boss_client::{
    AccountFolder, Client, Config, Credentials, Deadlines, Endpoint, Sandbox, Source,
    sandbox::Progress,
};
use boss_proto::v1;
use bossctl_bootstrap::context::{self, Contexts};

use crate::{Exit, Failure, Global, certificate, output::clean, terminal};

/// The namespace used when none is specified.
pub const NAMESPACE_DEFAULT: &str = "default";

/// The field manager for the pod fields that `run`, `stop` and `start` write.
pub const FIELD_MANAGER: &str = "bossctl";

/// A connection to a cluster.
#[derive(Clone)]
pub struct Session {
    /// The API client.
    pub client: Client,
    /// The client's configuration, for opening further connections.
    pub config: Config,
    /// The default namespace for objects.
    pub namespace: String,
    /// Whether the user named the namespace on the command line.
    pub namespace_given: bool,
    /// The request timeout, if the user set one.
    pub timeout_given: Option<std::time::Duration>,
    /// The path of the configuration file and the context's name. `None` if the user overrode the
    /// context's servers.
    origin: Option<(PathBuf, String)>,
}

impl Session {
    /// Opens a session with the context that the options select. Inside a pod with a service
    /// account, uses the mounted credentials unless an option overrides them. Connects lazily.
    pub fn open(global: &Global) -> Result<Self, Failure> {
        if let Some(account_dir) = AccountFolder::of_this_pod()
            .filter(|_| global.config.is_none() && global.context.is_none())
        {
            return Self::in_pod(global, &account_dir);
        }
        let SelectedContext { path, name, context } = SelectedContext::load(global)?;
        let context_namespace = context.namespace.clone().filter(|namespace| !is_blank(namespace));
        let namespace = global.namespace.clone().or(context_namespace);
        let mut config = config(global, &context, credentials(&context)?)?;
        // An explicitly named server is used whatever its incarnation.
        config.incarnation_file =
            global.server.is_empty().then(|| Contexts::incarnation_file(&path, &name));
        Ok(Self {
            client: connect(config.clone())?,
            config,
            namespace: namespace.unwrap_or_else(|| NAMESPACE_DEFAULT.to_owned()),
            namespace_given: global.namespace.is_some(),
            timeout_given: global.timeout,
            origin: global.server.is_empty().then_some((path, name)),
        })
    }

    fn in_pod(global: &Global, account_dir: &AccountFolder) -> Result<Self, Failure> {
        let unusable =
            |error| Failure::from_client("cannot use this pod's service account", &error);
        let mut config = account_dir.config().map_err(unusable)?;
        if !global.server.is_empty() {
            config.servers = endpoints(&global.server)?;
        }
        let config = with_common_settings(global, config);
        Ok(Self {
            client: connect(config.clone())?,
            config,
            namespace: global
                .namespace
                .clone()
                .map_or_else(|| account_dir.namespace().map_err(unusable), Ok)?,
            namespace_given: global.namespace.is_some(),
            timeout_given: global.timeout,
            origin: None,
        })
    }

    /// Returns a copy of the session that does not print server warnings.
    #[must_use]
    pub fn without_warnings(&self) -> Self {
        Self { client: self.client.collect_warnings().0, ..self.clone() }
    }

    /// Returns a handle to any pod with this name. It fetches nothing, so commands that act inside
    /// a pod need no permission to get it.
    #[must_use]
    pub fn sandbox(&self, name: &str) -> Sandbox {
        with_cli_settings(Sandbox::named(&self.client, &self.namespace, name))
    }

    /// Returns a handle to this specific pod.
    #[must_use]
    pub fn sandbox_of(&self, pod: &v1::Pod) -> Sandbox {
        with_cli_settings(Sandbox::of(&self.client, pod.clone()))
    }

    /// Refreshes the server list, and saves it in the context for later commands. Best effort: the
    /// command's own requests report any connection problem.
    pub async fn discover_servers(&self) {
        if self.client.refresh_servers().await.is_err() {
            return;
        }
        let Some((path, name)) = &self.origin else { return };
        let servers: Vec<String> = self.client.servers().iter().map(ToString::to_string).collect();
        if let Ok(true) = Contexts::remember_servers(path, name, &servers) {
            terminal::note(&format!("context {name} now has the servers {}", servers.join(", ")));
        }
    }

    /// Keeps the server list up to date until the returned guard is dropped. For long-running
    /// commands.
    #[must_use]
    pub fn follow_servers(&self) -> ServerRefreshGuard {
        let tasks = Tasks::new();
        drop(self.client.keep_servers_fresh(&tasks));
        ServerRefreshGuard(tasks)
    }

    /// Returns the current time in milliseconds since the Unix epoch.
    #[must_use]
    pub fn now(&self) -> u64 {
        SystemClock.unix_millis()
    }
}

fn with_cli_settings(sandbox: Sandbox) -> Sandbox {
    sandbox.field_manager(FIELD_MANAGER).on_progress(note_interruption)
}

/// Reports that no server is responding, while a command keeps retrying.
pub fn note_interruption(progress: Progress<'_>) {
    if let Progress::Interrupted(error) = progress {
        terminal::note(&format!("interrupted: {error}; trying again"));
    }
}

/// A guard that stops refreshing the server list when dropped.
pub struct ServerRefreshGuard(Tasks);

impl Drop for ServerRefreshGuard {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// The context that a command uses, and the file that defines it.
pub struct SelectedContext {
    /// The configuration file.
    pub path: PathBuf,
    /// The context's name.
    pub name: String,
    /// The context's settings.
    pub context: context::Context,
}

impl SelectedContext {
    /// Loads the context that the options select.
    pub fn load(global: &Global) -> Result<Self, Failure> {
        let path = contexts_path(global)?;
        let contexts =
            Contexts::load(&path)?.ok_or(context::Error::NoContext { path: path.clone() })?;
        let (name, context) = contexts.choose(global.context.as_deref())?;
        context.check(name)?;
        Ok(Self { name: name.to_owned(), context: context.clone(), path })
    }

    /// Creates a client for the context's cluster with different credentials.
    pub fn client_with(
        &self,
        global: &Global,
        credentials: Credentials,
    ) -> Result<Client, Failure> {
        connect(config(global, &self.context, credentials)?)
    }
}

/// Rejects a blank `--namespace`, which must not mean all namespaces for a write.
pub fn reject_blank_namespace(global: &Global) -> Result<(), Failure> {
    match &global.namespace {
        Some(namespace) if is_blank(namespace) => {
            let reason = "it is blank: is a shell variable unset?";
            Err(Failure::bad_input("cannot use --namespace", reason).with_hint(
                "specify a namespace, or omit the option to use the context's namespace",
            ))
        }
        _ => Ok(()),
    }
}

fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

/// Identifies this process as the holder of a Lease.
#[must_use]
pub fn holder_identity() -> String {
    let machine = rustix::system::uname();
    format!("{}/{}", machine.nodename().to_string_lossy(), std::process::id())
}

/// Returns the path of the configuration file.
pub fn contexts_path(global: &Global) -> Result<PathBuf, Failure> {
    match &global.config {
        Some(path) => Ok(path.clone()),
        None => Ok(context::default_path()?),
    }
}

fn context_failure(error: &boss_client::Error) -> Failure {
    Failure::from_client("cannot use the context", error)
}

pub(crate) fn connect(config: Config) -> Result<Client, Failure> {
    crate::discovery::use_cluster(&config);
    let client = Client::connect(config).map_err(|error| context_failure(&error))?;
    Ok(match std::env::var("TRACEPARENT") {
        Ok(traceparent) => client.with_traceparent(&traceparent),
        Err(_) => client,
    })
}

fn config(
    global: &Global,
    context: &context::Context,
    credentials: Credentials,
) -> Result<Config, Failure> {
    let servers =
        endpoints(if global.server.is_empty() { &context.servers } else { &global.server })?;
    let ca = match context.ca_file() {
        Some(path) => Source::File(path),
        None => Source::Inline(context.ca.clone()),
    };
    Ok(with_common_settings(global, Config::new(servers, ca, credentials)))
}

fn endpoints(texts: &[String]) -> Result<Vec<Endpoint>, Failure> {
    let servers =
        texts.iter().map(|server| server.parse::<Endpoint>()).collect::<Result<Vec<_>, _>>();
    servers.map_err(|error| context_failure(&error))
}

/// Applies the settings common to all commands.
fn with_common_settings(global: &Global, mut config: Config) -> Config {
    config.on_warning =
        Some(Arc::new(|warning| terminal::note(&format!("Warning: {}", clean(warning)))));
    config.deadlines = Deadlines { overall: global.timeout(), ..config.deadlines };
    config
}

fn credentials(context: &context::Context) -> Result<Credentials, Failure> {
    match (&context.token_file, &context.certificate, &context.key) {
        (Some(token), ..) if !token.exists() => Err(logged_out(context)),
        (Some(token), ..) => {
            context::require_private(token)?;
            let text = std::fs::read_to_string(token).unwrap_or_default();
            if let Some(warning) = expiry::warning(&text, SystemClock.unix_seconds()) {
                terminal::note(&warning);
            }
            Ok(Credentials::Token(Source::File(token.clone())))
        }
        (None, Some(certificate), Some(key)) => {
            if let Some(files) = certificate::files(context) {
                certificate::recover(&files).map_err(|error| {
                    let reason =
                        format!("the replacement of {} was interrupted: {error}", key.display());
                    Failure::new(Exit::Failed, "cannot use the context", reason)
                })?;
            }
            if let Some(missing) = [certificate, key].into_iter().find(|file| !file.exists()) {
                return Err(missing_certificate(missing));
            }
            context::require_private(key)?;
            Ok(Credentials::Certificate { certificate: certificate.clone(), key: key.clone() })
        }
        _ if context.provider.is_some() => Err(logged_out(context)),
        _ => Err(Failure::new(Exit::BadInput, "cannot use the context", "it has no credentials")),
    }
}

fn logged_out(context: &context::Context) -> Failure {
    let hint = match context.provider {
        Some(_) => "bossctl login",
        None => "bossctl login --token-file FILE, with a token from your administrator",
    };
    let reason = match &context.token_file {
        Some(token) => format!("you are not logged in: {} does not exist", token.display()),
        None => "you are not logged in".to_owned(),
    };
    Failure::new(Exit::Forbidden, "cannot use the context", reason).with_hint(hint)
}

fn missing_certificate(missing: &Path) -> Failure {
    let reason = format!("you are not logged in: {} does not exist", missing.display());
    Failure::new(Exit::Forbidden, "cannot use the context", reason).with_hint(
        "bossctl context set NAME --certificate FILE --key FILE, with the files from your administrator",
    )
}
