//! Builds registries for tests, through apply like a real one.

use boss_proto::{
    ids::Uid,
    raft::v1::{Caller, Command, Create, Operation, operation::Action},
    v1::Object,
};
use boss_raft::state::{Outcome, Position, State, View, apply, rbac::SERVERS_GROUP};

/// Returns a view that contains the objects, including their statuses.
pub(crate) fn registry_with<T: Into<Object>>(objects: impl IntoIterator<Item = T>) -> View {
    registry_of(objects.into_iter().map(Into::into).collect())
}

/// Returns the view after the servers have applied one more action.
pub(crate) fn view_after(view: &View, action: Action) -> View {
    let caller = Caller { groups: vec![SERVERS_GROUP.to_owned()], ..Default::default() };
    let operation = Operation {
        caller: Some(caller),
        leader_term: Some(1),
        action: Some(action),
        ..Default::default()
    };
    let command = Command { format: 1, proposed_at_ms: 1, operations: vec![operation] };
    let mut state = view.to_state();
    let at = Position { term: 1, index: view.applied_index() + 1 };
    let outcomes = apply(&mut state, at, &command).outcomes;
    assert!(!matches!(outcomes[0], Outcome::Rejected(_) | Outcome::Readmit), "{outcomes:?}");
    state.view()
}

/// Returns a view that contains objects of any kinds. They must be in an order in which they can be
/// created.
pub(crate) fn registry_of(objects: Vec<Object>) -> View {
    registry_at_version(1, objects)
}

/// Like [`registry_of`], at the apply version with this number.
pub(crate) fn registry_at_version(format: u32, objects: Vec<Object>) -> View {
    let caller = Caller { groups: vec![SERVERS_GROUP.to_owned()], ..Default::default() };
    let create = |mut object: Object| {
        let metadata = object.metadata_mut().expect("test objects have a body");
        if metadata.uid.is_empty() {
            metadata.uid = Uid::random().to_string();
        }
        let action = Some(Action::Create(Create { object: Some(object) }));
        Operation {
            caller: Some(caller.clone()),
            leader_term: Some(1),
            action,
            ..Default::default()
        }
    };
    let operations: Vec<_> = objects.into_iter().map(create).collect();
    let command = Command { format, proposed_at_ms: 1, operations };
    let mut state = State::default();
    for outcome in apply(&mut state, Position { term: 1, index: 1 }, &command).outcomes {
        assert!(matches!(outcome, Outcome::Written { .. }), "{outcome:?}");
    }
    state.view()
}
