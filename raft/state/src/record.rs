//! A stored object. It is encoded once, decoded on demand, and shared by all readers.

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use boss_proto::{
    ids::{NodeName, Revision, Uid},
    key::Key,
    kind::Kind,
    limits::OBJECT_BYTES_MAX,
    selector::{Field, Selector},
    v1::{self, ObjectMeta, object::Body},
    wire::Wire,
};
use bytes::Bytes;

use super::{digest::Digest, summary::PodSummary};

/// Objects above this size count as large. Before apply version 9 no object could exceed it, even
/// when marked for deletion.
pub const SMALL_BYTES_MAX: usize = OBJECT_BYTES_MAX + 8 * 1024;

/// The only annotation of a trimmed object. It is not a valid key, so no other object has it.
const TRIMMED: &str = "(trimmed)";

/// An object as the registry stores it. It always has a body and metadata.
pub struct Record {
    /// The object, decoded on first access.
    pub object: LazyObject,
}

boss_proto::declare_send_sync!(Record { object });

/// The immutable result of a write. All records of the same write share it.
#[derive(Debug)]
pub struct RecordData {
    /// The object's key.
    pub key: Key,
    /// The revision of the last write, equal to `metadata.resourceVersion`.
    pub revision: Revision,
    encoded: Bytes,
    digest: Digest,
    is_trimmed: bool,
    pod: Option<Box<PodSummary>>,
}

impl Clone for Record {
    fn clone(&self) -> Self {
        Self {
            object: LazyObject { data: Arc::clone(&self.object.data), decoded: OnceLock::new() },
        }
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key && self.encoded() == other.encoded()
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.object.fmt(f)
    }
}

impl Deref for Record {
    type Target = RecordData;

    fn deref(&self) -> &RecordData {
        &self.object.data
    }
}

/// An encoded object that is decoded on first access, because the decoded form takes several times
/// the memory. A clone of the record is not decoded.
pub struct LazyObject {
    data: Arc<RecordData>,
    decoded: OnceLock<Box<v1::Object>>,
}

impl Deref for LazyObject {
    type Target = v1::Object;

    fn deref(&self) -> &v1::Object {
        self.decoded.get_or_init(|| Box::new(shrink_to_fit(decode(&self.data.encoded))))
    }
}

impl std::fmt::Debug for LazyObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

fn decode(encoded: &Bytes) -> v1::Object {
    v1::Object::from_bytes(encoded)
        .expect("the bytes were encoded from an object or already decoded once")
}

/// Releases spare capacity: a decoded list has capacity for four items, and a container takes 2
/// KiB.
fn shrink_to_fit(mut object: v1::Object) -> v1::Object {
    if let Some(Body::Pod(pod)) = &mut object.body {
        if let Some(spec) = &mut pod.spec {
            spec.containers.shrink_to_fit();
            spec.init_containers.shrink_to_fit();
            spec.volumes.shrink_to_fit();
        }
        if let Some(status) = &mut pod.status {
            status.container_statuses.shrink_to_fit();
            status.init_container_statuses.shrink_to_fit();
        }
    }
    object
}

/// Whether objects of this kind can be so numerous that they are stored only in encoded form. Pods
/// stay decoded for a while after a write; see `Registry::evict_decoded_pods`.
fn is_stored_encoded(kind: Kind) -> bool {
    matches!(kind, Kind::ConfigMap | Kind::Secret | Kind::Event | Kind::Pod | Kind::Custom(_))
}

impl Record {
    /// Creates a record from an object whose `resourceVersion` is set. Returns `None` without a
    /// body or metadata.
    #[must_use]
    pub fn new(object: v1::Object) -> Option<Self> {
        let encoded = Bytes::from(object.to_vec());
        // Byte fields are slices of the incoming message, which may hold many other objects, so
        // copy them by decoding.
        if may_share_buffer(&object) {
            Self::decode(encoded)
        } else {
            Self::assemble(object, encoded)
        }
    }

    /// The inverse of [`Record::encoded`].
    #[must_use]
    pub fn decode(encoded: Bytes) -> Option<Self> {
        // Decode from a slice, so that the object owns its memory and pins no other buffer.
        let object = v1::Object::from_slice(&encoded).ok()?;
        Self::assemble(object, encoded)
    }

    fn assemble(object: v1::Object, encoded: Bytes) -> Option<Self> {
        let key = match object.custom() {
            // A snapshot or the history may have the object before or without its definition.
            Some(custom) => {
                let ObjectMeta { namespace, name, .. } = object.metadata()?;
                Key::new(Kind::custom(&custom.resource, !namespace.is_empty()), namespace, name)
            }
            None => object.key()?,
        };
        let revision = Revision(object.metadata()?.resource_version);
        let digest = Digest::of(&[b"object", &encoded]);
        let is_trimmed = object.metadata()?.annotations.contains_key(TRIMMED);
        let pod = match &object.body {
            Some(Body::Pod(pod)) => PodSummary::new(pod).map(Box::new),
            _ => None,
        };
        let data = Arc::new(RecordData { key, revision, encoded, digest, is_trimmed, pod });
        Some(Self {
            object: LazyObject { data, decoded: OnceLock::from(Box::new(shrink_to_fit(object))) },
        })
    }

    /// The object's encoding.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Whether the object exceeds the maximum size from before apply version 9.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.encoded.len() > SMALL_BYTES_MAX
    }

    /// Whether this is the watch history's copy of a large object, without its data, annotations
    /// and field managers.
    #[must_use]
    pub fn is_trimmed(&self) -> bool {
        self.is_trimmed
    }

    /// The form in which the watch history stores the record. It is part of the state hash, so a
    /// change here needs an apply version.
    pub(super) fn trimmed(self: &Arc<Self>) -> Arc<Self> {
        if !self.is_large() || self.is_trimmed {
            return self.clone();
        }
        let mut object = self.visit(v1::Object::clone);
        if let Some(Body::ConfigMap(map)) = &mut object.body {
            map.data.clear();
            map.binary_data.clear();
        }
        if let Some(custom) = object.custom_mut() {
            custom.content.clear();
            custom.status.clear();
        }
        if let Some(Body::Secret(secret)) = &mut object.body {
            secret.data.clear();
            secret.sealed = None;
        }
        if let Some(metadata) = object.metadata_mut() {
            metadata.annotations = [(TRIMMED.to_owned(), String::new())].into();
            metadata.managed_fields.clear();
            metadata.preserved_fields.clear();
        }
        Arc::new(
            Self::new(object)
                .expect("a trimmed object keeps its body and metadata")
                .into_encoded_only(),
        )
    }

    /// The form for long-term storage: without the decoded object, if the kind is stored encoded.
    #[must_use]
    pub fn to_encoded_only(self: &Arc<Self>) -> Arc<Self> {
        if !is_stored_encoded(self.kind()) || self.object.decoded.get().is_none() {
            return self.clone();
        }
        Arc::new(Self::clone(self))
    }

    /// Drops the decoded object in place, if the kind is stored encoded.
    pub(super) fn drop_decoded(&mut self) {
        if is_stored_encoded(self.kind()) {
            self.object.decoded.take();
        }
    }

    /// Converts an unshared record to the form for long-term storage.
    pub(super) fn into_encoded_only(mut self) -> Self {
        self.drop_decoded();
        self
    }

    /// Whether the object is currently held only in encoded form.
    #[must_use]
    pub fn is_encoded_only(&self) -> bool {
        self.object.decoded.get().is_none()
    }

    /// Calls the closure with the object, without caching the decoded form of a kind that is stored
    /// encoded. Use it when scanning many records.
    pub fn visit<T>(&self, visitor: impl FnOnce(&v1::Object) -> T) -> T {
        match self.object.decoded.get() {
            Some(object) => visitor(object),
            None if is_stored_encoded(self.kind()) => visitor(&decode(self.encoded())),
            None => visitor(&self.object),
        }
    }

    /// Whether the selector matches. An encoded record stays encoded, because a list may scan very
    /// many.
    #[must_use]
    pub fn matches(&self, selector: &Selector) -> bool {
        if selector.fields.is_empty() {
            return selector.is_empty() || self.matches_label_selector(&selector.labels);
        }
        let phase = selector.fields.exact(Field::Phase);
        if phase.is_some_and(|phase| self.is_pod_matching(|pod| pod.phase.as_str() != phase)) {
            return false;
        }
        self.visit(|object| selector.matches(object))
    }

    /// The object's metadata.
    #[must_use]
    pub fn metadata(&self) -> &ObjectMeta {
        self.object.metadata().expect("records are made only of objects with metadata")
    }

    /// The uid, which identifies the object for its whole lifetime.
    #[must_use]
    pub fn uid(&self) -> Uid {
        self.pod_summary().map_or_else(|| Uid::new(&*self.metadata().uid), |pod| pod.uid.clone())
    }

    /// The object's kind.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.key.kind
    }

    /// Whether the object is marked for deletion.
    #[must_use]
    pub fn is_terminating(&self) -> bool {
        match self.pod_summary() {
            Some(pod) => pod.is_terminating,
            None => self.metadata().deletion_timestamp.is_some(),
        }
    }

    /// The summary of the pod, if this is one. It does not decode the object.
    #[must_use]
    pub fn pod_summary(&self) -> Option<&PodSummary> {
        self.object.data.pod.as_deref()
    }

    /// The sandbox id of a pod, which survives a snapshot restore, or the uid of any other object.
    #[must_use]
    pub fn stable_uid(&self) -> &str {
        self.pod().map_or(self.metadata().uid.as_str(), boss_proto::lifetime::sandbox_uid)
    }

    /// Whether `uid` is the object's uid or its sandbox id. A request may identify a pod by either.
    #[must_use]
    pub fn has_uid(&self, uid: &str) -> bool {
        uid == self.metadata().uid || uid == self.stable_uid()
    }

    /// The pod, if this is one. It stays decoded; to scan many pods, use [`Record::pod_summary`] or
    /// [`Record::visit`].
    #[must_use]
    pub fn pod(&self) -> Option<&v1::Pod> {
        match self.body_of(Kind::Pod)? {
            Body::Pod(pod) => Some(pod),
            _ => None,
        }
    }

    /// The node, if it is one.
    #[must_use]
    pub fn node(&self) -> Option<&v1::Node> {
        match self.body_of(Kind::Node)? {
            Body::Node(node) => Some(node),
            _ => None,
        }
    }

    /// The body if the object has this kind. Other kinds are not decoded.
    fn body_of(&self, kind: Kind) -> Option<&Body> {
        if self.kind() == kind { self.object.body.as_ref() } else { None }
    }

    /// The pod's node, or `None` if the object is not a bound pod.
    #[must_use]
    pub fn bound_to(&self) -> Option<NodeName> {
        self.pod_summary()?.node.clone()
    }

    /// The PersistentVolumeClaim, if this is one.
    #[must_use]
    pub fn claim(&self) -> Option<&v1::PersistentVolumeClaim> {
        match self.body_of(Kind::PersistentVolumeClaim)? {
            Body::PersistentVolumeClaim(claim) => Some(claim),
            _ => None,
        }
    }

    /// The node that holds the sandbox of a pod or the volume of a claim.
    #[must_use]
    pub fn assigned_node(&self) -> Option<NodeName> {
        let Some(claim) = self.claim() else { return self.bound_to() };
        let name = &claim.status.as_ref()?.node_name;
        (!name.is_empty()).then(|| NodeName::new(&**name))
    }

    /// The record's contribution to the state hash.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }
}

/// Whether any field of the object may be a slice of a shared buffer.
#[must_use]
#[inline]
pub fn may_share_buffer(object: &v1::Object) -> bool {
    match &object.body {
        Some(Body::ConfigMap(map)) => !map.binary_data.is_empty(),
        Some(
            Body::Secret(_)
            | Body::Custom(_)
            | Body::SigningKey(_)
            | Body::CertificateSigningRequest(_)
            | Body::ControlPlane(_),
        ) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(object: impl Into<v1::Object>) -> Arc<Record> {
        Arc::new(Record::new(object.into()).unwrap())
    }

    fn metadata_named(name: &str) -> Option<ObjectMeta> {
        let labels = [("app".to_owned(), "web".to_owned())].into();
        Some(ObjectMeta {
            name: name.to_owned(),
            namespace: "n".to_owned(),
            labels,
            ..ObjectMeta::default()
        })
    }

    #[test]
    fn an_encoded_record_is_decoded_by_access_but_not_by_selectors() {
        let original =
            record(v1::ConfigMap { metadata: metadata_named("m"), ..v1::ConfigMap::default() });
        let stored = original.to_encoded_only();
        assert!(!original.is_encoded_only() && stored.is_encoded_only());
        let (web, other) = ["app=web", "app=other"]
            .map(|text| Selector::parse(Kind::ConfigMap, text, "").unwrap())
            .into();
        assert!(
            stored.matches(&web) && !stored.matches(&other) && stored.matches(&Selector::default())
        );
        assert!(stored.pod().is_none() && stored.node().is_none() && stored.bound_to().is_none());
        assert!(Arc::ptr_eq(&stored, &stored.to_encoded_only()));
        assert!(stored.is_encoded_only());
        assert_eq!((stored.metadata(), &stored), (original.metadata(), &original));
        assert!(!stored.is_encoded_only());
    }

    #[test]
    fn frequently_read_kinds_stay_decoded() {
        let node = record(v1::Node { metadata: metadata_named("n"), ..v1::Node::default() });
        assert!(Arc::ptr_eq(&node, &node.to_encoded_only()));
    }

    #[test]
    fn the_summary_of_a_pod_is_read_without_decoding_it() {
        let spec = v1::PodSpec { node_name: "one".to_owned(), ..v1::PodSpec::default() };
        let original = record(v1::Pod {
            metadata: metadata_named("p"),
            spec: Some(spec),
            ..v1::Pod::default()
        });
        let stored = original.to_encoded_only();
        assert_eq!(
            (stored.assigned_node(), stored.uid()),
            (Some(NodeName::new("one")), original.uid())
        );
        assert!(!stored.is_terminating() && stored.is_encoded_only());
    }

    #[test]
    fn a_stored_object_does_not_pin_the_buffer_of_its_message() {
        let message = Bytes::from(vec![7; 4096]);
        let binary_data = [("b".to_owned(), message.slice(100..200))].into();
        let map = record(v1::ConfigMap {
            metadata: metadata_named("m"),
            binary_data,
            ..v1::ConfigMap::default()
        });
        let spec = v1::CertificateSigningRequestSpec {
            request: message.slice(200..300),
            ..Default::default()
        };
        let request = v1::CertificateSigningRequest {
            metadata: metadata_named("r"),
            spec: Some(spec),
            ..Default::default()
        };
        let request = record(request);
        let Some(Body::ConfigMap(stored)) = &map.object.body else { panic!("{map:?}") };
        assert_eq!(stored.binary_data["b"], message.slice(100..200));
        assert!(message.is_unique(), "{map:?} or {request:?} shares the message's buffer");
    }
}
