//! Validation of Services: their type, ports and cluster IP.

use std::net::Ipv4Addr;

use boss_proto::{
    labels,
    prefix::{NODE_PORTS, SERVICES},
    v1::{Service, ServicePort, ServiceSpec},
};

use super::{Report, has_node_ports};
use crate::services::PORTS_MAX;

/// The maximum length of an IANA service name.
const PORT_NAME_LEN_MAX: usize = 15;

pub(crate) fn check(service: &Service, report: &mut Report) {
    let Some(spec) = &service.spec else {
        return report.add("spec", "is missing", "specify the ports and a pod selector");
    };
    check_one_of(
        "spec.type",
        &spec.r#type,
        &["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"],
        report,
    );
    check_one_of("spec.sessionAffinity", &spec.session_affinity, &["None", "ClientIP"], report);
    check_one_of(
        "spec.externalTrafficPolicy",
        &spec.external_traffic_policy,
        &["Cluster", "Local"],
        report,
    );
    check_one_of(
        "spec.internalTrafficPolicy",
        &spec.internal_traffic_policy,
        &["Cluster", "Local"],
        report,
    );
    for (key, value) in &spec.selector {
        report.check(format!("spec.selector[{key:?}]"), labels::check_key(key));
        report.check(format!("spec.selector[{key:?}]"), labels::check_value(value));
    }
    if spec.r#type == "ExternalName" {
        check_external(spec, report);
    } else {
        check_address(spec, report);
    }
    check_ports(spec, report);
}

/// Rejects a change of the cluster IP, which clients may cache for as long as the Service exists.
pub(crate) fn check_change(stored: &Service, new: &Service, report: &mut Report) {
    let address = |service: &Service| service.spec.as_ref().map(|spec| spec.cluster_ip.clone());
    let old_ip = address(stored).unwrap_or_default();
    let new_ip = address(new).unwrap_or_default();
    if !old_ip.is_empty() && !new_ip.is_empty() && old_ip != new_ip {
        let problem = format!("cannot change from {old_ip} to {new_ip}");
        report.add("spec.clusterIP", problem, "delete the service and create it again");
    }
}

fn check_one_of(field: &str, value: &str, allowed: &[&str], report: &mut Report) {
    if !allowed.contains(&value) {
        report.add(field, format!("is {value:?}"), format!("use {}", allowed.join(", ")));
    }
}

fn check_external(spec: &ServiceSpec, report: &mut Report) {
    if spec.external_name.is_empty() {
        report.add(
            "spec.externalName",
            "is empty",
            "set the DNS name that the service is an alias for",
        );
    } else {
        let name = spec.external_name.trim_end_matches('.');
        report.check("spec.externalName", labels::check_dns_name(name));
    }
    if !spec.cluster_ip.is_empty() {
        report.add(
            "spec.clusterIP",
            "is set, but an ExternalName has no address",
            "remove the field",
        );
    }
}

fn check_address(spec: &ServiceSpec, report: &mut Report) {
    match spec.cluster_ip.as_str() {
        "" => {}
        "None" if has_node_ports(spec) => {
            let problem = format!("is None, but type {} needs an address", spec.r#type);
            report.add("spec.clusterIP", problem, "remove the field");
        }
        "None" => {}
        address if address.parse().is_ok_and(|ip: Ipv4Addr| SERVICES.contains(ip)) => {}
        address => {
            let problem = format!("{address:?} is outside this cluster's service range {SERVICES}");
            report.add(
                "spec.clusterIP",
                problem,
                "omit the field to have one allocated automatically",
            );
        }
    }
}

fn check_ports(spec: &ServiceSpec, report: &mut Report) {
    let ports = &spec.ports;
    if ports.is_empty() && spec.cluster_ip != "None" && spec.r#type != "ExternalName" {
        report.add("spec.ports", "is empty", "specify at least one port, such as {port: 80}");
    }
    if ports.len() > PORTS_MAX {
        let problem = format!("has {} ports, the limit is {PORTS_MAX}", ports.len());
        return report.add("spec.ports", problem, "split it into several services");
    }
    for (index, port) in ports.iter().enumerate() {
        let field = |name: &str| format!("spec.ports[{index}].{name}");
        let others = &ports[..index];
        check_port(spec, port, &field, report);
        if port.name.is_empty() && ports.len() > 1 {
            report.add(field("name"), "is empty", "name each port when there are several");
        }
        if !port.name.is_empty() && others.iter().any(|other| other.name == port.name) {
            report.add(field("name"), format!("{:?} is listed twice", port.name), "");
        }
        let is_duplicate =
            |other: &ServicePort| (&other.protocol, other.port) == (&port.protocol, port.port);
        if others.iter().any(is_duplicate) {
            let problem = format!("{}/{} is listed twice", port.port, port.protocol);
            report.add(field("port"), problem, "");
        }
        let is_duplicate = |other: &ServicePort| {
            (&other.protocol, other.node_port) == (&port.protocol, port.node_port)
        };
        if port.node_port != 0 && others.iter().any(is_duplicate) {
            let problem = format!("{}/{} is listed twice", port.node_port, port.protocol);
            report.add(
                field("nodePort"),
                problem,
                "omit the field to have one allocated automatically",
            );
        }
    }
}

fn check_port(
    spec: &ServiceSpec,
    port: &ServicePort,
    field: &dyn Fn(&str) -> String,
    report: &mut Report,
) {
    if !port.name.is_empty() {
        report.check(field("name"), labels::check_name(&port.name));
    }
    if !is_port(port.port) {
        report.add(field("port"), format!("is {}", port.port), "use 1 to 65535");
    }
    match port.protocol.as_str() {
        "TCP" | "UDP" => {}
        "SCTP" => {
            report.add(field("protocol"), "is SCTP, which nodes do not support", "use TCP or UDP")
        }
        other => report.add(field("protocol"), format!("is {other:?}"), "use TCP or UDP"),
    }
    let target = &port.target_port;
    let is_number = target.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = if is_number {
        target.parse().is_ok_and(is_port)
    } else {
        target.len() <= PORT_NAME_LEN_MAX && labels::check_name(target).is_ok()
    };
    if !is_valid {
        let problem = format!("{target:?} is neither a port nor the name of one");
        report.add(field("targetPort"), problem, "use 1 to 65535, or a name in the pods' ports");
    }
    let range = u32::from(NODE_PORTS.0)..=u32::from(NODE_PORTS.1);
    if port.node_port != 0 && !has_node_ports(spec) {
        report.add(field("nodePort"), "is set", "use type NodePort, or omit the field");
    } else if port.node_port != 0 && !range.contains(&port.node_port) {
        let hint = format!("use {} to {}, or omit the field", range.start(), range.end());
        report.add(field("nodePort"), format!("is {}", port.node_port), hint);
    }
}

fn is_port(number: u32) -> bool {
    (1..=65_535).contains(&number)
}
