//! Watch clients that record the events of the registers, until an object marks the end of the run.

use std::{iter, time::Duration};

use boss_client::{
    Client, Query,
    watch::{EventKind, Item},
};
use boss_proto::{
    ids::Revision,
    kind::Kind,
    object::Resource,
    v1::{self, watch_event::Type},
};

use futures_util::future::{Either, join_all, select};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Stop,
    horizon::{Horizon, Reader, Retention},
    register::{PARITY_LABEL, version},
};
use crate::{
    api::{Api, Event},
    checkers::{
        guarantees::WatchLogs,
        relists::{Relist, WatchItem, WatchLog},
        selections::{FIRST_REGISTER, FilteredEvent, Selection},
        watches::WatchEvent,
    },
    records::{name_of, record},
};

/// The longest wait for the event of the last write, and between consecutive events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(15);
/// The time within which a server without faults must replay everything, even right after a
/// restart.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between polls and between retries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The parity label of the end marker, which every selection matches.
const END_MARKER_PARITY: &str = "last";

/// The parameters of a run's register watches.
#[derive(Debug, Clone, Copy)]
pub struct WatchPlan<'a> {
    /// The namespace of the registers.
    pub namespace: &'a str,
    /// A revision before the first register was created.
    pub start: Revision,
    /// The name of the end marker, which [`end_marker`] builds. The marker is written once
    /// `Horizon::lagging_watches` is zero.
    pub end: &'a str,
    /// The progress of all watches.
    pub horizon: &'a Horizon,
    /// The times, since the start of the watches, at which to compact as far as is safe.
    pub compactions: &'a [Duration],
}

impl<'a> WatchPlan<'a> {
    fn reader(self, retention: Retention) -> Reader<'a> {
        self.horizon.register(retention, self.start)
    }
}

/// Returns the marker object that ends all watches.
#[must_use]
pub fn end_marker(namespace: &str, name: &str) -> v1::ServiceAccount {
    let mut object = record(namespace, name, "x");
    object
        .metadata
        .get_or_insert_default()
        .labels
        .insert(PARITY_LABEL.to_owned(), END_MARKER_PARITY.to_owned());
    object
}

/// Runs an unfiltered watch through each client and one filtered watch for each selection. After
/// each compaction, another watch starts from `plan.start`, which has been compacted by then.
pub async fn watch_all(clients: &[Client], plan: WatchPlan<'_>, writes_done: &Stop) -> WatchLogs {
    // The first watch is the reference for all others.
    let retention = iter::once(Retention::Everything).chain(iter::repeat(Retention::Nothing));
    let unfiltered = clients.iter().zip(retention);
    let unfiltered = unfiltered.map(|(client, retention)| {
        with_end_deadline(writes_done, watch_registers(client, plan, plan.reader(retention)))
    });
    let late = plan.compactions.iter().zip(clients.iter().cycle());
    let late = late
        .map(|(delay, client)| with_end_deadline(writes_done, late_watch(client, plan, *delay)));
    let filtered = Selection::ALL.into_iter().zip(clients.iter().cycle());
    let filtered = filtered.map(async |(selection, client)| {
        (selection, with_end_deadline(writes_done, watch_selection(client, plan, selection)).await)
    });
    let (mut unfiltered, late, filtered) =
        Box::pin(async { tokio::join!(join_all(unfiltered), join_all(late), join_all(filtered)) })
            .await;
    unfiltered.extend(late);
    WatchLogs { unfiltered, filtered }
}

/// Runs a watch, and fails if it has not ended soon after the last write.
async fn with_end_deadline<T>(
    writes_done: &Stop,
    watch: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let deadline = async {
        while !writes_done.is_set() {
            sleep(POLL_INTERVAL).await;
        }
        sleep(EVENT_TIMEOUT).await;
    };
    match select(Box::pin(watch), Box::pin(deadline)).await {
        Either::Left((log, _)) => log,
        Either::Right(_) => Err("a watch did not deliver the last write".to_owned()),
    }
}

/// Compacts the history at `delay`, and then watches from the start of the run.
async fn late_watch(client: &Client, plan: WatchPlan<'_>, delay: Duration) -> WatchLog<WatchEvent> {
    // Register before sleeping, so that the end of the run waits for this watch.
    let reader = plan.reader(Retention::Nothing);
    sleep(delay).await;
    if let Some(revision) = plan.horizon.advance() {
        // The outcome does not matter: the watch must either deliver everything or relist.
        drop(client.compact(Some(revision.0)).await);
    }
    watch_registers(client, plan, reader).await
}

/// Watches all registers.
async fn watch_registers(
    client: &Client,
    plan: WatchPlan<'_>,
    reader: Reader<'_>,
) -> WatchLog<WatchEvent> {
    let query = Query::all(Kind::ServiceAccount).in_namespace(plan.namespace);
    let items = record_watch(client, query, plan, reader).await?;
    let to_event = |FilteredEvent { revision, key, kind, value }| WatchEvent {
        revision,
        key,
        value: value.filter(|_| kind != EventKind::Deleted),
    };
    Ok(items.into_iter().map(|item| item.map(to_event)).collect())
}

async fn watch_selection(
    client: &Client,
    plan: WatchPlan<'_>,
    selection: Selection,
) -> WatchLog<FilteredEvent> {
    let all_namespaces = Query::all(Kind::ServiceAccount);
    let namespace = plan.namespace;
    let query = match selection {
        Selection::Even => all_namespaces
            .in_namespace(namespace)
            .labels(format!("{PARITY_LABEL} in (even,{END_MARKER_PARITY})")),
        Selection::Odd => all_namespaces
            .labels(format!("{PARITY_LABEL},{PARITY_LABEL}!=even"))
            .fields(format!("metadata.namespace={namespace}")),
        Selection::NotFirst => all_namespaces
            .fields(format!("metadata.namespace={namespace},metadata.name!={FIRST_REGISTER}")),
    };
    record_watch(client, query, plan, plan.reader(Retention::Nothing)).await
}

/// Records a watch until the end marker, and checks that no event arrives at or below an earlier
/// bookmark.
async fn record_watch(
    client: &Client,
    query: Query,
    plan: WatchPlan<'_>,
    reader: Reader<'_>,
) -> WatchLog<FilteredEvent> {
    let mut watch = client.watch_after(query, plan.start);
    let mut items = Vec::new();
    let mut bookmark = plan.start;
    let mut after = plan.start;
    loop {
        // The watch would resume from here if it were interrupted. It has no position while it
        // relists.
        after = watch.position().unwrap_or(after);
        reader.advance_to(after);
        match watch.next().await.map_err(|error| error.to_string())? {
            Item::Event { kind, object, revision } => {
                if revision <= bookmark {
                    return Err(format!(
                        "a change at {revision} was delivered after a bookmark at {bookmark}"
                    ));
                }
                let account = account(object)?;
                let key = name_of(account.metadata.as_ref()).to_owned();
                if key == plan.end {
                    return Ok(items);
                }
                let value = version(&account).map(|version| version.value);
                items.push(WatchItem::Change(FilteredEvent {
                    revision: revision.0,
                    key,
                    kind,
                    value,
                }));
            }
            Item::Bookmark(revision) => bookmark = bookmark.max(revision),
            Item::Interrupted(_) => {}
            Item::Restarted { objects, revision } => {
                bookmark = bookmark.max(revision);
                let compacted = plan.horizon.compacted().0;
                let registers = listed_registers(objects, plan)?;
                items.push(WatchItem::Relist(Relist {
                    after: after.0,
                    compacted,
                    revision: revision.0,
                    objects: registers,
                }));
            }
        }
    }
}

fn account(object: v1::Object) -> Result<v1::ServiceAccount, String> {
    v1::ServiceAccount::try_from_object(object)
        .map_err(|_| "a watch of service accounts delivered another kind".to_owned())
}

/// Replays the register events after a revision from a single server, once the last write is done.
/// It retries until the server has delivered that write too.
pub async fn replay(
    api: &Api,
    plan: WatchPlan<'_>,
    after: Revision,
) -> Result<Vec<WatchEvent>, String> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match replay_once(api, plan, after).await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

async fn replay_once(
    api: &Api,
    plan: WatchPlan<'_>,
    after: Revision,
) -> Result<Vec<WatchEvent>, String> {
    let watch = api.watch::<v1::ServiceAccount>(plan.namespace, Some(after)).await;
    let mut watch = watch.map_err(|status| status.to_string())?;
    let mut events = Vec::new();
    loop {
        let next = timeout(EVENT_TIMEOUT, watch.next_event()).await;
        let next = next.map_err(|_| {
            format!("the replay delivered {} changes, but not the last write", events.len())
        })?;
        let Event { change, object, revision } = next.map_err(|status| status.to_string())?;
        let key = name_of(object.metadata.as_ref()).to_owned();
        if key == plan.end {
            return Ok(events);
        }
        let value =
            version(&object).filter(|_| change != Type::Deleted).map(|version| version.value);
        events.push(WatchEvent { revision: revision.0, key, value });
    }
}

/// Converts the objects of a relist to register events.
fn listed_registers(
    objects: Vec<v1::Object>,
    plan: WatchPlan<'_>,
) -> Result<Vec<WatchEvent>, String> {
    let mut registers = Vec::new();
    for object in objects {
        let account = account(object)?;
        let metadata = account.metadata.as_ref();
        let key = name_of(metadata).to_owned();
        let revision = metadata.map_or(0, |metadata| metadata.resource_version);
        if key == plan.end {
            return Err("a watch relisted after the last write".to_owned());
        }
        // Objects from before the start of the run are not registers.
        if revision > plan.start.0 {
            registers.push(WatchEvent {
                revision,
                key,
                value: version(&account).map(|version| version.value),
            });
        }
    }
    registers.sort_unstable_by_key(|event| event.revision);
    Ok(registers)
}
