//! The admission handlers of Endpoints and EndpointSlices.

use std::{collections::BTreeSet, net::IpAddr};

use boss_proto::{labels, v1};

use super::{Handler, Request};
use crate::Report;

const SLICE_ENDPOINTS_MAX: usize = 1_000;
const ADDRESSES_MAX: usize = 100;

impl Handler for v1::Endpoints {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        for (index, subset) in self.subsets.iter().enumerate() {
            check_subset(&format!("subsets[{index}]"), subset, report);
        }
    }

    fn finalize(&mut self, request: &Request<'_>) {
        if !self.subsets.is_empty() {
            warn_not_routed(request);
        }
    }
}

impl Handler for v1::EndpointSlice {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        if !matches!(&*self.address_type, "IPv4" | "IPv6" | "FQDN") {
            report.add(
                "addressType",
                format!("is {:?}", self.address_type),
                "use IPv4, IPv6 or FQDN",
            );
        } else if request.old::<Self>().is_some_and(|old| old.address_type != self.address_type) {
            report.add("addressType", "cannot change", "create another EndpointSlice");
        }
        if self.endpoints.len() > SLICE_ENDPOINTS_MAX {
            let problem = format!("has more than {SLICE_ENDPOINTS_MAX} entries");
            report.add("endpoints", problem, "split them between several EndpointSlices");
        }
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            check_endpoint(&format!("endpoints[{index}]"), endpoint, &self.address_type, report);
        }
        let mut names = BTreeSet::new();
        for (index, port) in self.ports.iter().enumerate() {
            check_port(&format!("ports[{index}]"), port, report);
            if !names.insert(port.name()) {
                report.add(format!("ports[{index}].name"), "is used twice", "rename the port");
            }
        }
    }

    fn finalize(&mut self, request: &Request<'_>) {
        warn_not_routed(request);
    }
}

fn warn_not_routed(request: &Request<'_>) {
    if request.is_create && !request.context.is_server() {
        let message = "controllers can read these addresses, but a Service's own address reaches only the pods of its selector";
        request.context.warn("system:fields", message.to_owned());
    }
}

fn check_subset(field: &str, subset: &v1::EndpointSubset, report: &mut Report) {
    if subset.addresses.is_empty() && subset.not_ready_addresses.is_empty() {
        report.add(field, "has no address", "set addresses or notReadyAddresses");
    }
    for (list, addresses) in
        [("addresses", &subset.addresses), ("notReadyAddresses", &subset.not_ready_addresses)]
    {
        for (index, address) in addresses.iter().enumerate() {
            let field = format!("{field}.{list}[{index}]");
            report.check(format!("{field}.ip"), check_ip(&address.ip));
            check_names(&field, &address.hostname, &address.node_name, report);
        }
    }
    for (index, port) in subset.ports.iter().enumerate() {
        let field = format!("{field}.ports[{index}]");
        check_port(&field, port, report);
        if !(1..=65_535).contains(&port.port) {
            report.add(format!("{field}.port"), format!("is {}", port.port), "use 1 to 65535");
        }
        if port.name().is_empty() && subset.ports.len() > 1 {
            report.add(format!("{field}.name"), "is empty", "name each port if there are several");
        }
    }
}

fn check_endpoint(
    field: &str,
    endpoint: &v1::SliceEndpoint,
    address_type: &str,
    report: &mut Report,
) {
    if !(1..=ADDRESSES_MAX).contains(&endpoint.addresses.len()) {
        let problem = format!("has {} entries", endpoint.addresses.len());
        report.add(format!("{field}.addresses"), problem, format!("list 1 to {ADDRESSES_MAX}"));
    }
    for (index, address) in endpoint.addresses.iter().enumerate() {
        let field = format!("{field}.addresses[{index}]");
        if address_type == "FQDN" {
            report
                .check(field, labels::check_dns_name(address.strip_suffix('.').unwrap_or(address)));
        } else if address.contains(':') == (address_type == "IPv6") {
            report.check(field, check_ip(address));
        } else {
            report.add(field, "does not match addressType", "use one EndpointSlice for each type");
        }
    }
    check_names(field, &endpoint.hostname, &endpoint.node_name, report);
}

fn check_names(field: &str, hostname: &str, node_name: &str, report: &mut Report) {
    if !hostname.is_empty() {
        report.check(format!("{field}.hostname"), labels::check_name(hostname));
    }
    if !node_name.is_empty() {
        report.check(format!("{field}.nodeName"), labels::check_dns_name(node_name));
    }
}

/// Rejects addresses that would make an ingress controller connect to its own host or link.
fn check_ip(text: &str) -> Result<(), &'static str> {
    let ip = text.parse::<IpAddr>().ok().ok_or("is not an IP address")?.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    if is_link_local || ip.is_loopback() || ip.is_unspecified() {
        return Err("must not be a loopback, link-local or unspecified address");
    }
    Ok(())
}

fn check_port(field: &str, port: &v1::EndpointPort, report: &mut Report) {
    if !port.name().is_empty() {
        report.check(format!("{field}.name"), labels::check_name(port.name()));
    }
    if i32::try_from(port.port).is_err() {
        report.add(format!("{field}.port"), "is too large", "use 1 to 65535");
    }
    if !matches!(&*port.protocol, "TCP" | "UDP" | "SCTP") {
        report.add(
            format!("{field}.protocol"),
            format!("is {:?}", port.protocol),
            "use TCP, UDP or SCTP",
        );
    }
}
