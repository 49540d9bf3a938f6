//! Tests of NetworkPolicy validation and warnings.

use boss_proto::{limits::NETWORK_POLICY_ENTRIES_MAX, v1::NetworkPolicy};

use super::*;

fn policy(spec: &str) -> String {
    format!("kind: NetworkPolicy\nmetadata: {{name: web, namespace: default}}\nspec: {{{spec}}}")
}

#[test]
fn each_invalid_field_of_a_policy_is_reported() {
    check_invalid(&policy("policyTypes: [Both]"), "spec.policyTypes[0]");
    for (port, field) in [
        ("protocol: ICMP", "protocol"),
        ("port: 0", "port"),
        ("port: 65536", "port"),
        ("port: Not_A_Name", "port"),
        ("port: http, endPort: 90", "endPort"),
        ("endPort: 90", "endPort"),
        ("port: 80, endPort: 79", "endPort"),
        ("port: 80, endPort: 65536", "endPort"),
    ] {
        let field = format!("spec.ingress[0].ports[0].{field}");
        check_invalid(&policy(&format!("ingress: [{{ports: [{{{port}}}]}}]")), &field);
    }
    for (peer, field) in [
        ("", ""),
        ("podSelector: {}, ipBlock: {cidr: 10.0.0.0/8}", ""),
        ("ipBlock: {cidr: 10.0.0.1}", ".ipBlock.cidr"),
        ("ipBlock: {cidr: 10.0.0.0/8, except: [10.0.0.0/8]}", ".ipBlock.except[0]"),
        ("ipBlock: {cidr: 10.0.0.0/8, except: ['fd00::/64']}", ".ipBlock.except[0]"),
    ] {
        let field = format!("spec.egress[0].to[0]{field}");
        check_invalid(&policy(&format!("egress: [{{to: [{{{peer}}}]}}]")), &field);
    }
    let rules = |count: usize| policy(&format!("ingress: [{}]", vec!["{}"; count].join(",")));
    try_create(&admin(), &rules(NETWORK_POLICY_ENTRIES_MAX)).unwrap();
    check_invalid(&rules(NETWORK_POLICY_ENTRIES_MAX + 1), "spec");
}

#[test]
fn an_apply_keeps_empty_selectors_and_rules() {
    let apply = |view: &View, spec| {
        admit(view, &admin(), apply_request(&policy(spec)), leader_inputs()).unwrap()
    };
    let spec = |operation: &Operation| {
        let policy = NetworkPolicy::try_from_object(proposed_object(operation.clone())).unwrap();
        serde_json::json!(policy.spec)
    };
    let view = registry(CLUSTER);
    let first = apply(&view, "podSelector: {matchLabels: {a: b}}, ingress: [{}]");
    assert_eq!(spec(&first)["policyTypes"], serde_json::json!(["Ingress"]));
    let rules = "podSelector: {}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}]}]";
    let second = apply(&commit(&view, first), rules);
    let expected = serde_json::json!({"podSelector": {}, "policyTypes": ["Egress"],
        "egress": [{"to": [{"namespaceSelector": {}}]}]});
    assert_eq!(spec(&second), expected);
}

#[test]
fn authors_are_warned_of_old_agents_and_of_pods_with_the_hosts_network() {
    let warnings_for = |view: &View, yaml: &str| {
        warnings(&admit(view, &admin(), create_request(yaml), leader_inputs()).unwrap())
    };
    assert_eq!(warnings_for(&registry(CLUSTER), &policy("")), [""; 0]);
    let old_agent = "kind: Node\nmetadata: {name: old}
status: {runtimeCapabilities: {providers: [{name: native, networkModes: [nat]}]}}";
    let view = registry(&format!("{CLUSTER}---\n{old_agent}"));
    assert!(warnings_for(&view, &policy(""))[0].contains("1 node(s) are too old"));
    let view = registry(&format!("{CLUSTER}---\n{}", policy("podSelector: {}")));
    assert!(warnings_for(&view, &container(""))[0].contains("NetworkPolicy web does not apply"));
}
