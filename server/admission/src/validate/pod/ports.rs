//! Validation of container ports.

use std::{collections::BTreeSet, net::IpAddr};

use boss_proto::{
    intent::Protocol,
    v1::{ContainerPort, PodSpec},
};

use super::Report;

/// The maximum length of an IANA service name.
const NAME_LEN_MAX: usize = 15;

pub(super) fn check(field: &str, ports: &[ContainerPort], report: &mut Report) {
    let mut names = BTreeSet::new();
    for (index, port) in ports.iter().enumerate() {
        let field_path = |name: &str| format!("{field}.ports[{index}].{name}");
        if !port.name.is_empty() {
            if let Some(problem) = name_problem(&port.name) {
                let hint = "use at most 15 lower case letters, digits and single hyphens";
                report.add(field_path("name"), format!("{:?} {problem}", port.name), hint);
            }
            if !names.insert(&port.name) {
                report.add(field_path("name"), format!("{:?} is listed twice", port.name), "");
            }
        }
        check_number(&field_path("containerPort"), port.container_port, report);
        if port.host_port != 0 {
            check_number(&field_path("hostPort"), port.host_port, report);
        }
        if !port.protocol.is_empty() && !Protocol::WORDS.contains(&port.protocol.as_str()) {
            report.add(
                field_path("protocol"),
                format!("is {:?}", port.protocol),
                "use TCP, UDP or SCTP",
            );
        }
        if !port.host_ip.is_empty() && port.host_ip.parse::<IpAddr>().is_err() {
            report.add(
                field_path("hostIP"),
                format!("{:?} is not an IP address", port.host_ip),
                "",
            );
        }
    }
}

/// Validates the host ports of all containers of a pod together.
pub(super) fn check_pod(spec: &PodSpec, report: &mut Report) {
    let host_ports: Vec<(String, &ContainerPort)> = spec
        .containers
        .iter()
        .enumerate()
        .flat_map(|(container_index, container)| {
            let field =
                move |port| format!("spec.containers[{container_index}].ports[{port}].hostPort");
            container.ports.iter().enumerate().map(move |(index, port)| (field(index), port))
        })
        .filter(|(_, port)| port.host_port != 0)
        .collect();
    let binding =
        |port: &ContainerPort| (port.host_port, protocol(port).to_owned(), port.host_ip.clone());
    let mode = spec.network.as_ref().map_or("", |network| &network.mode);
    let mut bindings = BTreeSet::new();
    for (field, port) in &host_ports {
        if mode == "none" {
            report.add(field, "is unreachable with spec.network.mode none", "use mode nat");
        }
        if port.protocol.parse() == Ok(Protocol::Sctp) {
            report.add(field, "uses protocol SCTP, which nodes do not publish", "use TCP or UDP");
        }
        if !bindings.insert(binding(port)) {
            report.add(field, format!("{} is used twice", port.host_port), "");
        }
        let has_host_network = spec.host_network || mode == "host";
        if has_host_network && port.host_port != port.container_port {
            let problem = "differs from containerPort, but the pod uses the host network";
            report.add(field, problem, "remove hostPort");
        }
    }
}

/// Validates a probe's port: a number, or the name of one of the container's ports.
pub(super) fn check_reference(
    field: &str,
    text: &str,
    ports: &[ContainerPort],
    report: &mut Report,
) {
    match text.parse::<u32>() {
        Ok(number) => check_number(field, number, report),
        Err(_) if text.is_empty() => report.add(field, "is missing", "set the port to connect to"),
        Err(_) if ports.iter().any(|port| port.name == text) => {}
        Err(_) => {
            let problem =
                format!("{text:?} is neither a number nor the name of a port of the container");
            report.add(field, problem, "");
        }
    }
}

pub(super) fn check_number(field: &str, number: u32, report: &mut Report) {
    if !(1..=u32::from(u16::MAX)).contains(&number) {
        report.add(field, format!("is {number}"), "use 1 to 65535");
    }
}

fn protocol(port: &ContainerPort) -> &str {
    if port.protocol.is_empty() { "TCP" } else { &port.protocol }
}

pub(in crate::validate) fn name_problem(name: &str) -> Option<&'static str> {
    let is_alphanumeric =
        |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    if name.len() > NAME_LEN_MAX {
        Some("is too long")
    } else if !name.chars().all(|character| is_alphanumeric(character) || character == '-') {
        Some("has invalid characters")
    } else if name.starts_with('-') || name.ends_with('-') || name.contains("--") {
        Some("has a leading, trailing or double hyphen")
    } else if !name.chars().any(|character| character.is_ascii_lowercase()) {
        Some("has no letter")
    } else {
        None
    }
}
