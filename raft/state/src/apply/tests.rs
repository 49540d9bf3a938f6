//! Property tests of apply: invariants that must hold for any sequence of commands.

mod default_account;
mod encoded_pods;
mod large;
mod params;
mod versions;

use boss_proto::{
    ids::Revision,
    kind::Kind,
    raft::v1::Operation,
    v1::{self, ConfigMap},
};
use proptest::{collection::vec, prelude::*, sample::Index};

use crate::{
    Change, EventKind, Limits, Outcome, Position, State, WatchFilter, apply,
    bugs::{Bug, with},
    rows::{Loader, Row, changelog, header, rows},
    testing::{
        steps::{Run, Step, small_limits, step},
        *,
    },
};

/// Loads a state from its changelog rows, which are given newest first.
fn load_changelog(state: &State, rows: impl Iterator<Item = Row>) -> State {
    let mut reader = changelog::Reader::new(&header(state), small_limits()).unwrap();
    rows.for_each(|row| reader.row(&row.key, row.value.as_deref()).unwrap());
    reader.finish().unwrap()
}

fn reload(state: &State, limits: Limits) -> State {
    let mut loader = Loader::new(&header(state), limits).unwrap();
    for row in rows(state) {
        loader.row(&row.key, row.value.as_deref().unwrap()).unwrap();
    }
    loader.finish().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_same_commands_give_the_same_outcomes_and_hash(steps in vec(step(), 1..60)) {
        let first = Run::from_steps(&steps, small_limits());
        let second_run = Run::from_steps(&steps, small_limits());
        prop_assert_eq!(&first.outcomes, &second_run.outcomes);
        prop_assert_eq!(first.cluster.state.hash(), second_run.cluster.state.hash());
    }

    #[test]
    fn a_state_loaded_from_rows_is_equal_and_behaves_the_same(
        steps in vec(step(), 1..60),
        later_steps in vec(step(), 1..20),
    ) {
        let mut run = Run::from_steps(&steps, small_limits());
        let loaded = reload(&run.cluster.state, small_limits());
        prop_assert_eq!(loaded.hash(), run.cluster.state.hash());
        let mut replica = run.with_state(loaded);
        run.cluster.state = run.views.last().unwrap().to_state();
        for (number, step) in later_steps.iter().enumerate() {
            run.step(number, step);
            replica.step(number, step);
        }
        prop_assert_eq!(&run.outcomes, &replica.outcomes);
        prop_assert_eq!(run.cluster.state.hash(), replica.cluster.state.hash());
    }

    /// The state store compacts its changelog this way: it rewrites only the part that the history
    /// has evicted.
    #[test]
    fn a_changelog_with_a_compacted_prefix_loads_the_same_state(
        steps in vec(step(), 1..150),
        from: Index,
    ) {
        let run = Run::from_steps(&steps, small_limits());
        let mut replayed = State::with_limits(small_limits());
        // The rows of each entry, and the revision before it.
        let mut written = Vec::new();
        for (index, command) in (1..).zip(&run.cluster.log) {
            let before = replayed.revision();
            let applied = apply(&mut replayed, Position { term: 1, index }, command);
            written.push((before, applied.changes.iter().map(changelog::change_row).collect::<Vec<_>>()));
        }
        let oldest = changelog::oldest_event_revision(&replayed);
        let compactable = written.iter().filter(|(before, _)| *before < oldest).count();
        let retained = written.split_off(from.index(compactable));
        let until = retained[0].0;
        let rows = changelog::rows_until(&replayed, until).chain(retained.into_iter().flat_map(|(_, rows)| rows));
        let rows: Vec<_> = rows.collect();
        let loaded = load_changelog(&replayed, rows.into_iter().rev());
        prop_assert_eq!(loaded.hash(), run.cluster.state.hash());
        prop_assert!(loaded.history().iter().eq(run.cluster.state.history().iter()));
        prop_assert!(loaded.requests().iter().eq(run.cluster.state.requests().iter()));
    }

    /// Covers the state store (a full dump followed by changes) and snapshots.
    #[test]
    fn a_state_loaded_from_its_changelog_is_equal_and_behaves_the_same(
        steps in vec(step(), 1..100),
        dump_after in 0..100_u64,
        later_steps in vec(step(), 1..20),
    ) {
        let mut run = Run::from_steps(&steps, small_limits());
        let mut replayed = State::with_limits(small_limits());
        let mut written = Vec::new();
        for (index, command) in (1..).zip(&run.cluster.log) {
            let applied = apply(&mut replayed, Position { term: 1, index }, command);
            written.extend(applied.changes.iter().map(changelog::change_row));
            if index == dump_after {
                written = changelog::rows(&replayed).collect();
            }
        }
        let from_changes = load_changelog(&replayed, written.into_iter().rev());
        let loaded = load_changelog(&replayed, changelog::rows_from_end(&replayed));
        for loaded in [&from_changes, &loaded] {
            prop_assert_eq!(loaded.hash(), run.cluster.state.hash());
            prop_assert!(loaded.history().iter().eq(run.cluster.state.history().iter()));
            prop_assert!(loaded.requests().iter().eq(run.cluster.state.requests().iter()));
        }
        let mut replica = run.with_state(if dump_after % 2 == 0 { loaded } else { from_changes });
        for (number, step) in later_steps.iter().enumerate() {
            run.step(number, step);
            replica.step(number, step);
        }
        prop_assert_eq!(&run.outcomes, &replica.outcomes);
        prop_assert_eq!(run.cluster.state.hash(), replica.cluster.state.hash());
    }

    #[test]
    fn only_a_write_increments_the_revision(steps in vec(step(), 1..60)) {
        let run = Run::from_steps(&steps, small_limits());
        let mut last = run.views[0].revision();
        for (outcome, view) in run.outcomes.iter().zip(&run.views[1..]) {
            if let Outcome::Written { revision, .. }
            | Outcome::Deleted { revision, .. }
            | Outcome::Txn { revision, .. } = outcome
                && *revision > last
            {
                prop_assert_eq!(*revision, last.next());
                last = *revision;
            }
            prop_assert_eq!(view.revision(), last);
        }
    }

    #[test]
    fn replaying_the_events_after_a_view_gives_the_current_state(steps in vec(step(), 1..60), from in 0..60usize) {
        let run = Run::from_steps(&steps, small_limits());
        let state = &run.cluster.state;
        let view = &run.views[from.min(run.views.len() - 1)];
        let filter = WatchFilter::in_kind(Kind::Pod);
        match state.events_after(view.revision(), &filter, usize::MAX) {
            Err(_) => prop_assert!(view.revision() < state.history().floor()),
            Ok(page) => {
                let events = page.events;
                let mut pods: std::collections::BTreeMap<_, _> =
                    view.list(Kind::Pod, None).map(|record| (record.key.clone(), record.clone())).collect();
                let mut last = (view.revision(), u32::MAX);
                for event in events {
                    prop_assert!((event.revision, event.ordinal) > last);
                    last = (event.revision, event.ordinal);
                    let before = match event.kind {
                        EventKind::Deleted => pods.remove(event.key()),
                        EventKind::Added | EventKind::Modified => pods.insert(event.key().clone(), event.record.clone()),
                    };
                    prop_assert_eq!(before, event.previous.clone());
                }
                let current: Vec<_> = state.list(Kind::Pod, None).cloned().collect();
                prop_assert_eq!(pods.into_values().collect::<Vec<_>>(), current);
            }
        }
    }

    #[test]
    fn a_view_never_changes(steps in vec(step(), 1..40)) {
        let run = Run::from_steps(&steps, small_limits());
        for view in &run.views {
            let replayed = reload(&view.to_state(), small_limits());
            prop_assert_eq!(replayed.hash(), view.hash());
        }
    }
}

#[test]
fn history_and_requests_stay_within_their_limits() {
    let steps: Vec<_> = (0..200u8)
        .map(|number| if number % 2 == 0 { Step::Create(0) } else { Step::Delete(0, false) })
        .collect();
    let run = Run::from_steps(&steps, small_limits());
    assert_eq!(run.cluster.state.history().len(), small_limits().history_events_max);
    assert_eq!(run.cluster.state.requests().len(), small_limits().requests_max);
    let floor = run.cluster.state.history().floor();
    let filter = WatchFilter::in_kind(Kind::Pod);
    assert!(run.cluster.state.events_after(floor, &filter, 1).is_ok());
    let expired = run.cluster.state.events_after(Revision(floor.0 - 1), &filter, 1).unwrap_err();
    assert_eq!(expired.current, run.cluster.state.revision());
}

#[test]
fn eviction_emits_removals_only_for_the_rows_at_the_floors() {
    let mut cluster = Cluster::with_limits(small_limits());
    let seen = cluster.state.revision().0;
    let operation = |number: u8| {
        let operation = cluster.admit(admin(), create(pod(&format!("p{number}"))));
        Operation { request_id: request(seen, number), ..operation }
    };
    let operations = (0..60).map(operation).collect();
    let changes = cluster.apply_all(operations).changes;
    assert_eq!(
        cluster.state.history().floor(),
        Revision(seen + 60 - small_limits().history_events_max as u64)
    );
    let is_removal = |change: &&Change| {
        matches!(change, Change::EventEvicted { .. } | Change::RequestEvicted(_))
    };
    assert_eq!(changes.iter().filter(is_removal).count(), 2);
}

#[test]
fn the_history_keeps_modified_objects_encoded() {
    let mut cluster = Cluster::new();
    let map = |value: &str| -> v1::Object {
        let data = [("key".to_owned(), value.to_owned())].into();
        ConfigMap { metadata: meta("default", "m"), data, ..ConfigMap::default() }.into()
    };
    cluster.must_write(admin(), create(map("0")));
    let created = cluster.state.revision();
    for value in ["1", "2", "3"] {
        cluster.must_write(admin(), update(map(value)));
    }
    let events: Vec<_> = cluster.state.history().of_kind_after(Kind::ConfigMap, created).collect();
    assert_eq!(events.len(), 3);
    for event in events {
        assert!(
            event.record.is_encoded_only()
                && event.previous.as_ref().is_some_and(|previous| previous.is_encoded_only())
        );
    }
}

/// If objects were missing, no server could start with `Bug::LostAtCompaction` enabled, and tests
/// could not observe the bug's effect.
#[test]
fn a_changelog_has_every_object_even_if_the_history_floor_is_too_low() {
    with(Bug::LostAtCompaction, || {
        let mut cluster = Cluster::with_limits(small_limits());
        let mut replayed = State::with_limits(small_limits());
        for number in 0..30 {
            cluster.must_write(admin(), create(pod(&format!("p{number}"))));
        }
        let mut written = Vec::new();
        for (index, command) in (1..).zip(&cluster.log) {
            let applied = apply(&mut replayed, Position { term: 1, index }, command);
            written.extend(applied.changes.iter().map(changelog::change_row));
        }
        assert!(
            replayed.history().iter().next().unwrap().revision > replayed.history().floor().next()
        );
        let from_changes = load_changelog(&replayed, written.into_iter().rev());
        let loaded = load_changelog(&replayed, changelog::rows_from_end(&replayed));
        assert_eq!([from_changes.hash(), loaded.hash()], [cluster.state.hash(); 2]);
    });
}

#[test]
fn a_corrupt_or_missing_row_is_detected() {
    let state = Cluster::new().state;
    let mut lost = Loader::new(&header(&state), Limits::default()).unwrap();
    for row in rows(&state).skip(1) {
        lost.row(&row.key, row.value.as_deref().unwrap()).unwrap();
    }
    assert!(lost.finish().is_err());
    let mut broken = Loader::new(&header(&state), Limits::default()).unwrap();
    assert!(broken.row(b"1/registry/pods/a/b", b"no object").is_err());
    assert!(broken.row(b"9", b"").is_err());
    assert!(broken.row(b"", b"").is_err());
}
