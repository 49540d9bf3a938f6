//! Tests of Ingress validation and authorization.

use boss_proto::v1::Ingress;

use super::*;

const STORED: &str = r#"
---
kind: Role
metadata: {name: ingresses, namespace: default}
rules:
  - {verbs: ["*"], resources: [ingresses, ingresses/status]}
  - {verbs: [get], resources: [secrets], resourceNames: [hers]}
---
kind: RoleBinding
metadata: {name: ingresses, namespace: default}
roleRef: {kind: Role, name: ingresses}
subjects: [{kind: User, name: ingrid}]
---
kind: Ingress
metadata: {name: old, namespace: default}
spec: {tls: [{secretName: his}], rules: [{host: Not_Checked}]}
"#;

fn write(name: &str, rest: &str) -> Result<Operation, Refusal> {
    let object = Some(object(&format!("kind: Ingress\nmetadata: {{name: {name}}}\n{rest}")));
    let write = match (name, rest.starts_with("status")) {
        (_, true) => Write::UpdateStatus(v1::UpdateRequest { object, ..Default::default() }),
        ("old", _) => Write::Update(v1::UpdateRequest { object, ..Default::default() }),
        _ => Write::Create(v1::CreateRequest { object, ..Default::default() }),
    };
    admit(
        &registry(&format!("{CLUSTER}{STORED}")),
        &identity(Role::User, "ingrid", &[]),
        write,
        leader_inputs(),
    )
}

#[test]
fn an_invalid_field_of_an_ingress_is_reported() {
    let path = |path: &str| format!("rules: [{{http: {{paths: [{{{path}}}]}}}}]");
    let port = |port: &str| format!("defaultBackend: {{service: {{name: web, port: {{{port}}}}}}}");
    for (spec, field) in [
        ("rules: [{host: 'a.example:80'}]".to_owned(), "spec.rules[0].host"),
        ("rules: [{host: '*'}]".to_owned(), "spec.rules[0].host"),
        ("rules: [{host: 10.0.0.1}]".to_owned(), "spec.rules[0].host"),
        ("tls: [{hosts: ['a.*.example']}]".to_owned(), "spec.tls[0].hosts[0]"),
        (path("pathType: Regex, path: /"), "spec.rules[0].http.paths[0].pathType"),
        (path("pathType: Prefix, path: a"), "spec.rules[0].http.paths[0].path"),
        (port(""), "spec.defaultBackend.service.port"),
        (port("number: 65536"), "spec.defaultBackend.service.port"),
        (port("number: 80, name: http"), "spec.defaultBackend.service.port"),
    ] {
        match write("new", &format!("spec: {{{spec}}}")) {
            Err(Refusal::Invalid(problems)) => assert_eq!(problems[0].field, field),
            other => panic!("{spec}: {other:?}"),
        }
    }
    write("new", &format!("spec: {{{}, rules: [{{host: '*.a.example'}}]}}", port("number: 65535")))
        .unwrap();
}

#[test]
fn a_tenant_cannot_claim_the_domains_of_others_with_a_wildcard() {
    for (host, is_allowed) in
        [("*.com", false), ("*.co.uk", false), ("*.shop.co.uk", true), ("*.ab.io", true)]
    {
        let written = write("new", &format!("spec: {{rules: [{{host: '{host}'}}]}}"));
        match written {
            Ok(_) => assert!(is_allowed, "{host}"),
            Err(Refusal::Forbidden { reason }) => assert!(!is_allowed, "{reason}"),
            Err(other) => panic!("{host}: {other:?}"),
        }
    }
}

#[test]
fn a_spec_change_needs_the_permission_to_read_the_tls_secrets() {
    write("new", "spec: {tls: [{secretName: hers}]}").unwrap();
    write("old", "spec: {tls: [{secretName: his}], rules: [{host: Not_Checked}]}").unwrap();
    for name in ["new", "old"] {
        let refused = write(name, "spec: {tls: [{secretName: his}], rules: [{host: a.example}]}");
        assert!(matches!(refused, Err(Refusal::Forbidden { .. })), "{name}: {refused:?}");
    }
}

#[test]
fn a_status_write_cannot_record_a_host() {
    let written = write("old", "status: {hosts: [shop.example]}").unwrap().action;
    let Some(Proposed::UpdateStatus(update)) = written else { panic!("{written:?}") };
    let status = Ingress::try_from_object(update.object.unwrap()).unwrap().status.unwrap();
    assert_eq!(status.hosts, Vec::<String>::new());
}
