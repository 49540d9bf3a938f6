//! The event types of the life cycle log, and the conventions of its webhooks.

use sha2::{Digest, Sha256};

use crate::{intent::words, v1::LifecycleEvent};

/// The type of the Secrets with which webhooks sign. A signature can be used to guess a weak value,
/// so no other Secret is ever used.
pub const SECRET_TYPE: &str = "boss.dev/webhook";
/// The key of the signing secret in such a Secret.
pub const SECRET_KEY: &str = "secret";

words! {
    /// The type of a life cycle event.
    EventType, "event type" {
        /// The pod was created, or a warm pod was claimed.
        Created = "Created",
        /// The pod began to run.
        Started = "Started",
        /// A user changed its labels or its spec.
        Updated = "Updated",
        /// It was told to suspend, hibernate or stop, or became idle.
        Paused = "Paused",
        /// It was told to run again.
        Resumed = "Resumed",
        /// It continues on another node, or in the bucket.
        Moved = "Moved",
        /// A PodSnapshot of it was captured.
        Checkpointed = "Checkpointed",
        /// It continues from a snapshot.
        Restored = "Restored",
        /// One of its containers was restarted.
        Restarted = "Restarted",
        /// Its phase became Succeeded or Failed.
        Ended = "Ended",
        /// Its deletion was requested.
        Deleted = "Deleted",
        /// It was removed from the registry.
        Removed = "Removed",
    }
}

words! {
    /// The form of a webhook's requests.
    Format, "webhook format" {
        /// A [`LifecycleEvent`] in the envelope of Standard Webhooks.
        Standard = "Standard",
        /// E2B's events and headers, for E2B sandboxes only.
        E2b = "E2B",
    }
}

/// Returns the UUID of an event, which is the same on every server.
#[must_use]
pub fn event_id(event: &LifecycleEvent) -> String {
    let hash = Sha256::digest(format!("{} {} {}", event.pod_uid, event.revision, event.r#type));
    let bytes = std::array::from_fn(|index| hash[index]);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}
