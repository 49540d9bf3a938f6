//! Finds host firewalls that drop by default and have no rule for Boss. This works before an agent runs, and for servers and
//! iptables-legacy too. A running agent follows packets through the chains, and reports that in its node's conditions.

use super::{
    Check, Finding,
    host::{read, run},
    or_else,
};
use crate::{
    args::Service,
    machine::{self, Machine},
};

const CHECK: Check<'static> = Check("firewall");
const VXLAN_PORT: u16 = 8472;

/// What a firewall has to let through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Traffic {
    Forwarded,
    Dns,
    Port(&'static str, u16),
}

/// Whose commands change a table: its manager would undo any other change.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Manager {
    Firewalld,
    Ufw,
    Iptables(&'static str),
    Nft,
}

/// A table of rules, as text.
struct Table<'a> {
    /// Family and name.
    name: &'a str,
    rules: &'a str,
    manager: Manager,
    /// The chains that drop by default.
    input: Option<&'a str>,
    forward: Option<&'a str>,
}

pub(super) fn check(machine: &Machine, services: &[Service]) -> Vec<Finding> {
    if !machine::is_root() {
        return vec![CHECK.needs_root()];
    }
    let ruleset = match run("nft", &["--numeric", "list", "ruleset"]) {
        Ok(ruleset) => ruleset,
        Err(why) => return vec![CHECK.skipped(why, "apt install nftables")],
    };
    // Asking iptables-legacy would load its modules.
    let has_legacy = read("/proc/net/ip_tables_names").lines().any(|name| name == "filter");
    let legacy = has_legacy.then(|| run("iptables-legacy", &["-S"]).ok()).flatten();
    let tables = nft_tables(&ruleset).chain(legacy.as_deref().map(legacy_table));
    let needed = needed(machine, services);
    let problems = tables.filter_map(|table| table.finding(&needed)).collect();
    or_else(problems, CHECK.ok("no chain drops the traffic of Boss by default"))
}

fn needed(machine: &Machine, services: &[Service]) -> Vec<Traffic> {
    let mut needed = Vec::new();
    if services.contains(&Service::Node) {
        needed.extend([Traffic::Forwarded, Traffic::Dns, Traffic::Port("udp", VXLAN_PORT)]);
    }
    if services.contains(&Service::Server) {
        for (key, usual) in [("listen.api", "0.0.0.0:7400"), ("listen.peer", "0.0.0.0:7401")] {
            let address = machine.text(Service::Server, key).unwrap_or_else(|| usual.to_owned());
            let address = address.parse::<std::net::SocketAddr>().ok();
            let public = address.filter(|address| !address.ip().is_loopback());
            needed.extend(public.map(|address| Traffic::Port("tcp", address.port())));
        }
    }
    needed
}

/// Those for IPv4 that are not the agent's own.
fn nft_tables(ruleset: &str) -> impl Iterator<Item = Table<'_>> {
    ruleset.split("\n}").filter_map(|part| {
        let (head, rules) = part.split_once(" {")?;
        let (_, name) = head.rsplit_once("table ")?;
        let (family, own) = name.split_once(' ')?;
        if !matches!(family, "ip" | "inet") || own.starts_with("boss") {
            return None;
        }
        let manager = match own {
            "firewalld" => Manager::Firewalld,
            _ if rules.contains("chain ufw-") => Manager::Ufw,
            "filter" if family == "ip" => Manager::Iptables("iptables"),
            _ => Manager::Nft,
        };
        // firewalld rejects with its last rules, not with a policy.
        let ending = if manager == Manager::Firewalld { "policy " } else { "policy drop" };
        let dropping = |hook: &str| {
            let is_it = |chain: &&str| chain.contains(hook) && chain.contains(ending);
            rules.split("\tchain ").find(is_it)?.split(' ').next()
        };
        let (input, forward) = (dropping("hook input "), dropping("hook forward "));
        Some(Table { name, rules, manager, input, forward })
    })
}

fn legacy_table(rules: &str) -> Table<'_> {
    let dropping =
        |chain: &'static str| rules.contains(&format!("-P {chain} DROP")).then_some(chain);
    let manager =
        if rules.contains("-N ufw-") { Manager::Ufw } else { Manager::Iptables("iptables-legacy") };
    let (input, forward) = (dropping("INPUT"), dropping("FORWARD"));
    Table { name: "filter of iptables-legacy", rules, manager, input, forward }
}

impl Table<'_> {
    fn finding(&self, needed: &[Traffic]) -> Option<Finding> {
        let (mut dropped, mut commands) = (Vec::new(), Vec::new());
        for traffic in needed.iter().filter(|traffic| !self.mentions(**traffic)) {
            let chain = if *traffic == Traffic::Forwarded { self.forward } else { self.input };
            let Some(chain) = chain else { continue };
            commands.push(self.command(*traffic, chain));
            dropped.push(match traffic {
                Traffic::Forwarded => "forwarded packets of pods".to_owned(),
                Traffic::Dns => "DNS queries of pods".to_owned(),
                Traffic::Port(protocol, port) => format!("port {port}/{protocol}"),
            });
        }
        commands.dedup();
        if self.manager == Manager::Firewalld {
            commands.push("firewall-cmd --reload".to_owned());
        }
        let message = format!("table {} has no rule for {}", self.name, dropped.join(", "));
        (!dropped.is_empty()).then(|| CHECK.warning(message, commands.join("; ")))
    }

    /// Whoever has written a rule for it has probably let it through.
    fn mentions(&self, traffic: Traffic) -> bool {
        match traffic {
            Traffic::Forwarded | Traffic::Dns => {
                self.rules.contains("\"boss*\"") || self.rules.contains(" boss+")
            }
            Traffic::Port(_, port) => {
                let mut numbers = self.rules.split(|c: char| !c.is_ascii_digit());
                numbers.any(|number| number.parse() == Ok(port))
            }
        }
    }

    fn command(&self, traffic: Traffic, chain: &str) -> String {
        let insert = format!("nft insert rule {} {chain}", self.name);
        match (&self.manager, traffic) {
            (Manager::Firewalld, Traffic::Port(protocol, port)) => {
                format!("firewall-cmd --permanent --add-port={port}/{protocol}")
            }
            (Manager::Firewalld, _) => {
                "firewall-cmd --permanent --zone=trusted --add-interface=boss+".to_owned()
            }
            (Manager::Ufw, Traffic::Port(protocol, port)) => format!("ufw allow {port}/{protocol}"),
            (Manager::Ufw, Traffic::Dns) => "ufw allow in on boss+".to_owned(),
            (Manager::Ufw, Traffic::Forwarded) => {
                "ufw route allow in on boss+; ufw route allow out on boss+".to_owned()
            }
            (Manager::Iptables(tool), Traffic::Port(protocol, port)) => {
                format!("{tool} -I {chain} -p {protocol} --dport {port} -j ACCEPT")
            }
            (Manager::Iptables(tool), Traffic::Dns) => {
                format!("{tool} -I {chain} -i boss+ -j ACCEPT")
            }
            (Manager::Iptables(tool), Traffic::Forwarded) => {
                let chain = if self.rules.contains("DOCKER-USER") { "DOCKER-USER" } else { chain };
                format!(
                    "{tool} -I {chain} -i boss+ -j ACCEPT; {tool} -I {chain} -o boss+ -j ACCEPT"
                )
            }
            (Manager::Nft, Traffic::Port(protocol, port)) => {
                format!("{insert} {protocol} dport {port} accept")
            }
            (Manager::Nft, Traffic::Dns) => format!("{insert} iifname '\"boss*\"' accept"),
            (Manager::Nft, Traffic::Forwarded) => {
                format!("{insert} iifname '\"boss*\"' accept; {insert} oifname '\"boss*\"' accept")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDED: [Traffic; 3] = [Traffic::Forwarded, Traffic::Dns, Traffic::Port("tcp", 7400)];

    fn table(name: &str, hook: &str, policy: &str, more: &str) -> String {
        let base = format!("type filter hook {hook} priority 0; policy {policy};");
        format!("table {name} {{\n\tchain main {{\n\t\t{base}\n\t}}\n{more}}}\n")
    }

    fn fixes(ruleset: &str) -> Vec<String> {
        nft_tables(ruleset).filter_map(|table| table.finding(&NEEDED)?.fix).collect()
    }

    #[test]
    fn each_firewall_gets_the_commands_of_its_manager() {
        let ufw = table("ip filter", "input", "drop", "\tchain ufw-user-input {\n\t}\n");
        let firewalld = table("inet firewalld", "forward", "accept", "");
        let expected = [
            "ufw allow in on boss+; ufw allow 7400/tcp",
            "firewall-cmd --permanent --zone=trusted --add-interface=boss+; firewall-cmd --reload",
        ];
        assert_eq!(
            fixes(&format!("# Warning: table ip filter is managed\n{ufw}{firewalld}")),
            expected
        );
        let docker = legacy_table("-P INPUT ACCEPT\n-P FORWARD DROP\n-N DOCKER-USER");
        let fix = docker.finding(&NEEDED).unwrap().fix.unwrap();
        assert!(fix.starts_with("iptables-legacy -I DOCKER-USER -i boss+ -j ACCEPT; "), "{fix}");
    }

    #[test]
    fn tables_that_accept_or_have_rules_for_boss_are_no_finding() {
        let rules = "\tchain more {\n\t\tiifname \"boss*\" accept\n\t\ttcp dport { 22, 7400 } accept\n\t}\n";
        for ruleset in [
            table("inet filter", "input", "accept", ""),
            table("inet filter", "input", "drop", rules),
            table("inet bossabcd", "forward", "drop", ""),
            table("ip6 filter", "forward", "drop", ""),
        ] {
            assert_eq!(fixes(&ruleset), [""; 0], "{ruleset}");
        }
        let other_port = table("inet filter", "input", "drop", &rules.replace("7400", "17400"));
        assert_eq!(fixes(&other_port), ["nft insert rule inet filter main tcp dport 7400 accept"]);
    }
}
