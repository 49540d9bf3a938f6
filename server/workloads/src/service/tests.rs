//! Tests of the Service controller against an in-memory registry that applies its plans.

use boss_proto::v1::{Deployment, Node, Pod, Service};

use crate::testing::TestCluster;

const WEB: &str = "kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: www}, {name: admin, port: 81, targetPort: 9000}]
---
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  template:
    metadata: {labels: {app: web}}
    spec:
      network: {mode: nat}
      containers: [{image: web, ports: [{name: www, containerPort: 8080}]}]
";

/// Marks all pending pods as running, each with its own address.
fn start_pods(world: &mut TestCluster) {
    for (record, index) in world.pods(|phase| phase == "Pending").into_iter().zip(1..) {
        let mut pod: Pod = record.pod().expect("the record is a pod").clone();
        let status = pod.status.get_or_insert_default();
        status.phase = "Running".to_owned();
        status.pod_ip = format!("10.208.0.{index}");
        world.report_status(&record, pod);
    }
    world.settle();
}

fn endpoints_of(world: &TestCluster) -> Vec<(String, Vec<u32>)> {
    let service: Service = world.get("web");
    let endpoints = service.status.unwrap_or_default().endpoints;
    endpoints.into_iter().map(|endpoint| (endpoint.ip, endpoint.ports)).collect()
}

fn ready_reason(world: &TestCluster) -> String {
    let service: Service = world.get("web");
    service.status.unwrap_or_default().conditions.remove(0).reason
}

#[test]
fn endpoints_are_the_ready_pods_that_are_not_terminating() {
    let mut world = TestCluster::with(WEB);
    world.settle();
    assert_eq!((endpoints_of(&world).len(), ready_reason(&world)), (0, "NotReady".to_owned()));
    start_pods(&mut world);
    let ports = vec![8_080, 9_000];
    let mut actual = endpoints_of(&world);
    actual.sort();
    let expected = [("10.208.0.1".to_owned(), ports.clone()), ("10.208.0.2".to_owned(), ports)];
    assert_eq!(actual, expected);
    assert_eq!(ready_reason(&world), "Answers");
    world.edit::<Deployment>("web", |web| {
        web.spec.get_or_insert_default().replicas = Some(1);
    });
    world.settle();
    assert_eq!(
        endpoints_of(&world).len(),
        1,
        "a pod that is being deleted gets no new connections"
    );
}

#[test]
fn a_service_reports_why_it_has_no_endpoints() {
    let mut world = TestCluster::with(&WEB.replace("name: www", "name: other"));
    world.settle();
    start_pods(&mut world);
    assert_eq!(ready_reason(&world), "NoPort");
    world.edit::<Service>("web", |web| {
        let spec = web.spec.get_or_insert_default();
        spec.selector.insert("app".to_owned(), "nobody".to_owned());
    });
    world.settle();
    assert_eq!((endpoints_of(&world).len(), ready_reason(&world)), (0, "NoPods".to_owned()));
}

#[test]
fn publish_not_ready_addresses_lists_unready_pods_with_their_hostnames() {
    let mut world = TestCluster::with(
        "kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, publishNotReadyAddresses: true}
---
kind: Pod
metadata: {name: db-0, labels: {app: db}}
spec: {hostname: db-0, subdomain: db, network: {mode: nat}, containers: [{image: db}]}
",
    );
    let record = world.pods(|phase| phase == "Pending").remove(0);
    let mut pod = record.pod().expect("the record is a pod").clone();
    pod.status.get_or_insert_default().pod_ip = "10.208.0.9".to_owned();
    world.report_status(&record, pod);
    world.settle();
    let service: Service = world.get("db");
    let endpoints = service.status.unwrap_or_default().endpoints;
    assert_eq!((endpoints.len(), &*endpoints[0].hostname, endpoints[0].ready), (1, "db-0", true));
}

#[test]
fn a_service_drops_an_address_once_another_node_has_its_range() {
    let mut world = TestCluster::with(WEB);
    world.settle();
    start_pods(&mut world);
    assert_eq!(endpoints_of(&world).len(), 2);
    world.create("kind: Node\nmetadata: {name: other}\nspec: {podCIDRs: [10.208.0.0/22]}");
    world.settle();
    assert_eq!(
        (endpoints_of(&world).len(), ready_reason(&world)),
        (0, "ForeignAddress".to_owned())
    );
}

#[test]
fn a_service_restores_an_address_once_the_other_node_releases_its_range() {
    let mut world = TestCluster::with(WEB);
    world.create("kind: Node\nmetadata: {name: other}\nspec: {podCIDRs: [10.208.0.0/22]}");
    world.settle();
    start_pods(&mut world);
    assert_eq!(ready_reason(&world), "ForeignAddress");
    world.edit::<Node>("other", |node| {
        node.spec.get_or_insert_default().pod_cidrs = vec!["10.208.4.0/22".to_owned()];
    });
    world.settle();
    assert_eq!(endpoints_of(&world).len(), 2);
}

#[test]
fn a_full_service_reports_truncation_and_changes_only_for_its_own_pods() {
    // Long endpoints, so that few pods fill the list.
    let ports = (1..=32).map(|port| format!("{{name: p{port}, port: {port}, targetPort: 60000}}"));
    let ports = ports.collect::<Vec<_>>().join(", ");
    let mut world = TestCluster::with(&format!(
        "kind: Service\nmetadata: {{name: web}}\nspec: {{selector: {{app: web}}, ports: [{ports}]}}"
    ));
    let name = |number: usize| format!("{}-{number}", "w".repeat(55));
    let start = |world: &mut TestCluster, number: usize| {
        world.create(&format!(
            "kind: Pod\nmetadata: {{name: {}, labels: {{app: web}}}}
spec: {{network: {{mode: nat}}, containers: [{{image: web}}]}}",
            name(number)
        ));
        world.report_yaml(&name(number), "{phase: Running, podIp: 10.208.0.1}");
    };
    let status = |world: &TestCluster| world.get::<Service>("web").status.unwrap();
    (500..900).for_each(|number| start(&mut world, number));
    world.settle();
    let full = status(&world);
    assert!(full.endpoints.len() < 400, "{}", full.endpoints.len());
    assert_eq!(full.conditions[1].r#type, "EndpointsTruncated");

    let revision = world.record::<Service>("web").revision;
    start(&mut world, 100);
    world.delete::<Pod>(&name(899));
    world.settle();
    assert_eq!(world.record::<Service>("web").revision, revision);

    world.delete::<Pod>(&name(500));
    world.settle();
    assert_eq!(status(&world).endpoints[0].pod_name, name(100));
    assert_eq!(status(&world).endpoints[1..], full.endpoints[1..]);

    (501..600).for_each(|number| world.delete::<Pod>(&name(number)));
    world.settle();
    assert_eq!((status(&world).endpoints.len(), status(&world).conditions.len()), (300, 1));
}

#[test]
fn a_detached_fork_is_not_among_the_endpoints() {
    let mut world = TestCluster::with(WEB);
    world.create(
        "kind: Pod
metadata: {name: fork, labels: {app: web, boss.dev/detached: 'true'}}
spec:
  network: {mode: nat}
  containers: [{image: web, ports: [{name: www, containerPort: 8080}]}]",
    );
    world.settle();
    start_pods(&mut world);
    assert_eq!(endpoints_of(&world).len(), 2);
}
