//! Exports applied entries to an external sink, such as the audit log. An entry must not be
//! discarded before it is exported, so the state store and snapshots wait for the exporter.

use std::{fmt, sync::Arc};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{
    ids::Revision,
    raft::v1::{Command, Operation},
};
use boss_raft_state::{Change, Outcome, Position, Registry};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::{log::can_contain, types::LogId};

/// A command from the log, with its encoded size.
#[derive(Debug, Clone, Copy)]
pub struct LoggedCommand<'a> {
    /// The decoded command.
    pub command: &'a Arc<Command>,
    /// The size of the existing encoding. Recomputing it would traverse the whole command.
    pub bytes: usize,
}

/// What an entry has changed. After a start or a snapshot, it has only the position and the state.
#[derive(Debug, Clone, Copy)]
pub struct AppliedChanges<'a> {
    /// The position of the entry.
    pub position: Position,
    /// The revision before the changes.
    pub previous_revision: Revision,
    /// The state after the changes.
    pub registry: &'a Registry,
    /// The operations of the entry.
    pub operations: &'a [Operation],
    /// One outcome for each operation.
    pub outcomes: &'a [Outcome],
    /// The changes, in order.
    pub changes: &'a [Change],
}

/// Receives applied entries in log order. Entries may be delivered again after a restart.
pub trait Exporter: fmt::Debug + Send + Sync {
    /// Announces that the next entry follows this position. Earlier entries that were never
    /// delivered came from a snapshot.
    fn begins_after(&self, _position: Position) {}

    /// Delivers an applied entry. Must not block.
    fn applied(&self, _at: Position, _logged: Option<LoggedCommand<'_>>, _outcomes: &[Outcome]) {}

    /// Delivers the changes to the state. Must not block.
    fn changed(&self, _applied: &AppliedChanges<'_>) {}

    /// The position up to which every entry is stored or deliberately dropped.
    fn exported(&self) -> watch::Receiver<Position>;

    /// Resolves when the exporter can accept more entries.
    fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Converts a log id to a position, which does not depend on openraft's types.
pub(crate) fn position(log_id: Option<LogId>) -> Position {
    log_id
        .map_or_else(Position::default, |id| Position { term: id.leader_id.term, index: id.index })
}

/// The last entry that is both durable in the log and exported.
pub(crate) fn durable_and_exported(
    mut log: watch::Receiver<Option<LogId>>,
    exporter: &Arc<dyn Exporter>,
    tasks: &Tasks,
) -> watch::Receiver<Option<LogId>> {
    let mut exported = exporter.exported();
    let sender = watch::Sender::new(None);
    let receiver = sender.subscribe();
    let token = tasks.token();
    tasks.spawn("export-gate", OnExit::StopProcess, async move {
        let follow = async {
            loop {
                let durable = *log.borrow_and_update();
                let export_position = *exported.borrow_and_update();
                let last_exported = (export_position.index > 0)
                    .then(|| LogId::new_term_index(export_position.term, export_position.index));
                // An exported entry is committed and never truncated, so the minimum of the durable
                // and exported positions never decreases. The positions are incomparable while a
                // snapshot replaces a few entries of a later term; the log reports its new position
                // shortly afterwards.
                sender.send_if_modified(|current| {
                    let minimum = match (
                        can_contain(durable, last_exported),
                        can_contain(last_exported, durable),
                    ) {
                        (true, _) => last_exported,
                        (false, true) => durable,
                        (false, false) => *current,
                    };
                    let advanced = minimum > *current;
                    *current = minimum.max(*current);
                    advanced
                });
                let changed = tokio::select! {
                    changed = log.changed() => changed,
                    changed = exported.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
        };
        token.run_until_cancelled(follow).await;
    });
    receiver
}

/// Waits until an entry is exported.
pub(crate) async fn wait_for(exporter: &Arc<dyn Exporter>, position: Position) {
    // If the exporter has stopped, there is nothing to wait for.
    let _ = exporter.exported().wait_for(|exported| *exported >= position).await;
}
