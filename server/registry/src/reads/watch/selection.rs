//! Translates events for a watch with a selector: an object that enters the selection is added, and
//! one that leaves it is deleted.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use boss_base::bugs::{self, Bug};
use boss_proto::{selector::Selector, v1::watch_event::Type};
use boss_raft_state::{Event, EventId, EventKind, Record};

use super::Delivery;

/// Returns the event from the watcher's point of view, or `None` if the object is selected neither
/// before nor after it.
pub(super) fn to_delivery(
    event: &Event,
    selector: &Selector,
    departures: &Departures,
) -> Option<Delivery> {
    // Many watchers match the same event, and share its decoded object.
    let matches = |record: &Arc<Record>| selector.is_empty() || selector.matches(&record.object);
    let was_selected = event.previous.as_ref().is_some_and(matches);
    let is_selected = event.kind != EventKind::Deleted && matches(&event.record);
    let (kind, record) = match (was_selected, is_selected) {
        (false, false) => return None,
        (false, true) => (Type::Added, event.record.clone()),
        (true, true) => (Type::Modified, event.record.clone()),
        (true, false)
            if event.kind != EventKind::Deleted && bugs::on(Bug::SelectorExitNotReported) =>
        {
            return None;
        }
        (true, false) => (Type::Deleted, departures.last_selected(event)),
    };
    Some(Delivery::Event { kind, record, revision: event.revision })
}

/// A cache of the last object that left a selection. Many watchers with the same selector see it
/// leave at once, and it is encoded only once for them.
#[derive(Default)]
pub(in crate::reads) struct Departures(ArcSwapOption<(EventId, Arc<Record>)>);

impl Departures {
    /// Returns the object to report as deleted. For an object that only left the selection, that is
    /// its last selected state with the revision of the change, so that the watcher can resume from
    /// it.
    fn last_selected(&self, event: &Event) -> Arc<Record> {
        if event.kind == EventKind::Deleted {
            return event.record.clone();
        }
        if let Some(cached) = &*self.0.load()
            && cached.0 == event.id()
            && cached.1.key == *event.key()
        {
            return cached.1.clone();
        }
        let record = last_selected_state(event);
        self.0.store(Some(Arc::new((event.id(), record.clone()))));
        record
    }
}

fn last_selected_state(event: &Event) -> Arc<Record> {
    let Some(previous) = &event.previous else { return event.record.clone() };
    let mut object = previous.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.resource_version = event.revision.0;
    }
    Record::new(object).map_or_else(|| previous.clone(), Arc::new)
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        ids::Revision,
        kind::Kind,
        v1::{ConfigMap, ObjectMeta},
    };

    use super::*;

    fn record(revision: u64, app: &str) -> Arc<Record> {
        let metadata = ObjectMeta {
            name: "m".to_owned(),
            namespace: "n".to_owned(),
            labels: [("app".to_owned(), app.to_owned())].into(),
            resource_version: revision,
            ..ObjectMeta::default()
        };
        let map = ConfigMap { metadata: Some(metadata), ..ConfigMap::default() };
        Arc::new(Record::new(map.into()).unwrap())
    }

    fn change(before: &Arc<Record>, now: &Arc<Record>) -> Event {
        let record = now.clone();
        let previous = Some(before.clone());
        Event {
            revision: now.revision,
            ordinal: 0,
            kind: EventKind::Modified,
            record,
            previous,
            time_ms: 0,
        }
    }

    /// Returns the event as a watcher of `app=web` receives it.
    fn deliver(event: &Event, departures: &Departures) -> (Type, Arc<Record>) {
        let web = Selector::parse(Kind::ConfigMap, "app=web", "").unwrap();
        let Some(Delivery::Event { kind, record, .. }) = to_delivery(event, &web, departures)
        else {
            panic!("{event:?}")
        };
        (kind, record)
    }

    #[test]
    fn all_watchers_share_the_encoding_of_an_event() {
        let departures = Departures::default();
        let [first, second, other] = [record(1, "web"), record(2, "web"), record(3, "other")];
        let (kind, changed) = deliver(&change(&first, &second), &departures);
        assert!(kind == Type::Modified && Arc::ptr_eq(&changed, &second));

        // An object that leaves is reported in its last selected state, at the revision of the
        // change. Only the first watcher encodes it.
        let departure = change(&second, &other);
        let [first_delivery, second_delivery] =
            [deliver(&departure, &departures), deliver(&departure, &departures)];
        assert!(
            first_delivery.0 == Type::Deleted && Arc::ptr_eq(&first_delivery.1, &second_delivery.1)
        );
        assert_eq!(
            (first_delivery.1.revision, &first_delivery.1.metadata().labels["app"][..]),
            (Revision(3), "web")
        );
    }
}
