//! Watches: optionally an initial list, then every event after a revision, in order and exactly
//! once. A watch is a cursor that its reader pulls. It has no queue, so a slow reader costs nothing
//! and eventually expires.

mod initial;
mod selection;

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use boss_base::{
    bugs::{self, Bug},
    cached,
    metric_definitions::server as metric,
};
use boss_proto::{
    ids::{NodeName, Revision},
    kind::Kind,
    selector::{Field, Selector},
    v1::watch_event::Type,
};
use boss_raft::Watcher;
use boss_raft_state::{Record, View, WatchFilter};
use boss_server_access::{auth::Identity, error::read::Error};
use boss_server_admission::check_credential;
use futures_util::Stream;
use tokio::time::Sleep;

use self::initial::InitialList;
pub(super) use self::selection::Departures;
use super::{
    CollectionAccess, Reads, ReadsState, historical::HistoricalRead, watch_limits::OpenWatch,
};

/// The interval at which an idle watch checks its credential and sends a bookmark. Permissions are
/// also checked before any event is sent.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of bookmarks per interval that all agents' watches share. An agent that resumes from
/// too old a revision only has to list its few objects again.
const NODE_BOOKMARKS_MAX: usize = 250;
/// Above this number of agent watches, each survives a loss of leader contact for up to
/// `MANY_NODE_WATCHES_CONTACT_TIMEOUT`.
const MANY_NODE_WATCHES: usize = 1_000;
const MANY_NODE_WATCHES_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of steps that a watch takes without delivering anything before it yields.
const STEPS_PER_POLL_MAX: usize = 16;

/// A request for a watch.
#[derive(Debug, Clone)]
pub struct WatchQuery {
    /// The kind to watch.
    pub kind: Kind,
    /// The namespace, or `None` for all namespaces.
    pub namespace: Option<String>,
    /// Watch only the object with this name.
    pub name: Option<String>,
    /// The label and field selectors.
    pub selector: Selector,
    /// Deliver the events after this revision. `None` starts with an initial list.
    pub from: Option<Revision>,
}

/// One item of a watch stream.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A selected object changed, or an object entered or left the selection.
    Event {
        /// The event type from the watcher's point of view.
        kind: Type,
        /// The object. For a deletion, its last selected state.
        record: Arc<Record>,
        /// The revision of the change. In the initial list, the object's own revision.
        revision: Revision,
    },
    /// Everything up to this revision was delivered.
    Bookmark {
        /// The revision from which to resume.
        revision: Revision,
        /// The initial list is complete.
        initial_list_end: bool,
    },
}

impl Reads {
    /// Opens a watch, authorized at a linearizable view.
    pub async fn watch(
        &self,
        identity: Arc<Identity>,
        mut query: WatchQuery,
    ) -> Result<Watch, Error> {
        self.hide_api_service(&identity, query.kind, &mut query.selector);
        let open = self.0.watches.open(&identity)?;
        let view = self.0.linearizable_view().await?;
        let access = CollectionAccess {
            identity,
            verb: "watch",
            kind: query.kind,
            namespace: query.namespace.clone().unwrap_or_default(),
            name: query.name.clone().unwrap_or_default(),
        };
        access.check(&view, &query.selector)?;
        let floor = view.history().floor();
        if let Some(from) =
            query.from.filter(|from| *from < floor && !bugs::on(Bug::ExpiredSwallowed))
        {
            tracing::debug!(%from, %floor, "watch begins before the history");
            cached!(counter metric::WATCHES_EXPIRED).increment(1);
            return Err(Error::Expired { current: view.revision() });
        }
        // A linearizable view has every acknowledged write, so this revision belongs to another
        // incarnation of the cluster.
        if query.from.is_some_and(|from| from > view.revision()) {
            return Err(Error::Expired { current: view.revision() });
        }
        // A compacted revision reaches this point only through bug injection. Skip the check in
        // that case, because it would mask the injected bug.
        if let Some(revision) = query.from.filter(|from| *from >= floor) {
            HistoricalRead { current: &view, retained: &view, revision }
                .check(&access.identity, access.attributes())?;
        }
        Watch::new(self.0.clone(), open, access, query, &view)
    }
}

/// An open watch: a stream that ends after its first error.
pub struct Watch {
    state: Arc<ReadsState>,
    open: OpenWatch,
    access: CollectionAccess,
    selector: Selector,
    watcher: Watcher,
    initial: Option<InitialList>,
    pending: VecDeque<Delivery>,
    /// The admission epoch at which the permissions were last checked.
    checked_epoch: u64,
    /// The server's count of lost leader contacts when the watch was opened.
    contact_losses: u64,
    /// The revision up to which the reader knows that it has every event.
    delivered: Revision,
    /// The bookmark timer. It is reset only when it fires, so events cause no timer work.
    timer: Pin<Box<Sleep>>,
    ended: bool,
}

impl Watch {
    fn new(
        state: Arc<ReadsState>,
        open: OpenWatch,
        access: CollectionAccess,
        query: WatchQuery,
        view: &View,
    ) -> Result<Self, Error> {
        let from = query.from.unwrap_or_else(|| view.revision());
        let node_fields = [Field::NodeName, Field::FilesOn];
        let mut nodes =
            node_fields.into_iter().filter_map(|field| query.selector.fields.exact(field));
        let node = nodes.find(|node| !node.is_empty());
        let filter = WatchFilter {
            kind: query.kind,
            namespace: query.namespace.clone(),
            node: node.map(NodeName::from),
            name: query.name.clone(),
        };
        let initial = query.from.is_none().then(|| InitialList::new(from, query.clone()));
        let mut watch = Self {
            watcher: state.raft.watch(filter, from),
            checked_epoch: view.admission_epoch(&access.namespace),
            contact_losses: state.contact.losses(),
            delivered: from,
            selector: query.selector,
            initial: None,
            pending: VecDeque::new(),
            timer: Box::pin(tokio::time::sleep(bookmark_interval(&access, &open))),
            ended: false,
            open,
            state,
            access,
        };
        if let Some(initial) = initial {
            watch.queue_initial_part(initial, view)?;
        }
        Ok(watch)
    }

    /// Polls for the next delivery.
    fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Result<Delivery, Error>> {
        self.open.check(cx)?;
        for _ in 0..STEPS_PER_POLL_MAX {
            if let Some(delivery) = self.pending.pop_front() {
                self.record_delivery(&delivery);
                return Poll::Ready(Ok(delivery));
            }
            if let Some(initial) = self.initial.take() {
                self.check(&self.state.raft.view())?;
                let pinned = self.state.pages.find(initial.revision());
                let view = pinned.unwrap_or_else(|| self.state.raft.view());
                self.queue_initial_part(initial, &view)?;
            } else if self.watcher.poll_ready(cx)?.is_ready() {
                self.take_events()?;
            } else if self.timer.as_mut().poll(cx).is_ready() {
                self.timer.set(tokio::time::sleep(bookmark_interval(&self.access, &self.open)));
                self.on_timer()?;
            } else {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    #[expect(clippy::cast_precision_loss, reason = "histograms are floats")]
    fn take_events(&mut self) -> Result<(), Error> {
        // Take permissions and events from the same view, so that a revoked permission covers no
        // later event.
        let view = self.state.raft.view();
        self.check(&view)?;
        let lag = view.revision().0.saturating_sub(self.watcher.position().0);
        let events = self
            .watcher
            .take(&view)
            .inspect_err(|_| cached!(counter metric::WATCHES_EXPIRED).increment(1))?;
        if !events.is_empty() {
            cached!(histogram metric::WATCH_LAG_REVISIONS).record(lag as f64);
        }
        let deliveries = events.iter().filter_map(|event| {
            selection::to_delivery(event, &self.selector, &self.state.departures)
        });
        self.pending.extend(deliveries);
        Ok(())
    }

    fn record_delivery(&mut self, delivery: &Delivery) {
        let complete = match delivery {
            Delivery::Event { revision, .. } => {
                self.state.watch_events.increment(1);
                // Other objects may have changed in the same revision, so only a bookmark or a
                // later event completes it. Without a bookmark the reader would resume from the
                // previous revision, which may have been compacted by then.
                Revision(revision.0.saturating_sub(1))
            }
            Delivery::Bookmark { revision, .. } => *revision,
        };
        self.delivered = self.delivered.max(complete);
    }

    fn on_timer(&mut self) -> Result<(), Error> {
        self.check(&self.state.raft.view())?;
        let ahead = if bugs::on(Bug::BookmarkAhead) { 16 } else { 0 };
        let revision = Revision(self.watcher.position().0 + ahead);
        if revision > self.delivered {
            self.pending.push_back(Delivery::Bookmark { revision, initial_list_end: false });
        }
        Ok(())
    }

    /// Checks for revoked permissions, expired credentials and lost leader contact, all of which
    /// can occur while the stream is open.
    fn check(&mut self, view: &View) -> Result<(), Error> {
        self.state.authenticator.check_not_expired(&self.access.identity)?;
        // A partitioned server cannot learn of revocations.
        if self.state.contact.losses() != self.contact_losses && !self.tolerates_election() {
            return Err(Error::NoLeader);
        }
        check_credential(view, &self.access.identity)?;
        let epoch = view.admission_epoch(&self.access.namespace);
        if epoch != self.checked_epoch {
            self.access.check_roles(view)?;
            self.checked_epoch = epoch;
        }
        Ok(())
    }

    /// Whether this watch tolerates a lost leader for longer. Otherwise thousands of agents would
    /// reopen their watches after each election.
    fn tolerates_election(&self) -> bool {
        self.access.identity.node().is_some()
            && self.open.pool_size() > MANY_NODE_WATCHES
            && self.state.contact.had_contact_within(MANY_NODE_WATCHES_CONTACT_TIMEOUT)
    }

    fn queue_initial_part(&mut self, mut initial: InitialList, view: &View) -> Result<(), Error> {
        let part = initial.next_part(view)?;
        let added = |record: Arc<Record>| Delivery::Event {
            kind: Type::Added,
            revision: record.revision,
            record,
        };
        self.pending.extend(part.records.into_iter().map(added));
        if !part.has_more {
            self.pending.push_back(Delivery::Bookmark {
                revision: initial.revision(),
                initial_list_end: true,
            });
            return Ok(());
        }
        if view.revision() == initial.revision() {
            self.state.pages.pin(view);
        }
        self.initial = Some(initial);
        Ok(())
    }
}

fn bookmark_interval(access: &CollectionAccess, open: &OpenWatch) -> Duration {
    let watch_count = access.identity.node().map_or(1, |_| open.pool_size().max(1));
    BOOKMARK_INTERVAL * u32::try_from(watch_count.div_ceil(NODE_BOOKMARKS_MAX)).unwrap_or(1)
}

impl Stream for Watch {
    type Item = Result<Delivery, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let watch = self.get_mut();
        if watch.ended {
            return Poll::Ready(None);
        }
        let polled = watch.poll_delivery(cx);
        watch.ended = matches!(polled, Poll::Ready(Err(_)));
        polled.map(Some)
    }
}
