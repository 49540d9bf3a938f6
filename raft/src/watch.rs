//! Connects the watches of [`boss_raft_state::watch`] to the views that this server publishes.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use boss_proto::ids::Revision;
pub use boss_raft_state::watch::WatchError;
use boss_raft_state::{
    Event, View, WatchFilter,
    watch::{Cursor, Fanout},
};

use crate::{metric_definitions::WATCHERS_WOKEN, storage::PublishedState};

/// Yields the events after a revision, in order and exactly once.
pub struct Watcher {
    published: PublishedState,
    cursor: Cursor,
}

impl Watcher {
    pub(crate) fn new(
        published: PublishedState,
        fanout: &Fanout,
        filter: WatchFilter,
        from: Revision,
    ) -> Self {
        Self { published, cursor: Cursor::new(fanout, filter, from) }
    }

    /// Waits for the next matching events, and returns at least one. Cancel safe: the position
    /// advances only when events are returned or none matched.
    pub async fn next(&mut self) -> Result<Vec<Arc<Event>>, WatchError> {
        std::future::poll_fn(|cx| {
            loop {
                ready!(self.poll_ready(cx))?;
                let events = self.take(&self.published.view())?;
                if !events.is_empty() {
                    return Poll::Ready(Ok(events));
                }
            }
        })
        .await
    }

    /// Ready when [`Watcher::take`] may return events.
    #[inline]
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WatchError>> {
        self.cursor.poll_ready(cx)
    }

    /// Returns a bounded batch of the next events in a view, which is empty if there are none. If
    /// there may be more, the next [`Watcher::poll_ready`] is ready.
    #[inline]
    pub fn take(&mut self, view: &View) -> Result<Vec<Arc<Event>>, WatchError> {
        self.cursor.take(view)
    }

    /// The revision up to which everything was delivered, for use in bookmarks.
    #[must_use]
    #[inline]
    pub fn position(&mut self) -> Revision {
        self.cursor.position()
    }
}

/// Wakes the watchers that match each event after `position`, until publishing stops. The caller
/// must read `position` before any watcher polls.
pub(crate) async fn run_fanout(
    fanout: &Fanout,
    published: &PublishedState,
    mut position: Revision,
) {
    let woken = metrics::counter!(WATCHERS_WOKEN);
    let mut applied = published.applied();
    loop {
        applied.mark_unchanged();
        let view = published.view();
        woken.increment(fanout.advance(&view, position));
        position = view.revision();
        // Holding the view until the next write would pin the data that the write replaces.
        drop(view);
        if applied.changed().await.is_err() {
            return;
        }
    }
}
