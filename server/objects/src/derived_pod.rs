//! Derives a pod from another one. The code names what is dropped, so a new field is inherited by
//! default. Pure.

use boss_proto::{
    annotations, hibernation,
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    pod_restart, pools,
    snapshots::{self, DETACHED, FORKED_FROM, RESTORING},
    v1::{self, Pod},
};

/// The annotation of a reset or restored pod that names the node of the pod that it replaces.
pub const PREVIOUS_NODE: &str = "boss.dev/previous-node";
/// The annotation of a recreated pod with 12 digits that change whenever its sandbox id does. MCP's
/// name of the sandbox includes them.
pub const RESET_ID: &str = "boss.dev/reset-id";
/// The label with BoxRun's id, which a recreation sets to the same digits.
pub const BOX_ID: &str = "boss.dev/box-id";

/// The labels and annotations that identify the source, record its history, or publish it.
const DROPPED_BY_FORKS: &[&str] = &[
    BOX_ID,
    RESET_ID,
    boss_proto::recovery::FIRST_SANDBOX_ID,
    boss_proto::queue::GROUP,
    boss_proto::queue::GROUP_SIZE,
    annotations::PUBLIC_PORTS,
    annotations::REMOVE_WHEN_STOPPED,
    lifetime::RECREATED_FOR,
    lifetime::RECREATIONS,
    lifetime::REPLACES,
    lifetime::WAKE,
    pools::CLAIM_ANNOTATION,
    pools::TEMPLATE_LABEL,
    "batch.kubernetes.io/controller-uid",
    "boss.dev/applied-fields",
    "boss.dev/boxrun",
    "boss.dev/counted-by-job",
    "boss.dev/fastpath-name",
    "boss.dev/fastpath-request",
    "boss.dev/fastpath-reset",
    "boss.dev/fastpath-sandbox",
    "boss.dev/remote-of",
    "controller-revision-hash",
    "kubectl.kubernetes.io/last-applied-configuration",
    "pod-template-hash",
];

/// The relation of a derived pod to its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Derivation {
    /// Replaces the source under its name.
    Successor,
    /// Runs beside the source, and needs a name.
    Fork,
}

/// Returns the pod to create. It must pass admission like any new pod.
pub fn derive(source: &Pod, derivation: Derivation) -> Pod {
    let mut pod = Pod { status: None, ..source.clone() };
    hibernation::take_move_request(&mut pod);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.uid.clear();
    metadata.generate_name.clear();
    metadata.resource_version = 0;
    metadata.generation = 0;
    metadata.creation_timestamp = None;
    metadata.deletion_timestamp = None;
    metadata.managed_fields.clear();
    for key in annotations::SYSTEM.into_iter().chain([
        annotations::AWAITS_ATTACH,
        annotations::STOP_SIGNAL,
        boss_proto::bind_mounts::AWAITS_COPY,
        boss_trace::ANNOTATION,
        RESTORING,
        PREVIOUS_NODE,
        boss_proto::recovery::AWAITS_RECOVERY,
        hibernation::legacy::FAILURE,
        hibernation::legacy::TRANSITION,
    ]) {
        metadata.annotations.remove(key);
    }
    let spec = pod.spec.get_or_insert_default();
    let node = std::mem::take(&mut spec.node_name);
    spec.run_state.clear();
    spec.queue.take_if(|request| request.resume || derivation == Derivation::Fork);
    spec.ephemeral_containers.clear();
    // The value of its priority class may have changed.
    spec.priority = None;
    let is_reset = spec.recovery.as_ref().is_some_and(|recovery| recovery.reset);
    let recovery = spec.recovery.take().map(|recovery| v1::Recovery {
        reset: false,
        storage_snapshot: String::new(),
        ..recovery
    });
    spec.recovery = recovery.filter(|recovery| *recovery != v1::Recovery::default());
    if derivation == Derivation::Successor {
        if is_reset && !node.is_empty() {
            metadata.annotations.insert(PREVIOUS_NODE.to_owned(), node);
        }
        return pod;
    }

    metadata.finalizers.clear();
    metadata.owner_references.clear();
    metadata.preserved_fields.clear();
    for key in DROPPED_BY_FORKS {
        metadata.labels.remove(*key);
        metadata.annotations.remove(*key);
    }
    metadata.labels.insert(FORKED_FROM.to_owned(), std::mem::take(&mut metadata.name));
    if pod_restart::workload(source).is_some() {
        metadata.labels.insert(DETACHED.to_owned(), "true".to_owned());
    }
    // A static address leads to one pod, so a fork could take the source's traffic.
    for group in spec.network.iter_mut().flat_map(|network| &mut network.groups) {
        group.aliases.retain(|alias| boss_proto::network_groups::static_address(alias).is_none());
    }
    spec.hostname.clear();
    renew_expiry(spec);
    if !spec.host_network {
        for port in spec.containers.iter_mut().flat_map(|container| &mut container.ports) {
            port.host_port = 0;
            port.host_ip.clear();
        }
    }
    if !node.is_empty() {
        prefer_node(spec, &node);
    }
    pod
}

/// Explains why the successor of a pod that is being restored must wait, if it must. Restored
/// processes hold the same locks and sessions as the original ones, so both must never run at once.
pub fn restore_blocker<'v>(
    pod: &Pod,
    get: impl Fn(&Key) -> Option<&'v v1::Object>,
) -> Option<String> {
    let spec = pod.spec.as_ref().filter(|spec| !spec.node_name.is_empty())?;
    let is_stopped = match PodPhase::of(pod) {
        PodPhase::Pending => {
            RunState::of(spec) == Ok(RunState::Stopped) && pod.status.as_ref()?.reason == "Stopped"
        }
        phase => phase.is_terminal(),
    };
    (restores_memory(pod, get) && !is_stopped).then(|| {
        format!(
            "the snapshot has memory, so the restore waits until node {} reports that the pod has stopped: \
             if the node is down for good, delete it",
            spec.node_name
        )
    })
}

/// Whether the pod starts from a snapshot that has memory.
pub fn restores_memory<'v>(pod: &Pod, get: impl Fn(&Key) -> Option<&'v v1::Object>) -> bool {
    let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    pod.spec
        .iter()
        .flat_map(snapshots::used_by)
        .filter_map(|name| get(&Key::new(Kind::PodSnapshot, namespace, name)))
        .filter_map(|object| {
            v1::PodSnapshot::from_object(object)?.status.as_ref()?.content.as_ref()
        })
        .any(|content| !content.files.is_empty())
}

/// Makes `expiry.afterSeconds`, if it is set, count from the creation of the derived pod.
pub fn renew_expiry(spec: &mut v1::PodSpec) {
    if let Some(expiry) = spec.expiry.as_mut().filter(|expiry| expiry.after_seconds > 0) {
        expiry.expires_at = None;
    }
}

/// Adds a preferred node affinity for the source's node, where the forks can share the local copy
/// of the files. The term has the lowest weight, so it does not outweigh the pod's other
/// preferences.
pub fn prefer_node(spec: &mut v1::PodSpec, node: &str) {
    const LABEL: &str = "kubernetes.io/hostname";
    let preferred = &mut spec.affinity.get_or_insert_default().preferred;
    // Remove the preference that the source got if it is a fork itself.
    preferred.retain(|term| {
        let mut requirements =
            term.preference.iter().flat_map(|selector| &selector.match_expressions);
        term.weight != 1 || !requirements.all(|requirement| requirement.key == LABEL)
    });
    let key = LABEL.to_owned();
    let operator = "In".to_owned();
    let values = vec![node.to_owned()];
    let match_expressions = vec![v1::LabelRequirement { key, operator, values }];
    let preference = Some(v1::NodeSelectorTerm { match_expressions });
    preferred.push(v1::PreferredTerm { weight: 1, preference });
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    fn pod(metadata: &str, spec: &str) -> Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{{metadata}}}\nspec: {{{spec}}}"
        );
        Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
    }

    #[test]
    fn memory_is_restored_only_after_the_pod_is_proven_stopped() {
        for (files, phase, reason, waits) in [
            (1, "Unknown", "NodeLost", true),
            (1, "Pending", "", true),
            (1, "Pending", "Stopped", false),
            (1, "Failed", "", false),
            (0, "Unknown", "NodeLost", false),
        ] {
            let mut snapshot = v1::PodSnapshot::default();
            snapshot.status.get_or_insert_default().content.get_or_insert_default().files =
                vec![v1::StoredBlob::default(); files];
            let snapshot = snapshot.into_object();
            let spec =
                "nodeName: n1, runState: Stopped, containers: [{image: snapshot.boss.dev/s}]";
            let mut old = pod("name: p", spec);
            let status = old.status.get_or_insert_default();
            status.phase = phase.to_owned();
            status.reason = reason.to_owned();
            let blocker = restore_blocker(&old, |_| Some(&snapshot));
            assert_eq!(blocker.is_some(), waits, "{files} {phase} {reason}");
        }
    }

    #[test]
    fn a_successor_inherits_the_identity_of_its_source_and_a_fork_does_not() {
        let metadata = "name: source, finalizers: [a/b], labels: {app: web, pod-template-hash: x}, \
                        annotations: {team: blue, boss.dev/claim: warm}, \
                        ownerReferences: [{kind: ReplicaSet, controller: true}]";
        let spec = "hostname: h, execEnv: {A: b}, containers: [{ports: [{hostPort: 80}]}]";
        let source = pod(
            &format!("uid: u, generation: 2, {metadata}"),
            &format!("runState: Stopped, recovery: {{reset: true}}, {spec}"),
        );
        assert_eq!(derive(&source, Derivation::Successor), pod(metadata, spec));
        let fork = pod(
            "labels: {app: web, boss.dev/forked-from: source, boss.dev/detached: 'true'}, \
             annotations: {team: blue}",
            "execEnv: {A: b}, containers: [{ports: [{}]}]",
        );
        assert_eq!(derive(&source, Derivation::Fork), fork);
    }
}
