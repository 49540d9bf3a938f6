//! A node's part of sandbox records: usage, commands and the end of the output. A new record waits
//! in a spool until a server has applied its namespace's settings and copied it to a second node.

mod capture;
mod segments;
mod transfer;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::{
    backoff::Backoff,
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::Client;
use boss_node_host::disk::{Item, Ledger, Owner, Scope, Store};
use boss_proto::{
    builds::STEP_CONTAINER,
    disk::DataKind,
    history,
    ids::Uid,
    v1::{self, PodRecord},
};
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::sync::Notify;

use self::segments::Segments;

/// The directory of all records, in the state directory.
const DIR: &str = "history";
/// The directory of the records that no server has seen. All others are named by namespace UID.
const SPOOL: &str = "spool";
const BYTES_MAX: u64 = 1 << 30;
/// The time for which new records are collected into one request.
const BATCH_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
const PRUNE_INTERVAL: Duration = Duration::from_secs(300);
/// How far the node's clock may be behind the servers' without hiding a record.
const CLOCK_SKEW_MS: u64 = 3_600_000;

/// The records on this node. Clones share them.
#[derive(Clone)]
pub struct Records {
    segments: Arc<Segments>,
    sandboxes: PathBuf,
    spooled: Arc<Notify>,
    ledger: Ledger,
    clock: Arc<dyn Clock>,
}

impl Records {
    /// Uses the records in `state_dir`, and captures new ones from `sandboxes`.
    pub fn new(
        state_dir: &Path,
        sandboxes: &Path,
        ledger: &Ledger,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        Self {
            segments: Arc::new(Segments::new(state_dir.join(DIR))),
            sandboxes: sandboxes.to_owned(),
            spooled: Arc::default(),
            ledger: ledger.clone(),
            clock: Arc::clone(clock),
        }
    }

    /// Starts replicating and pruning.
    pub fn start(&self, client: Client, tasks: &Tasks) {
        self.ledger.add_store(self.clone());
        let work = tasks.token().run_until_cancelled_owned(Box::pin(self.clone().run(client)));
        tasks.spawn("sandbox records", OnExit::Log, async move {
            work.await;
        });
    }

    /// Adds the current state of a pod to the spool. It waits for no server.
    pub async fn save(&self, uid: &Uid, pod: Option<Arc<v1::Pod>>, is_final: bool) {
        let dir = self.sandboxes.join(uid.as_str());
        let saved = self.blocking(move |Self { segments, ledger, clock, .. }| {
            let Some(record) = capture::capture(&dir) else { return Ok(()) };
            let mut record = PodRecord { is_final, captured_at_ms: clock.unix_millis(), ..record };
            if let Some(pod) = pod {
                history::set_pod(&mut record, &pod);
            } else if record.containers.iter().any(|container| container.name == STEP_CONTAINER) {
                history::redact(&mut record);
            }
            let bytes = record.encode_length_delimited_to_vec();
            // A short spool is exempt, so that a pod that is evicted for disk pressure has a record.
            if !ledger.has_room(&segments.root, bytes.len() as u64)
                && segments.list(SPOOL).len() > 1
            {
                return Err(io::ErrorKind::StorageFull.into());
            }
            segments.append(SPOOL, &bytes, record.captured_at_ms)
        });
        match saved.await {
            Ok(()) => self.spooled.notify_one(),
            Err(error) => tracing::warn!(pod = %uid, %error, "cannot save the sandbox record"),
        }
    }

    /// Stores records that come from a server.
    pub(crate) async fn store(&self, records: Vec<PodRecord>) -> io::Result<()> {
        let mut batches: BTreeMap<String, Vec<u8>> = BTreeMap::new();
        for record in records {
            let bytes = record.encode_length_delimited_to_vec();
            batches.entry(record.namespace_uid).or_default().extend(bytes);
        }
        for (namespace_uid, bytes) in batches {
            self.ledger.ensure(&self.segments.root, bytes.len() as u64).await?;
            let now_ms = self.clock.unix_millis();
            self.blocking(move |this| this.segments.append(&namespace_uid, &bytes, now_ms)).await?;
        }
        Ok(())
    }

    /// Returns the record of a pod, from its own files if `request.exists`.
    pub(crate) async fn read(
        &self,
        request: v1::ReadPodRecordRequest,
    ) -> io::Result<Option<PodRecord>> {
        self.blocking(move |this| {
            let dir = request.exists.then(|| this.sandboxes.join(&request.pod_uid));
            Ok(dir.and_then(|dir| capture::capture(&dir)).or_else(|| this.find(&request)))
        })
        .await
    }

    /// Returns the first final record, or else the latest. A second final record comes from an
    /// agent that was restarted during the removal, when some files were already gone.
    fn find(&self, request: &v1::ReadPodRecordRequest) -> Option<PodRecord> {
        let since_ms = request.since_ms.saturating_sub(CLOCK_SKEW_MS);
        let scan = |directory: &str| {
            let files = self.segments.list(directory).into_iter();
            let recent = files.filter(move |segment| segment.modified_ms >= since_ms);
            recent.flat_map(move |segment| segments::read(&segment.path, &request.pod_uid))
        };
        // In this order, a record that leaves the spool meanwhile is seen at least once.
        let spooled: Vec<_> = scan(SPOOL).collect();
        let stored = scan(&request.namespace_uid);
        let mut latest = None;
        for record in stored.filter(|record| record.node_name == request.node_name).chain(spooled) {
            if latest.insert(record).is_final {
                break;
            }
        }
        latest
    }

    async fn run(self, client: Client) {
        let mut prunes = tokio::time::interval(PRUNE_INTERVAL);
        prunes.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut backoff = Backoff::new(BATCH_DELAY, RETRY_DELAY_MAX);
        loop {
            tokio::select! {
                () = self.spooled.notified() => tokio::time::sleep(BATCH_DELAY).await,
                _ = prunes.tick() => {
                    if let Err(error) = self.prune(&client).await {
                        tracing::debug!(%error, "cannot prune the sandbox records");
                    }
                }
            }
            match self.replicate(&client).await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    tracing::info!(%error, "cannot replicate the sandbox records; retrying");
                    tokio::time::sleep(backoff.next_delay(&*self.clock)).await;
                    self.spooled.notify_one();
                }
            }
        }
    }

    /// Empties the spool, with one request for each segment.
    async fn replicate(&self, client: &Client) -> io::Result<()> {
        for segment in self.blocking(|this| Ok(this.segments.close(SPOOL))).await? {
            let path = segment.path.clone();
            let records = self.blocking(move |_| Ok(segments::read(&path, ""))).await?;
            let request = v1::ReplicateRecordsRequest { records, namespace_uids: Vec::new() };
            let response = client.replicate_records(request).await.map_err(io::Error::other)?;
            if response.retry {
                return Err(io::Error::other("no other node accepted a copy"));
            }
            if let Err(error) = self.store(response.records).await {
                tracing::warn!(%error, "cannot store the sandbox records on this node");
            }
            tokio::fs::remove_file(segment.path).await?;
        }
        Ok(())
    }

    /// Enforces the limits, and removes the records of deleted namespaces.
    async fn prune(&self, client: &Client) -> io::Result<()> {
        let listed = self.blocking(|this| {
            this.segments.prune(this.clock.unix_millis(), BYTES_MAX)?;
            Ok(this.segments.directories())
        });
        let namespace_uids: Vec<_> = listed.await?.into_iter().filter(|uid| uid != SPOOL).collect();
        if namespace_uids.is_empty() {
            return Ok(());
        }
        let request = v1::ReplicateRecordsRequest { records: Vec::new(), namespace_uids };
        let response = client.replicate_records(request).await.map_err(io::Error::other)?;
        let deleted = response.deleted_namespace_uids;
        self.blocking(move |this| deleted.iter().try_for_each(|uid| this.segments.remove(uid)))
            .await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        boss_base::tasks::spawn_blocking(move || work(this)).await?
    }
}

impl Store for Records {
    fn items(&self, _: Scope) -> BoxFuture<'_, Vec<Item>> {
        let listed = self.blocking(|this| {
            let mut items = Vec::new();
            for directory in this.segments.directories() {
                let uid = if directory == SPOOL { String::new() } else { directory.clone() };
                let owner = Owner { name: String::new(), uid };
                items.extend(this.segments.list(&directory).into_iter().map(|segment| {
                    let item = Item::new(owner.clone(), DataKind::Records, [segment.path.clone()]);
                    item.removable(segment.modified_ms / 1_000, async move {
                        let _ = fs::remove_file(segment.path);
                    })
                }));
            }
            Ok(items)
        });
        Box::pin(async move { listed.await.unwrap_or_default() })
    }
}
