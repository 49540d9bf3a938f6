//! Reads stored snapshots back in the background. Those that may share blobs are verified together,
//! so that each blob is read once.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use boss_proto::{kind::Kind, lifetime::unix_ms, snapshots::Phase, storage_snapshots::VERIFY};
use boss_raft_state::{ApplyVersion, Record};
use boss_server_objects::snapshots::{
    Placement,
    lookup::{Snapshot, created_ms},
};
use boss_server_sessions::{Sessions, storage_snapshots::StorageError};

use super::{
    Round, Snapshots, chunks,
    jobs::{Finding, Job, JobResult, Outcome, Purpose},
    layers,
    replicate::{NodeCall, is_stored},
};

/// The time after which a snapshot on nodes is verified again. That for the bucket is a setting,
/// because downloads may be billed.
const NODE_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of snapshots that are verified together.
const GROUP_MAX: usize = 2_000;

type Group = Vec<(Arc<Record>, Placement)>;

impl Snapshots {
    /// Starts the next verification that is due, unless one is running.
    pub(super) fn start_verification(&mut self, round: &Round<'_>) {
        let has_field = round.view.apply_version() >= ApplyVersion::WITH_STORAGE_LEDGER;
        let ready = round.snapshots.iter().filter(|(record, stored)| {
            stored.phase() == Phase::Ready
                && is_stored(record)
                && (has_field || record.kind() == Kind::StorageSnapshot)
        });
        let Some((due, _)) =
            ready.clone().find(|(record, stored)| self.is_due(round, record, stored, 1))
        else {
            return;
        };
        let is_grouped = |record: &Arc<Record>, stored: &Placement| match (
            Snapshot::new(record),
            Snapshot::new(due),
        ) {
            (Some(snapshot), Some(due)) => snapshot.may_share_chunks(&due),
            // Those that were verified recently wait, or each new one would cause all to be read.
            (None, None) => {
                record.key.namespace == due.key.namespace && self.is_due(round, record, stored, 2)
            }
            _ => false,
        };
        let others = ready
            .filter(|(record, stored)| !Arc::ptr_eq(record, due) && is_grouped(record, stored));
        let mut group: Group = vec![(Arc::clone(due), Placement::of(&due.object))];
        group.extend(
            others.take(GROUP_MAX).map(|(record, stored)| (Arc::clone(record), stored.clone())),
        );
        group.iter_mut().for_each(|(_, stored)| stored.nodes.retain(|node| round.is_ready(node)));
        let nodes: HashSet<&String> = group.iter().flat_map(|(_, stored)| &stored.nodes).collect();
        let job = Job {
            purpose: Purpose::Verify,
            kind: due.kind(),
            group: String::new(),
            nodes: nodes.into_iter().cloned().collect(),
            uid: due.metadata().uid.clone(),
        };
        let sessions = Arc::clone(&self.sessions);
        let data_key = sessions.storage().data_key(round.view, &due.key.namespace);
        let outage = self.progress(due).outage.clone();
        self.jobs.start(job, verify(sessions, outage, data_key, group));
    }

    /// Whether a verification is requested, or the interval divided by `divisor` has passed.
    fn is_due(&self, round: &Round<'_>, record: &Record, stored: &Placement, divisor: u32) -> bool {
        let Some(progress) = self.progress.get(&record.metadata().uid) else { return false };
        let verified_ms = progress.verified_ms.or(stored.verified_at.as_ref().map(unix_ms));
        let age = Duration::from_millis(
            round.now_ms.saturating_sub(verified_ms.unwrap_or(created_ms(record))),
        );
        let bucket_interval =
            self.sessions.storage().settings().and_then(|settings| settings.verify_interval);
        let interval = if stored.in_bucket { bucket_interval } else { Some(NODE_INTERVAL) };
        (stored.in_bucket || stored.nodes.iter().any(|node| round.is_ready(node)))
            && progress.verify_after_ms <= round.now_ms
            && progress.damage.is_none()
            && progress.reports.missing.is_empty()
            && (interval.is_some_and(|interval| age >= interval / divisor)
                || (is_requested(record) && !progress.has_verified_on_request))
    }
}

fn is_requested(record: &Record) -> bool {
    record.metadata().annotations.contains_key(VERIFY)
}

async fn verify(
    sessions: Arc<Sessions>,
    outage: boss_bucket::Outage,
    data_key: Result<[u8; 32], String>,
    group: Group,
) -> JobResult {
    let mut findings = Vec::new();
    let mut requested = Vec::new();
    let mut by_node: BTreeMap<(String, Kind), Vec<String>> = BTreeMap::new();
    let mut intact = HashSet::new();
    for (record, stored) in group {
        let uid = record.metadata().uid.clone();
        requested.extend(is_requested(&record).then(|| uid.clone()));
        for node in stored.nodes {
            by_node.entry((node, record.kind())).or_default().push(uid.clone());
        }
        if !stored.in_bucket {
            continue;
        }
        let repository =
            sessions.storage().bucket()?.waiting_out(&outage).namespace(&record.key.namespace);
        let result = match Snapshot::new(&record) {
            Some(snapshot) => chunks::read_back(&repository, snapshot.object, &mut intact).await,
            None => {
                let key =
                    data_key.clone().map_err(|message| StorageError::new("NoDataKey", message))?;
                layers::read_back(&repository, &key, &record, &mut intact).await
            }
        };
        let damage = match result {
            Err(error) if !error.is_data_loss() => return Err(error.into()),
            result => result.err().map(Into::into),
        };
        findings.push(Finding { uid, node: None, damage });
    }
    for ((node, kind), uids) in by_node {
        let check = NodeCall::Verify(uids.clone()).check(Arc::clone(&sessions), kind, node, uids);
        if let Outcome::Checked(found) = check.await? {
            findings.extend(found);
        }
    }
    Ok(Outcome::Verified(findings, requested))
}
