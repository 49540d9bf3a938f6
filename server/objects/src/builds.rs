//! Registry queries about builds, shared by admission, the API and the controllers. Pure.

use boss_policy::profile::has_node_access;
use boss_proto::{
    builds::{self, Phase},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, Build, BuildCacheEntry, BuildCacheEntrySpec, ImageTag, PodSnapshot, PodSpec},
};
use boss_raft_state::{Record, View};

/// The name of the build controller.
pub const CONTROLLER: &str = "builds";
/// Follows a build's name in the name of the temporary Secret with its build secrets.
pub const SECRETS_SUFFIX: &str = ".build-secrets";
/// Follows a build's name in the name of the temporary Secret with its registry credentials.
pub const CREDENTIALS_SUFFIX: &str = ".build-credentials";
/// The key of an image pull secret.
pub const DOCKER_CONFIG_KEY: &str = ".dockerconfigjson";

/// Returns the ImageTag that an image name has in a namespace. The tag of a pulled image does not
/// count, or one `docker pull` would pin that name for all pods.
pub fn find_tag<'v>(view: &'v View, namespace: &str, image: &str) -> Option<&'v Record> {
    // Most namespaces have no tags, and their pods need not pay for the hash.
    view.list(Kind::ImageTag, Some(namespace)).next()?;
    let tag = view.get(&Key::new(Kind::ImageTag, namespace, builds::tag_name(image)?))?;
    ImageTag::from_object(&tag.object)?.spec.as_ref()?.pulled.is_none().then_some(&**tag)
}

/// Returns the name of the snapshot that an ImageTag refers to.
pub fn tagged_snapshot(tag: &Record) -> Option<&str> {
    Some(ImageTag::from_object(&tag.object)?.spec.as_ref()?.snapshot_name.as_str())
}

/// Whether tags apply to a pod. With access to its node, it would pass that access on to everyone
/// who can write a tag.
pub fn uses_tags(pod: &PodSpec) -> bool {
    !has_node_access(pod)
}

/// Whether a snapshot is the result of a build. Admission lets no user omit the source pod.
pub fn is_built(snapshot: &PodSnapshot) -> bool {
    snapshot.spec.as_ref().is_some_and(|spec| spec.pod_name.is_empty())
}

/// Whether the key names a built or tagged snapshot, which any pod of its namespace may use.
pub fn is_image(view: &View, key: &Key) -> bool {
    let snapshot = view.get(key).and_then(|record| PodSnapshot::from_object(&record.object));
    snapshot.is_some_and(|snapshot| {
        let mut tags = view.list(Kind::ImageTag, Some(&key.namespace));
        is_built(snapshot) || tags.any(|tag| tagged_snapshot(tag) == Some(&key.name))
    })
}

/// Returns the snapshot that a tag, or a Build without tags, keeps from expiring.
pub(crate) fn retained_snapshot(record: &Record) -> Option<&str> {
    tagged_snapshot(record).or_else(|| {
        let build = Build::from_object(&record.object)?;
        let name = build.status.as_ref()?.snapshot_name.as_str();
        build.spec.as_ref()?.tags.is_empty().then_some(name)
    })
}

/// Returns the spec of a BuildCacheEntry.
pub fn entry_spec(entry: &Record) -> Option<&BuildCacheEntrySpec> {
    BuildCacheEntry::from_object(&entry.object)?.spec.as_ref()
}

/// Whether a cache entry's step has neither succeeded nor failed.
pub fn is_pending(entry: &BuildCacheEntrySpec) -> bool {
    entry.content.is_none() && entry.failure.is_empty()
}

/// Returns the key of the pod that runs a cache entry's step.
pub fn step_pod_key(entry: &Record) -> Key {
    Key::new(Kind::Pod, &*entry.key.namespace, format!("build-{}", entry.uid()))
}

/// Whether a step that is running on the node reads this snapshot image.
pub fn is_step_input(view: &View, node: &str, namespace: &str, image: &str) -> bool {
    view.list(Kind::BuildCacheEntry, Some(namespace)).any(|entry| {
        let Some(spec) = entry_spec(entry).filter(|spec| is_pending(spec)) else { return false };
        let pod_node = view.get(&step_pod_key(entry)).and_then(|pod| pod.bound_to());
        spec.inputs.iter().any(|input| input == image)
            && pod_node.map_or(spec.node_name == node, |bound| bound.as_str() == node)
    })
}

/// Whether a running build of the namespace may need base images on this node. A build without a
/// context can run on any node.
pub fn may_run_build(view: &View, node: &str, namespace: &str) -> bool {
    let records = view.list(Kind::Build, Some(namespace));
    records.filter_map(|record| v1::Build::from_object(&record.object)).any(|build| {
        let context = build.spec.as_ref().and_then(|spec| spec.context.as_ref());
        Phase::of(build) == Phase::Running
            && context.is_none_or(|context| context.node_name == node)
    })
}
