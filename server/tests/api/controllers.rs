//! Tests of the leader's controllers against a real registry, on a single in-process server.

use std::{sync::Arc, time::Duration};

use boss_base::{
    clock::{Clock, SystemClock, testing::ManualClock},
    tasks::Tasks,
};
use boss_proto::{
    ids::{ClusterId, NodeName, ServerId, Uid},
    key::Key,
    kind::Kind,
    object::Resource,
    peer::v1::{HeartbeatBatch, HeartbeatConfirmation, NodeHeartbeat},
    raft::v1::{Caller, Create, Delete, Operation, UpdateStatus, operation::Action},
    v1::{self, Condition, Object, ObjectMeta},
};
use boss_raft::{DialError, Handle, Member, PeerDialer};
use boss_raft_state::{EventKind, Outcome, Record, rbac::SERVERS_GROUP};
use boss_server::controllers;
use boss_server_access::sealing::Sealer;
use boss_server_controller::ManagerDeps;
use boss_server_placement::PlaceOnCreate;
use boss_server_registry::{
    bucket::Storage,
    webhooks::{Webhooks, WebhooksDeps},
    writes::{Peers, Placer},
};
use boss_server_sessions::{self as sessions, Sessions};
use futures_util::{StreamExt, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The limit on terminated pods, above what the other tests leave behind.
const TERMINATED_PODS_MAX: usize = 12;

/// A leader with its controllers, and a simulated second server that relays heartbeats to it.
struct Leader {
    handle: Handle,
    clock: Arc<ManualClock>,
    placer: Placer,
    heartbeats_sender: mpsc::Sender<Result<HeartbeatBatch, Status>>,
    confirmations: BoxStream<'static, Result<HeartbeatConfirmation, Status>>,
    batches_sent: u64,
    tasks: Tasks,
    _data: tempfile::TempDir,
}

impl Leader {
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let tasks = Tasks::new();
        let id = ServerId(1);
        let cluster_id = ClusterId::new("test");
        let dialer = PeerDialer::new(|member: &Member| {
            Err(DialError {
                peer: member.peer.clone(),
                problem: "there is no other server".to_owned(),
            })
        });
        let config = boss_raft::Config::new(id, cluster_id.clone(), data.path().to_owned());
        let handle = boss_raft::start(config, dialer.clone(), Arc::new(SystemClock), tasks.clone())
            .await
            .unwrap();
        let member = Member {
            id,
            name: "one".into(),
            peer: "127.0.0.1:1".into(),
            api: "127.0.0.1:2".into(),
        };
        handle.initialize(vec![member]).await.unwrap();
        handle
            .leadership()
            .wait_for(|leadership| leadership.is_self && leadership.ready)
            .await
            .unwrap();
        let clock = Arc::new(ManualClock::new(SystemClock.unix_millis(), 1));
        let peers = Peers::new(handle.clone(), dialer, Vec::new());
        let sessions = Sessions::new(sessions::SessionsDeps {
            handle: handle.clone(),
            clock: clock.clone(),
            tasks: tasks.clone(),
            peers: peers.clone(),
            cluster_id: cluster_id.clone(),
            server_id: id,
            storage: Storage::new(
                Sealer::load(cluster_id.clone(), None).unwrap(),
                None,
                &cluster_id,
            )
            .unwrap(),
        });
        let place_on_create = PlaceOnCreate::default();
        let placer = place_on_create.placer();
        controllers::start(controllers::ControllerDeps {
            client: None,
            shared: ManagerDeps {
                handle: handle.clone(),
                clock: clock.clone(),
                tasks: tasks.clone(),
                sessions: sessions.clone(),
                sealer: Sealer::load(cluster_id, None).unwrap(),
                peers,
                webhooks: Webhooks::start(WebhooksDeps {
                    raft: handle.clone(),
                    sessions: sessions.clone(),
                    network: boss_base::net::Network::default(),
                    clock: clock.clone(),
                    tasks: tasks.clone(),
                }),
                placer: placer.clone(),
            },
            place_on_create,
            dispatcher: None,
            terminated_pods_max: TERMINATED_PODS_MAX,
            usage_interval: boss_server::config::USAGE_INTERVAL,
            authenticator: None,
            ingress: None,
        });
        let (heartbeats_sender, inbound) = mpsc::channel(1);
        let confirmations = sessions.heartbeats(ServerId(2), ReceiverStream::new(inbound)).unwrap();
        let mut leader = Self {
            handle,
            clock,
            placer,
            heartbeats_sender,
            confirmations,
            batches_sent: 0,
            tasks,
            _data: data,
        };
        leader.wait_until(|leader| leader.get(Kind::Namespace, "", "default").is_some()).await;
        leader
    }

    fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<Arc<Record>> {
        self.handle.view().get(&Key::new(kind, namespace, name)).cloned()
    }

    fn pod(&self, name: &str) -> v1::Pod {
        self.get(Kind::Pod, "default", name)
            .and_then(|record| record.pod().cloned())
            .unwrap_or_default()
    }

    fn ready_status(&self, node: &str) -> String {
        let record = self.get(Kind::Node, "", node).expect("the node is registered");
        let status = record.node().and_then(|node| node.status.clone()).unwrap_or_default();
        status
            .conditions
            .iter()
            .find(|condition| condition.r#type == "Ready")
            .map_or_else(String::new, |ready| ready.status.clone())
    }

    /// Waits until the condition holds, checking it after every change of the registry.
    async fn wait_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let mut applied = self.handle.applied();
        let waiting = async {
            loop {
                applied.mark_unchanged();
                if condition(self) {
                    return;
                }
                applied.changed().await.unwrap();
            }
        };
        tokio::time::timeout(TIMEOUT, waiting).await.expect("timed out waiting for the condition");
    }

    fn operation(&self, action: Action) -> Operation {
        let caller =
            Caller { uid: "test".into(), groups: vec![SERVERS_GROUP.into()], ..Default::default() };
        let term = self.handle.leadership().borrow().term;
        Operation {
            caller: Some(caller),
            leader_term: Some(term),
            action: Some(action),
            ..Default::default()
        }
    }

    async fn write(&self, action: Action) -> Outcome {
        self.handle.propose(vec![self.operation(action)]).await.unwrap().remove(0)
    }

    async fn create(&self, mut object: Object) {
        object.metadata_mut().unwrap().uid = Uid::random().to_string();
        let outcome = self.write(Action::Create(Create { object: Some(object) })).await;
        assert!(matches!(outcome, Outcome::Written { .. }), "{outcome:?}");
    }

    async fn delete(&self, kind: Kind, namespace: &str, name: &str) {
        let key = Some(Key::new(kind, namespace, name).to_proto());
        let outcome = self.write(Action::Delete(Delete { key, ..Default::default() })).await;
        assert!(matches!(outcome, Outcome::Deleted { .. }), "{outcome:?}");
    }

    /// Relays heartbeats of these nodes from the second server, and returns the leader's
    /// confirmation.
    async fn send_heartbeats(&mut self, nodes: &[&str]) -> HeartbeatConfirmation {
        self.batches_sent += 1;
        let beat = |name: &&str| NodeHeartbeat {
            node_name: (*name).into(),
            session_id: 7,
            running_sandboxes: 0,
            memory: None,
        };
        let batch = HeartbeatBatch {
            batch: self.batches_sent,
            heartbeats: nodes.iter().map(beat).collect(),
            ended: Vec::new(),
        };
        self.heartbeats_sender.send(Ok(batch)).await.unwrap();
        self.confirmations.next().await.unwrap().unwrap()
    }

    async fn stop(self) {
        self.tasks.cancel();
        self.handle.shutdown().await;
    }
}

fn node(name: &str, cpu: &str) -> Object {
    let provider = v1::Provider {
        name: "process".into(),
        classes: vec!["process".into()],
        healthy: true,
        artifact_types: vec!["Executable".into()],
        network_modes: vec!["host".into()],
        isolation_levels: vec!["sharedHost".into()],
        ..Default::default()
    };
    let status = v1::NodeStatus {
        allocatable: Some(v1::ResourceList {
            cpu: cpu.into(),
            memory: "8Gi".into(),
            ..Default::default()
        }),
        runtime_capabilities: Some(v1::RuntimeCapabilities { providers: vec![provider] }),
        ..Default::default()
    };
    let metadata = Some(ObjectMeta { name: name.into(), ..Default::default() });
    v1::Node { metadata, status: Some(status), ..Default::default() }.into_object()
}

fn pod(namespace: &str, name: &str, cpu: &str) -> Object {
    let requests = Some(v1::ResourceList { cpu: cpu.into(), ..Default::default() });
    let spec = v1::PodSpec {
        resources: Some(v1::Resources { requests, limits: None }),
        ..Default::default()
    };
    let metadata =
        Some(ObjectMeta { name: name.into(), namespace: namespace.into(), ..Default::default() });
    v1::Pod { metadata, spec: Some(spec), ..Default::default() }.into_object()
}

fn bound_to(pod: &v1::Pod) -> &str {
    pod.spec.as_ref().map_or("", |spec| &spec.node_name)
}

fn phase(pod: &v1::Pod) -> &str {
    pod.status.as_ref().map_or("", |status| &status.phase)
}

#[tokio::test]
async fn a_new_cluster_gets_its_built_in_objects_and_repairs_them() {
    let mut leader = Leader::start().await;
    for (kind, name) in [
        (Kind::Namespace, "boss-system"),
        (Kind::ClusterRole, "admin"),
        (Kind::ClusterRole, "edit"),
        (Kind::ClusterRole, "view"),
        (Kind::ClusterRole, "system:node"),
        (Kind::ClusterRole, "system:server"),
        (Kind::ClusterRoleBinding, "system:admins"),
    ] {
        leader.wait_until(|leader| leader.get(kind, "", name).is_some()).await;
    }
    leader.delete(Kind::ClusterRole, "", "system:node").await;
    leader.wait_until(|leader| leader.get(Kind::ClusterRole, "", "system:node").is_some()).await;
    leader.stop().await;
}

#[tokio::test]
async fn a_node_is_ready_once_it_reports_and_gets_pods() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "4")).await;
    assert_eq!(leader.ready_status("n1"), "");
    let confirmation = leader.send_heartbeats(&["n1"]).await;
    assert_eq!((confirmation.batch, confirmation.lease_ms), (1, 10_000));
    leader.wait_until(|leader| leader.ready_status("n1") == "True").await;
    leader.create(pod("default", "p", "1")).await;
    leader.wait_until(|leader| bound_to(&leader.pod("p")) == "n1").await;
    let bound = leader.pod("p");
    assert_eq!(bound.status.as_ref().map(|status| &*status.provider), Some("process"));
    let event = |leader: &Leader, reason: &str| {
        leader.handle.view().list(Kind::Event, Some("default")).any(|record| {
            v1::Event::from_object(&record.object).is_some_and(|event| {
                event.reason == reason
                    && event.involved_object.as_ref().is_some_and(|object| object.name == "p")
            })
        })
    };
    leader.wait_until(|leader| event(leader, "Scheduled")).await;
    leader.stop().await;
}

#[tokio::test]
async fn a_pod_that_fits_is_created_with_its_node_in_one_entry() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "1")).await;
    leader.send_heartbeats(&["n1"]).await;
    leader.create(pod("default", "first", "1")).await;
    leader.wait_until(|leader| bound_to(&leader.pod("first")) == "n1").await;
    let creation = |leader: &Leader, name: &str| {
        let mut object = pod("default", name, "1");
        object.metadata_mut().unwrap().uid = Uid::random().to_string();
        leader.operation(Action::Create(Create { object: Some(object) }))
    };
    let second = creation(&leader, "second");
    assert!(leader.placer.place(&leader.handle.view(), &second).is_none(), "there is no room");

    leader.delete(Kind::Node, "", "n1").await;
    leader.create(node("n2", "1")).await;
    leader.send_heartbeats(&["n2"]).await;
    let placed = async |leader: &Leader, creation: &Operation| loop {
        // The scheduler learns of the node slightly later than the registry.
        match leader.placer.place(&leader.handle.view(), creation) {
            Some(placed) => return placed,
            None => tokio::task::yield_now().await,
        }
    };
    // Dropping an unconfirmed placement releases its resources.
    drop(tokio::time::timeout(TIMEOUT, placed(&leader, &second)).await.expect("there is room"));
    let third = creation(&leader, "third");
    let placed =
        tokio::time::timeout(TIMEOUT, placed(&leader, &third)).await.expect("there is room again");
    let outcomes = leader.handle.propose(vec![third, placed.binding()]).await.unwrap();
    assert_eq!(bound_to(&leader.pod("third")), "n2", "{outcomes:?}");
    placed.record_outcome(outcomes.get(1));
    leader.stop().await;
}

#[tokio::test]
async fn an_unschedulable_pod_reports_why_and_is_bound_once_it_fits() {
    let mut leader = Leader::start().await;
    leader.create(pod("default", "big", "6")).await;
    let reports = |leader: &Leader, text: &str| {
        let status = leader.pod("big").status.unwrap_or_default();
        status.reason == "Unschedulable" && status.message.contains(text)
    };
    leader.wait_until(|leader| reports(leader, "0/0 nodes fit")).await;
    leader.create(node("small", "2")).await;
    leader.send_heartbeats(&["small"]).await;
    leader.wait_until(|leader| reports(leader, "0/1 nodes fit: 1 lacks 6 cpu (free 2)")).await;
    let pending = leader.pod("big");
    let conditions = pending.status.map(|status| status.conditions).unwrap_or_default();
    assert!(
        conditions
            .iter()
            .any(|condition| condition.r#type == "PodScheduled" && condition.status == "False")
    );
    leader.create(node("large", "8")).await;
    leader.send_heartbeats(&["large"]).await;
    leader.wait_until(|leader| bound_to(&leader.pod("big")) == "large").await;
    let bound = leader.pod("big").status.unwrap_or_default();
    assert_eq!((&*bound.reason, &*bound.message), ("", ""));
    leader.stop().await;
}

#[tokio::test]
async fn freed_resources_go_to_a_pending_pod() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "1")).await;
    leader.send_heartbeats(&["n1"]).await;
    leader.create(pod("default", "first", "1")).await;
    leader.wait_until(|leader| bound_to(&leader.pod("first")) == "n1").await;
    leader.create(pod("default", "second", "1")).await;
    leader
        .wait_until(|leader| {
            phase(&leader.pod("second")) == "Pending"
                && !leader.pod("second").status.unwrap_or_default().message.is_empty()
        })
        .await;
    let mut ended = leader.pod("first");
    ended.status.get_or_insert_default().phase = "Succeeded".into();
    leader.write(Action::UpdateStatus(UpdateStatus { object: Some(ended.into_object()) })).await;
    leader.wait_until(|leader| bound_to(&leader.pod("second")) == "n1").await;
    leader.stop().await;
}

#[tokio::test]
async fn many_pods_are_bound_up_to_the_nodes_capacity() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "20")).await;
    leader.send_heartbeats(&["n1"]).await;
    for number in 0..30 {
        leader.create(pod("default", &format!("p{number}"), "1")).await;
    }
    let count = |leader: &Leader| {
        let view = leader.handle.view();
        let bound = view.pods_on_node(&NodeName::new("n1")).count();
        let unschedulable = view.list(Kind::Pod, None).filter(|record| {
            record
                .pod()
                .and_then(|pod| pod.status.as_ref())
                .is_some_and(|status| status.reason == "Unschedulable")
        });
        (bound, unschedulable.count())
    };
    leader.wait_until(|leader| count(leader) == (20, 10)).await;
    leader.stop().await;
}

#[tokio::test]
async fn a_silent_node_is_lost_with_its_pods_and_comes_back() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "4")).await;
    leader.send_heartbeats(&["n1"]).await;
    leader.create(pod("default", "p", "1")).await;
    leader.wait_until(|leader| bound_to(&leader.pod("p")) == "n1").await;
    // Advance in steps too short to count as a stall. Each heartbeat of an unknown node triggers a
    // liveness check.
    for step in 0..5 {
        leader.clock.advance(Duration::from_secs(3));
        leader.send_heartbeats(&[&format!("stranger-{step}")]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    leader.wait_until(|leader| leader.ready_status("n1") == "Unknown").await;
    leader.wait_until(|leader| phase(&leader.pod("p")) == "Unknown").await;
    assert_eq!(leader.pod("p").status.unwrap_or_default().reason, "StatusUnknown");
    leader.send_heartbeats(&["n1"]).await;
    leader.wait_until(|leader| leader.ready_status("n1") == "True").await;
    leader.stop().await;
}

#[tokio::test]
async fn the_pods_of_a_deleted_node_fail() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "4")).await;
    leader.send_heartbeats(&["n1"]).await;
    leader.create(pod("default", "p", "1")).await;
    leader.create(pod("default", "q", "1")).await;
    leader
        .wait_until(|leader| {
            bound_to(&leader.pod("p")) == "n1" && bound_to(&leader.pod("q")) == "n1"
        })
        .await;
    leader.delete(Kind::Pod, "default", "q").await;
    assert!(leader.get(Kind::Pod, "default", "q").is_some(), "the agent must stop the pod first");
    leader.delete(Kind::Node, "", "n1").await;
    leader.wait_until(|leader| phase(&leader.pod("p")) == "Failed").await;
    leader.wait_until(|leader| leader.get(Kind::Pod, "default", "q").is_none()).await;
    leader.stop().await;
}

#[tokio::test]
async fn preempted_and_evicted_pods_get_the_disruption_target_condition() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "2")).await;
    leader.send_heartbeats(&["n1"]).await;
    let pod_with = |name: &str, priority, tolerations| {
        let mut pod = v1::Pod::try_from_object(pod("default", name, "1")).unwrap();
        let spec = pod.spec.get_or_insert_default();
        (spec.priority, spec.tolerations) = (Some(priority), tolerations);
        pod.into_object()
    };
    let disrupted_by = |leader: &Leader, name: &str| {
        let pod = leader.pod(name);
        pod.metadata?.deletion_timestamp?;
        let mut conditions = pod.status?.conditions.into_iter();
        Some(
            conditions
                .find(|condition| {
                    condition.r#type == "DisruptionTarget" && condition.status == "True"
                })?
                .reason,
        )
    };
    leader.create(pod_with("low", 0, vec![])).await;
    leader.wait_until(|leader| bound_to(&leader.pod("low")) == "n1").await;
    let zero_toleration = v1::Toleration {
        operator: "Exists".into(),
        toleration_seconds: Some(0),
        ..Default::default()
    };
    leader.create(pod_with("brief", 5, vec![zero_toleration])).await;
    leader.wait_until(|leader| bound_to(&leader.pod("brief")) == "n1").await;
    leader.create(pod_with("high", 10, vec![])).await;
    leader.wait_until(|leader| disrupted_by(leader, "low").is_some()).await;
    let mut node = leader.get(Kind::Node, "", "n1").unwrap().node().unwrap().clone();
    let taint =
        v1::Taint { key: "repair".into(), effect: "NoExecute".into(), ..Default::default() };
    node.spec.get_or_insert_default().taints.push(taint);
    // The binding is timestamped by the system clock.
    leader
        .clock
        .advance(Duration::from_millis(SystemClock.unix_millis() - leader.clock.unix_millis()));
    leader.send_heartbeats(&["n1"]).await;
    let object = Some(node.into_object());
    leader.write(Action::Update(boss_proto::raft::v1::Update { object })).await;
    leader.wait_until(|leader| disrupted_by(leader, "brief").is_some()).await;
    let reasons = ["low", "brief"].map(|name| disrupted_by(&leader, name).unwrap());
    assert_eq!(reasons, ["PreemptionByScheduler", "DeletionByTaintManager"]);
    leader.stop().await;
}

#[tokio::test]
async fn deleting_a_job_deletes_its_pods_despite_their_finalizer() {
    let mut leader = Leader::start().await;
    let text = "apiVersion: boss.dev/v1\nkind: Job\nmetadata: {name: once, namespace: default}
spec: {template: {spec: {restartPolicy: Never, containers: [{command: ['true']}]}}}";
    leader.create(boss_proto::manifest::from_yaml(text).unwrap().remove(0)).await;
    let pods = |leader: &Leader| leader.handle.view().list(Kind::Pod, None).count();
    leader.wait_until(|leader| pods(leader) == 1).await;
    leader.delete(Kind::Job, "default", "once").await;
    leader.wait_until(|leader| pods(leader) == 0).await;
    leader.stop().await;
}

#[tokio::test]
async fn the_oldest_terminated_pods_above_the_limit_are_deleted() {
    let mut leader = Leader::start().await;
    let name = |number: usize| format!("p{number}");
    for number in 0..TERMINATED_PODS_MAX + 3 {
        let mut object = pod("default", &name(number), "1");
        leader.create(object.clone()).await;
        if let Some(v1::object::Body::Pod(pod)) = &mut object.body {
            let since = pbjson_types::Timestamp { seconds: 100 - number as i64, nanos: 0 };
            let ready = Condition {
                r#type: "Ready".into(),
                status: "False".into(),
                last_transition_time: Some(since),
                ..Default::default()
            };
            let phase = "Failed".into();
            pod.status =
                Some(v1::PodStatus { phase, conditions: vec![ready], ..Default::default() });
        }
        leader.write(Action::UpdateStatus(UpdateStatus { object: Some(object) })).await;
    }
    let remaining = |leader: &Leader| {
        let exists = |number| leader.get(Kind::Pod, "default", &name(number)).is_some();
        (0..TERMINATED_PODS_MAX + 3).filter(|number| exists(*number)).count()
    };
    leader.wait_until(|leader| remaining(leader) == TERMINATED_PODS_MAX).await;
    assert!(
        leader.get(Kind::Pod, "default", &name(0)).is_some(),
        "the most recently terminated pod is kept"
    );
    leader.stop().await;
}

#[tokio::test]
async fn a_namespace_is_deleted_after_the_last_finalizer_in_it_is_removed() {
    let mut leader = Leader::start().await;
    let team = ObjectMeta { name: "team".into(), ..Default::default() };
    leader.create(v1::Namespace { metadata: Some(team), ..Default::default() }.into_object()).await;
    let mut finalized_map = v1::ConfigMap {
        metadata: Some(ObjectMeta {
            name: "held".into(),
            namespace: "team".into(),
            finalizers: vec!["example.com/cleanup".into()],
            ..Default::default()
        }),
        ..Default::default()
    };
    leader.create(finalized_map.clone().into_object()).await;
    leader.delete(Kind::Namespace, "", "team").await;
    let is_marked = |leader: &Leader| {
        let map = leader.get(Kind::ConfigMap, "team", "held");
        map.is_some_and(|map| map.is_terminating())
    };
    leader.wait_until(is_marked).await;
    let reports_finalizer = |leader: &Leader| {
        let team = leader.get(Kind::Namespace, "", "team").unwrap();
        let status = v1::Namespace::from_object(&team.object).unwrap().status.clone().unwrap();
        let expected = "waits for configmaps/held (finalizer example.com/cleanup)";
        status.conditions.iter().any(|condition| condition.message == expected)
    };
    leader.wait_until(reports_finalizer).await;
    finalized_map.metadata.as_mut().unwrap().finalizers.clear();
    let object = Some(finalized_map.into_object());
    leader.write(Action::Update(boss_proto::raft::v1::Update { object })).await;
    leader.wait_until(|leader| leader.get(Kind::Namespace, "", "team").is_none()).await;
    leader.stop().await;
}

#[tokio::test]
async fn a_namespace_is_deleted_after_its_contents() {
    let mut leader = Leader::start().await;
    let metadata = Some(ObjectMeta { name: "team".into(), ..Default::default() });
    leader.create(v1::Namespace { metadata, ..Default::default() }.into_object()).await;
    leader.create(pod("team", "p", "1")).await;
    let metadata =
        Some(ObjectMeta { name: "robot".into(), namespace: "team".into(), ..Default::default() });
    leader.create(v1::ServiceAccount { metadata, ..Default::default() }.into_object()).await;
    leader.delete(Kind::Namespace, "", "team").await;
    leader.wait_until(|leader| leader.get(Kind::Namespace, "", "team").is_none()).await;
    assert!(leader.get(Kind::Pod, "team", "p").is_none());
    leader.stop().await;
}

#[tokio::test]
async fn an_unchanged_status_is_not_written_again() {
    let mut leader = Leader::start().await;
    leader.create(pod("default", "p", "1")).await;
    leader
        .wait_until(|leader| !leader.pod("p").status.unwrap_or_default().message.is_empty())
        .await;
    let revision = leader.get(Kind::Pod, "default", "p").unwrap().revision;
    // Adding a tainted node updates the pod's status message once. The node's second heartbeat
    // causes no further write.
    let mut tainted = node("n1", "4");
    if let Some(v1::object::Body::Node(node)) = tainted.body.as_mut() {
        let taint =
            v1::Taint { key: "gpu".into(), effect: "NoSchedule".into(), ..Default::default() };
        node.spec.get_or_insert_default().taints.push(taint);
        let ready = Condition {
            r#type: "DiskPressure".into(),
            status: "False".into(),
            ..Default::default()
        };
        node.status.get_or_insert_default().conditions.push(ready);
    }
    leader.create(tainted).await;
    leader.send_heartbeats(&["n1"]).await;
    leader
        .wait_until(|leader| {
            leader.pod("p").status.unwrap_or_default().message
                == "0/1 nodes fit: 1 has taint gpu:NoSchedule"
        })
        .await;
    let updated = leader.get(Kind::Pod, "default", "p").unwrap().revision;
    assert!(updated > revision);
    leader.send_heartbeats(&["n1"]).await;
    leader.create(pod("default", "other", "1")).await;
    leader
        .wait_until(|leader| !leader.pod("other").status.unwrap_or_default().message.is_empty())
        .await;
    assert_eq!(leader.get(Kind::Pod, "default", "p").unwrap().revision, updated);
    leader.stop().await;
}

fn replica_set(name: &str, replicas: u32) -> Object {
    let labels = [("app".to_owned(), name.to_owned())];
    let container =
        v1::Container { command: vec!["sleep".into(), "9".into()], ..Default::default() };
    let template = v1::PodTemplateSpec {
        metadata: Some(ObjectMeta { labels: labels.clone().into(), ..Default::default() }),
        spec: Some(v1::PodSpec {
            sandbox_class: "process".into(),
            containers: vec![container],
            ..Default::default()
        }),
    };
    let selector = v1::LabelSelector { match_labels: labels.into(), ..Default::default() };
    let spec = v1::ReplicaSetSpec {
        replicas: Some(replicas),
        selector: Some(selector),
        template: Some(template),
        min_ready_seconds: 0,
    };
    let metadata =
        Some(ObjectMeta { name: name.into(), namespace: "default".into(), ..Default::default() });
    v1::ReplicaSet { metadata, spec: Some(spec), ..Default::default() }.into_object()
}

#[tokio::test]
async fn a_quota_failure_is_reported_and_the_pods_are_created_later() {
    let mut leader = Leader::start().await;
    let quota = |pods: &str| {
        let hard = [("pods".to_owned(), pods.to_owned())].into();
        let metadata =
            ObjectMeta { name: "few".into(), namespace: "default".into(), ..Default::default() };
        let spec = Some(v1::ResourceQuotaSpec { hard });
        v1::ResourceQuota { metadata: Some(metadata), spec, ..Default::default() }.into_object()
    };
    leader.create(quota("2")).await;
    leader.create(replica_set("web", 3)).await;
    let pods = |leader: &Leader| leader.handle.view().list(Kind::Pod, Some("default")).count();
    let failure = |leader: &Leader| {
        let record = leader.get(Kind::ReplicaSet, "default", "web").unwrap();
        let set = v1::ReplicaSet::from_object(&record.object).unwrap();
        let conditions = set.status.clone().unwrap_or_default().conditions;
        conditions.into_iter().find(|condition| condition.r#type == "ReplicaFailure")
    };
    leader.wait_until(|leader| failure(leader).is_some()).await;
    assert!(failure(&leader).unwrap().message.contains("few"), "{:?}", failure(&leader));
    assert_eq!(pods(&leader), 2);
    leader.delete(Kind::ResourceQuota, "default", "few").await;
    leader.clock.advance(Duration::from_secs(60));
    leader.wait_until(|leader| pods(leader) == 3 && failure(leader).is_none()).await;
    leader.stop().await;
}

#[tokio::test]
async fn more_replicas_than_one_entry_holds_are_created_with_their_nodes() {
    let mut leader = Leader::start().await;
    leader.create(node("n1", "4")).await;
    leader.send_heartbeats(&["n1"]).await;
    // Once this pod is bound, the scheduler knows the node.
    leader.create(pod("default", "first", "1")).await;
    leader.wait_until(|leader| bound_to(&leader.pod("first")) == "n1").await;
    let before = leader.handle.view().revision();
    leader.create(replica_set("many", 600)).await;
    leader
        .wait_until(|leader| {
            leader.handle.view().pods_on_node(&NodeName::from("n1")).count() == 601
        })
        .await;
    let view = leader.handle.view();
    let events: Vec<_> = view.history().of_kind_after(Kind::Pod, before).collect();
    for pair in events.chunks(2) {
        let [created, bound] = pair else { panic!("a creation has no matching binding event") };
        assert_eq!((created.kind, bound.kind), (EventKind::Added, EventKind::Modified));
        assert_eq!((created.key(), created.revision.next()), (bound.key(), bound.revision));
    }
    leader.stop().await;
}
