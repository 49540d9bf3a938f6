//! Tracks the uploads of snapshots to the bucket, and reflects them in the status. A new leader
//! starts unfinished ones again.

use std::{collections::HashMap, sync::Arc};

use boss_bucket::Error;
use boss_proto::{
    snapshots::{self, Phase},
    storage_snapshots::Location,
    v1::{PodSnapshot, PodSnapshotStatus},
};
use boss_raft::{ApplyVersion, state::Record};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture, abortable},
    stream::FuturesUnordered,
};

use super::{Round, copies::set_phase};
use crate::{
    bucket::images::Upload,
    controllers::{data_keys, leader::Leader},
    sessions::Sessions,
};

/// The maximum number of concurrent uploads. A namespace has one at a time, so that the next one
/// can share its blobs.
const UPLOADS_MAX: usize = 4;
const RETRY_INITIAL_MS: u64 = 1_000;
const RETRY_MAX_MS: u64 = 60_000;

type Finished = (String, Result<(), Error>);

/// The uploads of one term.
pub(super) struct Uploads {
    leader: Leader,
    sessions: Arc<Sessions>,
    /// The uploads that are running, or whose success is not in the status yet, by snapshot uid.
    active: HashMap<String, ActiveUpload>,
    /// The last failure of each snapshot, by uid.
    failures: HashMap<String, Failure>,
    running: FuturesUnordered<Abortable<BoxFuture<'static, Finished>>>,
}

struct ActiveUpload {
    namespace: String,
    abort: AbortHandle,
    is_done: bool,
}

struct Failure {
    error: Error,
    delay_ms: u64,
    retry_at_ms: u64,
}

impl Uploads {
    pub(super) fn new(leader: Leader, sessions: Arc<Sessions>) -> Self {
        let running = FuturesUnordered::new();
        Self { leader, sessions, active: HashMap::new(), failures: HashMap::new(), running }
    }

    /// Sets `inBucket` if the upload has finished.
    pub(super) fn record_success(&mut self, uid: &str, status: &mut PodSnapshotStatus) {
        if status.in_bucket {
            self.active.remove(uid);
        }
        status.in_bucket |= self.active.get(uid).is_some_and(|upload| upload.is_done);
    }

    /// Starts the upload if the snapshot needs one, and withholds its acknowledgement until then.
    pub(super) fn advance(
        &mut self,
        round: &Round<'_>,
        record: &Record,
        snapshot: &PodSnapshot,
        status: &mut PodSnapshotStatus,
    ) {
        let is_lost = status.phase == Phase::Lost.as_str();
        if status.in_bucket || is_lost || !self.is_wanted(round, record, snapshot) {
            return;
        }
        if Phase::of(snapshot) != Phase::Ready {
            status.phase = Phase::Captured.to_string();
        }
        let uid = &record.metadata().uid;
        let failure = self.failures.get(uid);
        if let Some(Failure { error, .. }) = failure {
            let phase = status.phase.parse().unwrap_or(Phase::Captured);
            set_phase(status, phase, error.reason(), error.to_string());
        }
        let namespace = &record.key.namespace;
        if failure.is_some_and(|failure| failure.retry_at_ms > round.now_ms)
            || self.active.len() >= UPLOADS_MAX
            || self.active.values().any(|upload| upload.namespace == *namespace)
        {
            return;
        }
        let is_ready = |name: &&String| round.nodes.get(*name).is_some_and(|node| node.is_ready);
        let nodes: Vec<_> = status.nodes.iter().filter(is_ready).cloned().collect();
        if !nodes.is_empty() {
            let content = status.content.clone().unwrap_or_default();
            self.start(Upload { namespace: namespace.clone(), uid: uid.clone(), content, nodes });
        }
    }

    fn is_wanted(&self, round: &Round<'_>, record: &Record, snapshot: &PodSnapshot) -> bool {
        match snapshot.spec.as_ref().and_then(|spec| spec.location.parse().ok()) {
            Some(Location::Bucket) => true,
            Some(Location::Peers) => false,
            None => {
                self.sessions.storage().settings().is_some_and(|settings| settings.pod_snapshots)
                    && round.view.apply_version() >= ApplyVersion::WITH_HIBERNATION
                    && !record.metadata().labels.contains_key(snapshots::FORKED_FROM)
            }
        }
    }

    fn start(&mut self, upload: Upload) {
        let uid = upload.uid.clone();
        let namespace = upload.namespace.clone();
        let leader = self.leader.clone();
        let sessions = Arc::clone(&self.sessions);
        let run = async move {
            let result = run_upload(&leader, &sessions, &upload).await;
            (upload.uid, result)
        };
        let (running, abort) = abortable(run.boxed());
        self.running.push(running);
        self.active.insert(uid, ActiveUpload { namespace, abort, is_done: false });
    }

    /// Aborts and forgets the uploads of deleted snapshots.
    pub(super) fn retain(&mut self, exists: impl Fn(&String) -> bool) {
        self.failures.retain(|uid, _| exists(uid));
        for (_, upload) in self.active.extract_if(|uid, _| !exists(uid)) {
            upload.abort.abort();
        }
    }

    /// Drives the uploads until one has finished. Cancel-safe.
    pub(super) async fn next(&mut self) -> Finished {
        loop {
            match self.running.next().await {
                Some(Ok(finished)) => return finished,
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        }
    }

    pub(super) fn finish(&mut self, (uid, result): Finished, now_ms: u64) {
        let previous = self.failures.remove(&uid);
        match result {
            Ok(()) => drop(self.active.entry(uid).and_modify(|upload| upload.is_done = true)),
            Err(error) => {
                self.active.remove(&uid);
                let previous_ms = previous.map_or(0, |failure| failure.delay_ms);
                let delay_ms = (2 * previous_ms).clamp(RETRY_INITIAL_MS, RETRY_MAX_MS);
                self.failures
                    .insert(uid, Failure { error, delay_ms, retry_at_ms: now_ms + delay_ms });
            }
        }
    }
}

async fn run_upload(
    leader: &Leader,
    sessions: &Arc<Sessions>,
    upload: &Upload,
) -> Result<(), Error> {
    let storage = sessions.storage();
    storage.bucket()?;
    let key = data_keys::ensure(leader, storage, &upload.namespace).await.map_err(Error::Other)?;
    let _registration = storage.begin_upload(&upload.namespace);
    upload.run(sessions, leader.view(), &key).await
}
