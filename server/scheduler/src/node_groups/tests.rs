//! Tests the plans for node groups whose machines have four CPUs.

use boss_proto::{
    defaults, manifest,
    node_groups::{LABEL, record_failure},
    object::Resource,
    raft::v1::{Bind, UpdateStatus, operation::Action},
    v1::{NodeGroup, Object, OwnerReference, object::Body},
};
use boss_raft_state::ApplyVersion;
use boss_server_fixtures::{node, pod, registry_at_version, spec, view_after};
use proptest::prelude::*;

use super::*;

struct World {
    groups: Vec<NodeGroup>,
    objects: Vec<Object>,
    planner: Planner,
    now_ms: u64,
    names: std::cell::Cell<u64>,
}

fn parse(text: &str) -> Object {
    let mut object =
        manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}")).unwrap().remove(0);
    defaults::fill(&mut object);
    object
}

impl World {
    /// Creates the groups `g0`, `g1` and so on.
    fn new(specs: &[&str]) -> Self {
        let groups = specs.iter().enumerate().map(|(index, spec)| {
            let text = format!("kind: NodeGroup\nmetadata: {{name: g{index}}}\nspec: {{{spec}}}");
            NodeGroup::try_from_object(parse(&text)).unwrap()
        });
        let objects = vec![parse("kind: Namespace\nmetadata: {name: default}")];
        Self {
            groups: groups.collect(),
            objects,
            planner: Planner::new(0),
            now_ms: 0,
            names: 0.into(),
        }
    }

    /// Adds a node to `g0`, with a replica for each CPU request.
    fn add_node(&mut self, text: &str, cpus: &[u32]) {
        let node = node(&format!("{text} label={LABEL}:g0"));
        self.objects.push(Object::clone(&node.object));
        for cpu in cpus {
            self.add_pod(&format!("cpu={cpu}"), &node.key.name, "ReplicaSet");
        }
    }

    fn add_pod(&mut self, text: &str, node: &str, owner: &str) {
        let phase = if node.is_empty() { "Pending" } else { "Running" };
        let mut pod = Object::clone(
            &pod(&format!("p{}", self.objects.len()), spec(text), node, phase).object,
        );
        let owner = OwnerReference {
            kind: owner.into(),
            name: "o".into(),
            uid: "o".into(),
            controller: true,
            ..Default::default()
        };
        pod.metadata_mut().unwrap().owner_references.push(owner);
        self.objects.push(pod);
    }

    /// Creates the objects, binds the pods while all nodes are Ready, and then writes the statuses.
    fn view(&self) -> View {
        let groups = self.groups.iter().cloned().map(Object::from);
        let mut objects: Vec<Object> = groups.chain(self.objects.clone()).collect();
        let mut bindings: Vec<Bind> = Vec::new();
        let mut statuses = Vec::new();
        for object in &mut objects {
            let key = object.key().unwrap();
            let status = Action::UpdateStatus(UpdateStatus { object: Some(object.clone()) });
            match &mut object.body {
                Some(Body::Pod(pod)) => bindings.push(Bind {
                    pod: Some(key.to_proto()),
                    pod_uid: pod.metadata.as_ref().unwrap().uid.clone(),
                    node_name: std::mem::take(&mut pod.spec.as_mut().unwrap().node_name),
                    ..Bind::default()
                }),
                Some(Body::Node(node)) => {
                    node.status.as_mut().unwrap().conditions[0].status = "True".into();
                    statuses.push(status);
                }
                Some(Body::NodeGroup(group)) if group.status.is_some() => statuses.push(status),
                _ => {}
            }
        }
        bindings.retain(|binding| !binding.node_name.is_empty());
        let created = registry_at_version(ApplyVersion::NEWEST.number(), objects);
        let actions = bindings.into_iter().map(Action::Bind).chain(statuses);
        actions.fold(created, |view, action| view_after(&view, action))
    }

    /// Plans after this time, and returns the phases of each group's members.
    fn after(&mut self, seconds: u64) -> String {
        self.now_ms += seconds * 1_000;
        let view = self.view();
        let random = || self.names.replace(self.names.get() + 1);
        let plan = self.planner.plan(&view, Cluster::from_view(&view), self.now_ms, &random);
        for (record, status) in plan.statuses {
            self.groups[record.key.name[1..].parse::<usize>().unwrap()].status = Some(status);
        }
        let phases = self.groups.iter().flat_map(|group| &group.status).map(|status| {
            status.nodes.iter().map(|node| &*node.phase).collect::<Vec<_>>().join(" ")
        });
        phases.collect::<Vec<_>>().join("|")
    }

    fn status(&mut self) -> &mut NodeGroupStatus {
        self.groups[0].status.get_or_insert_default()
    }
}

#[test]
fn a_new_group_starts_one_node_and_only_for_pods_that_tolerate_it() {
    let mut world = World::new(&["max: 9, taints: [{key: gpu, effect: NoSchedule}]"]);
    world.add_pod("cpu=3", "", "Job");
    assert_eq!(world.after(0), "");
    (0..3).for_each(|_| world.add_pod("cpu=3 tolerate=gpu", "", "Job"));
    assert_eq!(world.after(1), "Requested");
    world.objects.truncate(1);
    assert_eq!(world.after(1), "");
}

#[test]
fn a_group_without_nodes_remembers_what_fits_beside_the_daemon_sets() {
    let mut world = World::new(&["max: 9"]);
    world.add_node("a", &[]);
    world.after(0);
    world.status().nodes.clear();
    world.objects[1] = parse(
        "kind: DaemonSet\nmetadata: {name: d, namespace: default}\n\
         spec: {template: {spec: {resources: {requests: {cpu: '1'}}}}}",
    );
    assert!(could_fit(&world.view(), &spec("cpu=3")) && !could_fit(&world.view(), &spec("cpu=4")));
    for text in ["cpu=2", "cpu=2", "cpu=4", "class=wasm"] {
        world.add_pod(text, "", "Job");
    }
    assert_eq!(world.after(1), "Requested Requested");
}

#[test]
fn another_group_grows_while_one_backs_off() {
    let mut world = World::new(&["max: 9, priority: 1", "max: 9"]);
    world.add_pod("cpu=1", "", "Job");
    assert_eq!(world.after(0), "Requested|");
    world.status().nodes[0].phase = "Joining".into();
    assert_eq!(world.after(599), "Joining|");
    assert_eq!(world.after(1), "Removing|Requested");
}

#[test]
fn spare_capacity_adds_and_keeps_nodes() {
    let mut world = World::new(&["max: 9, spare: {cpu: '6', gpu: '1'}, scaleInDelaySeconds: 0"]);
    world.add_node("a", &[3]);
    assert_eq!(world.after(0), "Ready Requested Requested");
    ["b", "c", "d"].into_iter().for_each(|name| world.add_node(name, &[]));
    assert_eq!(world.after(1), "Ready Unneeded Ready Ready");
}

#[test]
fn a_node_can_go_after_the_delay_unless_it_runs_a_job_or_its_drain_has_failed() {
    let mut world = World::new(&["min: 1, max: 9"]);
    world.add_node("a", &[]);
    world.add_node("b", &[1]);
    world.add_pod("cpu=1", "a", "Job");
    assert_eq!([world.after(0), world.after(599)], ["Ready Ready"; 2]);
    assert_eq!(world.after(1), "Ready Unneeded");
    record_failure(&mut world.status().nodes[1].failure, String::new(), 600_000);
    assert_eq!(world.after(1), "Ready Ready");
}

#[test]
fn a_lost_node_is_removed_only_on_request_and_without_pods() {
    for (spec, expected) in
        [("max: 2", "Lost Lost"), ("max: 2, lostTimeoutSeconds: 9", "Removing Lost")]
    {
        let mut world = World::new(&[spec]);
        world.add_node("a unready", &[]);
        world.add_node("b unready", &[1]);
        assert_eq!([world.after(0), world.after(9_999)], ["Lost Lost", expected]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_plan_is_stable_and_has_room_for_every_pod_within_the_limits(
        loads in prop::collection::vec(0..=4usize, 1..6), pending in 0..30usize, min in 0..4usize,
    ) {
        let mut world = World::new(&[&format!("min: {min}, max: 8, scaleInDelaySeconds: 0")]);
        for (index, load) in loads.iter().enumerate() {
            world.add_node(&format!("n{index}"), &vec![1; *load]);
        }
        (0..pending).for_each(|_| world.add_pod("cpu=1", "", "Job"));
        let phases = world.after(0);
        let needed = (loads.iter().sum::<usize>() + pending).div_ceil(4).clamp(min, 8);
        let desired = world.status().desired as usize;
        prop_assert!((needed..=needed.max(loads.len())).contains(&desired), "{}", phases);
        prop_assert_eq!(world.after(1), phases);
    }
}
