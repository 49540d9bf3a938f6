//! Watches on the registry. A watcher is a cursor into the shared history, and is woken when a
//! matching event occurs. It has no queue of its own, so a slow watcher does not slow the others.
//! Filters are limited to kind, namespace, node and name.

mod fanout;

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use boss_proto::ids::Revision;

pub use self::fanout::Fanout;
use self::fanout::Subscription;
use crate::{Event, View, WatchFilter};

/// The maximum number of events per batch, which bounds the memory that a stalled watcher holds.
const EVENTS_MAX: usize = 64;

/// The reason a watch has ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The history no longer reaches back to the watch's position. The client must list again.
    #[error("the watch position is no longer in the history; the current revision is {current}")]
    Expired {
        /// The revision at which to list and resume.
        current: Revision,
    },
    /// The server is stopping.
    #[error("the server is shutting down")]
    Closed,
}

/// A position in the history, independent of who publishes the views.
pub struct Cursor {
    subscription: Subscription,
    position: Revision,
    /// Whether the last read returned all available events.
    caught_up: bool,
}

impl Cursor {
    /// Subscribes to the events after `from` that match the filter.
    #[must_use]
    pub fn new(fanout: &Fanout, filter: WatchFilter, from: Revision) -> Self {
        Self { subscription: fanout.subscribe(filter), position: from, caught_up: false }
    }

    /// Ready when [`Cursor::take`] may return events.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WatchError>> {
        let notification = self.subscription.poll_ready(cx);
        if self.subscription.is_closed() {
            return Poll::Ready(Err(WatchError::Closed));
        }
        match notification {
            // The events in between do not match this watcher, so skip them.
            Poll::Ready(after) if self.caught_up => self.position = self.position.max(after),
            Poll::Pending if self.caught_up => return Poll::Pending,
            Poll::Ready(_) | Poll::Pending => {}
        }
        self.caught_up = false;
        Poll::Ready(Ok(()))
    }

    /// Returns a bounded batch of the next events in a view, and advances past them.
    pub fn take(&mut self, view: &View) -> Result<Vec<Arc<Event>>, WatchError> {
        let result = view.events_after(self.position, self.subscription.filter(), EVENTS_MAX);
        let page = result.map_err(|expired| WatchError::Expired { current: expired.current })?;
        self.caught_up = !page.has_more;
        self.position = self.position.max(page.position);
        Ok(page.events)
    }

    /// The revision up to which every matching event was returned.
    pub fn position(&mut self) -> Revision {
        if self.caught_up
            && let Some(idle_revision) = self.subscription.idle_revision()
        {
            self.position = self.position.max(idle_revision);
        }
        self.position
    }
}
