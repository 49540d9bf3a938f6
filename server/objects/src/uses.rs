//! Answers whether a snapshot or an image is still needed. An object is in use while anything that
//! could run again needs it, with or without a node. Expiry, retention, deletion, and the nodes'
//! collectors all ask this module. Pure.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use boss_proto::{
    claims::{awaits_data_source, pending_restore},
    hibernation,
    ids::NodeName,
    image::Reference,
    image_indexes::{self, ImagesInUse, is_same_repository},
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    references, snapshots,
    storage_snapshots::mounted_by,
    v1::{self, Pod},
};
use boss_raft_state::{Record, View, feasible::claims::only_copy};

use crate::{
    jobs::finished_condition,
    moves::has_own_copy,
    snapshots::{lookup::created_ms, rollback},
};

/// Which of the objects that ever have a name is meant.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Identity {
    /// Whichever has the name when it is needed.
    Any,
    Uid(String),
    /// The one that existed at this time, in milliseconds since the epoch.
    CreatedBy(u64),
}

/// One object's need for a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Use {
    /// The object that needs it.
    pub user: Key,
    /// Whether the user's data exists nowhere else, so that the snapshot must not be deleted.
    pub is_only_copy: bool,
    kind: Kind,
    name: String,
    identity: Identity,
}

impl Use {
    fn is_of(&self, snapshot: &Record) -> bool {
        (self.kind, &self.name) == (snapshot.kind(), &snapshot.key.name)
            && match &self.identity {
                Identity::Any => true,
                Identity::Uid(uid) => snapshot.has_uid(uid),
                Identity::CreatedBy(time_ms) => created_ms(snapshot) <= *time_ms,
            }
    }
}

/// The uses of the snapshots of one namespace, by the snapshot's name.
pub struct Uses(HashMap<String, Vec<Use>>);

impl Uses {
    /// Collects the uses in one namespace.
    pub fn in_namespace(view: &View, namespace: &str) -> Self {
        let kinds = Kind::ALL.into_iter().filter(|kind| {
            matches!(kind, Kind::Pod | Kind::PersistentVolumeClaim | Kind::ImageTag | Kind::Build)
                || kind.template_path().next().is_some()
        });
        let mut uses: HashMap<String, Vec<Use>> = HashMap::new();
        for used in
            kinds.flat_map(|kind| view.list(kind, Some(namespace))).flat_map(|user| of(user))
        {
            uses.entry(used.name.clone()).or_default().push(used);
        }
        Self(uses)
    }

    /// Returns a use of the snapshot, and prefers one whose only copy it is.
    pub fn find(&self, snapshot: &Record) -> Option<&Use> {
        let uses = self.0.get(&snapshot.key.name)?.iter().filter(|used| used.is_of(snapshot));
        uses.max_by_key(|used| used.is_only_copy)
    }
}

/// Whether one object needs the snapshot.
pub fn is_needed_by(user: &Record, snapshot: &Record) -> bool {
    of(user).iter().any(|used| used.is_of(snapshot))
}

/// Returns the PodSnapshot with this name that a pod has started from, unless it was deleted.
pub fn base_snapshot<'v>(view: &'v View, pod: &Record, name: &str) -> Option<&'v Record> {
    let snapshot: &Record = view.get(&Key::new(Kind::PodSnapshot, &*pod.key.namespace, name))?;
    (!snapshot.is_terminating() && is_needed_by(pod, snapshot)).then_some(snapshot)
}

/// Lists the snapshots that an object needs.
fn of(user: &Record) -> Vec<Use> {
    let mut uses = Vec::new();
    let mut add = |kind, name: &str, identity, is_only_copy: bool| {
        let is_only_copy = is_only_copy && !user.is_terminating();
        uses.push(Use {
            user: user.key.clone(),
            is_only_copy,
            kind,
            name: name.to_owned(),
            identity,
        });
    };
    if let Some(summary) = user.pod_summary() {
        // A pod that has exited can be started or recreated, unless a workload replaces it.
        let is_replaced = summary.phase.is_terminal() && summary.controller.is_some();
        let may_use = summary.uses_snapshot
            || summary.uses_hibernation
            || summary.has_lifetime
            || summary.phase == PodPhase::Pending;
        let Some(pod) = (may_use && !is_replaced).then(|| user.pod()).flatten() else {
            return uses;
        };
        let origin = hibernation::restored_from(pod).filter(|_| !summary.phase.is_terminal());
        // A pod that has run on its node has its own reference to the image there.
        let lacks_image =
            origin.is_some() && (!has_run(pod) || hibernation::restore_failure(pod).is_some());
        let is_unresolved = snapshots::is_restoring(pod) || (origin.is_none() && !has_run(pod));
        for name in pod.spec.iter().flat_map(snapshots::used_by) {
            let resolved_ms =
                pod.status.as_ref().and_then(|status| status.images_ready_at.as_ref());
            let resolved_ms =
                resolved_ms.map_or(0, boss_proto::lifetime::unix_ms).max(created_ms(user));
            let identity =
                if is_unresolved { Identity::Any } else { Identity::CreatedBy(resolved_ms) };
            add(Kind::PodSnapshot, name, identity, lacks_image);
        }
        // The node has only those files of a mounted snapshot that were read.
        for name in pod.spec.iter().flat_map(mounted_by) {
            add(Kind::StorageSnapshot, name, Identity::Any, !summary.phase.is_terminal());
        }
        if let Some(name) = origin.filter(|_| !has_own_copy(pod)) {
            add(Kind::StorageSnapshot, name, Identity::CreatedBy(created_ms(user)), true);
        }
        if let Some(name) = rollback::requested(user) {
            add(Kind::StorageSnapshot, name, Identity::Any, false);
        }
    } else if let Some(claim) = user.claim() {
        let source = claim.spec.as_ref().and_then(|spec| spec.data_source.as_ref());
        if let Some(origin) = pending_restore(claim) {
            let is_only_copy = only_copy(claim).is_some();
            let identity = Identity::Uid(origin.snapshot_uid.clone());
            add(Kind::StorageSnapshot, &origin.snapshot_name, identity, is_only_copy);
        } else if let Some(source) = source.filter(|_| awaits_data_source(claim)) {
            add(Kind::StorageSnapshot, &source.name, Identity::Any, false);
        }
    } else if let Some(name) = crate::builds::retained_snapshot(user) {
        add(Kind::PodSnapshot, name, Identity::Any, false);
    } else if v1::Job::from_object(&user.object)
        .is_none_or(|job| finished_condition(job.status.as_ref()).is_none())
    {
        for name in references::spec_of(&user.object).into_iter().flat_map(mounted_by) {
            add(Kind::StorageSnapshot, name, Identity::Any, false);
        }
        for name in references::spec_of(&user.object).into_iter().flat_map(snapshots::used_by) {
            add(Kind::PodSnapshot, name, Identity::Any, false);
        }
    }
    uses
}

/// Whether a container of the pod was started on its node.
fn has_run(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.runtime_ready_at.is_some())
}

/// Lists the images that pods need although no container of theirs holds them: those of pods without
/// a node, and those under files that have not run since they left their node.
pub fn images(view: &View, node: &NodeName) -> Vec<v1::ImageUse> {
    let mut uses: BTreeMap<(String, bool), v1::ImageUse> = BTreeMap::new();
    let may_wait = |record: &&Arc<Record>| {
        record.is_pod_matching(|pod| {
            !pod.is_terminating
                && !pod.phase.is_terminal()
                && (pod.uses_hibernation || pod.phase == PodPhase::Pending)
        })
    };
    for record in view.list(Kind::Pod, None).filter(may_wait) {
        let Some((pod, spec)) = record.pod().and_then(|pod| Some((pod, pod.spec.as_ref()?))) else {
            continue;
        };
        let has_files = hibernation::restored_from(pod).is_some();
        if has_run(pod) || !(has_files || spec.node_name.is_empty()) {
            continue;
        }
        let last_node = hibernation::last_move(pod).map_or("", |progress| &progress.source_node);
        let is_pinned = has_files && [last_node, &spec.node_name].contains(&node.as_str());
        let progress = hibernation::progress(pod);
        for name in references::images(spec).filter(|image| snapshots::name_of(image).is_none()) {
            let exact: Vec<&String> =
                progress.images.iter().filter(|image| is_same_repository(image, name)).collect();
            let any_version = has_files && exact.is_empty();
            let images =
                exact.iter().map(|image| image.as_str()).chain(exact.is_empty().then_some(name));
            for image in images {
                let new = || v1::ImageUse {
                    image: image.to_owned(),
                    any_version,
                    pod: format!("{}/{}", record.key.namespace, record.key.name),
                    is_pinned,
                };
                uses.entry((image.to_owned(), any_version)).or_insert_with(new).is_pinned |=
                    is_pinned;
            }
        }
    }
    uses.into_values().collect()
}

/// Lists the ImageIndexes that only this node stores, and that pods elsewhere may read.
pub fn image_indexes(view: &View, node: &NodeName) -> Vec<String> {
    let pods = (view.list(Kind::Pod, None))
        .filter(|record| record.is_pod_matching(|pod| pod.node.as_ref() != Some(node)));
    let indexes = view.list(Kind::ImageIndex, None).filter(|record| {
        crate::image_indexes::spec(record)
            .is_some_and(|spec| image_indexes::lacks_copy(spec, |other| other != node.as_str()))
    });
    indexes_read_by(view, pods, indexes.collect()).into_iter().collect()
}

/// Returns the names of those ImageIndexes that one of the pods may read. No pod stays decoded.
pub fn indexes_read_by<'v>(
    view: &View,
    mut pods: impl Iterator<Item = &'v Arc<Record>>,
    mut indexes: Vec<&Arc<Record>>,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    while !indexes.is_empty()
        && let Some(pod) = pods.next()
    {
        pod.visit(|object| {
            let Some(decoded) = Pod::from_object(object) else { return };
            let mut used: ImagesInUse<'_> = [decoded].into_iter().collect();
            used.add_bases(decoded, |name| {
                let key = Key::new(Kind::PodSnapshot, &*pod.key.namespace, name);
                v1::PodSnapshot::from_object(&view.get(&key)?.object)
            });
            let read = indexes.extract_if(.., |index| {
                crate::image_indexes::spec(index).is_some_and(|spec| used.contains(spec))
            });
            names.extend(read.map(|index| index.key.name.clone()));
        });
    }
    names
}

/// Returns the images, by digest, that the files of a pod are on top of.
pub fn pinned_images(pod: &Pod) -> Vec<String> {
    if !has_run(pod) {
        return hibernation::progress(pod).images.clone();
    }
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return Vec::new() };
    let pinned = |reported: &v1::ContainerStatus| {
        let mut containers = spec.containers.iter().chain(&spec.init_containers);
        let name = &containers.find(|container| container.name == reported.name)?.image;
        let digest = reported.image_id.rsplit('@').next()?.parse().ok()?;
        let reference =
            name.parse::<Reference>().ok().filter(|_| snapshots::name_of(name).is_none())?;
        Some(reference.at(digest).to_string())
    };
    status
        .container_statuses
        .iter()
        .chain(&status.init_container_statuses)
        .filter_map(pinned)
        .collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;
    use boss_server_fixtures::{registry_at_version, reloaded};

    use super::*;

    fn record(text: &str) -> Record {
        let object = manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}"));
        Record::new(object.unwrap().remove(0)).unwrap()
    }

    fn snapshot(kind: &str, uid: &str, year: u32) -> Record {
        record(&format!(
            "kind: {kind}\nmetadata: {{name: s, namespace: a, uid: {uid}, creationTimestamp: '{year}-01-01T00:00:00Z'}}"
        ))
    }

    fn pod(status: &str) -> Record {
        record(&format!(
            "kind: Pod\nmetadata: {{name: p, namespace: a, uid: p, creationTimestamp: '2020-01-01T00:00:00Z'}}\n\
             spec: {{containers: [{{name: main, image: snapshot.boss.dev/s}}]}}\nstatus: {{{status}}}"
        ))
    }

    #[test]
    fn a_snapshot_that_reuses_a_name_is_needed_only_by_pods_that_have_yet_to_start() {
        let running = pod("phase: Running, runtimeReadyAt: '2020-01-01T00:00:01Z'");
        let [old, new] = [2019, 2021].map(|year| snapshot("PodSnapshot", "s", year));
        assert!(is_needed_by(&running, &old) && !is_needed_by(&running, &new));
        assert!(is_needed_by(&pod("phase: Pending"), &new));
    }

    #[test]
    fn a_pod_without_a_node_has_its_only_copy_in_both_kinds_of_snapshot() {
        let uses = of(&pod("phase: Pending, restoredFrom: s"));
        for kind in ["PodSnapshot", "StorageSnapshot"] {
            let stored = snapshot(kind, "s", 2019);
            assert!(uses.iter().any(|used| used.is_of(&stored) && used.is_only_copy), "{kind}");
        }
    }

    #[test]
    fn the_indexes_that_pods_read_are_found_and_no_pod_stays_decoded() {
        let index = |name: &str, node: &str| {
            record(&format!(
                "kind: ImageIndex\nmetadata: {{name: {name}}}\n\
                 spec: {{image: {{origin: Registry, name: {name}}}, nodes: [{node}]}}"
            ))
        };
        let records = [
            record("kind: Namespace\nmetadata: {name: a}"),
            record(
                "kind: Pod\nmetadata: {name: p, namespace: a}\n\
                 spec: {volumes: [{image: {reference: a}}, {image: {reference: c}}]}",
            ),
            index("a", "n1"),
            index("b", "n1"),
            index("c", "n2"),
        ];
        let objects = records.iter().map(|record| record.visit(Clone::clone)).collect();
        let view = reloaded(&registry_at_version(20, objects));
        assert_eq!(image_indexes(&view, &NodeName::new("n1")), ["a"]);
        assert!(view.list(Kind::Pod, None).all(|pod| pod.is_encoded_only()));
    }

    #[test]
    fn a_claim_needs_the_snapshot_with_the_uid_that_it_was_bound_to() {
        let claim = record(
            "kind: PersistentVolumeClaim\nmetadata: {name: c, namespace: a}\n\
             status: {restoredFrom: {snapshotName: s, snapshotUid: first, pending: true}}",
        );
        let needed = ["first", "second"]
            .map(|uid| is_needed_by(&claim, &snapshot("StorageSnapshot", uid, 2019)));
        assert_eq!(needed, [true, false]);
    }
}
