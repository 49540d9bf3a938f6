//! Serves gets, lists and watches. Each reads one known revision and is authorized at that
//! revision. Independent of the transport.

mod access;
#[cfg(test)]
mod fuzz;
mod historical;
mod leader_contact;
mod list;
mod pages;
mod token;
mod watch;
mod watch_limits;

use std::sync::Arc;

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::{
    api_service,
    ids::Revision,
    kind::Kind,
    object::Resource,
    selector::{BadSelector, Selector},
    v1::{self, Service},
};
use boss_raft::Handle;
use boss_raft_state::{Record, View, rbac::Attributes};
use boss_server_access::{
    auth::{
        Authenticator, Identity,
        node_authorizer::{self, ObjectAccess},
    },
    error::{Refusal, read::Error},
    sealing::Sealer,
};
use boss_server_admission::authorize;
use bytes::Bytes;
use metrics::Counter;

pub(crate) use self::access::CollectionAccess;
use self::{
    historical::HistoricalRead, leader_contact::LeaderContact, pages::Pages, watch::Departures,
    watch_limits::OpenWatches,
};
pub use self::{
    list::{GetQuery, ListQuery},
    watch::{Delivery, WatchQuery},
};

/// The freshness that a read requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read started.
    Linearizable,
    /// Reads this server's copy, at this revision or later.
    Local(Revision),
}

impl Consistency {
    /// Converts from the protobuf fields. A linearizable read needs no revision, because it sees
    /// every acknowledged write.
    #[must_use]
    pub fn from_proto(consistency: v1::Consistency, min_revision: u64) -> Self {
        match consistency {
            v1::Consistency::Linearizable => Self::Linearizable,
            v1::Consistency::Local => Self::Local(Revision(min_revision)),
        }
    }
}

/// The read path of the registry. Cheap to clone.
#[derive(Clone)]
pub struct Reads(Arc<ReadsState>);

boss_proto::declare_send_sync!(Reads { 0 });

struct ReadsState {
    raft: Handle,
    authenticator: Authenticator,
    sealer: Sealer,
    pages: Pages,
    contact: LeaderContact,
    watches: OpenWatches,
    departures: Departures,
    watch_events: Counter,
}

impl Reads {
    /// Creates the read path of this server and starts its leader contact task.
    #[must_use]
    pub fn new(
        raft: Handle,
        authenticator: Authenticator,
        sealer: Sealer,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Self {
        let shared = Arc::new(ReadsState {
            raft,
            authenticator,
            sealer,
            pages: Pages::new(clock.clone()),
            contact: LeaderContact::new(clock),
            watches: OpenWatches::default(),
            departures: Departures::default(),
            watch_events: metrics::counter!(boss_base::metric_definitions::server::WATCH_EVENTS),
        });
        let state = shared.clone();
        let token = tasks.token();
        tasks.spawn("contact", OnExit::StopProcess, async move {
            token.run_until_cancelled(state.maintain_contact()).await;
        });
        Self(shared)
    }

    /// Returns the locally applied state, for decisions that apply checks again.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.raft.view()
    }

    /// Returns the locally applied state, unless this server may be cut off from the leader.
    #[must_use]
    pub fn recent_view(&self) -> Option<View> {
        self.0.contact.is_fresh().then(|| self.view())
    }

    /// Returns the locally applied revision, or 0 while this server's state has diverged from the
    /// majority's.
    #[must_use]
    pub fn revision(&self) -> Revision {
        if self.0.raft.divergence_reason().is_some() {
            Revision::default()
        } else {
            self.view().revision()
        }
    }

    /// Returns a view with the requested consistency.
    pub async fn at(&self, consistency: Consistency) -> Result<View, Error> {
        match consistency {
            Consistency::Linearizable => self.0.linearizable_view().await,
            Consistency::Local(revision) => {
                // A partitioned server cannot learn of revocations. Also, after a start nothing is
                // served until one linearizable read has succeeded.
                if !self.0.contact.is_fresh() {
                    self.0.linearizable_view().await?;
                }
                Ok(self.0.raft.wait_for_revision(revision).await?)
            }
        }
    }

    /// Resolves when no leader can be reached. Permissions may then have been revoked without this
    /// server's knowledge, so streams opened with them must end. While this is awaited, the server
    /// polls the leader; it tolerates an election.
    pub async fn lost_contact(&self) -> Error {
        self.0.contact.until_lost(|| async { self.0.linearizable_view().await.is_ok() }).await;
        Error::NoLeader
    }

    /// Returns a view with the requested consistency, at the given revision or later.
    async fn at_least(
        &self,
        consistency: Consistency,
        revision: RequestedRevision,
    ) -> Result<View, Error> {
        let view = self.at(consistency).await?;
        if revision.revision <= view.revision() {
            return Ok(view);
        }
        match consistency {
            Consistency::Local(_) => Ok(self.0.raft.wait_for_revision(revision.revision).await?),
            Consistency::Linearizable => {
                let problem =
                    format!("is ahead of the registry, which is at revision {}", view.revision());
                Err(Refusal::invalid(revision.field, problem, "request a revision that exists")
                    .into())
            }
        }
    }

    /// Returns one object and the revision at which it was read. Current permissions apply, even to
    /// a read of a past revision.
    pub async fn get(
        &self,
        identity: &Identity,
        query: GetQuery,
    ) -> Result<(Arc<Record>, Revision), Error> {
        let GetQuery { key, consistency, at, subresource } = query;
        let requested = RequestedRevision { field: "atRevision", revision: at.unwrap_or_default() };
        let view = self.at_least(consistency, requested).await?;
        let mut permission = Attributes::for_object("get", &key);
        if !subresource.is_empty() && authorize(&view, identity, &permission).is_err() {
            permission = permission.with_subresource(subresource);
        }
        authorize(&view, identity, &permission)?;
        let revision = at.unwrap_or_else(|| view.revision());
        HistoricalRead { current: &view, retained: &view, revision }.check(identity, permission)?;
        let record = view.get_at(&key, revision)?;
        let access = ObjectAccess {
            view: &view,
            key: &key,
            record: record.map(|record| &**record),
            is_past: at.is_some(),
        };
        node_authorizer::check_get(identity, access)
            .map_err(|reason| Refusal::Forbidden { reason })?;
        let record = record.ok_or(Error::NotFound { key })?;
        Ok((with_computed_fields(&view, record, revision), revision))
    }

    /// Leaves the stored Service `default/kubernetes` out of an agent's lists and watches. Agents
    /// of 0.4.0 would prefer it to their own route, although its status has no endpoints.
    fn hide_api_service(&self, identity: &Identity, kind: Kind, selector: &mut Selector) {
        if kind == Kind::Service
            && identity.node().is_some()
            && selector.fields.is_empty()
            && !is_api_address_taken(&self.view())
        {
            let fields = format!("spec.clusterIP!={}", api_service::ADDRESS);
            selector.fields =
                Selector::parse(kind, "", &fields).expect("the selector is valid").fields;
        }
    }

    /// Returns the sealer that decrypts Secrets.
    pub fn sealer(&self) -> &Sealer {
        &self.0.sealer
    }

    /// Encodes an object for a caller who has read it. A Secret is decrypted.
    pub fn encode_for_reader(&self, record: &Record) -> Result<Bytes, Error> {
        self.0.sealer.encode_for_reader(record).map_err(|error| Refusal::from(error).into())
    }
}

/// Whether a Service from an early release has the address of `default/kubernetes`, and keeps it.
pub fn is_api_address_taken(view: &View) -> bool {
    let mut services =
        view.list(Kind::Service, None).filter_map(|record| Service::from_object(&record.object));
    services.any(|service| api_service::has_address(service) && !api_service::is_built_in(service))
}

/// Fills in an object's computed fields, which is possible only at the view's own revision.
fn with_computed_fields(view: &View, record: &Arc<Record>, revision: Revision) -> Arc<Record> {
    if record.kind() != Kind::ResourceQuota || view.revision() != revision {
        return record.clone();
    }
    view.quota_with_status(record).map_or_else(|| record.clone(), Arc::new)
}

impl ReadsState {
    /// Returns a linearizable view, and records the contact with the leader.
    async fn linearizable_view(&self) -> Result<View, Error> {
        let started = self.contact.now();
        let view = self.raft.linearizable_read().await?;
        self.contact.record(started);
        Ok(view)
    }

    /// Polls the leader while watches or other streams are open, unless a recent read has already
    /// reached it. If this server is partitioned, ends the streams: they would otherwise hang
    /// forever and miss revoked permissions.
    async fn maintain_contact(&self) {
        loop {
            tokio::time::sleep(leader_contact::POLL_INTERVAL).await;
            self.pages.evict_stale(&self.raft.view());
            if self.watches.is_empty() && !self.contact.has_subscribers() {
                continue;
            }
            if self.contact.needs_refresh() {
                // Ignore errors: a failed read leaves the last contact time stale.
                drop(
                    tokio::time::timeout(self.contact.attempt_timeout(), self.linearizable_view())
                        .await,
                );
            }
            if self.contact.mark_lost_if_stale() {
                tracing::debug!("no leader was reachable for too long; ending watches");
                self.raft.wake_watchers();
            }
        }
    }
}

/// A revision that a caller requested, and the request field that named it.
struct RequestedRevision {
    field: &'static str,
    revision: Revision,
}

/// Parses the kind and selectors of a list or watch.
pub fn parse_selection(
    kind: &str,
    labels: &str,
    fields: &str,
) -> Result<(Kind, Selector), Refusal> {
    let kind: Kind =
        kind.parse().map_err(|error| Refusal::invalid("kind", format!("{error}"), ""))?;
    let invalid = |field: &str, error: BadSelector| Refusal::invalid(field, error.to_string(), "");
    let by_labels =
        Selector::parse(kind, labels, "").map_err(|error| invalid("labelSelector", error))?;
    let by_fields =
        Selector::parse(kind, "", fields).map_err(|error| invalid("fieldSelector", error))?;
    Ok((kind, Selector { labels: by_labels.labels, fields: by_fields.fields }))
}
