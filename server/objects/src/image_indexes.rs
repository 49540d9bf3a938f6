//! The rules for ImageIndexes: which node may read or write one, and how it changes. Pure.

pub mod access;

use boss_chunks::BlobId;
use boss_proto::{
    image_indexes::{self, LEASE_DURATION},
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    quantity::Bytes,
    v1::{ImageIndex, ImageIndexSpec, ImageIndexUpdate, IndexedImage, image_index_request::Action},
};
use boss_raft_state::{Record, View};

/// Returns the key of an image's ImageIndex.
pub fn key(image: &IndexedImage) -> Key {
    Key::cluster(Kind::ImageIndex, image_indexes::name(image))
}

/// Returns the spec, if the record is an ImageIndex.
pub fn spec(record: &Record) -> Option<&ImageIndexSpec> {
    ImageIndex::from_object(&record.object)?.spec.as_ref()
}

/// Returns an image's index, with the indexer only while its lease lasts. Empty if there is none.
pub fn current(view: &View, image: &IndexedImage, now_ms: u64) -> ImageIndexSpec {
    let stored = view.get(&key(image)).and_then(|record| spec(record));
    let mut spec = stored.cloned().unwrap_or_default();
    if !is_leased(&spec, now_ms) {
        end_lease(&mut spec);
    }
    spec
}

/// Whether the lease of the node that builds the index is still valid.
pub fn is_leased(spec: &ImageIndexSpec, now_ms: u64) -> bool {
    spec.expires_at.as_ref().is_some_and(|time| lifetime::unix_ms(time) > now_ms)
}

/// Returns the name of a blob in the bucket. A node that may read one scope cannot name another's.
pub fn object_name(spec: &ImageIndexSpec, blob: impl std::fmt::Display) -> String {
    format!("{}.{blob}", spec.scope)
}

/// Returns the scope in an [`object_name`].
pub fn scope_of(object_name: &str) -> &str {
    object_name.rsplit_once('.').unwrap_or_default().0
}

/// Applies a node's request to the result of [`current`].
pub fn apply(spec: &mut ImageIndexSpec, update: &ImageIndexUpdate, now_ms: u64) {
    let Some(request) = &update.request else { return };
    let node = &update.node_name;
    let is_indexer = spec.indexer == *node;
    let is_unchanged = spec.layers == request.layers;
    match request.action() {
        Action::Acquire if is_indexer || (spec.indexer.is_empty() && is_unchanged) => {
            if spec.image.is_none() {
                spec.image.clone_from(&request.image);
                spec.scope.clone_from(&update.scope);
            }
            spec.indexer.clone_from(node);
            spec.expires_at = Some(lifetime::timestamp(now_ms + LEASE_DURATION.as_millis() as u64));
        }
        Action::Publish if is_indexer => {
            spec.layers.clone_from(&request.layers);
            spec.nodes = vec![node.clone()];
            spec.size = Bytes(request.bytes).to_string();
            spec.in_bucket = false;
            spec.prefetch_list.clear();
            end_lease(spec);
        }
        Action::Release if is_indexer => end_lease(spec),
        Action::Evict => spec.nodes.retain(|other| other != node),
        Action::StorePrefetchList if !spec.layers.is_empty() => {
            spec.prefetch_list = BlobId::of(&request.prefetch_list).to_string();
        }
        _ => {}
    }
    spec.prepared |= update.prepared && spec.image.is_some();
}

fn end_lease(spec: &mut ImageIndexSpec) {
    spec.indexer.clear();
    spec.expires_at = None;
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{ImageIndexRequest, IndexedLayer};

    use super::*;

    #[test]
    fn only_the_node_with_the_lease_publishes_and_only_a_known_index_is_replaced() {
        let mut spec = ImageIndexSpec::default();
        for (node, action, layers, indexer, holder) in [
            ("a", Action::Publish, 1, "", ""),
            ("a", Action::Acquire, 0, "a", ""),
            ("b", Action::Acquire, 0, "a", ""),
            ("b", Action::Publish, 1, "a", ""),
            ("b", Action::Release, 0, "a", ""),
            ("a", Action::Publish, 1, "", "a"),
            ("b", Action::Acquire, 0, "", "a"),
            ("b", Action::Evict, 0, "", "a"),
            ("b", Action::Acquire, 1, "b", "a"),
            ("b", Action::Publish, 1, "", "b"),
        ] {
            let request = Some(ImageIndexRequest {
                action: action.into(),
                image: Some(IndexedImage::default()),
                layers: vec![IndexedLayer::default(); layers],
                ..Default::default()
            });
            let update = ImageIndexUpdate { request, node_name: node.into(), ..Default::default() };
            apply(&mut spec, &update, 0);
            assert_eq!([&spec.indexer, &spec.nodes.concat()], [indexer, holder], "{update:?}");
        }
    }
}
