//! Tests of autoscalers in a registry, with scripted usage and time.

use boss_base::clock::Clock;
use boss_proto::{
    ids::NodeName,
    v1::{
        ContainerUsage, Deployment, HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec,
        HorizontalPodAutoscalerStatus, PodUsage, Usage,
    },
};
use boss_server_controller::Write;
use boss_server_test_cluster::node;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use serde_json::json;

use super::{
    super::testing::TestCluster,
    behavior::{History, Proposal},
    evaluation::{Evaluation, Input},
    usage::Samples,
};

const CPU_50: &str =
    "{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}";
const NO_STABILIZATION: &str = "behavior: {scaleDown: {stabilizationWindowSeconds: 0}}";

/// A deployment whose pods request 100m each, and its autoscaler.
struct Fixture {
    world: TestCluster,
    history: History,
}

impl Fixture {
    fn new(replicas: u32, spec: &str) -> Self {
        let world = TestCluster::with(&format!(
            "{}\n---\nkind: Deployment\nmetadata: {{name: web}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec: {{containers: [{{name: main, command: [serve], resources: {{requests: {{cpu: 100m}}}}}}]}}
---\nkind: HorizontalPodAutoscaler\nmetadata: {{name: web}}
spec: {{scaleTargetRef: {{@Deployment, name: web}}, maxReplicas: 20, {spec}}}",
            node("n1", "")
        ));
        let mut new = Self { world, history: History::default() };
        new.start_pods();
        new
    }

    fn start_pods(&mut self) {
        self.world.settle();
        for pod in self.world.pods(|phase| phase == "Pending") {
            self.world.bind(&pod.key.name, "n1").unwrap();
            let status = "{phase: Running, startTime: '1970-01-01T00:00:01Z'}";
            self.world.report_yaml(&pod.key.name, status);
        }
    }

    /// Evaluates the autoscaler with these CPU usages for the first pods, each of which uses 100
    /// MiB. Returns the replica count.
    fn sync(&mut self, cpu_millis: &[u32]) -> u32 {
        let now_ms = self.world.clock.unix_millis();
        let running = self.world.pods(|phase| phase == "Running");
        let running = running.iter().filter(|pod| !pod.is_terminating());
        let pods = running.zip(cpu_millis).map(|(pod, cpu_millis)| {
            let usage = Some(Usage {
                cpu_millis: *cpu_millis,
                memory_bytes: 100 << 20,
                ..Usage::default()
            });
            PodUsage {
                namespace: "default".to_owned(),
                name: pod.key.name.clone(),
                usage,
                containers: vec![ContainerUsage {
                    name: "main".to_owned(),
                    usage,
                    cpu_total_micros: 0,
                }],
                ..PodUsage::default()
            }
        });
        let mut samples = Samples::default();
        samples.insert(NodeName::new("n1"), pods.collect(), now_ms);
        let record = self.world.record::<HorizontalPodAutoscaler>("web");
        let input = Input { view: &self.world.view(), record: &record, samples: &samples, now_ms };
        let mut evaluation = Evaluation::run(input, &mut self.history).unwrap();
        if let Some(rescale) = &evaluation.rescale {
            let write = self.world.admission.scale(input.view, &rescale.target, rescale.replicas);
            self.world.commit(write.unwrap()).unwrap();
        }
        evaluation.finish_rescale(None, &mut self.history);
        if let Some(scaler) = evaluation.into_updated() {
            self.world.commit(Write::status(&record, scaler)).unwrap();
        }
        self.world.get::<Deployment>("web").spec.unwrap().replicas.unwrap()
    }

    fn status(&self) -> HorizontalPodAutoscalerStatus {
        self.world.get::<HorizontalPodAutoscaler>("web").status.unwrap()
    }

    fn reasons(&self) -> Vec<String> {
        self.status().conditions.into_iter().map(|condition| condition.reason).collect()
    }
}

#[test]
fn replicas_follow_the_usage_and_pods_without_a_sample_dampen_the_change() {
    for (usage, expected) in [
        (&[100, 100, 100, 100][..], 8),
        (&[54, 54, 54, 54], 4),
        (&[56, 56, 56, 56], 5),
        (&[10, 10, 10, 10], 1),
        // Pods without metrics count as idle when scaling up, and as using their full request when
        // scaling down.
        (&[100, 100, 100], 6),
        (&[90, 90], 4),
        (&[0, 0, 0], 2),
        (&[10, 10], 4),
        (&[], 4),
    ] {
        let mut fixture = Fixture::new(4, &format!("metrics: [{CPU_50}], {NO_STABILIZATION}"));
        assert_eq!(fixture.sync(usage), expected, "{usage:?}");
    }
}

#[test]
fn the_usage_of_a_fork_does_not_count() {
    let mut fixture = Fixture::new(2, &format!("metrics: [{CPU_50}], {NO_STABILIZATION}"));
    fixture.world.create(
        "kind: Pod
metadata: {name: x-fork, labels: {app: web, boss.dev/detached: 'true'}}
spec: {containers: [{name: main, command: [serve], resources: {requests: {cpu: 100m}}}]}",
    );
    fixture.start_pods();
    assert_eq!(fixture.sync(&[50, 50, 1_000]), 2);
}

#[test]
fn pending_pods_prevent_another_scale_up() {
    let mut fixture = Fixture::new(2, &format!("metrics: [{CPU_50}]"));
    assert_eq!(fixture.sync(&[100, 100]), 4);
    assert_eq!(fixture.reasons(), ["SucceededRescale", "ValidMetricFound", "DesiredWithinRange"]);
    let current = json!({"averageValue": "100m", "averageUtilization": 100});
    assert_eq!(json!(fixture.status().current_metrics)[0]["resource"]["current"], current);
    fixture.world.settle();
    assert_eq!(fixture.sync(&[100, 100]), 4);
}

#[test]
fn the_highest_metric_wins_and_one_without_a_source_prevents_scaling_down() {
    let memory = "{type: ContainerResource, containerResource: {name: memory, container: main, \
                  target: {type: AverageValue, averageValue: 50Mi}}}";
    assert_eq!(Fixture::new(2, &format!("metrics: [{CPU_50}, {memory}]")).sync(&[1, 1]), 4);

    let queue =
        "{type: External, external: {metric: {name: queue}, target: {type: Value, value: '5'}}}";
    let mut fixture = Fixture::new(2, &format!("metrics: [{queue}, {CPU_50}], {NO_STABILIZATION}"));
    assert_eq!(fixture.sync(&[1, 1]), 2);
    assert_eq!(fixture.reasons(), ["SucceededGetScale", "FailedGetExternalMetric"]);
    assert_eq!(fixture.sync(&[100, 100]), 4);
}

#[test]
fn a_utilization_needs_requests() {
    let mut fixture = Fixture::new(2, &format!("metrics: [{}]", CPU_50.replace("cpu", "memory")));
    assert_eq!(fixture.sync(&[1, 1]), 2);
    assert!(fixture.status().conditions[1].message.starts_with("missing request for memory"));
}

#[test]
fn a_new_leader_waits_a_whole_window_before_it_scales_down() {
    let mut fixture = Fixture::new(4, "");
    assert_eq!(fixture.sync(&[0; 4]), 4);
    fixture.world.advance(299);
    fixture.history = History::default();
    assert_eq!(fixture.sync(&[0; 4]), 4);
    fixture.world.advance(299);
    assert_eq!(fixture.sync(&[0; 4]), 4);
    assert_eq!(fixture.reasons()[0], "ScaleDownStabilized");
    fixture.world.advance(1);
    assert_eq!(fixture.sync(&[0; 4]), 1);
}

#[test]
fn a_scaling_policy_applies_across_a_leader_change() {
    let behavior = "behavior: {scaleDown: {stabilizationWindowSeconds: 0, \
                  policies: [{type: Pods, value: 1, periodSeconds: 60}]}}";
    let mut fixture = Fixture::new(4, behavior);
    assert_eq!(fixture.sync(&[0; 4]), 3);
    fixture.history = History::default();
    fixture.world.advance(59);
    assert_eq!(fixture.sync(&[0; 4]), 3);
    assert_eq!(fixture.reasons()[2], "ScaleDownLimit");
    fixture.world.advance(1);
    assert_eq!(fixture.sync(&[0; 4]), 2);
}

#[test]
fn a_target_is_brought_into_range_unless_it_has_no_replicas_or_the_autoscaler_is_not_active() {
    assert_eq!(Fixture::new(1, "minReplicas: 3").sync(&[]), 3);
    assert_eq!(Fixture::new(0, "minReplicas: 3").sync(&[]), 0);
    let mut fixture = Fixture::new(1, "minReplicas: 3");
    fixture.world.edit("web", |scaler: &mut HorizontalPodAutoscaler| {
        scaler.spec.as_mut().unwrap().active = false;
    });
    assert_eq!((fixture.sync(&[]), fixture.reasons()), (1, vec!["NotActivated".to_owned()]));
}

#[test]
fn two_autoscalers_of_one_target_do_not_scale_it() {
    let mut fixture = Fixture::new(1, "minReplicas: 3");
    fixture.world.create(
        "kind: HorizontalPodAutoscaler\nmetadata: {name: other}
spec: {scaleTargetRef: {@Deployment, name: web}, maxReplicas: 2}",
    );
    assert_eq!((fixture.sync(&[]), fixture.reasons()), (1, vec!["AmbiguousSelector".to_owned()]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn replicas_stay_in_range_move_towards_the_metrics_and_keep_to_the_policy(
        proposals in vec(0..40_u32, 1..40),
        step in 1..5_u32,
        window in 0..90_u32,
    ) {
        let rules = json!({"stabilizationWindowSeconds": window,
            "policies": [{"type": "Pods", "value": step, "periodSeconds": 60}]});
        let spec = json!({"minReplicas": 2, "maxReplicas": 30,
            "behavior": {"scaleUp": rules, "scaleDown": rules}});
        let spec: HorizontalPodAutoscalerSpec = serde_json::from_value(spec).unwrap();
        let (mut history, mut sizes) = (History::default(), vec![10]);
        history.start(10, None, 0);
        for (round, desired) in proposals.into_iter().enumerate() {
            let current = sizes[round];
            let now_ms = round as u64 * 15_000;
            let replicas = history.normalize(&spec, Proposal { current, desired, now_ms }).replicas;
            history.record_change(current, replicas, now_ms);
            prop_assert!((2..=30).contains(&replicas));
            prop_assert!((current.min(desired)..=current.max(desired)).contains(&replicas));
            let is_unchanged = replicas == current;
            prop_assert!(is_unchanged || replicas.abs_diff(sizes[round.saturating_sub(3)]) <= step
                || (replicas > current) != (replicas > sizes[round.saturating_sub(3)]));
            sizes.push(replicas);
        }
    }
}
