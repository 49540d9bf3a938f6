//! Tests of the StatefulSet controller against an in-memory registry that applies its plans.

use boss_proto::v1::{ControllerRevision, PersistentVolumeClaim, Pod, StatefulSet};

use super::super::testing::TestCluster;

const DB: &str = "kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 3
  serviceName: dbs
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{image: 'db:1', volumeMounts: [{name: data, mountPath: /data}]}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {resources: {requests: {storage: 1Gi}}}";

fn pod_names(world: &TestCluster) -> Vec<String> {
    world.pods(|_| true).iter().map(|record| record.key.name.clone()).collect()
}

fn claim_names(world: &TestCluster) -> Vec<String> {
    let name = |claim: PersistentVolumeClaim| claim.metadata.unwrap().name;
    world.all().into_iter().map(name).collect()
}

/// Returns each pod's name and image. The image identifies the template.
fn images(world: &TestCluster) -> Vec<String> {
    let image = |pod: Pod| {
        format!("{} {}", pod.metadata.unwrap().name, pod.spec.unwrap().containers[0].image)
    };
    world.all().into_iter().map(image).collect()
}

/// Runs the controllers and starts pods until the set is stable.
fn run_until_stable(world: &mut TestCluster) {
    for _ in 0..20 {
        world.settle();
        world.run_pods();
    }
    world.settle();
}

fn set_image(world: &mut TestCluster, image: &str) {
    world.edit::<StatefulSet>("db", |set| {
        let template = set.spec.as_mut().unwrap().template.as_mut().unwrap();
        template.spec.as_mut().unwrap().containers[0].image = image.to_owned();
    });
}

#[test]
fn pods_are_created_in_order_each_with_its_own_name_and_claim() {
    let mut world = TestCluster::with(DB);
    world.settle();
    assert_eq!(
        (pod_names(&world), claim_names(&world)),
        (vec!["db-0".to_owned()], vec!["data-db-0".to_owned()])
    );
    run_until_stable(&mut world);
    assert_eq!(pod_names(&world), ["db-0", "db-1", "db-2"]);
    assert_eq!(claim_names(&world), ["data-db-0", "data-db-1", "data-db-2"]);
    let pod: Pod = world.get("db-2");
    let labels = &pod.metadata.as_ref().unwrap().labels;
    assert_eq!((&*labels[super::POD_NAME], &*labels[super::POD_INDEX]), ("db-2", "2"));
    let spec = pod.spec.unwrap();
    assert_eq!((&*spec.hostname, &*spec.subdomain), ("db-2", "dbs"));
    let claim = spec.volumes[0].persistent_volume_claim.as_ref().unwrap();
    assert_eq!(claim.claim_name, "data-db-2");
    let status = world.get::<StatefulSet>("db").status.unwrap();
    let counts = [status.replicas, status.ready_replicas, status.updated_replicas];
    assert_eq!((counts, status.current_revision), ([3, 3, 3], status.update_revision));
}

#[test]
fn scaling_down_removes_the_highest_ordinals_and_follows_the_retention_policy() {
    let mut world = TestCluster::with(DB);
    run_until_stable(&mut world);
    let scale = |world: &mut TestCluster, replicas| {
        world.edit::<StatefulSet>("db", |set| set.spec.as_mut().unwrap().replicas = Some(replicas));
        run_until_stable(world);
    };
    scale(&mut world, 1);
    assert_eq!((pod_names(&world).len(), claim_names(&world).len()), (1, 3));
    world.edit::<StatefulSet>("db", |set| {
        let retention = &mut set.spec.as_mut().unwrap().persistent_volume_claim_retention_policy;
        retention.as_mut().unwrap().when_scaled = "Delete".to_owned();
    });
    run_until_stable(&mut world);
    assert_eq!(claim_names(&world).len(), 3, "claims that were retained stay retained");
    scale(&mut world, 2);
    scale(&mut world, 1);
    assert_eq!(claim_names(&world), ["data-db-0", "data-db-2"]);
    scale(&mut world, 2);
    assert_eq!(claim_names(&world).len(), 3);
}

#[test]
fn a_later_set_neither_deletes_nor_owns_the_claims_of_pods_that_it_never_had() {
    let mut world = TestCluster::with(DB);
    run_until_stable(&mut world);
    world.delete::<StatefulSet>("db");
    for name in pod_names(&world) {
        world.delete::<Pod>(&name);
    }
    for revision in world.all::<ControllerRevision>() {
        world.delete::<ControllerRevision>(&revision.metadata.unwrap().name);
    }
    let policy = "persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}";
    world.create(&DB.replace("replicas: 3", &format!("replicas: 1\n  {policy}")));
    run_until_stable(&mut world);
    let owners = |claim: PersistentVolumeClaim| claim.metadata.unwrap().owner_references.len();
    assert_eq!(world.all().into_iter().map(owners).collect::<Vec<_>>(), [1, 0, 0]);
}

#[test]
fn a_claim_stays_if_the_set_is_scaled_up_again_while_its_pod_terminates() {
    let policy = "replicas: 3\n  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}";
    let mut world = TestCluster::with(&DB.replace("replicas: 3", policy));
    run_until_stable(&mut world);
    let before = world.get::<PersistentVolumeClaim>("data-db-2").metadata.unwrap();
    let finalizer_names = vec!["example.com/hold".to_owned()];
    world.edit::<Pod>("db-2", |pod| pod.metadata.as_mut().unwrap().finalizers = finalizer_names);
    for replicas in [2, 3] {
        world.edit::<StatefulSet>("db", |set| set.spec.as_mut().unwrap().replicas = Some(replicas));
        world.settle();
    }
    let after = world.get::<PersistentVolumeClaim>("data-db-2").metadata.unwrap();
    assert_eq!((after.uid, after.annotations), (before.uid, before.annotations));
}

#[test]
fn the_deleted_claim_of_an_unscheduled_pod_is_recreated() {
    let mut world = TestCluster::with(DB);
    world.settle();
    world.delete::<PersistentVolumeClaim>("data-db-0");
    world.settle();
    assert_eq!(claim_names(&world), ["data-db-0"]);
}

#[test]
fn a_new_template_begins_with_the_last_pod_and_stops_at_the_partition() {
    let mut world = TestCluster::with(DB);
    run_until_stable(&mut world);
    let partition = |world: &mut TestCluster, partition| {
        world.edit::<StatefulSet>("db", |set| {
            let strategy = set.spec.as_mut().unwrap().update_strategy.as_mut().unwrap();
            strategy.rolling_update.as_mut().unwrap().partition = partition;
        });
    };
    partition(&mut world, 2);
    set_image(&mut world, "db:2");
    run_until_stable(&mut world);
    assert_eq!(images(&world), ["db-0 db:1", "db-1 db:1", "db-2 db:2"]);
    world.delete::<Pod>("db-0");
    run_until_stable(&mut world);
    assert_eq!(images(&world)[0], "db-0 db:1", "the recreated pod keeps its revision");
    partition(&mut world, 0);
    let mut min_running = usize::MAX;
    for _ in 0..10 {
        world.settle();
        min_running = min_running.min(world.pods(|phase| phase == "Running").len());
        world.run_pods();
    }
    assert_eq!(
        (min_running, images(&world)),
        (2, [0, 1, 2].map(|n| format!("db-{n} db:2")).to_vec())
    );
    let revisions: Vec<ControllerRevision> = world.all();
    let mut numbers: Vec<_> = revisions.iter().map(|stored| stored.revision).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2]);
}

#[test]
fn without_a_probe_a_new_pod_must_stay_up_before_the_next_is_replaced() {
    let mut world = TestCluster::with(DB);
    run_until_stable(&mut world);
    set_image(&mut world, "db:2");
    world.settle();
    world.start_pods();
    world.settle();
    assert_eq!(images(&world), ["db-0 db:1", "db-1 db:1", "db-2 db:2"]);
    world.advance(2);
    world.settle();
    assert_eq!(images(&world), ["db-0 db:1", "db-1 db:2", "db-2 db:2"]);
}

#[test]
fn a_broken_template_is_replaced_by_the_next_update() {
    let mut world = TestCluster::with(DB);
    run_until_stable(&mut world);
    set_image(&mut world, "db:broken");
    world.settle();
    assert_eq!(images(&world)[2], "db-2 db:broken");
    set_image(&mut world, "db:1");
    run_until_stable(&mut world);
    assert_eq!(images(&world), [0, 1, 2].map(|n| format!("db-{n} db:1")));
}

#[test]
fn orphaned_pods_are_adopted_by_a_new_set_of_the_same_name() {
    let mut world = TestCluster::with(DB);
    run_until_stable(&mut world);
    for name in ["db-0", "db-1", "db-2"] {
        world.edit::<Pod>(name, |pod| pod.metadata.as_mut().unwrap().owner_references.clear());
    }
    for revision in world.all::<ControllerRevision>() {
        let name = revision.metadata.unwrap().name;
        world.edit::<ControllerRevision>(&name, |revision| {
            revision.metadata.as_mut().unwrap().owner_references.clear();
        });
    }
    let uids = |world: &TestCluster| -> Vec<String> {
        world.all::<Pod>().into_iter().map(|pod| pod.metadata.unwrap().uid).collect()
    };
    let before = uids(&world);
    world.delete::<StatefulSet>("db");
    world.create(DB);
    run_until_stable(&mut world);
    assert_eq!(uids(&world), before);
}

#[test]
fn the_set_owns_its_claims_only_if_when_deleted_is_delete() {
    let policy = "replicas: 3\n  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}";
    let mut world = TestCluster::with(&DB.replace("replicas: 3", policy));
    run_until_stable(&mut world);
    let set = world.record::<StatefulSet>("db").metadata().uid.clone();
    let owners = |world: &TestCluster| -> Vec<String> {
        let owners = |claim: PersistentVolumeClaim| claim.metadata.unwrap().owner_references;
        world.all().into_iter().flat_map(owners).map(|owner| owner.uid).collect()
    };
    assert_eq!(owners(&world), [&*set; 3]);
    world.edit::<StatefulSet>("db", |set| {
        let retention = &mut set.spec.as_mut().unwrap().persistent_volume_claim_retention_policy;
        retention.as_mut().unwrap().when_deleted = "Retain".to_owned();
    });
    run_until_stable(&mut world);
    assert_eq!(owners(&world), [""; 0]);
}
