//! Validation of Ingresses. An Ingress that an earlier release stored without validation is
//! accepted until its spec changes.

use std::net::IpAddr;

use boss_proto::{
    labels,
    v1::{HttpIngressPath, Ingress, IngressBackend},
};

use crate::Report;

pub(crate) fn check(stored: Option<&Ingress>, ingress: &Ingress, report: &mut Report) {
    let Some(spec) = &ingress.spec else { return };
    if stored.is_some_and(|stored| stored.spec == ingress.spec) {
        return;
    }
    check_backend("spec.defaultBackend", spec.default_backend.as_ref(), report);
    for (index, tls) in spec.tls.iter().enumerate() {
        for (number, host) in tls.hosts.iter().enumerate() {
            check_host(format!("spec.tls[{index}].hosts[{number}]"), host, report);
        }
    }
    for (index, rule) in spec.rules.iter().enumerate() {
        if !rule.host.is_empty() {
            check_host(format!("spec.rules[{index}].host"), &rule.host, report);
        }
        for (number, path) in rule.http.iter().flat_map(|http| &http.paths).enumerate() {
            check_path(&format!("spec.rules[{index}].http.paths[{number}]"), path, report);
        }
    }
}

fn check_host(field: String, host: &str, report: &mut Report) {
    let hint = "use a DNS name without a port, such as shop.example.com or *.example.com";
    if host.parse::<IpAddr>().is_ok() {
        report.add(field, "is an IP address", hint);
    } else if let Err(problem) = labels::check_dns_name(host.strip_prefix("*.").unwrap_or(host)) {
        report.add(field, problem, hint);
    }
}

fn check_path(field: &str, path: &HttpIngressPath, report: &mut Report) {
    let may_be_empty = match &*path.path_type {
        "Exact" | "Prefix" => false,
        "" | "ImplementationSpecific" => true,
        other => {
            let hint = "use Exact, Prefix or ImplementationSpecific";
            return report.add(format!("{field}.pathType"), format!("is {other:?}"), hint);
        }
    };
    if !(path.path.starts_with('/') || (may_be_empty && path.path.is_empty())) {
        report.add(format!("{field}.path"), "is not absolute", "begin it with a slash");
    }
    check_backend(&format!("{field}.backend"), path.backend.as_ref(), report);
}

/// A backend without a Service refers to another kind of resource, and has no effect.
fn check_backend(field: &str, backend: Option<&IngressBackend>, report: &mut Report) {
    let Some(service) = backend.and_then(|backend| backend.service.as_ref()) else { return };
    report.check(format!("{field}.service.name"), labels::check_name(&service.name));
    let port = service.port.clone().unwrap_or_default();
    let problem = match (port.name.is_empty(), port.number) {
        (true, 1..=65_535) | (false, 0) => return,
        (true, 0) => "has neither a name nor a number",
        (true, _) => "has a number above 65535",
        (false, _) => "has both a name and a number",
    };
    report.add(format!("{field}.service.port"), problem, "specify one port of the Service");
}
