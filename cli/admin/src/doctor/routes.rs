//! Finds routes and routing rules, usually those of a VPN, that divert the traffic of pods.

use boss_proto::prefix::{PODS, Prefix, SERVICES};
use bossctl_args::Service;
use serde_json::Value;

use super::{Check, Finding, host::run, problems_or};
use crate::machine::Machine;

const CHECK: Check<'static> = Check("routes");
const MAIN_TABLE: &str = "main";

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    let list = |args: &[&str]| -> Result<Vec<Value>, String> {
        let listed = run("ip", &[&["-json", "-4"], args].concat())?;
        serde_json::from_str(&listed).map_err(|error| format!("ip: {error}"))
    };
    let configured = machine.string_setting(Service::Node, "network.addresses");
    let pods = configured.and_then(|text| text.parse().ok()).unwrap_or(PODS);
    match (list(&["rule"]), list(&["route", "show", "table", "all"])) {
        (Ok(rules), Ok(routes)) => evaluate(pods, &rules, &routes),
        (Err(reason), _) | (_, Err(reason)) => vec![CHECK.skipped(reason, "install iproute2")],
    }
}

fn evaluate(pods: Prefix, rules: &[Value], routes: &[Value]) -> Vec<Finding> {
    let overlap = |range: Prefix, owner: &str, fix: &str| {
        let (network, link) =
            routes.iter().filter_map(foreign_route).find(|(network, _)| covers(range, *network))?;
        let message = format!("the network {network} on {link} overlaps the {owner} CIDR {range}");
        Some(CHECK.warning(message, fix))
    };
    let problems = [
        diversion(pods, rules, routes),
        overlap(pods, "pod", "choose other pod CIDRs; see docs/operate/node-networking.md"),
        overlap(SERVICES, "Service", "renumber that network, if this node or its pods need it"),
    ];
    let problems = problems.into_iter().flatten().collect();
    problems_or(problems, CHECK.ok("no VPN or other network takes the addresses of pods"))
}

/// Finds a rule that routes packets for pods elsewhere before the main table, which has their routes.
fn diversion(pods: Prefix, rules: &[Value], routes: &[Value]) -> Option<Finding> {
    let matches_pods = |rule: &&Value| {
        let selectors = ["fwmark", "iif", "oif", "ipproto", "uid_start"];
        let matches = rule["src"] == "all"
            && selectors.iter().all(|selector| rule.get(*selector).is_none())
            && destination(rule).is_some_and(|network| covers(network, pods));
        matches != rule.get("not").is_some()
    };
    let matching = rules.iter().filter(matches_pods);
    matching.take_while(|rule| rule["table"] != MAIN_TABLE).find_map(|rule| {
        let table = rule["table"].as_str()?;
        let in_table = routes.iter().filter(|route| route["table"] == table);
        let (route, _) = in_table
            .filter_map(|route| Some((route, destination(route)?)))
            .filter(|(_, network)| covers(*network, pods))
            .max_by_key(|(_, network)| network.bits())?;
        let (_, link) = foreign_route(route)?;
        let priority = rule["priority"].as_u64()?.saturating_sub(1);
        Some(CHECK.warning(
            format!(
                "a VPN or other routing policy (table {table}) sends packets for pods to {link}"
            ),
            format!("at each boot, run: ip rule add to {pods} lookup main priority {priority}"),
        ))
    })
}

/// Returns the destination and the interface of a unicast route that is not the agent's.
fn foreign_route(route: &Value) -> Option<(Prefix, &str)> {
    let link = route["dev"].as_str()?;
    let is_foreign = route.get("type").is_none() && link != "lo" && !link.starts_with("boss");
    destination(route).filter(|_| is_foreign).map(|network| (network, link))
}

/// Returns the destination of a route or a rule.
fn destination(entry: &Value) -> Option<Prefix> {
    match entry["dst"].as_str() {
        None | Some("default") => "0.0.0.0/0".parse().ok(),
        Some(network) if network.contains('/') => network.parse().ok(),
        Some(address) => {
            format!("{address}/{}", entry["dstlen"].as_u64().unwrap_or(32)).parse().ok()
        }
    }
}

fn covers(outer: Prefix, inner: Prefix) -> bool {
    outer.bits() <= inner.bits() && outer.meets(inner)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fixes(rules: &[Value], routes: &[Value]) -> Vec<String> {
        evaluate(PODS, rules, routes).into_iter().filter_map(|finding| finding.fix).collect()
    }

    #[test]
    fn a_vpn_is_reported_unless_pods_are_exempt_from_its_table() {
        let vpn =
            || json!({"priority": 50, "not": null, "src": "all", "fwmark": "0x5", "table": "52"});
        let tunnel = || json!({"dst": "default", "dev": "tun0", "table": "52"});
        let marked = json!({"src": "all", "fwmark": "0x80000", "table": "main"});
        let fix = "at each boot, run: ip rule add to 10.208.0.0/12 lookup main priority 49";
        assert_eq!(fixes(&[marked, vpn()], &[tunnel()]), [fix]);
        for exemption in [
            json!({"src": "all", "dst": "10.208.0.0", "dstlen": 12, "table": "main"}),
            json!({"src": "all", "table": "main", "suppress_prefixlen": 0}),
        ] {
            assert!(fixes(&[exemption, vpn()], &[tunnel()]).is_empty());
        }
        let throw = json!({"type": "throw", "dst": "10.0.0.0/8", "table": "52"});
        assert!(fixes(&[vpn()], &[tunnel(), throw]).is_empty());
    }

    #[test]
    fn only_other_networks_inside_the_cluster_ranges_overlap() {
        for (network, link, count) in [
            ("10.210.0.0/16", "tun0", 1),
            ("10.207.0.1", "eth0", 1),
            ("10.0.0.0/8", "tun0", 0),
            ("10.208.4.0/22", "bossabcd", 0),
        ] {
            assert_eq!(
                fixes(&[], &[json!({"dst": network, "dev": link})]).len(),
                count,
                "{network}"
            );
        }
    }
}
