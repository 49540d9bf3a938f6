//! Example tests of authorization. `check` builds one rule and one binding, and authorizes a
//! request.

mod properties;

use boss_proto::{object::Resource, raft::v1::Caller, v1};

use super::{Attributes, Rules, SERVERS_GROUP};
use crate::record::Record;

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn metadata(namespace: &str, name: &str) -> Option<v1::ObjectMeta> {
    Some(v1::ObjectMeta {
        name: name.to_owned(),
        namespace: namespace.to_owned(),
        ..Default::default()
    })
}

fn record(object: v1::Object) -> Record {
    Record::new(object).unwrap()
}

fn rule(verbs: &str, resources: &str, names: &str, paths: &str) -> v1::PolicyRule {
    v1::PolicyRule {
        verbs: words(verbs),
        resources: words(resources),
        resource_names: words(names),
        non_resource_paths: words(paths),
        ..Default::default()
    }
}

fn cluster_role(rule: v1::PolicyRule) -> Record {
    record(
        v1::ClusterRole { metadata: metadata("", "role"), rules: vec![rule], ..Default::default() }
            .into_object(),
    )
}

fn subject(kind: &str, name: &str) -> v1::Subject {
    v1::Subject {
        kind: kind.to_owned(),
        name: name.to_owned(),
        namespace: String::new(),
        ..Default::default()
    }
}

fn role_ref(kind: &str) -> Option<v1::RoleRef> {
    Some(v1::RoleRef { kind: kind.to_owned(), name: "role".to_owned(), ..Default::default() })
}

fn cluster_binding(subject: v1::Subject) -> Record {
    let binding = v1::ClusterRoleBinding {
        metadata: metadata("", "binding"),
        role_ref: role_ref("ClusterRole"),
        subjects: vec![subject],
        ..Default::default()
    };
    record(binding.into_object())
}

fn role_binding(namespace: &str, role_kind: &str, subject: v1::Subject) -> Record {
    let binding = v1::RoleBinding {
        metadata: metadata(namespace, "binding"),
        role_ref: role_ref(role_kind),
        subjects: vec![subject],
        ..Default::default()
    };
    record(binding.into_object())
}

fn rules(records: &[Record]) -> Rules {
    let mut rules = Rules::default();
    for record in records {
        rules.change(None, Some(record));
    }
    rules
}

fn ann() -> Caller {
    Caller {
        uid: "user:ann".to_owned(),
        username: "ann".to_owned(),
        groups: words("devs"),
        ..Default::default()
    }
}

fn pods<'a>(verb: &'a str, namespace: &'a str, name: &'a str) -> Attributes<'a> {
    Attributes { verb, resource: "pods", namespace, name, ..Default::default() }
}

#[track_caller]
fn check(rule: v1::PolicyRule, attributes: Attributes<'_>, expected: bool) {
    let rules = rules(&[cluster_role(rule), cluster_binding(subject("User", "ann"))]);
    let decision = rules.authorize(&ann(), &attributes);
    assert_eq!(decision.allowed, expected, "{}", decision.reason);
}

#[test]
fn only_servers_are_allowed_anything_without_a_binding() {
    let rules = Rules::default();
    let decision = rules.authorize(&ann(), &pods("get", "default", "a"));
    assert!(!decision.allowed);
    assert_eq!(
        &*decision.reason,
        "user \"ann\" may not get pods \"a\" in namespace \"default\": no binding gives a role that allows it"
    );
    let server = Caller { groups: words(SERVERS_GROUP), ..ann() };
    assert!(rules.authorize(&server, &pods("delete", "default", "a")).allowed);
}

#[test]
fn verb_resource_and_name_must_all_match() {
    check(rule("get", "pods", "", ""), pods("get", "default", "a"), true);
    check(rule("get", "pods", "", ""), pods("list", "default", ""), false);
    check(rule("*", "nodes", "", ""), pods("get", "default", "a"), false);
    check(rule("*", "*", "", ""), pods("get", "default", "a"), true);
    check(rule("get", "pods", "a", ""), pods("get", "default", "a"), true);
    check(rule("get", "pods", "a", ""), pods("get", "default", "b"), false);
    check(rule("list", "pods", "a", ""), pods("list", "default", ""), false);
}

#[test]
fn a_rule_for_other_groups_grants_nothing() {
    let rule_for = |groups: &[&str], resources| v1::PolicyRule {
        api_groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        ..rule("get", resources, "", "")
    };
    check(rule_for(&[""], "pods"), pods("get", "default", "a"), true);
    check(rule_for(&["apps"], "pods"), pods("get", "default", "a"), false);
    check(rule_for(&["apps"], "*"), pods("get", "default", "a"), false);
    check(rule_for(&["apps", "*"], "*"), pods("get", "default", "a"), true);
    let jobs = Attributes { resource: "jobs", ..pods("get", "default", "a") };
    check(rule_for(&["batch"], "*"), jobs, true);
    check(rule_for(&["batch"], "*"), jobs.with_subresource("status"), true);
}

#[test]
fn a_subresource_needs_its_own_permission() {
    let status = pods("update", "default", "a").with_subresource("status");
    check(rule("*", "pods", "", ""), status, false);
    check(rule("*", "*", "", ""), status, true);
    check(rule("*", "pods/status", "", ""), status, true);
    check(rule("*", "pods/*", "", ""), status, true);
    check(rule("*", "*/status", "", ""), status, true);
    check(rule("*", "*/*", "", ""), status, true);
    check(rule("*", "pods/log", "", ""), status, false);
    check(rule("*", "pods/*", "", ""), pods("update", "default", "a"), false);
}

#[test]
fn paths_match_whole_or_by_prefix() {
    check(rule("get", "", "", "/metrics"), Attributes::path("get", "/metrics"), true);
    check(rule("get", "", "", "/metrics"), Attributes::path("get", "/metrics/x"), false);
    check(rule("get", "", "", "/debug/*"), Attributes::path("get", "/debug/x"), true);
    check(rule("get", "*", "", ""), Attributes::path("get", "/metrics"), false);
}

#[test]
fn a_role_binding_applies_only_in_its_namespace() {
    let rules = rules(&[
        cluster_role(rule("get", "pods", "", "")),
        role_binding("a", "ClusterRole", subject("Group", "devs")),
    ]);
    assert!(rules.authorize(&ann(), &pods("get", "a", "x")).allowed);
    assert!(!rules.authorize(&ann(), &pods("get", "b", "x")).allowed);
    assert!(!rules.authorize(&ann(), &pods("list", "", "")).allowed);
}

#[test]
fn a_namespaced_role_grants_no_path_and_no_other_namespace() {
    let role = v1::Role {
        metadata: metadata("a", "role"),
        rules: vec![rule("*", "*", "", "*")],
        ..Default::default()
    };
    let rules =
        rules(&[record(role.into_object()), role_binding("a", "Role", subject("User", "ann"))]);
    let decision = rules.authorize(&ann(), &pods("get", "a", "x"));
    assert_eq!(
        (&*decision.reason, decision.allowed),
        ("RoleBinding binding gives Role role", true)
    );
    assert!(!rules.authorize(&ann(), &Attributes::path("get", "/metrics")).allowed);
    assert!(!rules.authorize(&ann(), &pods("get", "b", "x")).allowed);
}

#[test]
fn a_service_account_is_matched_by_its_username() {
    let rules = rules(&[
        cluster_role(rule("get", "pods", "", "")),
        role_binding("a", "ClusterRole", subject("ServiceAccount", "ci")),
    ]);
    let ci = Caller { username: "system:serviceaccount:a:ci".to_owned(), ..Caller::default() };
    assert!(rules.authorize(&ci, &pods("get", "a", "x")).allowed);
    let other = Caller { username: "system:serviceaccount:b:ci".to_owned(), ..Caller::default() };
    assert!(!rules.authorize(&other, &pods("get", "a", "x")).allowed);
}

fn labelled_role(
    name: &str,
    label: &str,
    rules: Vec<v1::PolicyRule>,
    selectors: &[&str],
) -> Record {
    let labels = [("area".to_owned(), label.to_owned())].into();
    let aggregation_rule = (!selectors.is_empty()).then(|| v1::AggregationRule {
        cluster_role_selectors: selectors.iter().map(ToString::to_string).collect(),
    });
    let metadata = metadata("", name).map(|metadata| v1::ObjectMeta { labels, ..metadata });
    record(
        v1::ClusterRole { metadata, rules, aggregation_rule, ..Default::default() }.into_object(),
    )
}

#[test]
fn an_aggregating_role_has_the_rules_of_the_roles_that_it_selects() {
    let read = labelled_role("read", "apps", vec![rule("get", "pods", "", "")], &[]);
    let other = labelled_role("other", "db", vec![rule("delete", "pods", "", "")], &[]);
    let outer = labelled_role("role", "none", vec![rule("list", "pods", "", "")], &["area=apps"]);
    let mut rules =
        rules(&[read.clone(), other.clone(), outer, cluster_binding(subject("User", "ann"))]);
    let allowed = |rules: &Rules| {
        ["get", "list", "delete"].map(|verb| rules.authorize(&ann(), &pods(verb, "a", "")).allowed)
    };
    assert_eq!(allowed(&rules), [true, true, false]);
    let granted: Vec<_> = rules.granted_rules(&ann(), "a").collect();
    assert_eq!(
        granted.iter().map(|granted| granted.source.name.as_str()).collect::<Vec<_>>(),
        ["role", "read"]
    );
    assert!(
        granted
            .iter()
            .all(|granted| granted.role.name == "role" && granted.binding.name == "binding")
    );

    // Aggregation follows label changes and deletions.
    let moved = labelled_role("other", "apps", vec![rule("delete", "pods", "", "")], &[]);
    rules.change(Some(&other), Some(&moved));
    assert_eq!(allowed(&rules), [true, true, true]);
    rules.change(Some(&read), None);
    assert_eq!(allowed(&rules), [false, true, true]);
}

#[test]
fn aggregation_is_not_transitive() {
    let inner = labelled_role("inner", "inner", vec![rule("get", "pods", "", "")], &[]);
    let middle = labelled_role("middle", "middle", Vec::new(), &["area=inner"]);
    let outer = labelled_role("role", "outer", Vec::new(), &["area=middle", "area=outer"]);
    let rules = rules(&[inner, middle, outer, cluster_binding(subject("User", "ann"))]);
    assert!(!rules.authorize(&ann(), &pods("get", "a", "")).allowed);
}

#[test]
fn roles_that_would_allow_a_request_are_listed() {
    let in_namespace = v1::Role {
        metadata: metadata("a", "role"),
        rules: vec![rule("get", "pods", "", "")],
        ..Default::default()
    };
    let rules =
        rules(&[record(in_namespace.into_object()), cluster_role(rule("*", "pods", "", ""))]);
    let names = |namespace: &str| {
        let attributes = pods("get", namespace, "x");
        rules.roles_for(&attributes).map(|key| key.kind.as_str()).collect::<Vec<_>>()
    };
    assert_eq!(names("a"), ["ClusterRole", "Role"]);
    assert_eq!(names("b"), ["ClusterRole"]);
}

#[test]
fn diverging_clones_do_not_share_lookup_tables() {
    let binding = cluster_binding(subject("User", "ann"));
    let mut first = rules(&[cluster_role(rule("get", "pods", "", "")), binding]);
    let mut second = first.clone();
    let role = cluster_role(rule("get", "pods", "", ""));
    first.change(Some(&role), Some(&cluster_role(rule("delete", "pods", "", ""))));
    assert!(first.authorize(&ann(), &pods("delete", "a", "")).allowed);
    second.change(Some(&role), Some(&cluster_role(rule("list", "pods", "", ""))));
    assert!(!second.authorize(&ann(), &pods("delete", "a", "")).allowed);
    assert!(second.authorize(&ann(), &pods("list", "a", "")).allowed);
    assert!(first.authorize(&ann(), &pods("delete", "a", "")).allowed);
}

#[test]
fn deleting_the_binding_or_the_role_revokes_the_permission() {
    let role = cluster_role(rule("get", "pods", "", ""));
    let binding = cluster_binding(subject("User", "ann"));
    let get = pods("get", "default", "a");
    let mut without_binding = rules(&[role.clone(), binding.clone()]);
    without_binding.change(Some(&binding), None);
    assert!(!without_binding.authorize(&ann(), &get).allowed);
    let mut without_role = rules(&[role.clone(), binding]);
    without_role.change(Some(&role), None);
    assert!(!without_role.authorize(&ann(), &get).allowed);
    without_role.change(None, Some(&role));
    assert!(without_role.authorize(&ann(), &get).allowed);
}
