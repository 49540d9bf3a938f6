//! Pod helpers for workload controllers: activity, availability, deletion order, and creation from
//! a template. Pure.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use boss_proto::{
    intent::PodPhase,
    lifetime::unix_ms as millis,
    limits::NAME_LEN_MAX,
    v1::{ObjectMeta, OwnerReference, Pod, PodTemplateSpec},
    wire::Wire,
};
use boss_raft_state::{Digest, Record};

/// The minimum ready time of a pod without a readiness probe. Most broken programs exit sooner.
const UNPROBED_MIN_READY_SECONDS: u32 = 2;
/// How long a restarted container must run before its pod counts as available.
const RESTARTED_MIN_READY_MS: u64 = 10_000;
/// The length of the suffix that the leader appends to a generated name.
const SUFFIX_LEN: usize = 5;
/// The length of the result of [`template_hash`].
pub(super) const HASH_LEN: usize = 10;

/// Returns the time at which the pod becomes available: 0 for immediately, `None` while it is not
/// ready.
///
/// A restarted pod must first stay up for a while. A crash-looping pod runs briefly after each
/// restart and must not replace healthy pods.
pub(super) fn available_at_ms(record: &Record, min_ready_seconds: u32) -> Option<u64> {
    let pod = record.pod_summary().filter(|pod| pod.is_ready)?;
    let after_restart_ms = if pod.was_restarted { RESTARTED_MIN_READY_MS } else { 0 };
    Some(match after_restart_ms.max(u64::from(min_ready_seconds) * 1_000) {
        0 => 0,
        delay_ms => pod.ready_since_ms + delay_ms,
    })
}

/// Returns how long a pod of the template must be ready before it replaces a pod of another
/// template.
///
/// Without a readiness probe every running program is ready, even one that is about to exit, so a
/// minimum applies.
pub(super) fn rollout_min_ready_seconds(template: &PodTemplateSpec, min_ready_seconds: u32) -> u32 {
    let has_probes = template.spec.as_ref().is_some_and(|pod| {
        pod.containers.iter().all(|container| container.readiness_probe.is_some())
    });
    min_ready_seconds.max(if has_probes { 0 } else { UNPROBED_MIN_READY_SECONDS })
}

/// Returns the object's creation time.
pub(super) fn created_ms(record: &Record) -> u64 {
    match record.pod_summary() {
        Some(pod) => pod.created_ms,
        None => record.metadata().creation_timestamp.as_ref().map_or(0, millis),
    }
}

/// Returns the time at which the pod terminated, or its creation time if the status has none, as
/// for a pod that never ran.
pub(super) fn ended_ms(record: &Record) -> u64 {
    record.pod_summary().map_or(0, |pod| pod.ended_ms.unwrap_or(pod.created_ms))
}

/// Sorts pods by deletion preference: unscheduled, not running, not ready, low deletion cost, on a
/// node with many of the others, and newest first.
pub(super) fn in_deletion_order(pods: &[&Arc<Record>]) -> Vec<Arc<Record>> {
    let mut pods_per_node: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in pods {
        *pods_per_node.entry(node_of(pod)).or_default() += 1;
    }
    let mut ranked: Vec<&Arc<Record>> = pods.to_vec();
    ranked.sort_by_cached_key(|&record| {
        let pod = record.pod_summary()?;
        let phase = match pod.phase {
            PodPhase::Pending => 0,
            PodPhase::Unknown => 1,
            _ => 2,
        };
        let colocated = Reverse(pods_per_node.get(node_of(record)).copied());
        let recency = (Reverse(pod.ready_since_ms), Reverse(pod.created_ms));
        let name = record.key.name.as_str();
        Some((pod.node.is_some(), phase, pod.is_ready, pod.deletion_cost, colocated, recency, name))
    });
    ranked.into_iter().cloned().collect()
}

fn node_of(record: &Record) -> &str {
    record.pod_summary().and_then(|pod| pod.node.as_ref()).map_or("", |node| node.as_str())
}

/// Returns an owner reference that marks `owner` as the controller of an object.
pub(super) fn controlled_by(owner: &Record) -> OwnerReference {
    OwnerReference {
        kind: owner.kind().to_string(),
        name: owner.key.name.clone(),
        uid: owner.metadata().uid.clone(),
        controller: true,
        block_owner_deletion: true,
    }
}

/// Builds a pod from a template. The leader completes its generated name.
pub(super) fn from_template(owner: &Record, template: &PodTemplateSpec) -> Pod {
    let template_metadata = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta {
        namespace: owner.key.namespace.clone(),
        generate_name: name_prefix(&owner.key.name, SUFFIX_LEN),
        labels: template_metadata.labels,
        annotations: template_metadata.annotations,
        finalizers: template_metadata.finalizers,
        owner_references: vec![controlled_by(owner)],
        ..ObjectMeta::default()
    };
    Pod { metadata: Some(metadata), spec: template.spec.clone(), ..Pod::default() }
}

/// Parses the ordinal from a pod name of the form `OWNER-N`: 3 for `web-3`.
pub(super) fn ordinal_of(owner: &str, name: &str) -> Option<u32> {
    let digits = name.strip_prefix(owner)?.strip_prefix('-')?;
    // Accept only the canonical spelling of the number.
    digits.parse().ok().filter(|number: &u32| number.to_string() == digits)
}

/// Returns a short, deterministic hash of a template, so that a later reconciliation finds the
/// objects that an earlier one created.
pub(super) fn template_hash(template: &PodTemplateSpec) -> String {
    const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    let digest = Digest::of(&[b"template", &template.to_vec()]).to_bytes();
    let digest = digest[..HASH_LEN].iter();
    digest.map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()])).collect()
}

/// Truncates `name` and appends a dash, leaving room for `suffix_len` more characters.
pub(super) fn name_prefix(name: &str, suffix_len: usize) -> String {
    let truncated = name.get(..NAME_LEN_MAX - suffix_len - 1).unwrap_or(name);
    format!("{}-", truncated.trim_end_matches(['-', '.']))
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        object::Resource,
        v1::{Condition, PodSpec, PodStatus},
    };
    use boss_server_controller::conditions::timestamp;

    use super::*;

    fn pod(name: &str, node: &str, phase: &str, created_s: u64) -> Arc<Record> {
        let metadata = ObjectMeta {
            name: name.to_owned(),
            creation_timestamp: Some(timestamp(created_s * 1_000)),
            ..ObjectMeta::default()
        };
        let pod = Pod {
            metadata: Some(metadata),
            spec: Some(PodSpec { node_name: node.to_owned(), ..PodSpec::default() }),
            status: Some(PodStatus { phase: phase.to_owned(), ..PodStatus::default() }),
            ..Pod::default()
        };
        Arc::new(Record::new(pod.into_object()).unwrap())
    }

    #[test]
    fn the_least_useful_pods_are_deleted_first() {
        let pods = [
            pod("old", "n1", "Running", 1),
            pod("young", "n1", "Running", 5),
            pod("alone", "n2", "Running", 9),
            pod("unplaced", "", "Pending", 1),
            pod("starting", "n1", "Pending", 1),
            pod("lost", "n3", "Unknown", 1),
        ];
        let order = in_deletion_order(&pods.iter().collect::<Vec<_>>());
        let names: Vec<_> = order.iter().map(|record| &*record.key.name).collect();
        assert_eq!(names, ["unplaced", "starting", "lost", "young", "old", "alone"]);
    }

    #[test]
    fn only_canonical_ordinals_are_parsed() {
        for (name, number) in [
            ("web-0", Some(0)),
            ("web-12", Some(12)),
            ("web-01", None),
            ("web-+1", None),
            ("web-", None),
            ("web", None),
            ("web-db-1", None),
            ("other-1", None),
        ] {
            assert_eq!(ordinal_of("web", name), number, "{name}");
        }
    }

    #[test]
    fn a_running_pod_is_ready_unless_its_ready_condition_is_false() {
        let ready = |status: &str| Condition {
            r#type: "Ready".to_owned(),
            status: status.to_owned(),
            last_transition_time: Some(timestamp(7_000)),
            ..Condition::default()
        };
        for (phase, conditions, expected) in [
            ("Running", vec![], Some(2_000)),
            ("Running", vec![ready("True")], Some(9_000)),
            ("Running", vec![ready("False")], None),
            ("Pending", vec![], None),
            ("Unknown", vec![ready("True")], None),
        ] {
            let status = PodStatus { phase: phase.to_owned(), conditions, ..PodStatus::default() };
            let metadata = Some(ObjectMeta::default());
            let pod = Pod { metadata, status: Some(status), ..Pod::default() };
            let pod = Record::new(pod.into_object()).unwrap();
            assert_eq!(available_at_ms(&pod, 2), expected, "{phase}");
        }
    }

    #[test]
    fn a_crash_looping_pod_is_never_available() {
        let status = |container: &str| {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nstatus: {{phase: Running, containerStatuses: [{container}]}}"
            );
            Record::new(boss_proto::manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
        };
        let running = "state: {running: {startedAt: '1970-01-01T00:00:05Z'}}";
        for (container, at) in [
            (format!("{{name: a, {running}}}"), Some(0)),
            (format!("{{name: a, restartCount: 1, {running}}}"), Some(15_000)),
            (
                "{name: a, restartCount: 1, state: {waiting: {reason: CrashLoopBackOff}}}".into(),
                None,
            ),
            ("{name: a, state: {terminated: {exitCode: 1}}}".into(), None),
        ] {
            assert_eq!(available_at_ms(&status(&container), 0), at, "{container}");
        }
    }

    #[test]
    fn name_prefixes_leave_room_for_the_generated_suffix() {
        assert_eq!(name_prefix("web", 5), "web-");
        assert_eq!(name_prefix(&"x".repeat(63), 5).len() + 5, NAME_LEN_MAX);
        assert_eq!(
            name_prefix(&format!("{}-{}", "x".repeat(56), "y".repeat(6)), 5),
            format!("{}-", "x".repeat(56))
        );
    }
}
