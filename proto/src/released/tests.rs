//! Tests of which fields and values each apply version knows.

use super::*;
use crate::manifest;

fn object(yaml: &str) -> Object {
    manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{yaml}")).unwrap().remove(0)
}

#[track_caller]
fn check(yaml: &str, fields: &[&str]) {
    check_at(5, yaml, fields);
}

#[track_caller]
fn check_at(version: u32, yaml: &str, fields: &[&str]) {
    let object = object(yaml);
    assert_eq!(newer_fields(&object, version), fields, "{yaml}");
    assert_eq!(newer_fields(&object, NEWEST), [""; 0], "{yaml}");
    let downgraded = without_newer_fields(&object, version);
    assert_eq!(newer_fields(&downgraded, version), [""; 0], "{yaml}");
    assert_eq!(downgraded == object, fields.is_empty(), "{yaml}");
}

#[test]
fn released_fields_are_all_kept() {
    check(
        "kind: Pod\nmetadata: {name: p, labels: {a: b}, annotations: {c: d}}\nspec: {nodeSelector: {a: b}, tolerations: \
         [{key: a, effect: NoExecute}], containers: [{name: a, command: [b], env: [{name: A, valueFrom: {secretKeyRef: \
         {name: s, key: k}}}], rlimits: [{type: nofile, soft: 1, hard: 2}]}], terminationGracePeriodSeconds: 0}",
        &[],
    );
    check("kind: ConfigMap\nmetadata: {name: p}\ndata: {a: b}\nbinaryData: {c: AAAA}", &[]);
    check(
        "kind: ClusterRole\nmetadata: {name: p}\nrules: [{verbs: [get], resources: [pods]}]",
        &[],
    );
}

#[test]
fn newer_fields_are_reported_by_path() {
    check(
        "kind: Pod\nmetadata: {name: p}\nspec: {volumes: [{name: a, emptyDir: {}}, {name: b}], hostPID: true, containers: \
         [{name: a}, {name: b, ports: [{containerPort: 80}], tty: true}], securityContext: {}}",
        &[
            "spec.containers[1].ports[0]",
            "spec.containers[1].tty",
            "spec.volumes[0]",
            "spec.volumes[1]",
            "spec.securityContext",
            "spec.hostPID",
        ],
    );
    check(
        "kind: Role\nmetadata: {name: p}\nrules: [{verbs: [get], resources: [pods], apiGroups: ['']}]",
        &["rules[0].apiGroups[0]"],
    );
}

#[test]
fn a_newer_kind_is_reported() {
    let object = object("kind: Deployment\nmetadata: {name: p}\nspec: {replicas: 2}");
    assert_eq!(newer_fields(&object, 1), ["kind Deployment"]);
    assert_eq!(without_newer_fields(&object, 5), Object::default());
}

#[test]
fn each_version_knows_the_fields_that_it_introduced() {
    let deployment = "kind: Deployment\nmetadata: {name: p}\nspec: {replicas: 2, template: {spec: {containers: [{name: a}]";
    check_at(6, &format!("{deployment}}}}}}}"), &[]);
    check_at(
        6,
        &format!("{deployment}, topologySpreadConstraints: [{{maxSkew: 1}}]}}}}}}"),
        &["spec.template.spec.topologySpreadConstraints[0]"],
    );
    let object = object("kind: Service\nmetadata: {name: p}\nspec: {ports: [{port: 80}]}");
    assert_eq!(newer_fields(&object, 6), ["kind Service"]);
    let immutable = "kind: ConfigMap\nmetadata: {name: p}\nimmutable: true";
    check_at(7, immutable, &["immutable"]);
    check_at(8, immutable, &[]);
    check_at(
        9,
        "kind: Pod\nmetadata: {name: p}\nspec: {idle: {}}\n\
         status: {infrastructureFailure: Evicted, sandboxUid: u}",
        &["status.sandboxUid"],
    );
    check_at(10, "kind: Pod\nmetadata: {name: p}\nstatus: {sandboxUid: u, startFailure: f}", &[]);
}

#[test]
fn an_unreleased_enum_value_needs_the_newest_version() {
    let stateful_set = |state: &str, mode: &str| {
        object(&format!(
            "kind: StatefulSet\nmetadata: {{name: {state}}}\nspec: {{template: {{spec: {{runState: {state}}}}}, \
             volumeClaimTemplates: [{{spec: {{accessModes: [ReadWriteOnce, {mode}]}}}}]}}"
        ))
    };
    assert_eq!(newer_words(&stateful_set("Stopped", "ReadOnlyMany"), 7), [""; 0]);
    let newer = stateful_set("Suspended", "Shared");
    assert_eq!(
        newer_words(&newer, 8),
        [
            "spec.template.spec.runState: Suspended",
            "spec.volumeClaimTemplates[0].spec.accessModes[1]: Shared"
        ]
    );
    assert_eq!(newer_words(&stateful_set("Suspended", "ReadOnlyMany"), 9), [""; 0]);
    assert_eq!(newer_words(&newer, NEWEST), [""; 0]);
}

/// Field numbers and message names must never be removed.
#[test]
fn no_released_message_or_field_was_removed() {
    for (message, numbers) in RELEASED.into_iter().flat_map(|(_, text)| parse_released(text)) {
        let fields = MESSAGES.get(message).unwrap_or_else(|| panic!("{message} was removed"));
        for number in numbers {
            assert!(fields.contains_key(&number), "field {number} of {message} was removed");
        }
    }
}
