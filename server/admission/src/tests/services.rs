//! Tests of Service validation and of the allocation of addresses and node ports.

use boss_proto::v1::{Service, ServiceSpec};

use super::*;

const STORED: &str = r#"
---
kind: Service
metadata: {name: old, namespace: default}
spec: {type: NodePort, clusterIP: 10.207.0.9, ports: [{port: 80, protocol: TCP, nodePort: 30080}]}
"#;

fn service(spec: &str) -> String {
    format!("kind: Service\nmetadata: {{name: web}}\nspec: {{{spec}}}")
}

fn spec_of(object: &Object) -> ServiceSpec {
    Service::from_object(object).unwrap().spec.clone().unwrap()
}

fn write(write: Write) -> Result<ServiceSpec, Refusal> {
    let view = registry(&format!("{CLUSTER}{STORED}"));
    match admit(&view, &admin(), write, leader_inputs())?.action {
        Some(Proposed::Create(create)) => Ok(spec_of(&create.object.unwrap())),
        Some(Proposed::Update(update)) => Ok(spec_of(&update.object.unwrap())),
        other => panic!("{other:?}"),
    }
}

fn create(spec: &str) -> Result<ServiceSpec, Refusal> {
    let object = Some(object(&service(spec)));
    write(Write::Create(v1::CreateRequest { object, ..Default::default() }))
}

fn update(spec: &str) -> Result<ServiceSpec, Refusal> {
    let object = Some(object(&service(spec).replace("name: web", "name: old")));
    write(Write::Update(v1::UpdateRequest { object, ..Default::default() }))
}

#[test]
fn a_service_gets_a_free_address_and_free_node_ports() {
    let spec = create("type: NodePort, ports: [{name: a, port: 80}, {name: b, port: 81}]").unwrap();
    let address = spec.cluster_ip.parse().unwrap();
    assert!(boss_proto::prefix::SERVICES.contains(address), "{address}");
    let ports: Vec<u32> = spec.ports.iter().map(|port| port.node_port).collect();
    assert!(ports.iter().all(|port| (30_000..=32_767).contains(port)), "{ports:?}");
    assert!(ports[0] != ports[1] && !ports.contains(&30_080), "{ports:?}");
    assert_eq!(spec.ports[1].target_port, "81");
    assert_eq!(create("clusterIP: None, selector: {a: b}").unwrap().cluster_ip, "None");
    assert_eq!(create("type: ExternalName, externalName: db.example").unwrap().cluster_ip, "");
}

#[test]
fn an_address_or_node_port_of_another_service_is_rejected() {
    for (spec, field) in [
        ("clusterIP: 10.207.0.9, ports: [{port: 80}]", "spec.clusterIP"),
        ("type: NodePort, ports: [{port: 80, nodePort: 30080}]", "spec.ports[0].nodePort"),
    ] {
        match create(spec) {
            Err(Refusal::Invalid(problems)) => assert_eq!(problems[0].field, field),
            other => panic!("{spec}: {other:?}"),
        }
    }
    create("type: NodePort, ports: [{port: 80, protocol: UDP, nodePort: 30080}]").unwrap();
}

#[test]
fn a_service_keeps_its_allocations_when_its_manifest_omits_them() {
    let spec = update("type: NodePort, ports: [{port: 80}, {name: b, port: 81}]");
    assert!(spec.is_err(), "one of two ports has no name");
    let spec = update("type: NodePort, ports: [{name: a, port: 80}, {name: b, port: 81}]").unwrap();
    assert_eq!((&*spec.cluster_ip, spec.ports[0].node_port), ("10.207.0.9", 30_080));
    assert_ne!(spec.ports[1].node_port, 0);
    let spec = update("ports: [{port: 80, nodePort: 30080}]").unwrap();
    assert_eq!(spec.ports[0].node_port, 0, "the type was changed back");
    assert!(update("clusterIP: 10.207.0.10, ports: [{port: 80}]").is_err());
}

#[test]
fn an_invalid_service_is_rejected_with_its_field() {
    for (spec, field) in [
        ("type: Ingress, ports: [{port: 80}]", "spec.type"),
        ("selector: {app: web}", "spec.ports"),
        ("ports: [{port: 0}]", "spec.ports[0].port"),
        ("ports: [{port: 80, targetPort: 70000}]", "spec.ports[0].targetPort"),
        ("ports: [{port: 80, targetPort: Not_A_Name}]", "spec.ports[0].targetPort"),
        ("ports: [{port: 80, protocol: SCTP}]", "spec.ports[0].protocol"),
        ("ports: [{port: 80, nodePort: 30000}]", "spec.ports[0].nodePort"),
        ("type: NodePort, ports: [{port: 80, nodePort: 80}]", "spec.ports[0].nodePort"),
        ("ports: [{name: a, port: 80}, {name: a, port: 81}]", "spec.ports[1].name"),
        ("ports: [{name: a, port: 80}, {name: b, port: 80}]", "spec.ports[1].port"),
        ("clusterIP: 10.96.0.10, ports: [{port: 53}]", "spec.clusterIP"),
        ("type: NodePort, clusterIP: None, ports: [{port: 53}]", "spec.clusterIP"),
        ("type: ExternalName", "spec.externalName"),
        ("ports: [{port: 80}], sessionAffinity: Cookie", "spec.sessionAffinity"),
    ] {
        check_invalid(&service(spec), field);
    }
}
