//! Tests of victim selection on small clusters.

use boss_server_fixtures::{pod, spec};

use super::{
    super::{
        place,
        tests::{cluster, labelled},
    },
    *,
};

/// Checks the victims for a pod of priority 10. Existing pods are written as
/// `NAME:PRIORITY:SPEC@NODE`, and `none` means that no preemption is possible.
#[track_caller]
fn check(nodes: &str, existing: &str, requested: &str, expected: &str) {
    check_with(&[], nodes, existing, requested, expected);
}

#[track_caller]
fn check_with(
    budgets: &[Arc<Record>],
    nodes: &str,
    existing: &str,
    requested: &str,
    expected: &str,
) {
    let mut cluster = cluster(nodes);
    for text in existing.split('|') {
        let (pod_text, node) = text.trim().rsplit_once('@').unwrap();
        let (name, rest) = pod_text.split_once(':').unwrap();
        let (priority, words) = rest.split_once(':').unwrap();
        let spec = PodSpec { priority: priority.parse().ok(), ..spec(words) };
        cluster.set_pod(labelled(&pod(name, spec, node, "Running"), &[("app", name)]));
    }
    let new = pod("new", PodSpec { priority: Some(10), ..spec(requested) }, "", "");
    let no_fit = place(&mut cluster, &new).unwrap_err();
    let actual =
        preempt(&mut cluster, &new, &no_fit, budgets).map_or("none".to_owned(), |preemption| {
            let names: Vec<_> = preemption.victims.iter().map(|victim| &*victim.key.name).collect();
            format!("{} on {}", names.join(" "), preemption.node)
        });
    assert_eq!(actual, expected, "{requested} on {existing}");
    assert_eq!(place(&mut cluster, &new).unwrap_err(), no_fit, "the model is unchanged");
}

#[test]
fn the_node_with_the_least_important_victims_is_chosen_and_then_that_with_the_fewest() {
    let two_nodes = "n1 cpu=2 | n2 cpu=2";
    check(two_nodes, "a:0:cpu=1@n1 | b:0:cpu=1@n1 | c:5:cpu=2@n2", "cpu=2", "a b on n1");
    check(two_nodes, "a:5:cpu=1@n1 | b:-9:cpu=1@n1 | c:5:cpu=2@n2", "cpu=2", "c on n2");
    check(
        two_nodes,
        "a:5:cpu=1@n1 | b:4:cpu=1@n1 | c:5:cpu=1@n2 | d:0:cpu=1@n2",
        "cpu=2",
        "c d on n2",
    );
    check("n1 cpu=2 | n2 cpu=2", "a:1:cpu=2@n1 | b:0:cpu=2@n2", "cpu=2", "b on n2");
    check("n1 cpu=3", "a:0:cpu=1@n1 | b:5:cpu=1@n1 | c:0:cpu=1@n1", "cpu=1", "c on n1");
    // One large pod is preempted rather than two small pods.
    check("n1 cpu=4", "a:0:cpu=1@n1 | b:0:cpu=1@n1 | c:0:cpu=2@n1", "cpu=2", "c on n1");
}

#[test]
fn no_preemption_of_equal_priority_or_when_it_would_not_help() {
    check("n1 cpu=2", "a:10:cpu=2@n1", "cpu=2", "none");
    check("n1 cpu=2", "a:0:cpu=2@n1", "cpu=4", "none");
    check("n1 cpu=2", "a:0:cpu=2@n1", "cpu=2 zone=a", "none");
    check("n1 cpu=2", "a:0:cpu=1@n1 | b:10:cpu=1@n1", "cpu=2", "none");
}

#[test]
fn anti_affinity_preempts_only_the_conflicting_pod() {
    check("n1", "a:0:cpu=1@n1 | b:0:cpu=1@n1", "cpu=1 apart=app:b", "b on n1");
    check("n1", "a:0:cpu=1@n1 | b:10:cpu=1@n1", "cpu=1 apart=app:b", "none");
}

#[test]
fn a_pod_with_preemption_policy_never_preempts_nothing() {
    let mut cluster = cluster("n1 cpu=1");
    cluster.set_pod(pod("a", spec("cpu=1"), "n1", "Running"));
    let non_preempting =
        PodSpec { priority: Some(10), preemption_policy: "Never".into(), ..spec("cpu=1") };
    let new = pod("new", non_preempting, "", "");
    let no_fit = place(&mut cluster, &new).unwrap_err();
    assert_eq!(preempt(&mut cluster, &new, &no_fit, &[]), None);
}

#[test]
fn a_disruption_budget_is_violated_only_when_there_is_no_other_way() {
    let budget = |namespace: &str, allowed: u32| {
        let text = format!(
            "{{apiVersion: boss.dev/v1, kind: PodDisruptionBudget, metadata: {{name: a, namespace: {namespace}}},
  spec: {{selector: {{matchLabels: {{app: a}}}}}}, status: {{disruptionsAllowed: {allowed}}}}}"
        );
        let object = boss_proto::manifest::from_yaml(&text).unwrap().remove(0);
        [Arc::new(Record::new(object).unwrap())]
    };
    let two_nodes = "n1 cpu=2 | n2 cpu=2";
    let existing = "a:0:cpu=2@n1 | b:5:cpu=2@n2";
    let exhausted = budget("default", 0);
    check_with(&exhausted, two_nodes, existing, "cpu=2", "b on n2");
    check_with(&budget("default", 1), two_nodes, existing, "cpu=2", "a on n1");
    check_with(&budget("other", 0), two_nodes, existing, "cpu=2", "a on n1");
    check_with(&exhausted, "n1 cpu=2", "a:0:cpu=1@n1 | b:5:cpu=1@n1", "cpu=1", "b on n1");
    check_with(&exhausted, "n1 cpu=2", "a:0:cpu=2@n1", "cpu=2", "a on n1");
}
