//! Tests that rules from before an upgrade give no access to pods until they are confirmed.

use boss_raft_state::rbac::Attributes;

use super::*;
use crate::role_confirmation;

const BINDING: &str = "kind: ClusterRoleBinding
metadata: {name: eve}
roleRef: {kind: ClusterRole, name: eve}
subjects: [{kind: User, name: eve}]";

fn role(resource: &str) -> String {
    format!(
        "kind: ClusterRole\nmetadata: {{name: eve}}\nrules: [{{verbs: [get, patch], resources: ['{resource}']}}]"
    )
}

fn upgraded(resource: &str) -> View {
    registry(&[CLUSTER, BINDING, &role(resource)].join("\n---\n"))
}

fn after(view: &View, write: Write) -> View {
    commit(view, admit(view, &admin(), write, leader_inputs()).unwrap())
}

fn eve() -> Identity {
    identity(Role::User, "eve", &[])
}

fn proxy(view: &View) -> Result<(), Refusal> {
    let pods = Attributes::for_collection("get", Kind::Pod, "default");
    role_confirmation::check(view, &eve(), &pods.with_subresource("proxy"))
}

#[test]
fn a_stored_rule_allows_the_proxy_only_after_confirmation() {
    let key = Key::cluster(Kind::ClusterRole, "eve");
    for resource in ["pods/proxy", "pods/*", "*/proxy", "*"] {
        let edit = r#"{"confirmed": true, "metadata": {"labels": {"a": "b"}}}"#;
        let view = after(&upgraded(resource), patch_request(&key, edit));
        check_forbidden(proxy(&view), "boss.dev/confirmed");
        let annotate = r#"{"metadata": {"annotations": {"boss.dev/confirmed": "true"}}}"#;
        proxy(&after(&view, patch_request(&key, annotate))).unwrap();
    }
}

#[test]
fn a_rule_that_is_written_after_the_upgrade_needs_no_confirmation() {
    proxy(&after(&upgraded("pods"), update_request(&role("pods/proxy")))).unwrap();
    let view = registry(&[CLUSTER, BINDING].join("\n---\n"));
    proxy(&after(&view, create_request(&role("pods/proxy")))).unwrap();
}

#[test]
fn a_stored_wildcard_does_not_allow_ephemeral_containers() {
    let write = Write::Patch(v1::PatchRequest {
        key: Some(Key::new(Kind::Pod, "default", "any").to_proto()),
        merge_patch: "{}".into(),
        ephemeral_containers: true,
        ..Default::default()
    });
    check_forbidden(
        admit(&upgraded("pods/*"), &eve(), write, leader_inputs()),
        "boss.dev/confirmed",
    );
}

#[test]
fn the_holder_of_an_unconfirmed_rule_cannot_copy_it() {
    let view =
        registry(&[&CLUSTER.replace("rita", "eve"), BINDING, &role("pods/*")].join("\n---\n"));
    let copy = |resource| {
        admit(
            &view,
            &eve(),
            create_request(&role(resource).replace("eve", "copy")),
            leader_inputs(),
        )
    };
    check_forbidden(copy("pods/proxy"), "boss.dev/confirmed");
    copy("pods/log").unwrap();
}
