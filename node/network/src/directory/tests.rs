//! Tests of the cluster's DNS records, using real queries.

use boss_proto::{manifest, object::Resource};
use simple_dns::{QCLASS, Question};

use super::*;

const SERVICES: &str =
    "apiVersion: boss.dev/v1\nkind: Service\nmetadata: {name: web, namespace: default}
spec: {clusterIP: 10.207.0.9, ports: [{name: http, port: 80, protocol: TCP}]}
status: {endpoints: [{ip: 10.208.0.2, ports: [8080], ready: true}]}
---
apiVersion: boss.dev/v1\nkind: Service\nmetadata: {name: db, namespace: shop}
spec: {clusterIP: None, ports: [{name: sql, port: 5432, protocol: TCP}]}
status:
  endpoints:
  - {ip: 10.208.0.3, hostname: db-0, ports: [5433], ready: true}
  - {ip: 10.208.4.4, ports: [5433], ready: true}
---
apiVersion: boss.dev/v1\nkind: Service\nmetadata: {name: out, namespace: default}
spec: {type: ExternalName, externalName: DB.example.}
";

fn directory() -> Directory {
    let services = manifest::from_yaml(SERVICES).unwrap().into_iter();
    let services = services.map(|object| Arc::new(Service::try_from_object(object).unwrap()));
    Directory::from_services(&services.collect::<Vec<_>>())
}

fn question(name: &str, kind: TYPE, id: u16) -> Vec<u8> {
    let mut packet = Packet::new_query(id);
    let name = Name::new(name).unwrap();
    packet.questions.push(Question::new(name, QTYPE::TYPE(kind), QCLASS::CLASS(CLASS::IN), false));
    packet.build_bytes_vec().unwrap()
}

/// Formats the answers of a response, its error code, or `empty`.
fn describe(answer: &[u8]) -> String {
    let packet = Packet::parse(answer).unwrap();
    let text = |record: &ResourceRecord<'_>| match &record.rdata {
        RData::A(data) => Ipv4Addr::from_bits(data.address).to_string(),
        RData::SRV(data) => format!("{}:{}", data.target, data.port),
        RData::PTR(data) => data.0.to_string(),
        RData::CNAME(data) => format!("={}", data.0),
        other => panic!("{other:?}"),
    };
    match (packet.rcode(), packet.answers.is_empty()) {
        (RCODE::NoError, true) => "empty".to_owned(),
        (RCODE::NoError, false) => packet.answers.iter().map(text).collect::<Vec<_>>().join(" "),
        (code, _) => format!("{code:?}"),
    }
}

#[track_caller]
fn check(name: &str, kind: TYPE, expected: &str) {
    let name = name.replace("CLUSTER", "svc.cluster.local");
    match directory().resolve(&question(&name, kind, 0), false) {
        Resolution::Response(answer) => assert_eq!(describe(&answer), expected, "{name}"),
        other => assert_eq!(format!("{other:?}"), expected, "{name}"),
    }
}

#[test]
fn a_service_resolves_to_its_address_and_a_headless_one_to_its_pods() {
    check("web.default.CLUSTER", TYPE::A, "10.207.0.9");
    check("WEB.default.CLUSTER", TYPE::A, "10.207.0.9");
    check("web.default.CLUSTER", TYPE::AAAA, "empty");
    check("db.shop.CLUSTER", TYPE::A, "10.208.0.3 10.208.4.4");
    check("db-0.db.shop.CLUSTER", TYPE::A, "10.208.0.3");
    check("10-208-4-4.db.shop.CLUSTER", TYPE::A, "10.208.4.4");
    check("out.default.CLUSTER", TYPE::A, "Alias(\"db.example\")");
}

#[test]
fn ports_are_found_by_their_names() {
    check("_http._tcp.web.default.CLUSTER", TYPE::SRV, "web.default.svc.cluster.local:80");
    let both_pods = "db-0.db.shop.svc.cluster.local:5433 10-208-4-4.db.shop.svc.cluster.local:5433";
    check("_sql._tcp.db.shop.CLUSTER", TYPE::SRV, both_pods);
    check("_sql._udp.db.shop.CLUSTER", TYPE::SRV, "NameError");
}

#[test]
fn cluster_names_are_never_forwarded() {
    for name in
        ["web.other.CLUSTER", "x.web.default.CLUSTER", "nobody.default.CLUSTER", "x.cluster.local"]
    {
        check(name, TYPE::A, "NameError");
    }
    for name in ["CLUSTER", "default.CLUSTER", "cluster.local"] {
        check(name, TYPE::A, "empty");
    }
    for name in ["example", "cluster.local.example", "mycluster.local", "web"] {
        check(name, TYPE::A, "Forward");
    }
    assert_eq!(directory().resolve(b"nonsense", false), Resolution::Forward);
}

#[test]
fn a_response_that_does_not_fit_is_marked_as_truncated() {
    let mut directory = directory();
    let entry = directory.0.get_mut("db.shop").unwrap();
    let pod = entry.pods[0].clone();
    entry.pods = vec![pod; 100];
    let question = question("db.shop.svc.cluster.local", TYPE::A, 0);
    let Resolution::Response(truncated) = directory.resolve(&question, false) else {
        panic!("expected a local response")
    };
    let packet = Packet::parse(&truncated).unwrap();
    assert!(truncated.len() <= 512 && packet.has_flags(PacketFlag::TRUNCATION));
    let Resolution::Response(full_response) = directory.resolve(&question, true) else {
        panic!("expected a local response")
    };
    assert_eq!(Packet::parse(&full_response).unwrap().answers.len(), 100);
}

#[test]
fn an_external_name_service_resolves_to_the_addresses_of_its_target() {
    let query = question("out.default.svc.cluster.local", TYPE::A, 7);
    let rewritten = with_name(&query, "db.example").unwrap();
    let parsed = Packet::parse(&rewritten).unwrap();
    assert_eq!((parsed.questions[0].qname.to_string(), parsed.id()), ("db.example".to_owned(), 7));
    let mut answer = Packet::new_reply(7);
    answer.answers.push(record("db.example", RData::A(A { address: 0xc000_0201 })));
    let answer = answer.build_bytes_vec().unwrap();
    assert_eq!(
        describe(&alias_response(&query, "db.example", &answer).unwrap()),
        "=db.example 192.0.2.1"
    );
}

#[test]
fn addresses_of_services_and_their_named_pods_have_reverse_records() {
    check("9.0.207.10.in-addr.arpa", TYPE::PTR, "web.default.svc.cluster.local");
    check("3.0.208.10.in-addr.arpa", TYPE::PTR, "db-0.db.shop.svc.cluster.local");
    check("9.0.207.10.in-addr.arpa", TYPE::A, "empty");
    check("8.0.207.10.in-addr.arpa", TYPE::PTR, "NameError");
    for name in ["7.2.0.192.in-addr.arpa", "207.10.in-addr.arpa", "x.0.207.10.in-addr.arpa"] {
        check(name, TYPE::PTR, "Forward");
    }
}

#[test]
fn a_name_in_the_pod_zone_resolves_to_its_embedded_address() {
    check("10-208-0-7.shop.pod.cluster.local", TYPE::A, "10.208.0.7");
    check("shop.pod.cluster.local", TYPE::A, "empty");
    for name in ["10-208-0.shop", "10.208.0.7.shop", "x.10-208-0-7.shop"] {
        check(&format!("{name}.pod.cluster.local"), TYPE::A, "NameError");
    }
}
