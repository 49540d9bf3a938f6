//! Validation of a pod's host name, DNS settings and egress targets.

use std::net::IpAddr;

use boss_proto::{
    egress,
    intent::{DnsPolicy, UnknownWord},
    labels,
    v1::{DnsConfig, HostAlias, PodSpec},
};

use super::Report;

/// The number of name servers that resolvers read from `resolv.conf`.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const DENY_MAX: usize = 1_024;
const HOSTNAME_BYTES_MAX: usize = 63;

pub(super) fn check(spec: &PodSpec, report: &mut Report) {
    for (field, name) in [("spec.hostname", &spec.hostname), ("spec.subdomain", &spec.subdomain)] {
        if !name.is_empty() && !has_docker_hostname(spec) {
            report.check(field, labels::check_name(name));
        }
    }
    for (index, alias) in spec.host_aliases.iter().enumerate() {
        check_alias(&format!("spec.hostAliases[{index}]"), alias, report);
    }
    check_dns(spec, report);
    let egress = spec.network.as_ref().map_or(&[][..], |network| &network.egress);
    for (index, target) in egress.iter().enumerate() {
        let field = format!("spec.network.egress[{index}]");
        if target == "none" && egress.len() > 1 {
            report.add(
                field,
                "is none, but other targets are listed too",
                "use either none or the other targets",
            );
        } else {
            check_target(&field, target, report);
        }
    }
    let mode = spec.network.as_ref().map_or("", |network| &network.mode);
    if !egress.is_empty() && !matches!(mode, "" | "nat") && *egress != ["none"] {
        let problem = format!("has no effect with spec.network.mode {mode}");
        report.add("spec.network.egress", problem, "use mode nat, or remove the field");
    }
    if let Some(network) = &spec.network {
        check_deny(&network.deny, mode, report);
        super::network_groups::check(network, report);
    }
    if spec.host_network
        && let Some(mode) = spec.network.as_ref().map(|network| &network.mode)
        && !matches!(mode.as_str(), "" | "host")
    {
        let problem = format!("is true, but spec.network.mode is {mode}");
        report.add("spec.hostNetwork", problem, "keep one of them");
    }
}

fn check_deny(deny: &[String], mode: &str, report: &mut Report) {
    let field = "spec.network.deny";
    if deny.len() > DENY_MAX {
        let problem = format!("has {} entries, the limit is {DENY_MAX}", deny.len());
        report.add(field, problem, "use larger CIDRs or wildcards");
        return;
    }
    if !deny.is_empty() && !matches!(mode, "" | "nat") {
        let problem = format!("has no effect with spec.network.mode {mode}");
        report.add(field, problem, "use mode nat, or remove the field");
    }
    for (index, target) in deny.iter().enumerate() {
        let problem = match target.parse::<egress::Entry>() {
            Ok(egress::Entry::Network { .. } | egress::Entry::Host { port: None, .. }) => continue,
            Ok(egress::Entry::Host { .. }) => "has a port, but a name is denied in DNS".to_owned(),
            Ok(_) => "is only valid in spec.network.egress".to_owned(),
            Err(problem) => problem.to_string(),
        };
        let hint = "use a destination such as example.com, *.example.com or 10.0.0.0/8:25";
        report.add(format!("{field}[{index}]"), format!("{target:?} {problem}"), hint);
    }
}

fn check_alias(field: &str, alias: &HostAlias, report: &mut Report) {
    if alias.ip.parse::<IpAddr>().is_err() {
        report.add(format!("{field}.ip"), format!("{:?} is not an IP address", alias.ip), "");
    }
    for (index, name) in alias.hostnames.iter().enumerate() {
        report.check(format!("{field}.hostnames[{index}]"), labels::check_dns_name(name));
    }
}

fn check_dns(spec: &PodSpec, report: &mut Report) {
    let config = spec.dns_config.as_ref();
    match spec.dns_policy.parse() {
        Ok(DnsPolicy::ClusterFirst | DnsPolicy::ClusterFirstWithHostNet | DnsPolicy::Default) => {}
        Ok(DnsPolicy::None) if config.is_some_and(|config| !config.nameservers.is_empty()) => {}
        Ok(DnsPolicy::None) => {
            let problem = "is missing, but spec.dnsPolicy is None";
            report.add("spec.dnsConfig.nameservers", problem, "specify at least one name server");
        }
        Err(_) if spec.dns_policy.is_empty() => {}
        Err(UnknownWord { text: other, .. }) => {
            let hint = "use ClusterFirst, ClusterFirstWithHostNet, Default or None";
            report.add("spec.dnsPolicy", format!("is {other:?}"), hint);
        }
    }
    if let Some(config) = config {
        check_dns_config(config, report);
    }
}

fn check_dns_config(config: &DnsConfig, report: &mut Report) {
    let field = "spec.dnsConfig";
    for (name, count, max) in [
        ("nameservers", config.nameservers.len(), NAMESERVERS_MAX),
        ("searches", config.searches.len(), SEARCHES_MAX),
    ] {
        if count > max {
            let problem = format!("has {count} entries, the limit is {max}");
            report.add(format!("{field}.{name}"), problem, "");
        }
    }
    for (index, server) in config.nameservers.iter().enumerate() {
        if server.parse::<IpAddr>().is_err() {
            let field_path = format!("{field}.nameservers[{index}]");
            report.add(field_path, format!("{server:?} is not an IP address"), "");
        }
    }
    for (index, search) in config.searches.iter().enumerate().filter(|(_, name)| *name != ".") {
        let name = search.strip_suffix('.').unwrap_or(search);
        report.check(format!("{field}.searches[{index}]"), labels::check_dns_name(name));
    }
    for (index, option) in config.options.iter().enumerate() {
        let is_word = |text: &str| {
            !text.chars().any(|character| character.is_whitespace() || character.is_control())
        };
        if option.name.is_empty() || !is_word(&option.name) || !is_word(&option.value) {
            let problem = format!("{:?} is not a valid resolver option", option.name);
            report.add(
                format!("{field}.options[{index}]"),
                problem,
                "use an option such as ndots: 2",
            );
        }
    }
}

/// Whether the pod has a host name such as `My_db.example.test`, and may have it. Without a subdomain
/// it gets no DNS record. Other pods must stay valid for Kubernetes and for older servers, neither
/// of which has `keepFilesOnRestart`.
fn has_docker_hostname(spec: &PodSpec) -> bool {
    let is_part = |part: &str| labels::check_name(&part.to_ascii_lowercase()).is_ok();
    spec.keep_files_on_restart
        && spec.subdomain.is_empty()
        && spec.hostname.len() <= HOSTNAME_BYTES_MAX
        && spec.hostname.split(['.', '_']).all(is_part)
}

fn check_target(field: &str, target: &str, report: &mut Report) {
    if let Err(problem) = target.parse::<egress::Entry>() {
        let hint = "use none, internet, no-cluster, or a destination such as pypi.org, \
                    *.example.com:443, 10.0.0.0/8:5432 or [2001:db8::/32]:443";
        report.add(field, format!("{target:?} {problem}"), hint);
    }
}
