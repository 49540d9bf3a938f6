//! Deliberate bugs, which show that the chaos tests can detect such defects. In a normal build,
//! [`on`] is constant `false`, and a process that is configured with a bug refuses to start.

/// A deliberate bug. Each one breaks one guarantee and takes one line at its injection site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each bug is described in the table of names")]
pub enum Bug {
    StaleRead,
    AckBeforeFsync,
    LostWatchEvent,
    LostAtCompaction,
    ExpiredSwallowed,
    BookmarkAhead,
    DoubleBind,
    StalePermissions,
    RequestForgotten,
    PurgeBeforeSnapshot,
    HalfTxn,
    RevocationIgnored,
    QuotaNotApplied,
    StateDiffers,
    TornTailAccepted,
    VoteNotPersisted,
    OrphanSandbox,
    SecondSandbox,
    PagesDiffer,
    PreconditionIgnored,
    SelectorExitNotReported,
    ClaimIgnored,
    CommandRunTwice,
    CommandOutputSkipped,
    ClaimedPodStaysInPool,
    SnapshotNotCopied,
    VolumeSnapshotNotCopied,
    PartialFork,
    MoveLosesMemory,
    JobRetried,
    UnreadyEndpoint,
    VolumeEmptied,
}

/// The environment variable that selects a process's bug, in a build with deliberate bugs.
pub const VARIABLE: &str = "BOSS_BUG";

/// The process was configured with a bug that this build does not have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BugConfigError {
    /// A normal build has neither deliberate bugs nor failpoints.
    #[error(
        "{0} is set, but this build has no deliberate bugs: unset it, or build with `make bugs`"
    )]
    NotBuilt(&'static str),
    /// No bug has that name.
    #[error("{VARIABLE}: unknown bug {0:?}; known bugs: {names}", names = known_names())]
    Unknown(String),
}

#[cfg(not(feature = "deliberate-bugs"))]
mod selection {
    use super::{Bug, BugConfigError, VARIABLE};
    use crate::failpoints;

    /// Whether the bug is enabled. Always `false` in this build.
    #[must_use]
    #[inline]
    pub const fn on(_: Bug) -> bool {
        false
    }

    /// Fails if the environment requests a bug or a failpoint.
    pub fn check() -> Result<(), BugConfigError> {
        let requested = [VARIABLE, failpoints::VARIABLE]
            .into_iter()
            .find(|name| std::env::var_os(name).is_some());
        requested.map_or(Ok(()), |name| Err(BugConfigError::NotBuilt(name)))
    }

    /// Does nothing in this build.
    pub fn restrict_to(_: fn() -> bool) {}

    pub(super) fn known_names() -> String {
        String::new()
    }
}

#[cfg(feature = "deliberate-bugs")]
mod selection {
    use std::sync::OnceLock;

    use super::{Bug, BugConfigError, VARIABLE};

    /// The name and effect of each bug.
    const NAMES: [(&str, Bug); 32] = [
        // A leader serves reads without confirming its leadership.
        ("stale-read", Bug::StaleRead),
        // The log acknowledges entries before it has written them.
        ("ack-before-fsync", Bug::AckBeforeFsync),
        // Some events wake no watcher and are skipped by later reads.
        ("lost-watch-event", Bug::LostWatchEvent),
        // The event history claims to reach back further than it does.
        ("lost-at-compaction", Bug::LostAtCompaction),
        // A watch from a compacted revision starts at the oldest retained event instead of failing.
        ("expired-swallowed", Bug::ExpiredSwallowed),
        // A bookmark covers events that were not delivered yet.
        ("bookmark-ahead", Bug::BookmarkAhead),
        // A new leader's scheduler binds every pod again, and apply accepts it.
        ("double-bind", Bug::DoubleBind),
        // A claim leaves the pod in its pool, where the next claim finds it.
        ("claimed-pod-stays-in-pool", Bug::ClaimedPodStaysInPool),
        // A sandbox snapshot is acknowledged without being replicated to another node.
        ("snapshot-not-copied", Bug::SnapshotNotCopied),
        // A snapshot of a claim is acknowledged with one copy.
        ("volume-snapshot-not-copied", Bug::VolumeSnapshotNotCopied),
        // The pods of a fork are committed one at a time.
        ("partial-fork", Bug::PartialFork),
        // A moved pod starts anew instead of being restored.
        ("move-loses-memory", Bug::MoveLosesMemory),
        // Permissions come from a table that is not refreshed when a binding is deleted.
        ("stale-rights", Bug::StalePermissions),
        // Request ids are silently forgotten after one second.
        ("request-forgotten", Bug::RequestForgotten),
        // The log is purged before the snapshot is durable.
        ("purge-before-snapshot", Bug::PurgeBeforeSnapshot),
        // Only the first operation of a transaction is applied.
        ("half-txn", Bug::HalfTxn),
        // A server accepts revoked credentials.
        ("revocation-ignored", Bug::RevocationIgnored),
        // Apply does not enforce quotas.
        ("quota-not-applied", Bug::QuotaNotApplied),
        // Applying the same log produces a different state on this server.
        ("state-differs", Bug::StateDiffers),
        // Log records are accepted without verifying their checksums.
        ("torn-tail-taken", Bug::TornTailAccepted),
        // Votes are not persisted.
        ("vote-not-kept", Bug::VoteNotPersisted),
        // An agent releases a deleted pod without stopping its sandbox.
        ("orphan-sandbox", Bug::OrphanSandbox),
        // A restarted agent does not adopt running sandboxes.
        ("second-sandbox", Bug::SecondSandbox),
        // Each page of a list is read at a different revision.
        ("pages-differ", Bug::PagesDiffer),
        // Compare-and-set does not compare.
        ("precondition-ignored", Bug::PreconditionIgnored),
        // A filtered watch does not report that an object no longer matches its selector.
        ("departure-untold", Bug::SelectorExitNotReported),
        // An agent runs pods before it has claimed its node.
        ("claim-ignored", Bug::ClaimIgnored),
        // An agent starts a command again although it knows the command's id.
        ("command-run-twice", Bug::CommandRunTwice),
        // An agent resumes a command's output at its end, not at the reader's offset.
        ("command-output-skipped", Bug::CommandOutputSkipped),
        // A Job gets one attempt more than its backoffLimit allows.
        ("job-retried", Bug::JobRetried),
        // A Service lists pods that are not ready.
        ("unready-endpoint", Bug::UnreadyEndpoint),
        // An agent empties a PersistentVolumeClaim's directory for each new pod.
        ("volume-emptied", Bug::VolumeEmptied),
    ];

    /// An optional predicate that restricts where the bug is enabled.
    static SCOPE: OnceLock<fn() -> bool> = OnceLock::new();

    fn find_by_name(name: &str) -> Option<Bug> {
        NAMES.iter().find(|(candidate, _)| *candidate == name).map(|(_, bug)| *bug)
    }

    /// Whether the bug is enabled.
    #[must_use]
    pub fn on(bug: Bug) -> bool {
        static ENABLED: OnceLock<Option<Bug>> = OnceLock::new();
        *ENABLED.get_or_init(|| find_by_name(&std::env::var(VARIABLE).ok()?)) == Some(bug)
            && SCOPE.get().is_none_or(|in_scope| in_scope())
    }

    /// Enables the bug only where the predicate holds, because simulated servers share one process.
    /// Only the first call has an effect.
    pub fn restrict_to(in_scope: fn() -> bool) {
        SCOPE.get_or_init(|| in_scope);
    }

    /// Fails if the environment names an unknown bug.
    pub fn check() -> Result<(), BugConfigError> {
        match std::env::var(VARIABLE) {
            Ok(name) if find_by_name(&name).is_none() => Err(BugConfigError::Unknown(name)),
            _ => Ok(()),
        }
    }

    pub(super) fn known_names() -> String {
        NAMES.map(|(name, _)| name).join(", ")
    }
}

use selection::known_names;
pub use selection::{check, on, restrict_to};
