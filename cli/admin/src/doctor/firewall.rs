//! Finds host firewalls that drop Boss's traffic. Unlike the agent's own check, this one works
//! before the agent runs, and covers servers and iptables-legacy too.

use boss_base::firewall::{self, BlockingChain, Manager, Packet, Traffic};
use boss_proto::image_indexes::PEER_PORT;
use bossctl_args::Service;

use super::{
    Check, Finding,
    host::{read, run},
    problems_or,
};
use crate::machine::{self, Machine};

const CHECK: Check<'static> = Check("firewall");
const VXLAN_PORT: u16 = 8472;

pub(super) fn check(machine: &Machine, services: &[Service]) -> Vec<Finding> {
    if !machine::is_root() {
        return vec![CHECK.needs_root()];
    }
    let needed = required_traffic(machine, services);
    let packets: Vec<_> = needed.iter().copied().map(typical_packet).collect();
    let list = |args: &[&str]| {
        let listed = run("nft", &[&["-j", "list"], args].concat())?;
        serde_json::from_str(&listed).map_err(|error| format!("nft: {error}"))
    };
    let mut obstacles = match firewall::obstacles(&packets, list) {
        Ok(obstacles) => obstacles,
        Err(reason) => return vec![CHECK.skipped(reason, "install the package nftables")],
    };
    // Running iptables-legacy would load its kernel modules.
    if read("/proc/net/ip_tables_names").lines().any(|name| name == "filter")
        && let Ok(rules) = run("iptables-legacy", &["-S"])
    {
        obstacles.extend(legacy_obstacles(&rules, &needed));
    }
    let problems =
        obstacles.into_iter().map(|obstacle| CHECK.warning(obstacle.to_string(), obstacle.fix));
    problems_or(problems.collect(), CHECK.ok("no chain drops the traffic of Boss"))
}

fn required_traffic(machine: &Machine, services: &[Service]) -> Vec<Traffic> {
    let mut needed = Vec::new();
    if services.contains(&Service::Node) {
        needed.extend([Traffic::Forwarded, Traffic::Dns, Traffic::Port("udp", VXLAN_PORT)]);
        needed.extend(image_port(machine).map(|port| Traffic::Port("tcp", port)));
    }
    if services.contains(&Service::Server) {
        for (key, default) in [("listen.api", "0.0.0.0:7400"), ("listen.peer", "0.0.0.0:7401")] {
            let address =
                machine.string_setting(Service::Server, key).unwrap_or_else(|| default.to_owned());
            let address = address.parse::<std::net::SocketAddr>().ok();
            let public = address.filter(|address| !address.ip().is_loopback());
            needed.extend(public.map(|address| Traffic::Port("tcp", address.port())));
        }
    }
    needed
}

/// Returns the port on which other nodes fetch image content, if it is fixed.
fn image_port(machine: &Machine) -> Option<u16> {
    let setting = |key| machine.setting(Service::Node, key);
    if setting("images.serve_peers").and_then(|value| value.as_bool()) == Some(false) {
        return None;
    }
    let port = setting("images.peer_port").and_then(|value| value.as_integer());
    port.map_or(Some(PEER_PORT), |port| u16::try_from(port).ok()).filter(|port| *port != 0)
}

/// Returns a sample packet. Addresses and the uplink are not known before the agent runs.
fn typical_packet(traffic: Traffic) -> Packet {
    let pod_link = Some("boss0000-0".to_owned());
    let (input_interface, protocol, port) = match traffic {
        Traffic::Forwarded => (pod_link, "tcp", 443),
        Traffic::Dns => (pod_link, "udp", 53),
        Traffic::Port(protocol, port) => (None, protocol, port),
    };
    Packet { traffic, input_interface, output_interface: None, source: None, protocol, port }
}

/// iptables-legacy has no structured output, so this only finds chains that drop by default while
/// no rule mentions the traffic.
fn legacy_obstacles(rules: &str, needed: &[Traffic]) -> Vec<BlockingChain> {
    let manager = if rules.contains("-N ufw-") {
        Manager::Ufw
    } else {
        Manager::Iptables { command: "iptables-legacy", has_docker: rules.contains("DOCKER-USER") }
    };
    let obstacle = |traffic: Traffic| {
        let chain = if traffic == Traffic::Forwarded { "FORWARD" } else { "INPUT" };
        let is_mentioned = match traffic {
            Traffic::Forwarded | Traffic::Dns => rules.contains(" boss+"),
            Traffic::Port(_, port) => {
                rules.split(|c: char| !c.is_ascii_digit()).any(|number| number.parse() == Ok(port))
            }
        };
        (rules.contains(&format!("-P {chain} DROP")) && !is_mentioned).then(|| BlockingChain {
            traffic,
            chain: format!("{chain} of iptables-legacy"),
            fix: manager.allow(traffic),
        })
    };
    needed.iter().copied().filter_map(obstacle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixes(rules: &str) -> Vec<String> {
        let needed = [Traffic::Forwarded, Traffic::Port("tcp", 7400)];
        legacy_obstacles(rules, &needed).into_iter().map(|obstacle| obstacle.fix).collect()
    }

    #[test]
    fn legacy_chains_that_drop_by_default_get_the_commands_of_their_manager() {
        assert_eq!(fixes("-P INPUT DROP\n-N ufw-user-input"), ["ufw allow 7400/tcp"]);
        assert_eq!(fixes("-P INPUT DROP\n-A INPUT -p tcp --dport 7400 -j ACCEPT"), [""; 0]);
        assert_eq!(fixes("-P INPUT DROP\n-A INPUT -p tcp --dport 17400 -j ACCEPT").len(), 1);
        let docker = fixes("-P INPUT ACCEPT\n-P FORWARD DROP\n-N DOCKER-USER");
        assert!(docker[0].starts_with("iptables-legacy -I DOCKER-USER -i boss+ "), "{docker:?}");
    }
}
