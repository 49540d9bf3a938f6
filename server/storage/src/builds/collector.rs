//! Garbage collection of finished Builds, their temporary Secrets, and cache entries.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use boss_proto::{
    builds::CACHE_ENTRY_PREFIX,
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    snapshots,
    v1::{self, snapshot_call::Body},
};
use boss_raft_state::{Record, View};
use boss_server_controller::Write;
use boss_server_objects::builds::{entry_spec, is_pending};
use futures_util::{FutureExt, future::join_all};

use super::{cache::last_used_ms, engine::Engine, eviction, is_unfinished, secrets};

/// The shortest and the longest time between two collections.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// An entry is deleted after a week without use.
const UNUSED_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// A node that misses a notification finds the deleted snapshots by itself later.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects garbage until the term ends.
pub(super) async fn run(engine: Arc<Engine>) {
    let mut stored = HashMap::new();
    loop {
        tokio::time::sleep(INTERVAL_MIN).await;
        let kinds = [Kind::Build, Kind::BuildCacheEntry, Kind::ResourceQuota];
        let mut changes = engine.context.leader.changes(&kinds);
        if let Err(failure) = engine.write(deletions(&engine)).await {
            tracing::warn!(error = %failure.message, "cannot collect the build cache");
        }
        let nodes = nodes_with_deletions(&engine.view(), &mut stored);
        let mut notifications = Vec::new();
        for node in &nodes {
            let review = Body::Review(v1::SnapshotUids::default());
            notifications.push(engine.call_snapshots(node, review).boxed());
        }
        let _ = tokio::time::timeout(NOTIFY_TIMEOUT, join_all(notifications)).await;
        let _ = tokio::time::timeout(INTERVAL_MAX, changes.next()).await;
    }
}

/// Updates `stored`, the node of each entry by uid, and returns the nodes that have lost entries.
fn nodes_with_deletions(view: &View, stored: &mut HashMap<String, String>) -> BTreeSet<String> {
    let mut deleted = std::mem::take(stored);
    for entry in view.list(Kind::BuildCacheEntry, None) {
        let uid = &entry.metadata().uid;
        deleted.remove(uid);
        stored.extend(entry_spec(entry).map(|spec| (uid.clone(), spec.node_name.clone())));
    }
    deleted.into_values().collect()
}

fn deletions(engine: &Engine) -> Vec<Write> {
    let (view, now_ms) = (engine.view(), engine.now_ms());
    let mut writes = secrets::orphan_deletions(&view);
    let mut builds = HashMap::new();
    for build in view.list(Kind::Build, None).filter(|build| !build.is_terminating()) {
        builds.insert(&build.metadata().uid, build);
        if expiry_ms(build).is_some_and(|expiry_ms| expiry_ms <= now_ms) {
            writes.push(Write::delete(build));
        }
    }
    let leased: HashSet<String> = engine.leases().values().flatten().cloned().collect();
    let mut namespaces = BTreeSet::new();
    for entry in view.list(Kind::BuildCacheEntry, None) {
        let Some(spec) = entry_spec(entry) else { continue };
        namespaces.insert(&entry.key.namespace);
        let build = builds.get(&spec.build_uid);
        let is_garbage = is_pending(spec)
            || (!spec.failure.is_empty() && build.is_none())
            || now_ms.saturating_sub(last_used_ms(spec)) > UNUSED_MS_MAX
            || !has_room(&view, &spec.node_name)
            || lacks_input(&view, &entry.key.namespace, spec);
        let is_in_use = leased.contains(&entry.metadata().uid)
            || build.is_some_and(|build| is_unfinished(build));
        if is_garbage && !is_in_use {
            writes.push(Write::delete_unchanged(entry));
        }
    }
    for namespace in namespaces {
        writes.extend(eviction::deletions(engine, namespace, 0));
    }
    writes
}

fn expiry_ms(record: &Record) -> Option<u64> {
    let build = v1::Build::from_object(&record.object)?;
    let finished_ms = lifetime::unix_ms(build.status.as_ref()?.completion_time.as_ref()?);
    Some(finished_ms + u64::from(build.spec.as_ref()?.ttl_seconds_after_finished?) * 1_000)
}

/// Whether the node exists and is not short of disk space.
fn has_room(view: &View, node: &str) -> bool {
    let node = view.get(&Key::cluster(Kind::Node, node)).and_then(|record| record.node());
    node.is_some_and(|node| {
        let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
        !conditions
            .any(|condition| condition.r#type == "DiskPressure" && condition.status == "True")
    })
}

/// Whether an entry was built from a deleted one, whose layer it would keep outside the quota.
fn lacks_input(view: &View, namespace: &str, entry: &v1::BuildCacheEntrySpec) -> bool {
    entry.inputs.iter().filter_map(|image| snapshots::name_of(image)).any(|name| {
        name.starts_with(CACHE_ENTRY_PREFIX)
            && view.get(&Key::new(Kind::BuildCacheEntry, namespace, name)).is_none()
    })
}
