//! The PersistentVolumeClaim controller: maintains the phase, capacity and reclaim policy in each
//! claim's status, and finishes deleting claims whose files are on no node. Pure.

use boss_proto::{
    claims::{PROTECTION_FINALIZER, RETAIN},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::PersistentVolumeClaim,
};
use boss_raft_state::{Event, EventKind, View, feasible::claims::only_copy};
use boss_server_objects::moves::FOR_POD;

use super::{
    plan::{Action, Plan, PlanInput},
    reconciler::Workload,
};

/// How often a deleted claim is checked while a pod uses it. Pods are not watched.
const POLL_INTERVAL_MS: u64 = 2_000;

/// The PersistentVolumeClaim controller.
pub(crate) struct VolumeClaims;

impl Workload for VolumeClaims {
    const NAME: &'static str = "volume-claims";
    const KIND: Kind = Kind::PersistentVolumeClaim;
    const OWNS: &'static [Kind] = &[Kind::Node, Kind::StorageClass];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(claim) = PersistentVolumeClaim::from_object(&input.record.object) else {
            return plan;
        };
        let mut changed = claim.clone();
        let finalizers = &mut changed.metadata.get_or_insert_default().finalizers;
        if input.record.is_terminating()
            && finalizers.iter().any(|finalizer| finalizer == PROTECTION_FINALIZER)
        {
            finalizers.retain(|finalizer| finalizer != PROTECTION_FINALIZER);
            if input.view.is_claim_needed(input.record) {
                plan.requeue_at_ms = Some(input.now_ms + POLL_INTERVAL_MS);
            } else if let Some(retain) = retain_snapshot(input.view, claim) {
                plan.add(retain);
                plan.requeue_at_ms = Some(input.now_ms);
            } else {
                plan.add(Action::Update(input.record.clone(), changed.into_object()));
            }
            return plan;
        }
        input.view.complete_claim_status(&mut changed);
        if let Some(node) = input.record.assigned_node() {
            let node_exists = input.view.get(&Key::cluster(Kind::Node, node.as_str())).is_some();
            let can_delete =
                input.record.is_terminating() && input.record.metadata().finalizers.is_empty();
            if can_delete && !node_exists {
                plan.add(Action::Delete(input.record.clone()));
                return plan;
            }
            let status = changed.status.get_or_insert_default();
            status.phase = if node_exists { "Bound" } else { "Lost" }.to_owned();
            // The request may have grown since the claim was bound.
            status.capacity = claim.spec.as_ref().and_then(|spec| spec.resources.clone()?.requests);
        }
        if changed != *claim {
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let is_node = event.record.kind() == Kind::Node;
        if is_node && event.kind == EventKind::Modified {
            return Some(Vec::new());
        }
        let claims = view.list(Self::KIND, None).filter(|claim| {
            !is_node || claim.assigned_node().is_some_and(|node| node.as_str() == event.key().name)
        });
        Some(claims.map(|claim| claim.key.clone()).collect())
    }
}

/// With the policy Retain, detaches the only copy of the claim from its pod, so that it outlives both.
fn retain_snapshot(view: &View, claim: &PersistentVolumeClaim) -> Option<Action> {
    claim.status.as_ref().filter(|status| status.reclaim_policy == RETAIN)?;
    let (origin, namespace) = (only_copy(claim)?, &claim.metadata.as_ref()?.namespace);
    let record =
        view.get(&Key::new(Kind::StorageSnapshot, &**namespace, &*origin.snapshot_name))?;
    let mut object = record.has_uid(&origin.snapshot_uid).then(|| record.object.clone())?;
    object.metadata_mut()?.annotations.remove(FOR_POD)?;
    Some(Action::Update(record.clone(), object))
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{Node, PersistentVolumeClaim, StorageClass};
    use boss_server_controller::Write;

    use super::super::testing::TestCluster;

    #[test]
    fn retain_applies_whichever_of_class_and_claim_comes_first_and_outlasts_the_class() {
        let default = "annotations: {storageclass.kubernetes.io/is-default-class: 'true'}";
        let annotated = "annotations: {volume.beta.kubernetes.io/storage-class: keep}";
        for (class_metadata, claim_metadata, spec_fields, expected) in [
            ("", "", "storageClassName: keep", "Retain"),
            ("", annotated, "", "Retain"),
            (default, "", "", "Retain"),
            (default, "", "storageClassName: other", ""),
            ("", "", "", ""),
        ] {
            let class = format!(
                "kind: StorageClass\nmetadata: {{name: keep, {class_metadata}}}\nprovisioner: example.com/disk\nreclaimPolicy: Retain"
            );
            let claim = format!(
                "kind: PersistentVolumeClaim\nmetadata: {{name: data, {claim_metadata}}}
spec: {{resources: {{requests: {{storage: 1Gi}}}}, {spec_fields}}}"
            );
            for [first, second] in [[&class, &claim], [&claim, &class]] {
                let mut world = TestCluster::with(first);
                world.create(second);
                world.settle();
                world.delete::<StorageClass>("keep");
                world.settle();
                let status = world.get::<PersistentVolumeClaim>("data").status.unwrap();
                assert_eq!(status.reclaim_policy, expected, "{first}\n{second}");
            }
        }
    }

    #[test]
    fn a_claim_that_was_exported_from_kubernetes_can_be_deleted() {
        let mut world = TestCluster::with(
            "kind: PersistentVolumeClaim
metadata: {name: data, finalizers: [kubernetes.io/pvc-protection]}
spec: {resources: {requests: {storage: 1Gi}}}",
        );
        world.settle();
        world.delete::<PersistentVolumeClaim>("data");
        world.settle();
        assert_eq!(world.all::<PersistentVolumeClaim>().len(), 0);
    }

    #[test]
    fn a_claim_is_lost_while_its_node_is_missing_and_can_be_deleted_without_it() {
        let node = "kind: Node\nmetadata: {name: n1}";
        let claim = "kind: PersistentVolumeClaim\nmetadata: {name: data}
spec: {resources: {requests: {storage: 1Gi}}}";
        let mut world = TestCluster::with(&format!("{node}\n---\n{claim}"));
        let status =
            |world: &TestCluster| world.get::<PersistentVolumeClaim>("data").status.unwrap();
        assert_eq!(status(&world).phase, "Pending");
        let record = world.record::<PersistentVolumeClaim>("data");
        let mut bound = record.claim().unwrap().clone();
        bound.status.get_or_insert_default().node_name = "n1".to_owned();
        world.commit(Write::status(&record, bound)).unwrap();
        world.settle();
        assert_eq!(
            (&*status(&world).phase, status(&world).capacity.unwrap().storage),
            ("Bound", "1Gi".into())
        );

        world.delete::<Node>("n1");
        world.settle();
        assert_eq!(status(&world).phase, "Lost");
        world.create(node);
        world.settle();
        assert_eq!(status(&world).phase, "Bound");

        let record = world.record::<PersistentVolumeClaim>("data");
        world.commit(Write::delete(&record)).unwrap();
        world.settle();
        assert_eq!(
            world.all::<PersistentVolumeClaim>().len(),
            1,
            "the claim waits for its node to remove the files"
        );
        world.delete::<Node>("n1");
        world.settle();
        assert_eq!((world.all::<PersistentVolumeClaim>().len(), world.all::<Node>().len()), (0, 0));
    }
}
