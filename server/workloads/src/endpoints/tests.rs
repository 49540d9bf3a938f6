//! Tests of the controller of Endpoints and EndpointSlices.

use boss_proto::v1::{EndpointSlice, Endpoints, Pod, Service};

use crate::testing::TestCluster;

fn service_with_pods(count: usize) -> TestCluster {
    let mut world = TestCluster::with(
        "kind: Service\nmetadata: {name: web}\nspec: {selector: {app: web}, ports: [{port: 80, targetPort: www}]}",
    );
    for index in 0..count {
        world.create(&format!(
            "kind: Pod\nmetadata: {{name: p{index}, labels: {{app: web}}}}
spec: {{network: {{mode: nat}}, containers: [{{image: web, ports: [{{name: www, containerPort: 8080}}]}}]}}"
        ));
        let phase = if index == 0 { "Pending" } else { "Running" };
        world.report_yaml(
            &format!("p{index}"),
            &format!("{{phase: {phase}, podIp: 10.208.0.{}}}", index + 1),
        );
    }
    world.settle();
    world
}

#[test]
fn pods_are_listed_with_their_readiness_and_target_port() {
    let world = service_with_pods(2);
    let subset = world.get::<Endpoints>("web").subsets.remove(0);
    assert_eq!(
        (&*subset.not_ready_addresses[0].ip, &*subset.addresses[0].ip),
        ("10.208.0.1", "10.208.0.2")
    );
    let slice = world.all::<EndpointSlice>().remove(0);
    let ready: Vec<_> =
        slice.endpoints.iter().map(|endpoint| endpoint.conditions.unwrap().ready()).collect();
    assert_eq!((ready, slice.ports[0].port), (vec![false, true], 8080));
}

#[test]
fn a_deleted_pod_changes_only_one_slice() {
    let mut world = service_with_pods(210);
    let before = world.all::<EndpointSlice>();
    assert_eq!(before.iter().map(|slice| slice.endpoints.len()).sum::<usize>(), 210);
    world.delete::<Pod>("p7");
    world.settle();
    let after = world.all::<EndpointSlice>();
    assert_eq!((after.len(), after.iter().filter(|slice| !before.contains(slice)).count()), (4, 1));
}

#[test]
fn the_objects_are_restored_until_the_selector_is_removed() {
    let mut world = service_with_pods(0);
    world.delete::<Endpoints>("web");
    world.settle();
    assert_eq!((world.all::<Endpoints>().len(), world.all::<EndpointSlice>().len()), (1, 1));
    world.edit::<Service>("web", |web| web.spec.get_or_insert_default().selector.clear());
    world.settle();
    assert_eq!((world.all::<Endpoints>().len(), world.all::<EndpointSlice>().len()), (0, 0));
}
