//! Decides whether a node needs an image. Access depends on the image's name, and never on a hash.

use std::collections::HashSet;

use boss_proto::{
    ids::NodeName,
    image_indexes::{Origin, PUBLIC_SCOPE, image_ids, is_same_repository},
    key::Key,
    kind::Kind,
    object::Resource,
    references, snapshots, storage_snapshots,
    v1::{IndexedImage, PodSnapshot, PodSpec},
};
use boss_raft_state::View;

use crate::builds::may_run_build;

/// Whether every pod may use the image.
pub fn is_public(image: &IndexedImage) -> bool {
    !image.private && matches!(Origin::of(image), Some(Origin::Registry | Origin::Import))
}

/// Returns the scope of an image that is first used in this namespace.
pub fn scope(view: &View, image: &IndexedImage, namespace: &str) -> Option<String> {
    if is_public(image) {
        return Some(PUBLIC_SCOPE.to_owned());
    }
    Some(view.get(&Key::cluster(Kind::Namespace, namespace))?.metadata().uid.clone())
}

/// Returns a pod or a build for which the node needs the image.
pub fn user(view: &View, node: &NodeName, image: &IndexedImage) -> Option<Key> {
    let origin = Origin::of(image)?;
    let is_namespaced = matches!(origin, Origin::PodSnapshot | Origin::StorageSnapshot);
    let is_visible = |key: &Key| !is_namespaced || key.namespace == image.namespace;
    let pod = view.pods_on_node(node).filter(|pod| is_visible(&pod.key)).find(|record| {
        let spec = record.pod().and_then(|pod| pod.spec.as_ref());
        spec.is_some_and(|spec| is_used_by(view, &record.key.namespace, spec, image))
    });
    pod.map(|record| record.key.clone()).or_else(|| {
        let mut builds: Vec<&Key> = view.list(Kind::Build, None).map(|build| &build.key).collect();
        builds.dedup_by(|one, other| one.namespace == other.namespace);
        builds.retain(|key| origin != Origin::StorageSnapshot && is_visible(key));
        builds.into_iter().find(|key| may_run_build(view, node.as_str(), &key.namespace)).cloned()
    })
}

/// Returns the pods of the node whose pull secrets or snapshots may supply the image again, one for
/// each set of them. A pod that has not started has proved no access, so its login serves no other pod.
pub fn started_users(view: &View, node: &NodeName, image: &IndexedImage) -> Vec<String> {
    let mut logins = HashSet::new();
    let users = view.pods_on_node(node).filter_map(|record| {
        let (pod, Key { namespace, name, .. }) = (record.pod()?, &record.key);
        let spec = pod.spec.as_ref().filter(|_| image_ids(pod).next().is_some())?;
        let secrets: Vec<_> = spec.image_pull_secrets.iter().map(|secret| &secret.name).collect();
        let snapshots: Vec<_> = snapshots::used_by(spec).collect();
        let is_new = is_used_by(view, namespace, spec, image)
            && logins.insert((namespace, &spec.service_account_name, secrets, snapshots));
        is_new.then(|| format!("{namespace}/{name}"))
    });
    users.collect()
}

/// Whether a pod names the image, or a snapshot on top of it.
pub fn is_used_by(view: &View, namespace: &str, pod: &PodSpec, image: &IndexedImage) -> bool {
    let contents = || {
        snapshots::used_by(pod).filter_map(|name| {
            let record = view.get(&Key::new(Kind::PodSnapshot, namespace, name))?;
            PodSnapshot::from_object(&record.object)?.status.as_ref()?.content.as_ref()
        })
    };
    let is_base = || {
        let index = view.get(&super::key(image)).and_then(|record| super::spec(record));
        let top = index.and_then(|index| index.layers.last()).map(|layer| &layer.digest);
        contents().flat_map(|content| &content.layers).any(|layer| Some(&layer.digest) == top)
    };
    match Origin::of(image) {
        Some(Origin::Registry | Origin::Import) => {
            let bases = contents().map(|content| content.private_base.as_str());
            let mut names = references::images(pod).chain(bases);
            names.any(|name| is_same_repository(name, &image.name)) || (!image.private && is_base())
        }
        Some(Origin::PodSnapshot) => {
            snapshots::used_by(pod).any(|name| name == image.name) || is_base()
        }
        Some(Origin::StorageSnapshot) => {
            storage_snapshots::mounted_by(pod).any(|name| name == image.name)
        }
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{Container, ImageVolume, Volume};
    use boss_server_fixtures::registry_of;

    use super::*;

    #[test]
    fn a_pod_gives_access_only_to_the_repositories_and_snapshots_that_it_names() {
        let reference = "storagesnapshot.boss.dev/data".to_owned();
        let image = Some(ImageVolume { reference, ..Default::default() });
        let pod = PodSpec {
            containers: vec![Container { image: "team/app:1".to_owned(), ..Default::default() }],
            volumes: vec![Volume { image, ..Default::default() }],
            ..Default::default()
        };
        let view = registry_of(Vec::new());
        for (origin, name, expected) in [
            (Origin::Registry, "docker.io/team/app:2", true),
            (Origin::Registry, "docker.io/other/app:1", false),
            (Origin::Registry, "other.example/team/app:1", false),
            (Origin::StorageSnapshot, "data", true),
            (Origin::StorageSnapshot, "other", false),
            (Origin::PodSnapshot, "data", false),
        ] {
            let (origin, name) = (origin.to_string(), name.to_owned());
            let image = IndexedImage { origin, name, private: true, ..Default::default() };
            assert_eq!(is_used_by(&view, "a", &pod, &image), expected, "{image:?}");
        }
    }
}
