//! Decides which node may have an image without asking its registry. A sandbox that has run keeps
//! its image when it moves or is forked, even if its registry login has expired since. Pure.

use boss_proto::{
    hibernation,
    ids::NodeName,
    image::Reference,
    key::Key,
    kind::Kind,
    object::Resource,
    references,
    snapshots::{self, FORKED_FROM},
    v1,
};
use boss_raft_state::{Record, View};
use boss_server_access::error::Error;
use boss_server_objects::nodes::is_ready;

use super::SOURCES_MAX;

/// Returns the nodes from which `node` may copy `image`, which has a digest. For a snapshot, success
/// means that it needs no access to its base image, whose layers it includes.
pub(super) fn resolve(
    view: &View,
    node: &NodeName,
    namespace: &str,
    image: &str,
) -> Result<v1::ResolvedImage, Error> {
    let forbidden = || Error::Forbidden(format!("no sandbox of node {node} has run on {image}"));
    let mut pods = view.pods_on_node(node).filter(|record| record.key.namespace == namespace);
    if let Some(name) = snapshots::name_of(image) {
        let snapshot = view.get(&Key::new(Kind::PodSnapshot, namespace, name));
        let snapshot = snapshot.ok_or_else(forbidden)?;
        let is_allowed = pods.any(|pod| continues_source(pod, snapshot));
        return is_allowed.then(v1::ResolvedImage::default).ok_or_else(forbidden);
    }
    let name = image.parse::<Reference>().map_err(|_| forbidden())?;
    let digest = name.digest().ok_or_else(forbidden)?;
    let is_same_repository = |image: &str| {
        image.parse::<Reference>().is_ok_and(|other| other.at(digest.clone()) == name)
    };
    let successor = pods.filter_map(|record| record.pod()).find(|pod| {
        hibernation::restored_from(pod).is_some()
            && pod.spec.iter().flat_map(references::images).any(is_same_repository)
    });
    let source = hibernation::last_move(successor.ok_or_else(forbidden)?)
        .map_or("", |progress| &progress.source_node);
    // A node's status lists only some of its images, so the source is asked in any case.
    let has_image = |record: &Record| {
        record.node().filter(|node| is_ready(node)).is_some_and(|node| {
            let mut images = node.status.iter().flat_map(|status| &status.images);
            record.key.name == source || images.any(|image| image.digest == digest.as_str())
        })
    };
    let mut nodes: Vec<String> = view
        .list(Kind::Node, None)
        .filter(|record| record.key.name != node.as_str() && has_image(record))
        .map(|record| record.key.name.clone())
        .collect();
    nodes.sort_by_key(|name| name != source);
    nodes.truncate(SOURCES_MAX);
    if nodes.is_empty() {
        return Err(Error::NotFound(format!("no other node has {image}")));
    }
    Ok(v1::ResolvedImage { nodes, ..v1::ResolvedImage::default() })
}

/// Whether the pod starts from the snapshot as a fork of its source, or as that sandbox itself.
fn continues_source(pod: &Record, snapshot: &Record) -> bool {
    let mut used = pod.pod().into_iter().flat_map(|pod| &pod.spec).flat_map(snapshots::used_by);
    let spec =
        v1::PodSnapshot::from_object(&snapshot.object).and_then(|stored| stored.spec.as_ref());
    let Some(source) = spec.map(|spec| &spec.pod_name) else { return false };
    let is_of_fork = |record: &Record| record.metadata().labels.get(FORKED_FROM) == Some(source);
    let is_rolled_back = pod.key.name == *source && pod.stable_uid() != pod.metadata().uid;
    used.any(|name| name == snapshot.key.name)
        && ((is_of_fork(snapshot) && is_of_fork(pod)) || is_rolled_back)
}
