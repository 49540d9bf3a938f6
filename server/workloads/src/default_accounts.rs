//! Creates the service account `default` of a namespace when a pod needs it. Pure.

use boss_proto::{
    key::Key,
    kind::Kind,
    references::DEFAULT_SERVICE_ACCOUNT,
    v1::{ObjectMeta, ServiceAccount},
};
use boss_raft_state::{ApplyVersion, Event, Record, View};

use super::{
    plan::{Plan, PlanInput},
    reconciler::Workload,
};

/// Creates the `default` service accounts.
pub(crate) struct DefaultAccounts;

impl Workload for DefaultAccounts {
    const NAME: &'static str = "default-accounts";
    const KIND: Kind = Kind::Namespace;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::ServiceAccount];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let namespace = &*input.record.key.name;
        if is_missing(input.view, namespace)
            && !input.record.is_terminating()
            && input.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS
            && input.view.list(Kind::Pod, Some(namespace)).any(|pod| uses_default(pod))
        {
            let metadata = ObjectMeta {
                name: DEFAULT_SERVICE_ACCOUNT.to_owned(),
                namespace: namespace.to_owned(),
                ..ObjectMeta::default()
            };
            plan.create(ServiceAccount { metadata: Some(metadata), ..ServiceAccount::default() });
        }
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let Key { kind, namespace, name } = &event.record.key;
        let involves_default = if *kind == Kind::Pod {
            uses_default(&event.record)
        } else {
            name == DEFAULT_SERVICE_ACCOUNT
        };
        let is_affected = involves_default && is_missing(view, namespace);
        Some(is_affected.then(|| Key::cluster(Kind::Namespace, &**namespace)).into_iter().collect())
    }
}

fn is_missing(view: &View, namespace: &str) -> bool {
    view.get(&Key::new(Kind::ServiceAccount, namespace, DEFAULT_SERVICE_ACCOUNT)).is_none()
}

fn uses_default(pod: &Record) -> bool {
    pod.is_pod_matching(|pod| pod.uses_default_account)
}

#[cfg(test)]
mod tests {
    use super::{super::testing::TestCluster, *};

    #[test]
    fn the_account_is_created_for_the_first_pod_that_names_it_and_recreated_if_deleted() {
        let mut world =
            TestCluster::with("kind: Pod\nmetadata: {name: a}\nspec: {containers: [{image: web}]}");
        world.settle();
        assert!(world.all::<ServiceAccount>().is_empty());
        world.create("kind: Pod\nmetadata: {name: b}\nspec: {serviceAccountName: default, containers: [{image: web}]}");
        for _ in 0..2 {
            world.settle();
            assert_eq!(world.all::<ServiceAccount>().len(), 1);
            world.delete::<ServiceAccount>("default");
        }
    }
}
