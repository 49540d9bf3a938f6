//! Privileged writes that servers make on a caller's behalf. They carry the caller's name and
//! credential, and apply only while the caller has the required permissions. Pure.

use std::collections::BTreeSet;

use boss_proto::{
    key::Key,
    raft::v1::{Caller, Operation, Txn},
    v1::{Compare, compare::Condition},
};
use boss_raft_state::{
    View,
    rbac::{Attributes, SERVERS_GROUP},
};
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission::authorize;

/// A caller and the conditions under which the servers may write on its behalf.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Delegation<'a> {
    pub(crate) identity: &'a Identity,
    /// The required permissions. The caller must have all of them.
    pub(crate) permissions: &'a [Attributes<'a>],
    /// Objects on which the decision depended. Each must still exist unchanged, or still be absent.
    pub(crate) unchanged: &'a [Key],
}

/// Returns the caller with which the servers act for `identity`. Apply checks that the credential
/// is still valid at the entry's position in the log.
pub(crate) fn delegated_caller(identity: &Identity) -> Caller {
    Caller { groups: vec![SERVERS_GROUP.to_owned()], ..identity.caller() }
}

impl Delegation<'_> {
    /// Builds a transaction that applies `operations` only if the bindings and roles that grant the
    /// permissions, and the `unchanged` objects, are still as in `view`. Fails if the caller lacks
    /// a permission. Call it again for each attempt.
    pub(crate) fn txn(&self, view: &View, operations: Vec<Operation>) -> Result<Txn, Error> {
        let caller = self.identity.caller();
        let mut dependencies: BTreeSet<Key> = self.unchanged.iter().cloned().collect();
        for permission in self.permissions {
            authorize(view, self.identity, permission)?;
            let grant = view.rules().granted_rules_for(&caller, permission).next();
            dependencies.extend(
                grant.into_iter().flat_map(|grant| [grant.binding, grant.role, grant.source]),
            );
        }
        let compare = dependencies.iter().map(|key| compare_unchanged(view, key)).collect();
        Ok(Txn { compare, success: operations, ..Txn::default() })
    }
}

fn compare_unchanged(view: &View, key: &Key) -> Compare {
    let revision = view.get(key).map_or(0, |record| record.revision.0);
    Compare { key: Some(key.to_proto()), condition: Some(Condition::ResourceVersion(revision)) }
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        kind::Kind,
        manifest,
        object::Resource,
        raft::v1::{Command, Create, Delete, operation::Action},
        v1::{Namespace, Object, ObjectMeta, Revocation, RevocationSpec},
    };
    use boss_raft_state::{Outcome, Position, Rejection, apply, credentials::Target};
    use boss_server_access::error::Refusal;
    use boss_server_fixtures::registry_of;

    use super::*;

    const OPERATOR: &str = "apiVersion: boss.dev/v1\nkind: ClusterRole\nmetadata: {name: operator}\n\
                            rules: [{verbs: [update], resources: [controlplanes]}]\n---\n\
                            apiVersion: boss.dev/v1\nkind: ClusterRoleBinding\nmetadata: {name: ann}\n\
                            roleRef: {kind: ClusterRole, name: operator}\nsubjects: [{kind: User, name: ann}]";

    fn view_with_operator() -> View {
        registry_of(manifest::from_yaml(OPERATOR).unwrap())
    }

    fn ann() -> Identity {
        Identity::for_tests("ann")
    }

    fn server_operation(action: Action) -> Operation {
        let caller = Caller { groups: vec![SERVERS_GROUP.to_owned()], ..Caller::default() };
        Operation {
            caller: Some(caller),
            leader_term: Some(1),
            action: Some(action),
            ..Operation::default()
        }
    }

    fn create(object: Object) -> Operation {
        server_operation(Action::Create(Create { object: Some(object) }))
    }

    fn metadata_with_name(name: impl Into<String>) -> Option<ObjectMeta> {
        Some(ObjectMeta { name: name.into(), uid: "u".into(), ..ObjectMeta::default() })
    }

    /// Applies an operation and returns its outcome and the resulting view.
    fn apply_operation(view: &View, operation: Operation) -> (Outcome, View) {
        let mut state = view.to_state();
        let at = Position { term: 1, index: state.applied_index() + 1 };
        let command = Command { format: 1, proposed_at_ms: 1, operations: vec![operation] };
        let outcome = apply(&mut state, at, &command).outcomes.remove(0);
        (outcome, state.view())
    }

    #[test]
    fn a_delegated_write_requires_valid_permissions_and_credential_at_apply() {
        let view = view_with_operator();
        let ann = ann();
        let control_plane = Key::control_plane();
        let delegation = Delegation {
            identity: &ann,
            permissions: &[Attributes::for_object("update", &control_plane)],
            unchanged: &[],
        };
        let create_namespace = || {
            create(
                Namespace { metadata: metadata_with_name("made"), ..Namespace::default() }
                    .into_object(),
            )
        };
        let txn = delegation.txn(&view, vec![create_namespace()]).unwrap();
        let proposed = || {
            let action = Some(Action::Txn(txn.clone()));
            Operation {
                caller: Some(delegated_caller(&ann)),
                leader_term: Some(1),
                action,
                ..Operation::default()
            }
        };
        let (outcome, after) = apply_operation(&view, proposed());
        assert!(matches!(outcome, Outcome::Txn { succeeded: true, .. }), "{outcome:?}");
        assert!(after.get(&Key::cluster(Kind::Namespace, "made")).is_some());

        // The write was proposed before the binding or role was deleted, but is ordered after it.
        for dependency in [
            Key::cluster(Kind::ClusterRoleBinding, "ann"),
            Key::cluster(Kind::ClusterRole, "operator"),
        ] {
            let deletion = Delete { key: Some(dependency.to_proto()), ..Delete::default() };
            let (_, after_deletion) =
                apply_operation(&view, server_operation(Action::Delete(deletion)));
            let (outcome, after) = apply_operation(&after_deletion, proposed());
            assert!(
                matches!(outcome, Outcome::Txn { succeeded: false, .. }),
                "{dependency}: {outcome:?}"
            );
            assert!(after.get(&Key::cluster(Kind::Namespace, "made")).is_none());
            let retried = delegation.txn(&after_deletion, vec![create_namespace()]);
            assert!(
                matches!(retried, Err(Error::Refused(Refusal::Forbidden { .. }))),
                "{dependency}: {retried:?}"
            );
        }
        let spec = RevocationSpec { token_id: "t".into(), ..RevocationSpec::default() };
        let metadata = metadata_with_name(Target::Token("t").revocation_name());
        let revocation = Revocation { metadata, spec: Some(spec), ..Revocation::default() };
        let (_, revoked) = apply_operation(&view, create(revocation.into_object()));
        let (outcome, _) = apply_operation(&revoked, proposed());
        assert!(
            matches!(outcome, Outcome::Rejected(Rejection::InvalidCredential(_))),
            "{outcome:?}"
        );
        let retried = delegation.txn(&revoked, vec![create_namespace()]);
        assert!(matches!(retried, Err(Error::Refused(Refusal::Revoked(_)))), "{retried:?}");
    }

    #[test]
    fn a_delegated_write_fails_if_a_dependency_has_changed() {
        let view = view_with_operator();
        let ann = ann();
        let other = Key::cluster(Kind::Namespace, "other");
        let delegation = Delegation {
            identity: &ann,
            permissions: &[],
            unchanged: std::slice::from_ref(&other),
        };
        let namespace = |name: &str| {
            create(
                Namespace { metadata: metadata_with_name(name), ..Namespace::default() }
                    .into_object(),
            )
        };
        let action = Some(Action::Txn(delegation.txn(&view, vec![namespace("made")]).unwrap()));
        let proposed = Operation {
            caller: Some(delegated_caller(&ann)),
            leader_term: Some(1),
            action,
            ..Operation::default()
        };
        let (outcome, _) = apply_operation(&view, proposed.clone());
        assert!(matches!(outcome, Outcome::Txn { succeeded: true, .. }), "{outcome:?}");
        let (_, changed) = apply_operation(&view, namespace("other"));
        let (outcome, _) = apply_operation(&changed, proposed);
        assert!(matches!(outcome, Outcome::Txn { succeeded: false, .. }), "{outcome:?}");
    }

    #[test]
    fn a_delegated_write_requires_all_listed_permissions() {
        let ann = ann();
        let control_plane = Key::control_plane();
        let permissions = [
            Attributes::for_object("update", &control_plane),
            Attributes::for_collection("escalate", Kind::ClusterRole, ""),
        ];
        let result = Delegation { identity: &ann, permissions: &permissions, unchanged: &[] }
            .txn(&view_with_operator(), Vec::new());
        assert!(matches!(result, Err(Error::Refused(Refusal::Forbidden { .. }))), "{result:?}");
    }
}
