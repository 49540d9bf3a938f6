//! Service account tokens of pods: each pod that runs as a service account has a directory with a token that expires with the pod.
//! Renews tokens early, and updates the directories when the cluster's servers or CAs change.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    files,
    tasks::{OnExit, Tasks},
};
use boss_client::{ACCOUNT_FOLDER_VARIABLE, AccountFolder, Client, ClusterInfo};
use boss_proto::{
    api_service,
    ids::{ClusterId, Uid},
    intent::NetworkMode,
    references,
    v1::{self, CreateTokenRequest, TokenServiceAccount, create_token_request::Subject},
};
use futures_util::{StreamExt, stream};
use tokio::sync::Notify;

use crate::config_error::ConfigError;

/// Bounds how long a token that was copied out of its pod stays usable.
const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);
/// Half of the lifetime, so that the servers may be unreachable for the other half.
const RENEW_AFTER: Duration = Duration::from_secs(1_800);
/// The interval between checks for due tokens and for changes of the cluster's servers and CAs.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// The maximum number of concurrent token requests.
const RENEWALS_MAX: usize = 8;
/// The size limit of the CA bundle: ten times the size of a bundle with several hundred CAs.
const CA_BUNDLE_BYTES_MAX: usize = 4 << 20;

/// The settings of the token manager.
pub struct Settings {
    /// Requests tokens and provides the server addresses.
    pub client: Client,
    /// The cluster id that is passed to pods.
    pub cluster_id: ClusterId,
    /// The root of the token directories, and the user that reads them.
    pub location: TokenRoot,
    /// The root that was used before the configured pod user changed. Running pods still read from
    /// it.
    pub former_root: PathBuf,
    /// The file with the CAs that this node trusts.
    pub ca_file: PathBuf,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Owns the background tasks.
    pub tasks: Tasks,
}

/// The parent directory of the pods' token directories.
#[derive(Debug, Clone)]
pub struct TokenRoot {
    /// The path of the directory.
    pub root: PathBuf,
    /// The uid that pods run as; `None` for the agent's own.
    pub reader: Option<u32>,
}

/// Manages the service account tokens of this node's pods. Clones share the state.
#[derive(Clone)]
pub struct Accounts(Arc<AccountsState>);

struct AccountsState {
    settings: Settings,
    tokens: Mutex<BTreeMap<Uid, TokenEntry>>,
    wakeup: Notify,
}

#[derive(Clone)]
struct TokenEntry {
    account: TokenServiceAccount,
    /// The renewal time, on the monotonic clock.
    renew_at: Duration,
}

/// The reason for writing a token.
#[derive(Debug, Clone, Copy)]
enum WriteReason {
    /// The pod is about to start, as the currently configured user.
    Start,
    /// The pod is running, as the user that it was started with.
    Renewal,
}

/// The reason why a pod has no token.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("{0}")]
    Client(#[from] boss_client::Error),
    #[error("cannot write the token files: {0}")]
    Disk(#[from] io::Error),
    #[error("the agent is stopping")]
    Stopping,
}

impl Accounts {
    /// Creates the manager with no pods, and spawns the task that renews tokens until the agent's
    /// tasks are cancelled.
    #[must_use]
    pub fn start(settings: Settings) -> Self {
        let tasks = settings.tasks.clone();
        let token = settings.tasks.token();
        let accounts = Self(Arc::new(AccountsState {
            settings,
            tokens: Mutex::default(),
            wakeup: Notify::new(),
        }));
        let manager = accounts.clone();
        tasks.spawn("service accounts", OnExit::Log, async move {
            token.run_until_cancelled(manager.run_renewals()).await;
        });
        accounts
    }

    /// Issues a token for the pod's service account, and returns the environment variable that
    /// points to its directory. Returns `None` if the pod names no account.
    pub async fn issue(&self, pod: &v1::Pod) -> Result<Option<(String, String)>, ConfigError> {
        let Some((uid, account)) = token_account(pod) else { return Ok(None) };
        let name = account.name.clone();
        self.track(uid.clone(), account.clone());
        match self.renew(&uid, account, WriteReason::Start).await {
            Ok(()) => {
                let [dir, _] = self.token_dirs(&uid);
                let path = dir.path().display().to_string();
                Ok(Some((ACCOUNT_FOLDER_VARIABLE.to_owned(), path)))
            }
            Err(error) => Err(ConfigError::NoToken { name, source: error.into() }),
        }
    }

    /// Adopts a pod that a previous agent started. Its token is of unknown age, so it is renewed
    /// immediately.
    pub fn adopt(&self, pod: &v1::Pod) {
        if let Some((uid, account)) = token_account(pod) {
            self.lock().insert(uid, TokenEntry { account, renew_at: Duration::ZERO });
            self.0.wakeup.notify_one();
        }
    }

    /// Removes the token of a pod that has nothing running.
    pub fn remove_token(&self, uid: &Uid) {
        // A previous agent may have created the directory.
        if self.lock().remove(uid).is_some()
            || self.token_dirs(uid).iter().any(|dir| dir.path().exists())
        {
            self.remove_token_dirs(uid);
        }
    }

    /// Removes the directories of all but the given pods, left by pods that were deleted while no
    /// agent ran. Must be called before any token is issued.
    pub async fn remove_orphans(&self, pod_uids: BTreeSet<Uid>) {
        let Settings { location, former_root, .. } = &self.0.settings;
        let roots = [location.root.clone(), former_root.clone()];
        let result = self.run_blocking(move || {
            roots.iter().try_for_each(|root| remove_all_but(&pod_uids, root))
        });
        if let Err(error) = result.await {
            tracing::warn!(%error, "cannot remove the token directories of deleted pods; their tokens are no longer valid");
        }
    }

    /// Returns the names and contents of the service account files for a pod of this namespace,
    /// including the token.
    pub(crate) async fn files(
        &self,
        namespace: &str,
        token: &str,
    ) -> Result<Vec<(&'static str, String)>, ConfigError> {
        let info = self.cluster_info().await?;
        Ok(info.files(namespace, token).into())
    }

    /// The variables by which Kubernetes clients find the API. A pod on the host network connects
    /// to a server directly: its node may have no rules for services.
    pub(crate) async fn api_variables(
        &self,
        pod: &v1::Pod,
    ) -> Result<[(String, String); 3], ConfigError> {
        let is_host = |network: &v1::Network| network.mode == NetworkMode::Host.as_str();
        let mut address = format!("{}:{}", api_service::ADDRESS, api_service::PORT);
        if pod
            .spec
            .as_ref()
            .is_some_and(|spec| spec.host_network || spec.network.as_ref().is_some_and(is_host))
        {
            let info = self.cluster_info().await?;
            address = info.servers.first().map_or(address, ToString::to_string);
        }
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let variables =
            [("HOST", host.trim_matches(['[', ']'])), ("PORT", port), ("PORT_HTTPS", port)];
        Ok(variables.map(|(name, value)| (format!("KUBERNETES_SERVICE_{name}"), value.to_owned())))
    }

    async fn run_renewals(&self) {
        let mut published = None;
        loop {
            if let Ok(info) = self.cluster_info().await
                && published.as_ref() != Some(&info)
            {
                self.publish_cluster_info(info.clone()).await;
                published = Some(info);
            }
            let due = due_tokens(&self.lock(), self.0.settings.clock.monotonic());
            stream::iter(due)
                .for_each_concurrent(RENEWALS_MAX, |(uid, account)| self.renew_or_log(uid, account))
                .await;
            // Wake on the interval or on a notification.
            let _ = tokio::time::timeout(POLL_INTERVAL, self.0.wakeup.notified()).await;
        }
    }

    async fn renew_or_log(&self, uid: Uid, account: TokenServiceAccount) {
        if let Err(error) = self.renew(&uid, account, WriteReason::Renewal).await {
            tracing::warn!(pod = %uid, %error, "cannot renew the pod's service account token; retrying");
        }
    }

    async fn renew(
        &self,
        uid: &Uid,
        account: TokenServiceAccount,
        reason: WriteReason,
    ) -> Result<(), Error> {
        let namespace = account.namespace.clone();
        let request = CreateTokenRequest {
            subject: Some(Subject::ServiceAccount(account.clone())),
            lifetime_seconds: u32::try_from(TOKEN_LIFETIME.as_secs()).unwrap_or(u32::MAX),
            audience: String::new(),
        };
        let token = self.0.settings.client.create_token(request).await?.token;
        let [dir, former] = self.token_dirs(uid);
        let info = self.cluster_info().await?;
        let location = self.0.settings.location.clone();
        self.run_blocking(move || {
            // A change that races with creating the directory is picked up by the next renewal.
            let write = |dir: &AccountFolder| {
                dir.create(&namespace, &info)?;
                dir.renew(&token)
            };
            match reason {
                WriteReason::Renewal if dir.path().exists() || former.path().exists() => {
                    [dir, former].iter().filter(|dir| dir.path().exists()).try_for_each(write)
                }
                // The pod is starting, or is running and has lost its directory.
                WriteReason::Renewal | WriteReason::Start => {
                    remove_if_exists(former.path())?;
                    location.allow_traversal()?;
                    write(&dir.read_by(location.reader))
                }
            }
        })
        .await?;
        // The pod may have been forgotten meanwhile, in which case the directory was just
        // recreated.
        let is_tracked =
            self.lock().get_mut(uid).map(|entry| entry.renew_at = self.next_renewal()).is_some();
        if !is_tracked {
            self.remove_token_dirs(uid);
        }
        Ok(())
    }

    /// The next renewal time, with jitter so that pods that started together do not keep renewing
    /// together.
    fn next_renewal(&self) -> Duration {
        let clock = &self.0.settings.clock;
        let jitter = u32::try_from(clock.random_u64() % 256).unwrap_or(0);
        clock.monotonic() + RENEW_AFTER - RENEW_AFTER / 4 * jitter / 256
    }

    async fn cluster_info(&self) -> Result<ClusterInfo, Error> {
        let path = self.0.settings.ca_file.clone();
        let bundle =
            self.run_blocking(move || files::read_bounded(&path, CA_BUNDLE_BYTES_MAX)).await?;
        let authorities_pem = String::from_utf8_lossy(&bundle).into_owned();
        let servers = self.0.settings.client.servers();
        Ok(ClusterInfo { cluster_id: self.0.settings.cluster_id.clone(), authorities_pem, servers })
    }

    /// Writes the server addresses and the CA bundle to every pod's directory.
    async fn publish_cluster_info(&self, info: ClusterInfo) {
        let dirs: Vec<AccountFolder> =
            self.lock().keys().flat_map(|uid| self.token_dirs(uid)).collect();
        let written = self.run_blocking(move || {
            let existing = dirs.iter().filter(|dir| dir.path().exists());
            existing.map(|dir| dir.update_cluster_info(&info)).collect::<io::Result<Vec<()>>>()
        });
        if let Err(error) = written.await {
            tracing::warn!(%error, "cannot update the servers and CAs in the pods' token directories");
        }
    }

    fn track(&self, uid: Uid, account: TokenServiceAccount) {
        // The caller that starts the pod requests the first token.
        let renew_at = self.next_renewal();
        self.lock().insert(uid, TokenEntry { account, renew_at });
    }

    /// The pod's directory under the current root, and under the former root in case it was started
    /// earlier.
    fn token_dirs(&self, uid: &Uid) -> [AccountFolder; 2] {
        let Settings { location, former_root, .. } = &self.0.settings;
        [&location.root, former_root].map(|root| AccountFolder::new(root.join(uid.as_str())))
    }

    fn remove_token_dirs(&self, uid: &Uid) {
        let dirs = self.token_dirs(uid);
        let tasks = self.0.settings.tasks.clone();
        let uid = uid.clone();
        self.0.settings.tasks.spawn("service account directory", OnExit::Log, async move {
            let remove = move || dirs.iter().try_for_each(|dir| remove_if_exists(dir.path()));
            if let Ok(Err(error)) = tasks.run_blocking("service account directory", remove).await {
                tracing::warn!(pod = %uid, %error, "cannot remove the pod's token directory; its token is no longer valid");
            }
        });
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        match self.0.settings.tasks.run_blocking("service account files", work).await {
            Ok(result) => Ok(result?),
            Err(_) => Err(Error::Stopping),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uid, TokenEntry>> {
        self.0.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TokenRoot {
    /// Lets pods of another user traverse the root to their own directory, without listing the
    /// others.
    fn allow_traversal(&self) -> io::Result<()> {
        if self.reader.is_none() {
            return Ok(());
        }
        files::create_private_directory(&self.root)?;
        fs::set_permissions(&self.root, fs::Permissions::from_mode(0o711))
    }
}

fn remove_all_but(pod_uids: &BTreeSet<Uid>, root: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if !pod_uids.contains(&Uid::from(&*entry.file_name().to_string_lossy())) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn remove_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The service account of a pod's token, bound to the pod's uid. `None` if the pod gets no token.
fn token_account(pod: &v1::Pod) -> Option<(Uid, TokenServiceAccount)> {
    let metadata = pod.metadata.as_ref()?;
    let spec = pod.spec.as_ref()?;
    let account = TokenServiceAccount {
        namespace: metadata.namespace.clone(),
        name: spec.service_account_name.clone(),
        pod_name: metadata.name.clone(),
        pod_uid: metadata.uid.clone(),
    };
    let has_account = references::service_account(&metadata.namespace, spec).is_some();
    has_account.then(|| (Uid::from(&*metadata.uid), account))
}

fn due_tokens(
    tokens: &BTreeMap<Uid, TokenEntry>,
    now: Duration,
) -> Vec<(Uid, TokenServiceAccount)> {
    let due = tokens.iter().filter(|(_, entry)| entry.renew_at <= now);
    due.map(|(uid, entry)| (uid.clone(), entry.account.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, account: &str) -> v1::Pod {
        let metadata = v1::ObjectMeta {
            name: "p".into(),
            namespace: "n".into(),
            uid: uid.into(),
            ..Default::default()
        };
        let spec = v1::PodSpec { service_account_name: account.into(), ..Default::default() };
        v1::Pod { metadata: Some(metadata), spec: Some(spec), ..Default::default() }
    }

    #[test]
    fn a_token_is_bound_to_its_pod_and_a_pod_without_an_account_gets_none() {
        let (uid, account) = token_account(&pod("u", "robot")).unwrap();
        let expected = TokenServiceAccount {
            namespace: "n".into(),
            name: "robot".into(),
            pod_name: "p".into(),
            pod_uid: "u".into(),
        };
        assert_eq!((uid, account), (Uid::from("u"), expected));
        assert!(token_account(&pod("u", "")).is_none());
    }

    #[test]
    fn only_due_tokens_are_renewed() {
        let entry = |seconds| {
            let account = token_account(&pod("u", "robot")).unwrap().1;
            TokenEntry { account, renew_at: Duration::from_secs(seconds) }
        };
        let tokens = [("a", 5), ("b", 10), ("c", 11)]
            .map(|(uid, seconds)| (Uid::from(uid), entry(seconds)))
            .into();
        let names: Vec<_> =
            due_tokens(&tokens, Duration::from_secs(10)).into_iter().map(|(uid, _)| uid).collect();
        assert_eq!(names, [Uid::from("a"), Uid::from("b")]);
    }
}
