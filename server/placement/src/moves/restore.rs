//! Keeps a checkpoint from getting stuck where it cannot be restored.

use boss_proto::{
    claims,
    hibernation::{self, MovePhase},
    ids::Uid,
    key::Key,
    kind::Kind,
    references,
    snapshots::requirements::{ARCHITECTURE, property},
    v1::{Pod, PodHibernationStatus, PodMove, PodSpec},
};
use boss_raft_state::{Record, View};
use boss_server_objects::{moves, uses};
use boss_server_scheduler::{architectures, restore};

use super::plan::{self, MoveStep, Note};
use crate::place_on_create::PlaceOnCreate;

/// The interval at which a node is sought for a pod that its own cannot restore.
const SEARCH_INTERVAL_MS: u64 = 2_000;

/// Builds the pod that continues `old`.
pub(crate) fn successor(view: &View, old: &Pod, now_ms: u64) -> Pod {
    let mut successor = plan::successor(old, now_ms);
    hibernation::legacy::write_all(&mut successor, &inherited_progress(view, old));
    successor
}

/// Returns what the successor of `old` must know about its checkpoint and its files, because the
/// node of `old` may be gone by the wake.
pub(super) fn inherited_progress(view: &View, old: &Pod) -> PodHibernationStatus {
    let name = old.spec.as_ref().map_or("", |spec| &spec.node_name);
    let node = view.get(&Key::cluster(Kind::Node, name)).and_then(|record| record.node());
    let tried_nodes = moves::has_inherited_checkpoint(old)
        .then(|| hibernation::progress(old).tried_nodes.clone());
    let mut restore_requirements = restore::of_pod(old, node);
    if restore_requirements.is_empty() {
        let architecture = architectures::of_files(old, node);
        restore_requirements.extend(architecture.map(|name| property(ARCHITECTURE, name)));
    }
    PodHibernationStatus {
        restore_requirements,
        tried_nodes: tried_nodes.unwrap_or_default(),
        images: uses::pinned_images(old),
        ..PodHibernationStatus::default()
    }
}

/// Returns the step that precedes those of [`plan::next_step`], if there is one.
pub(super) fn next_step(
    view: &View,
    scheduler: &PlaceOnCreate,
    record: &Record,
    now_ms: u64,
) -> Option<MoveStep> {
    let pod = record.pod()?;
    match hibernation::active_move(pod) {
        None => try_another_node(view, scheduler, record, now_ms),
        // Once paused, such a pod could be restored neither on the target nor on its source.
        Some((_, MovePhase::Pending | MovePhase::Copying)) if !hibernation::is_requested(pod) => {
            let key = missing_volume_source(view, &record.key.namespace, pod.spec.as_ref()?)?;
            let problem = format!("a volume needs {key}, which was deleted: create it again");
            plan::give_up(pod, &problem)
        }
        Some(_) => None,
    }
}

/// Returns a Secret or ConfigMap that a volume requires, and that does not exist.
fn missing_volume_source(view: &View, namespace: &str, spec: &PodSpec) -> Option<Key> {
    let mut sources = Vec::new();
    for volume in
        spec.volumes.iter().filter(|volume| hibernation::is_mounted_after_wake(spec, &volume.name))
    {
        sources.extend(
            volume.secret.iter().map(|source| (Kind::Secret, &source.secret_name, source.optional)),
        );
        sources.extend(
            volume.config_map.iter().map(|source| (Kind::ConfigMap, &source.name, source.optional)),
        );
        for projection in volume.projected.iter().flat_map(|projected| &projected.sources) {
            sources.extend(
                projection
                    .secret
                    .iter()
                    .map(|source| (Kind::Secret, &source.name, source.optional)),
            );
            sources.extend(
                projection
                    .config_map
                    .iter()
                    .map(|source| (Kind::ConfigMap, &source.name, source.optional)),
            );
        }
    }
    let required = sources.into_iter().filter(|(_, _, is_optional)| !is_optional);
    required
        .map(|(kind, name, _)| Key::new(kind, namespace, &**name))
        .find(|key| view.get(key).is_none())
}

/// Starts the move of a pod from the bucket whose node has failed to restore it.
fn try_another_node(
    view: &View,
    scheduler: &PlaceOnCreate,
    record: &Record,
    now_ms: u64,
) -> Option<MoveStep> {
    let pod = record.pod().filter(|pod| moves::needs_another_node(pod))?;
    let spec = pod.spec.as_ref()?;
    let is_being_restored = |name: &str| {
        let claim = view.claim(&record.key.namespace, name).and_then(|record| record.claim());
        claim.and_then(claims::pending_restore).is_some()
    };
    let target = if references::claims(spec).into_iter().any(is_being_restored) {
        None
    } else {
        scheduler.with_state(view, |state| state.find_fallback(record)).flatten()
    };
    let Some(target) = target else { return Some(MoveStep::Wait(now_ms + SEARCH_INTERVAL_MS)) };
    let message = format!(
        "node {} cannot restore the pod, so it moves to node {target}: {}",
        spec.node_name,
        hibernation::restore_failure(pod)?
    );
    let mut moving = pod.clone();
    hibernation::update_progress(&mut moving, |progress| {
        if !progress.tried_nodes.contains(&spec.node_name) {
            progress.tried_nodes.push(spec.node_name.clone());
        }
        progress.tried_nodes.push(target.to_string());
    });
    moving.status.as_mut()?.last_move = Some(PodMove {
        id: Uid::random().to_string(),
        phase: MovePhase::Pending.to_string(),
        source_node: spec.node_name.clone(),
        target_node: target.to_string(),
        ..PodMove::default()
    });
    Some(MoveStep::Update(Box::new(moving), Some(Note::warning("Rescheduling", message))))
}
