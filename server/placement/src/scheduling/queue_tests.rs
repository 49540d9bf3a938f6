//! Tests the queue with the scheduler's state and the real state machine.

use boss_proto::{
    ids::Revision,
    lifetime, manifest,
    queue::{self, WEIGHT},
    raft::v1::{Caller, Command, Delete, operation::Action},
    snapshots::FORKED_FROM,
    v1::{Expiry, Object, ObjectMeta, QueueRequest},
};
use boss_raft_state::{Position, State, apply, rbac::SERVERS_GROUP};
use boss_server_fixtures::{node, registry_at_version, spec};
use boss_server_scheduler::waiting;
use proptest::prelude::*;

use super::*;

struct Simulation {
    registry: State,
    scheduler: SchedulerState,
    seen: Revision,
    now_ms: u64,
    victims: Vec<String>,
}

fn object(text: &str) -> Object {
    manifest::from_yaml(&format!("{{apiVersion: boss.dev/v1, {text}}}")).unwrap().remove(0)
}

/// The first letter of a pod's name is its namespace.
fn key(name: &str) -> Key {
    Key::new(Kind::Pod, &name[..1], name)
}

impl Simulation {
    /// Creates one node, the namespaces a and b with these annotations, and a quota for a.
    fn new(cpus: usize, [a, b]: [&str; 2], quota: &str) -> Self {
        let objects = vec![
            node(&format!("n1 cpu={cpus}")).object.clone(),
            object(&format!("kind: Namespace, metadata: {{name: a, annotations: {{{a}}}}}")),
            object(&format!("kind: Namespace, metadata: {{name: b, annotations: {{{b}}}}}")),
            object(&format!(
                "kind: ResourceQuota, metadata: {{name: q, namespace: a}}, spec: {{hard: {{{quota}}}}}"
            )),
        ];
        let view = registry_at_version(ApplyVersion::NEWEST.number(), objects);
        let scheduler = SchedulerState::from_view(&view);
        Self {
            registry: view.to_state(),
            scheduler,
            seen: view.revision(),
            now_ms: 1 << 40,
            victims: Vec::new(),
        }
    }

    fn write(&mut self, write: Write) -> Outcome {
        self.now_ms += 1;
        let caller = Caller { groups: vec![SERVERS_GROUP.to_owned()], ..Caller::default() };
        let operations = vec![write.operation(caller, 1)];
        let command = Command {
            format: ApplyVersion::NEWEST.number(),
            proposed_at_ms: self.now_ms,
            operations,
        };
        let position = Position { term: 1, index: self.registry.applied_index() + 1 };
        apply(&mut self.registry, position, &command).outcomes.remove(0)
    }

    fn schedule(&mut self) {
        while self.seen < self.registry.revision() || !self.scheduler.is_idle() {
            let view = &self.registry.view();
            self.scheduler
                .apply_events(&Vec::from_iter(view.history().all_after(self.seen).cloned()));
            self.seen = view.revision();
            let now_ms = self.now_ms;
            let context = PlanContext {
                view,
                now_ms,
                needs_status: |_, _| false,
                can_hibernate: |_, _| true,
            };
            let plan = self.scheduler.plan(&context);
            let victims = plan.preempting.iter().flat_map(|(_, preemption)| &preemption.victims);
            self.victims.extend(victims.map(|victim| victim.key.name.clone()));
            let bound = plan.bound.iter().map(|(pod, to)| Write::bind(binding(&pod.record, to)));
            let decided =
                plan.decided.iter().map(|(pod, how)| requests::decide(&pod.record, how, now_ms));
            for write in bound.chain(decided) {
                let outcome = self.write(write);
                assert!(matches!(outcome, Outcome::Written { .. }), "{outcome:?}");
            }
        }
    }

    fn request_with(&mut self, name: &str, cpus: usize, change: impl FnOnce(&mut Pod)) -> Outcome {
        let Key { namespace, name, .. } = key(name);
        let metadata =
            Some(ObjectMeta { namespace, uid: name.clone(), name, ..Default::default() });
        let mut spec = spec(&format!("cpu={cpus}"));
        spec.queue = Some(QueueRequest::default());
        spec.expiry = Some(Expiry { after_seconds: 60, ..Expiry::default() });
        let mut pod = Pod { metadata, spec: Some(spec), ..Pod::default() };
        change(&mut pod);
        let outcome = self.write(Write::create(pod));
        self.schedule();
        outcome
    }

    fn request(&mut self, names: &str, cpus: usize) {
        for name in names.split(' ') {
            self.request_with(name, cpus, |_| ());
        }
    }

    fn fork(&mut self, name: &str, source: &str) {
        let labels = [(FORKED_FROM.to_owned(), source.to_owned())].into();
        self.request_with(name, 1, |pod| {
            pod.metadata.as_mut().unwrap().labels = labels;
            // Each fork has a shape of its own, as it has with its snapshot.
            pod.spec.as_mut().unwrap().subdomain = name.to_owned();
        });
    }

    /// Requests members of groups of this size. A name without its last digit is the group.
    fn join(&mut self, names: &str, size: usize) {
        for name in names.split(' ') {
            let labels =
                [(queue::GROUP, &name[..name.len() - 1]), (queue::GROUP_SIZE, &size.to_string())];
            let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            self.request_with(name, 1, |pod| pod.metadata.as_mut().unwrap().labels = labels);
        }
    }

    fn finish(&mut self, name: &str) {
        let record = self.registry.get(&key(name)).unwrap().clone();
        let mut pod = self.pod(name);
        pod.status.as_mut().unwrap().phase = PodPhase::Succeeded.to_string();
        self.write(Write::status(&record, pod));
        self.schedule();
    }

    fn pod(&self, name: &str) -> Pod {
        self.registry.get(&key(name)).unwrap().pod().unwrap().clone()
    }

    fn running(&self) -> Vec<String> {
        let pods = self.registry.list(Kind::Pod, None);
        pods.filter(|pod| pod.is_pod_matching(|pod| pod.node.is_some() && !pod.phase.is_terminal()))
            .map(|pod| pod.key.name.clone())
            .collect()
    }
}

/// Returns a cluster that its node limits to these CPUs, and one that a quota does.
fn limited_to(cpus: usize) -> [Simulation; 2] {
    [
        Simulation::new(cpus, [""; 2], ""),
        Simulation::new(99, [""; 2], &format!("requests.cpu: '{cpus}'")),
    ]
}

#[test]
fn pods_are_admitted_in_order_of_arrival_and_their_lifetimes_start_then() {
    for mut cluster in limited_to(1) {
        cluster.request("a3 a2 a1", 1);
        assert_eq!(lifetime::expires_at_ms(&cluster.pod("a2").spec.unwrap()), None);
        cluster.now_ms += 3_600_000;
        cluster.finish("a3");
        assert_eq!(cluster.running(), ["a2"]);
        let spec = cluster.pod("a2").spec.unwrap();
        assert_eq!(
            (lifetime::expires_at_ms(&spec), spec.queue),
            (Some(cluster.now_ms + 60_000), None)
        );
    }
}

#[test]
fn a_pod_waits_for_a_node_whose_heartbeats_are_missing_and_preempts_nothing_meanwhile() {
    let mut cluster = Simulation::new(1, [""; 2], "");
    cluster.request("a1", 1);
    let mut silent = node("n2 cpu=1").node().unwrap().clone();
    silent.metadata.as_mut().unwrap().uid = "n2".to_owned();
    assert!(matches!(cluster.write(Write::create(silent)), Outcome::Written { .. }));
    cluster.scheduler.set_silent_nodes(Arc::new(["n2".to_owned()].into()));
    cluster.request_with("a2", 1, |pod| pod.spec.as_mut().unwrap().priority = Some(1));
    assert_eq!((cluster.running(), cluster.victims.len()), (vec!["a1".to_owned()], 0));
    cluster.scheduler.set_silent_nodes(Arc::default());
    cluster.scheduler.retry_queued();
    cluster.schedule();
    assert_eq!(cluster.running(), ["a1", "a2"]);
}

#[test]
fn apply_refuses_a_binding_beyond_the_quota() {
    let [_, mut cluster] = limited_to(1);
    cluster.request("a1 a2", 1);
    let pod_uid = cluster.pod("a2").metadata.unwrap().uid;
    let bind = Bind {
        pod: Some(key("a2").to_proto()),
        pod_uid,
        node_name: "n1".into(),
        ..Bind::default()
    };
    let outcome = cluster.write(Write::bind(bind));
    assert!(matches!(outcome, Outcome::Rejected(Rejection::QuotaExceeded { .. })), "{outcome:?}");
}

#[test]
fn a_pod_that_can_never_fit_fails_at_once() {
    let [mut node, mut quota] = limited_to(2);
    node.request("a1", 3);
    assert_eq!(node.pod("a1").status.unwrap().start_failure, "Unschedulable");
    let outcome = quota.request_with("a1", 3, |_| ());
    assert!(matches!(outcome, Outcome::Rejected(Rejection::QuotaExceeded { .. })), "{outcome:?}");
}

#[test]
fn small_pods_wait_for_an_earlier_large_one_until_it_runs_or_is_deleted() {
    for is_deleted in [false, true] {
        for mut cluster in limited_to(2) {
            cluster.request("a1 a2", 1);
            cluster.request("a-large", 2);
            cluster.request("a3 a4", 1);
            cluster.finish("a1");
            assert_eq!(cluster.running(), ["a2"]);
            if is_deleted {
                let delete = Delete { key: Some(key("a-large").to_proto()), ..Delete::default() };
                cluster.write(Action::Delete(delete).into());
            }
            cluster.finish("a2");
            assert_eq!(cluster.running().join(" "), if is_deleted { "a3 a4" } else { "a-large" });
        }
    }
}

#[test]
fn a_reservation_spares_a_first_pod_and_pauses_if_nothing_ends() {
    let mut cluster = Simulation::new(3, [""; 2], "");
    cluster.request("a1", 1);
    cluster.request("a-large", 3);
    cluster.request("a2 b1", 1);
    assert_eq!(cluster.running(), ["a1", "b1"]);
    cluster.now_ms += 30_000;
    cluster.scheduler.retry_queued();
    cluster.schedule();
    assert_eq!(cluster.running(), ["a1", "a2", "b1"]);
}

#[test]
fn forks_go_first_and_the_one_that_completes_a_deadlock_fails() {
    for mut cluster in limited_to(2) {
        cluster.request("a1 a2 a3", 1);
        cluster.fork("a1-fork", "a1");
        cluster.fork("a2-fork", "a2");
        assert_eq!(cluster.pod("a2-fork").status.unwrap().reason, queue::DEADLOCK);
        cluster.finish("a2");
        assert_eq!(cluster.running(), ["a1", "a1-fork"]);
    }
}

#[test]
fn groups_whose_members_arrive_in_turns_are_admitted_whole_one_after_the_other() {
    for mut cluster in limited_to(4) {
        cluster.join("ax1 ay1 ax2 ay2", 3);
        assert_eq!(cluster.running(), [""; 0]);
        cluster.join("ax3 ay3", 3);
        cluster.finish("ax1");
        assert_eq!(cluster.running(), ["ax2", "ax3"]);
        cluster.finish("ax2");
        assert_eq!(cluster.running(), ["ax3", "ay1", "ay2", "ay3"]);
    }
}

#[test]
fn a_group_that_can_never_fit_fails_at_once_even_behind_other_pods() {
    for mut cluster in limited_to(2) {
        cluster.request("a1 a2 a3", 1);
        cluster.join("ax1 ax2 ax3", 3);
        for name in ["ax1", "ax2", "ax3"] {
            assert_eq!(cluster.pod(name).status.unwrap().reason, queue::DEADLOCK);
        }
    }
}

#[test]
fn later_pods_leave_a_group_the_places_that_become_free() {
    for mut cluster in limited_to(3) {
        cluster.request("a1 a2 a3", 1);
        cluster.join("ax1 ax2 ax3", 3);
        cluster.request("a4", 1);
        cluster.finish("a1");
        cluster.finish("a2");
        assert_eq!(cluster.running(), ["a3"]);
        cluster.finish("a3");
        assert_eq!(cluster.running(), ["ax1", "ax2", "ax3"]);
    }
}

#[test]
fn a_group_stops_holding_back_nodes_on_which_nothing_ends() {
    let mut cluster = Simulation::new(3, [""; 2], "");
    cluster.request("a1", 1);
    cluster.join("ax1 ax2 ax3", 3);
    cluster.request("a2", 1);
    assert_eq!(cluster.running(), ["a1"]);
    cluster.now_ms += 30_000;
    cluster.scheduler.retry_queued();
    cluster.schedule();
    assert_eq!(cluster.running(), ["a1", "a2"]);
}

#[test]
fn only_borrowed_capacity_of_pods_that_allow_it_is_reclaimed_and_only_up_to_the_guarantee() {
    for (own, other, allowing, expected) in [(1, 2, 4, 2), (3, 2, 4, 1), (4, 2, 4, 0), (1, 3, 1, 1)]
    {
        let [a, b] = [own, other].map(|cpus| format!("{}: cpu={cpus}", queue::GUARANTEED));
        let mut cluster = Simulation::new(4, [&a, &b], "");
        for number in 0..4 {
            cluster.request_with(&format!("a{number}"), 1, |pod| {
                let policy = pod.spec.as_mut().unwrap().hibernation.get_or_insert_default();
                policy.on_preemption = number < allowing;
            });
        }
        cluster.request("b1 b2 b3 b4", 1);
        cluster.scheduler.retry_queued();
        cluster.schedule();
        assert_eq!(cluster.victims.len(), expected, "{own} {other} {allowing}");
    }
}

#[test]
fn a_group_reclaims_borrowed_capacity_only_if_that_makes_room_for_all_its_members() {
    for (guaranteed, allowing, expected) in [(3, 3, 3), (3, 2, 0), (2, 4, 0)] {
        let guarantee = format!("{}: cpu={guaranteed}", queue::GUARANTEED);
        let mut cluster = Simulation::new(4, ["", &guarantee], "");
        for number in 0..4 {
            cluster.request_with(&format!("a{number}"), 1, |pod| {
                let policy = pod.spec.as_mut().unwrap().hibernation.get_or_insert_default();
                policy.on_preemption = number < allowing;
            });
        }
        cluster.join("bx1 bx2 bx3", 3);
        assert_eq!(cluster.victims.len(), expected, "{guaranteed} {allowing}");
    }
}

#[test]
fn a_reclaimed_pod_asks_for_a_new_node_only_if_a_client_waits_for_it() {
    let mut cluster = Simulation::new(1, [""; 2], "");
    cluster.request("a1", 1);
    let record = |cluster: &Simulation| cluster.registry.get(&key("a1")).unwrap().clone();
    cluster.write(requests::reclaim(&record(&cluster)));
    let mut pod = cluster.pod("a1");
    let status = pod.status.as_mut().unwrap();
    (status.sandbox_state, status.observed_generation) = ("Hibernated".into(), 2);
    cluster.write(Write::status(&record(&cluster), pod));
    for (timeout_seconds, expected) in [(0, 0), (60, 1)] {
        let mut pod = cluster.pod("a1");
        pod.spec.as_mut().unwrap().queue.as_mut().unwrap().timeout_seconds = timeout_seconds;
        cluster.write(Write::update(&record(&cluster), pod));
        let lacking = waiting::lacking_nodes(&cluster.registry.view());
        assert_eq!(lacking.len(), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn shares_follow_the_weights_across_leaders_and_every_pod_runs(
        a in 1..4_usize,
        b in 1..4_usize,
        failover in 0..20_usize,
    ) {
        let places = 2 * (a + b);
        let annotations = [a, b].map(|weight| format!("{WEIGHT}: '{weight}'"));
        let mut cluster = Simulation::new(places, [&annotations[0], &annotations[1]], "");
        for team in ["a", "b"] {
            (0..3 * places).for_each(|number| cluster.request(&format!("{team}{number}"), 1));
        }
        for finished in 1..=6 * places {
            if finished == failover {
                cluster.scheduler = SchedulerState::from_view(&cluster.registry.view());
            }
            cluster.finish(&cluster.running()[0]);
            let running = cluster.running();
            prop_assert_eq!(running.len(), places.min(6 * places - finished));
            if finished <= 2 * places {
                let of_b = running.iter().filter(|name| name.starts_with('b')).count();
                prop_assert_eq!(of_b, finished.min(2 * b));
            }
        }
    }
}
