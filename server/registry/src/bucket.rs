//! This server's access to storage beyond one node: the cluster's bucket, if it has one, and the
//! keys that encrypt the snapshots of each namespace.

mod backup;
pub mod data_keys;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use boss_base::{
    metric_definitions::server as metric_definitions,
    tasks::{OnExit, Tasks},
};
use boss_bucket::{Bucket, Settings};
use boss_proto::{
    ids::{ClusterId, ServerId},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Secret, ServerStatus},
};
use boss_raft_state::View;
use boss_server_access::sealing::Sealer;
use boss_server_objects::SYSTEM_NAMESPACE;
use tokio::sync::Notify;

pub use self::backup::{BackupKind, snapshot_uids};

/// The entry of a data key's Secret that holds the key.
pub(crate) const DATA_KEY: &str = "key";
/// The interval between checks of a working bucket.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Each write to a versioned bucket leaves a version, so only one in this many checks writes to it.
const CHECKS_PER_VERSIONED_WRITE: u32 = 360;
/// The interval between checks of a failing bucket.
const PROBE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The bucket and the data keys. Cheap to clone.
#[derive(Clone)]
pub struct Storage(Arc<StorageInner>);

struct StorageInner {
    sealer: Sealer,
    bucket: Option<(Bucket, Settings)>,
    state: Mutex<StorageState>,
    /// Held during a backup and during a sweep, so that a sweep sees every backup that has begun.
    maintenance: tokio::sync::Mutex<()>,
    /// Notified after each attempt to write a backup.
    backup_attempted: Notify,
}

#[derive(Default)]
struct StorageState {
    probe_problem: Option<String>,
    backup_problem: Option<String>,
    /// The time of the last regular backup.
    last_backup_ms: Option<u64>,
    backed_up_revision: u64,
    restore_warning: Option<String>,
    /// The running uploads of pod snapshots. Each holds the name of its namespace.
    uploads: Vec<Weak<str>>,
}

impl Storage {
    /// Creates the storage. It sends no request yet.
    pub fn new(
        sealer: Sealer,
        settings: Option<Settings>,
        cluster_id: &ClusterId,
    ) -> Result<Self, boss_bucket::Error> {
        let bucket = match settings {
            Some(settings) => Some((Bucket::new(&settings, cluster_id.as_str())?, settings)),
            None => None,
        };
        Ok(Self(Arc::new(StorageInner {
            sealer,
            bucket,
            state: Mutex::default(),
            maintenance: tokio::sync::Mutex::default(),
            backup_attempted: Notify::new(),
        })))
    }

    /// Returns the bucket.
    pub fn bucket(&self) -> Result<&Bucket, boss_bucket::Error> {
        self.0.bucket.as_ref().map(|(bucket, _)| bucket).ok_or(boss_bucket::Error::NotConfigured)
    }

    /// Returns the bucket's settings, if the cluster has one.
    pub fn settings(&self) -> Option<&Settings> {
        self.0.bucket.as_ref().map(|(_, settings)| settings)
    }

    /// Returns the sealer of the data keys.
    pub fn sealer(&self) -> &Sealer {
        &self.0.sealer
    }

    /// Returns the key from which the keys of a namespace's snapshots are derived.
    pub fn data_key(&self, view: &View, namespace: &str) -> Result<[u8; 32], String> {
        let key = data_key_secret(view, namespace)?;
        let secret = view.get(&key).and_then(|record| Secret::from_object(&record.object));
        let secret = secret.ok_or_else(|| {
            format!("the data key {key} does not exist: restore it from a backup of the cluster")
        })?;
        let opened = self.0.sealer.open(secret).map_err(|error| {
            format!("cannot decrypt the data key {key}: {error}; see `bossctl get sealingkeys`")
        })?;
        let bytes = opened.data.get(DATA_KEY).and_then(|bytes| bytes[..].try_into().ok());
        bytes.ok_or_else(|| {
            format!("the data key {key} is invalid: restore it from a backup of the cluster")
        })
    }

    /// Starts a task that checks this server's access to the bucket.
    pub fn start_probing(&self, tasks: &Tasks, id: ServerId) {
        let Ok(bucket) = self.bucket().cloned() else { return };
        let storage = self.clone();
        let token = tasks.token();
        let probe = async move {
            let mut checks_until_write = 0;
            loop {
                let mut result = Ok(());
                if checks_until_write == 0 {
                    result = bucket.probe_write(id.0).await.map(|is_versioned| {
                        checks_until_write =
                            if is_versioned { CHECKS_PER_VERSIONED_WRITE } else { 1 };
                    });
                }
                if result.is_ok() {
                    result = bucket.probe_read(id.0).await;
                }
                checks_until_write = if result.is_ok() { checks_until_write - 1 } else { 0 };
                let problem = result.err().map(|error| error.to_string());
                let is_failing = problem.is_some();
                metrics::gauge!(metric_definitions::BUCKET_FAILING).set(u8::from(is_failing));
                let previous =
                    std::mem::replace(&mut storage.state().probe_problem, problem.clone());
                if let Some(problem) = problem.filter(|_| previous.is_none()) {
                    tracing::warn!(problem, "the bucket check failed");
                }
                let interval = if is_failing { PROBE_RETRY_INTERVAL } else { PROBE_INTERVAL };
                tokio::time::sleep(interval).await;
            }
        };
        tasks.spawn("bucket-probe", OnExit::Log, async move {
            token.run_until_cancelled(Box::pin(probe)).await;
        });
    }

    /// Adds the bucket and its problem to this server's status.
    pub fn describe(&self, status: &mut ServerStatus) {
        status.bucket = self.settings().map(Settings::url).unwrap_or_default();
        let state = self.state();
        let backup_problem = state.backup_problem.as_ref().filter(|_| status.role == "leader");
        status.bucket_problem =
            backup_problem.or(state.probe_problem.as_ref()).cloned().unwrap_or_default();
    }

    /// Registers an upload, which garbage collection waits for until the result is dropped.
    pub fn begin_upload(&self, namespace: &str) -> Arc<str> {
        let upload = Arc::from(namespace);
        let mut state = self.state();
        state.uploads.retain(|upload| upload.strong_count() > 0);
        state.uploads.push(Arc::downgrade(&upload));
        upload
    }

    /// Returns the running uploads of a namespace.
    pub fn uploads(&self, namespace: &str) -> Vec<Weak<str>> {
        let is_running =
            |upload: &&Weak<str>| upload.upgrade().is_some_and(|name| *name == *namespace);
        self.state().uploads.iter().filter(is_running).cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, StorageState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the Secret with a namespace's data key. It is out of the tenant's reach, and named by
/// uid, so that a recreated namespace gets another.
pub fn data_key_secret(view: &View, namespace: &str) -> Result<Key, String> {
    let record = view.get(&Key::cluster(Kind::Namespace, namespace));
    let record = record.ok_or_else(|| format!("namespace {namespace} does not exist"))?;
    Ok(Key::new(Kind::Secret, SYSTEM_NAMESPACE, format!("data-key.{}", record.metadata().uid)))
}

/// Returns the alarms about the buckets of these servers.
pub fn alarms(servers: &[ServerStatus]) -> Vec<String> {
    let reachable = || servers.iter().filter(|server| server.error.is_empty());
    let mut alarms: Vec<String> = reachable()
        .filter(|server| !server.bucket_problem.is_empty())
        .map(|server| format!("server {}: {}", server.id, server.bucket_problem))
        .collect();
    if let Some(first) = reachable().find(|server| !server.bucket.is_empty()) {
        alarms.extend(reachable().filter(|server| server.bucket != first.bucket).map(|server| {
            format!(
                "server {}: it does not use the bucket {} of server {}: give every server the same [bucket] section",
                server.id, first.bucket, first.id
            )
        }));
    }
    alarms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reachable_server_without_the_bucket_of_the_others_raises_an_alarm() {
        let server = |id, bucket: &str, error: &str| ServerStatus {
            id,
            bucket: bucket.to_owned(),
            error: error.to_owned(),
            ..ServerStatus::default()
        };
        assert!(alarms(&[server(1, "", ""), server(2, "", "")]).is_empty());
        let found = alarms(&[server(1, "", ""), server(2, "url", ""), server(3, "", "down")]);
        assert!(matches!(&found[..], [alarm] if alarm.starts_with("server 1:")), "{found:?}");
    }
}
