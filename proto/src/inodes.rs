//! What a pod says about open files whose inode numbers its processes rely on, and about the consent
//! to change them. Pure.

use crate::{
    hibernation,
    lifetime::HIBERNATED_CONDITION,
    v1::{Condition, ImageContent, Pod, PodSnapshot},
};

/// The annotation that, with the value `true`, lets automatic operations change inode numbers.
pub const CONSENT: &str = "boss.dev/allow-inode-changes";
/// The annotation that marks a hibernation as automatic, as `CAUSE/UID/GENERATION`.
pub const AUTOMATIC: &str = "boss.dev/automatic-hibernation";
/// The condition that lists such files after a hibernation, also a failed one, and the reason of a
/// move that they stop.
pub const IN_USE: &str = "InodesInUse";
/// The reason of [`IN_USE`] if a file is on a tmpfs, which no wake gives its inode numbers back.
pub const ON_TMPFS: &str = "OpenOnTmpfs";
/// The condition of a restored pod that lists the files with new inode numbers, and the reason of
/// the event about them.
pub const CHANGED: &str = "InodesChanged";
/// Precedes the list of such files in the message of a failed hibernation. Agents and clients up to
/// 0.5.0 have no other signal, so it must not be reworded.
pub const STILL_IN_USE: &str = "the pod keeps running, with InodesInUse";
/// The field manager with which a drain requests its moves.
pub const DRAIN_FIELD_MANAGER: &str = "bossctl-drain";
/// Like [`DRAIN_FIELD_MANAGER`], for moves that queue a pod to resume if no node has room to run it.
pub const QUEUEING_DRAIN_FIELD_MANAGER: &str = "bossctl-drain-queue";
/// The key that lists such files in the image configuration of a snapshot with memory.
const CONFIG_KEY: &str = "inodesInUse";

/// Why a pod is hibernated without a request by its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Its idle policy.
    Idle,
    /// Preemption or a drain: the pod cannot keep running.
    Eviction,
}

/// Returns the warning about a list of files.
#[must_use]
pub fn warning(files: &str) -> String {
    format!(
        "the restored processes see new inode numbers for {files}: a program that has such a file \
         open can lose writes, so restart it before it writes again"
    )
}

/// Returns the pod's condition [`IN_USE`] or [`CHANGED`].
#[must_use]
pub fn condition<'p>(pod: &'p Pod, condition_type: &str) -> Option<&'p Condition> {
    pod.status.as_ref()?.conditions.iter().find(|condition| condition.r#type == condition_type)
}

/// Whether the pod's owner accepts new inode numbers.
#[must_use]
pub fn has_consent(pod: &Pod) -> bool {
    hibernation::annotation(pod, CONSENT) == Some("true")
}

/// Explains why no automatic operation may change the inode numbers of a list of files.
#[must_use]
pub fn refusal(files: &str) -> String {
    format!(
        "its processes rely on the inode numbers of {files}, which would change: close them, or set \
         the annotation {CONSENT}=true"
    )
}

/// Explains why no automatic operation may take the hibernated pod from its node.
#[must_use]
pub fn obstacle(pod: &Pod) -> Option<String> {
    let files = condition(pod, IN_USE).filter(|_| hibernation::is_hibernated(pod))?;
    (!has_consent(pod)).then(|| refusal(&files.message))
}

/// Whether the pod's last hibernation has failed, and has left it running with such files.
#[must_use]
pub fn are_still_in_use(pod: &Pod) -> bool {
    let failure = condition(pod, HIBERNATED_CONDITION).filter(|found| found.status == "False");
    failure.is_some_and(|failure| {
        condition(pod, IN_USE).is_some() || failure.message.contains(STILL_IN_USE)
    })
}

/// Marks the update that hibernates the pod as automatic. The mark does not apply to later ones.
pub fn mark_automatic(pod: &mut Pod, cause: Cause) {
    let metadata = pod.metadata.get_or_insert_default();
    let value = format!("{cause:?}/{}/{}", metadata.uid, metadata.generation.saturating_add(1));
    metadata.annotations.insert(AUTOMATIC.to_owned(), value);
}

/// Returns the cause of the pod's current hibernation, unless its owner has requested it.
#[must_use]
pub fn automatic_cause(pod: &Pod) -> Option<Cause> {
    // The pod that a drain has moved to a full node was created as hibernated.
    if hibernation::transition(pod).is_none()
        && hibernation::is_requested(pod)
        && hibernation::last_move(pod).is_some_and(|last| last.queue_resume)
        && (hibernation::active_move(pod).is_some() || crate::queue::request(pod).is_some())
    {
        return Some(Cause::Eviction);
    }
    let mark = hibernation::annotation(pod, AUTOMATIC)?;
    let (generation, _) = hibernation::transition(pod)?;
    let uid = &pod.metadata.as_ref()?.uid;
    [Cause::Idle, Cause::Eviction]
        .into_iter()
        .find(|cause| mark == format!("{cause:?}/{uid}/{generation}"))
}

/// Records a list of files in the content of a snapshot with memory.
pub fn add_to_content(content: &mut ImageContent, files: &str) {
    if let Ok(serde_json::Value::Object(mut config)) = serde_json::from_str(&content.config) {
        config.insert(CONFIG_KEY.to_owned(), files.into());
        content.config = serde_json::Value::Object(config).to_string();
    }
}

/// Returns the warning for pods that continue the snapshot's processes, if there is one.
#[must_use]
pub fn snapshot_warning(snapshot: &PodSnapshot) -> Option<String> {
    content_warning(snapshot.status.as_ref()?.content.as_ref()?)
}

/// Like [`snapshot_warning`], for the content of a snapshot.
#[must_use]
pub fn content_warning(content: &ImageContent) -> Option<String> {
    if content.files.is_empty() {
        return None;
    }
    let config: serde_json::Value = serde_json::from_str(&content.config).ok()?;
    config.get(CONFIG_KEY)?.as_str().map(warning)
}
