//! Tests that a read at a past revision returns the state that was recorded at that revision.

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::selector::Selector;
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    Limits, View,
    testing::{
        key,
        steps::{Run, Step, small_limits, step},
    },
};

fn select_all(kind: Kind) -> Selector {
    Selector::parse(kind, "", "").unwrap()
}

/// Lists all objects of a kind as of `revision`.
fn list_at(
    current_view: &View,
    revision: Revision,
    kind: Kind,
) -> Result<Vec<Arc<Record>>, HistoricalReadError> {
    Ok(current_view
        .candidates_at(revision, kind, None, &select_all(kind), None)?
        .cloned()
        .collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reads_at_past_revisions_match_the_recorded_views(steps in vec(step(), 1..80)) {
        let run = Run::from_steps(&steps, small_limits());
        let current_view = run.cluster.state.view();
        for view in &run.views {
            for kind in [Kind::Pod, Kind::ClusterRoleBinding, Kind::Namespace] {
                let recorded: Vec<_> = view.list(kind, None).cloned().collect();
                match list_at(&current_view, view.revision(), kind) {
                    Ok(actual) => prop_assert_eq!(&actual, &recorded),
                    Err(_) => prop_assert!(view.revision() < current_view.history().floor()),
                }
                for name in 0..6u8 {
                    let key = key(&format!("p{name}"));
                    if let Ok(actual) = current_view.get_at(&key, view.revision()) {
                        prop_assert_eq!(actual, view.get(&key));
                    }
                }
            }
        }
    }

    #[test]
    fn paginated_lists_at_a_past_revision_are_complete(steps in vec(step(), 1..60), view_index in 0..60usize, page in 1..4usize) {
        let run = Run::from_steps(&steps, Limits::default());
        let current_view = run.cluster.state.view();
        let view = &run.views[view_index.min(run.views.len() - 1)];
        let mut pages = Vec::new();
        loop {
            let after = pages.last().map(|last: &Arc<Record>| last.key.clone());
            let rest = current_view.candidates_at(view.revision(), Kind::Pod, None, &select_all(Kind::Pod), after.as_ref());
            let before = pages.len();
            pages.extend(rest.unwrap().take(page).cloned());
            if pages.len() == before {
                break;
            }
        }
        prop_assert_eq!(pages, view.list(Kind::Pod, None).cloned().collect::<Vec<_>>());
    }

    #[test]
    fn selectors_at_a_past_revision_match_the_recorded_view(steps in vec(step(), 1..60), view_index in 0..60usize) {
        let run = Run::from_steps(&steps, Limits::default());
        let current_view = run.cluster.state.view();
        let view = &run.views[view_index.min(run.views.len() - 1)];
        for fields in ["spec.nodeName=n1", "spec.nodeName=", "status.phase=Pending", "metadata.name=p1"] {
            let selector = Selector::parse(Kind::Pod, "", fields).unwrap();
            let actual = current_view.candidates_at(view.revision(), Kind::Pod, None, &selector, None).unwrap();
            let actual: BTreeMap<_, _> =
                actual.filter(|record| selector.matches(&record.object)).map(|record| (&record.key, record)).collect();
            let expected = view.list(Kind::Pod, None).filter(|record| selector.matches(&record.object));
            prop_assert_eq!(actual, expected.map(|record| (&record.key, record)).collect(), "{}", fields);
        }
    }
}

#[test]
fn each_incarnation_of_a_recreated_object_is_readable_at_its_revision() {
    let steps = [Step::Create(0), Step::Delete(0, false), Step::Create(0), Step::Label(0, 1)];
    let run = Run::from_steps(&steps, Limits::default());
    let current_view = run.cluster.state.view();
    let [created, deleted, recreated, labelled] =
        [1, 2, 3, 4].map(|step: usize| run.views[step].revision());
    let revision_at =
        |revision| current_view.get_at(&key("p0"), revision).unwrap().map(|record| record.revision);
    assert_eq!(
        [revision_at(created), revision_at(deleted), revision_at(recreated), revision_at(labelled)],
        [Some(created), None, Some(recreated), Some(labelled)]
    );
    assert_eq!(revision_at(Revision(created.0 - 1)), None);
}

#[test]
fn a_view_without_history_is_readable_only_at_its_own_revision() {
    let run =
        Run::from_steps(&[Step::Create(0), Step::Create(1), Step::Label(0, 1)], Limits::default());
    let current_view = run.cluster.state.view();
    let without_history_view = current_view.without_history();
    let revision = current_view.revision();
    assert!(
        without_history_view.history().is_empty() && without_history_view.requests().is_empty()
    );
    assert_eq!(
        list_at(&without_history_view, revision, Kind::Pod),
        list_at(&current_view, revision, Kind::Pod)
    );
    assert_eq!(list_at(&current_view, revision, Kind::Pod).unwrap().len(), 2);
    let before = Revision(revision.0 - 1);
    assert_eq!(
        without_history_view.get_at(&key("p0"), before),
        Err(HistoricalReadError::Expired { current: revision })
    );
}

#[test]
fn expired_and_future_revisions_cannot_be_read() {
    let steps: Vec<_> = (0..60u8).map(|number| Step::Label(0, number % 3)).collect();
    let steps: Vec<_> = [Step::Create(0)].into_iter().chain(steps).collect();
    let current_view = Run::from_steps(&steps, small_limits()).cluster.state.view();
    let floor = current_view.history().floor();
    let current = current_view.revision();
    assert!(current_view.get_at(&key("p0"), floor).is_ok());
    assert_eq!(
        current_view.get_at(&key("p0"), Revision(floor.0 - 1)),
        Err(HistoricalReadError::Expired { current })
    );
    assert_eq!(
        current_view.get_at(&key("p0"), current.next()),
        Err(HistoricalReadError::Ahead { current })
    );
}
