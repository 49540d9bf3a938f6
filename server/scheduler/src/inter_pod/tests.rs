//! Tests of inter-pod affinity, anti-affinity and topology spread on small clusters.

use boss_server_fixtures::{pod, spec};
use proptest::prelude::*;

use super::{
    super::{
        place,
        tests::{cluster, labelled},
    },
    *,
};

const NODES: &str = "a1 label=zone:a | a2 label=zone:a | b1 label=zone:b | b2 label=zone:b | c1";

/// Checks the node, or the failure message, of a pod labelled `app=web`. Existing pods are written
/// as `APP@NODE`.
#[track_caller]
fn check(existing: &str, requested: &str, expected: &str) {
    let mut cluster = cluster(NODES);
    for (index, text) in existing.split_whitespace().enumerate() {
        let (app, node) = text.split_once('@').unwrap();
        let (app, words) = app.split_once('/').unwrap_or((app, ""));
        let pod = pod(&format!("p{index}"), spec(words), node, "Running");
        cluster.set_pod(labelled(&pod, &[("app", app)]));
    }
    let new = labelled(&pod("new", spec(requested), "", ""), &[("app", "web")]);
    let actual = match place(&mut cluster, &new) {
        Ok(placement) => placement.node.to_string(),
        Err(no_fit) => no_fit.message(),
    };
    assert_eq!(actual, expected, "{requested} beside {existing}");
}

#[test]
fn affinity_places_a_pod_in_the_domain_of_matching_pods() {
    check("db@b2", "near=app:db", "b2");
    check("db@b2", "near=app:db@zone", "b1");
    check(
        "",
        "near=app:db",
        "0/5 nodes fit: 5 have no pod with app=db in their kubernetes.io/hostname",
    );
    // The first pod of a self-selecting group may go to any node that has the topology label.
    check("", "near=app:web@zone", "a1");
    check("web@b1", "near=app:web@zone", "b2");
    check(
        "db@a1 cache@b1",
        "near=app:db@zone near=app:cache@zone",
        "0/5 nodes fit: 2 have no pod with app=cache in their zone, 2 have no pod with app=db in their zone, 1 has no topology label zone",
    );
}

#[test]
fn anti_affinity_applies_in_both_directions() {
    check("web@a1 web@a2 web@b1", "apart=app:web", "b2");
    check("web@a1 web@b1", "apart=app:web@zone", "c1");
    check("loner/apart=app:web@a1", "", "a2");
    let all = "web@a1 web@a2 web@b1 web@b2 web@c1";
    check(
        all,
        "apart=app:web",
        "0/5 nodes fit: 5 have a pod with app=web in their kubernetes.io/hostname",
    );
}

#[test]
fn topology_spread_respects_max_skew() {
    check("web@a1", "spread=app:web@zone", "b1");
    check("web@a1 web@b1", "spread=app:web@zone", "a2");
    check("web@a1 web@a2 web@b1", "spread=app:web@zone", "b2");
    // Pods that do not match are not counted.
    check("db@a1 db@a1 web@b1", "spread=app:web@zone", "a2");
}

#[test]
fn preferences_decide_between_feasible_nodes() {
    check("db@b2", "like-near=app:db", "b2");
    check("web@a1 web@a1 web@a2 web@b1 web@c1", "like-apart=app:web", "b2");
    check("web@a1 web@a2 web@b1 web@b2 web@b2 web@c1", "like-apart=app:web", "a1");
    check("web@a1 web@a2 web@b1 web@c1", "like-spread=app:web", "b2");
}

#[test]
fn a_namespace_is_found_by_its_labels_and_its_name() {
    use boss_proto::{object::Resource, v1};
    let namespace = |label: &str| {
        let metadata = v1::ObjectMeta {
            name: "default".to_owned(),
            labels: [("team".to_owned(), label.to_owned())].into(),
            ..Default::default()
        };
        let namespace = v1::Namespace { metadata: Some(metadata), ..Default::default() };
        std::sync::Arc::new(Record::new(namespace.into_object()).unwrap())
    };
    let mut cluster = cluster("n1");
    cluster.set_pod(labelled(&pod("p", spec(""), "n1", "Running"), &[("app", "db")]));
    let mut near = spec("near=app:db");
    let mut fits = |cluster: &mut Cluster, key: &str, value: &str| {
        let affinity = near.affinity.as_mut().unwrap().pod_affinity.as_mut().unwrap();
        affinity.required[0].namespace_selector = Some(v1::LabelSelector {
            match_labels: [(key.to_owned(), value.to_owned())].into(),
            ..Default::default()
        });
        place(cluster, &pod("new", near.clone(), "", "")).is_ok()
    };
    assert!(fits(&mut cluster, "kubernetes.io/metadata.name", "default"));
    assert!(!fits(&mut cluster, "team", "a"));
    cluster.affinity.set_namespace("default", Some(namespace("a")));
    assert!(fits(&mut cluster, "team", "a"));
    cluster.affinity.set_namespace("default", Some(namespace("b")));
    assert!(!fits(&mut cluster, "team", "a"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Incremental counts equal those of a fresh scan after any sequence of additions and removals.
    #[test]
    fn incremental_counts_match_a_fresh_scan(
        steps in prop::collection::vec((0_u8..12, 0_u8..6, prop::bool::ANY), 0..60),
    ) {
        let nodes = "n0 label=zone:a | n1 label=zone:a | n2 label=zone:b | n3 label=zone:b | n4 label=zone:c";
        let new = labelled(&pod("new", spec("spread=app:web@zone apart=app:web"), "", ""), &[("app", "web")]);
        let mut incremental = cluster(nodes);
        let mut existing = std::collections::BTreeMap::new();
        for (name, node, is_web) in steps {
            let name = format!("p{name}");
            if node == 5 {
                incremental.remove_pod(&pod(&name, spec(""), "", "").key);
                existing.remove(&name);
            } else {
                let app = if is_web { "web" } else { "db" };
                let words = if node == 4 { "apart=app:db" } else { "" };
                let unlabelled = pod(&name, spec(words), &format!("n{node}"), "Running");
                let bound = labelled(&unlabelled, &[("app", app)]);
                incremental.set_pod(bound.clone());
                existing.insert(name, bound);
            }
            let mut fresh = cluster(nodes);
            for bound in existing.values() {
                fresh.set_pod(bound.clone());
            }
            prop_assert_eq!(place(&mut incremental, &new), place(&mut fresh, &new));
        }
    }

    /// No two pods share a domain if either of them forbids it.
    #[test]
    fn pods_with_anti_affinity_never_share_a_domain(
        pods in prop::collection::vec(prop::sample::select(vec!["apart=app:web@zone", "apart=app:web", ""]), 0..12),
    ) {
        let mut cluster = cluster(NODES);
        let mut placed: Vec<(String, String)> = Vec::new();
        for (index, words) in pods.iter().enumerate() {
            let new = labelled(&pod(&format!("p{index}"), spec(words), "", ""), &[("app", "web")]);
            let Ok(placement) = place(&mut cluster, &new) else { continue };
            let node = placement.node.to_string();
            for (other, other_words) in &placed {
                let conflicts = |words: &str| {
                    let same_zone = node[..1] == other[..1] && node != "c1";
                    (words.ends_with("zone") && same_zone) || (words.ends_with("web") && node == *other)
                };
                prop_assert!(!conflicts(words) && !conflicts(other_words), "{node} {words} beside {other} {other_words}");
            }
            cluster.assume(new, &placement);
            placed.push((node, words.to_string()));
        }
    }
}

/// The whole system aims at a thousand pods per second. This is the part whose cost grows with the
/// cluster.
#[test]
#[expect(clippy::disallowed_methods, reason = "it measures the work itself")]
fn a_thousand_replicas_are_placed_among_ten_thousand_pods() {
    let nodes: Vec<String> =
        (0..100).map(|node| format!("n{node} cpu=1000 label=zone:z{}", node % 5)).collect();
    let mut cluster = cluster(&nodes.join(" | "));
    for index in 0..10_000 {
        let app = format!("app{}", index % 200);
        let bound =
            pod(&format!("p{index}"), spec("cpu=10m"), &format!("n{}", index % 100), "Running");
        cluster.set_pod(labelled(&bound, &[("app", &app)]));
    }
    let words = "cpu=10m spread=app:web@zone like-apart=app:web apart=app:app7@missing";
    let started = std::time::Instant::now();
    for index in 0..1_000 {
        let new = labelled(&pod(&format!("w{index}"), spec(words), "", ""), &[("app", "web")]);
        let placement = place(&mut cluster, &new).unwrap();
        cluster.assume(new, &placement);
    }
    let elapsed = started.elapsed();
    let web = cluster.pods().filter(|(pod, _)| pod.key.name.starts_with('w'));
    let mut by_node = HashMap::<&boss_proto::ids::NodeName, u32>::new();
    web.for_each(|(_, node)| *by_node.entry(node).or_default() += 1);
    assert!(by_node.len() == 100 && by_node.values().all(|count| *count == 10), "{by_node:?}");
    // The limit is generous, even for a debug build on a busy machine. Scanning all pods for each
    // pod would take minutes.
    assert!(elapsed.as_secs() < 60, "{elapsed:?}");
}
