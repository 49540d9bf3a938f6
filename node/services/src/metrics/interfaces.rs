//! Reads network counters. A pod's traffic passes the host end of its veth pair in every class, so
//! one file has the counters of all pods.

use std::{collections::BTreeMap, fs, path::Path};

use boss_node_runtime::guest::Usage;
use boss_proto::{intent::SandboxClass, v1::TrafficTotals};

use crate::sandbox::Sandbox;

/// The counters of all interfaces of the host at one time.
#[derive(Default)]
pub(crate) struct Interfaces {
    counters: BTreeMap<String, Counters>,
    link_names: Option<super::LinkNames>,
}

#[derive(Debug, PartialEq)]
struct Counters {
    receive: TrafficTotals,
    transmit: TrafficTotals,
}

impl Interfaces {
    /// Reads the counters. Blocks.
    pub(super) fn read(link_names: Option<super::LinkNames>) -> Self {
        // Another thread may be in a pod's network namespace at the moment.
        let text = fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
        Self { counters: text.lines().filter_map(parse_line).collect(), link_names }
    }

    /// Sets the network counters in `usage` to those of the sandbox's pod.
    pub(crate) fn fill_pod(&self, sandbox: &Sandbox, usage: &mut Usage) {
        // The remote cluster has reported these.
        if sandbox.runtime.description().class() == SandboxClass::Remote {
            return;
        }
        let link = self.link_names.as_ref().and_then(|name_of| name_of(&sandbox.id.pod_uid()));
        let host_end = link.and_then(|link| self.counters.get(&link));
        usage.totals.network_receive = host_end.map(|counters| counters.transmit);
        usage.totals.network_transmit = host_end.map(|counters| counters.receive);
    }

    /// Sets the network counters in `usage` to those of the default route's interface, or else of
    /// the first physical one. Returns its name.
    pub(super) fn fill_node(&self, usage: &mut Usage) -> Option<String> {
        let routes = fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
        let physical = || {
            let mut names = self.counters.keys().map(String::as_str);
            names.find(|name| Path::new("/sys/class/net").join(name).join("device").exists())
        };
        let name = default_interface(&routes).or_else(physical)?;
        let counters = self.counters.get(name)?;
        usage.totals.network_receive = Some(counters.receive);
        usage.totals.network_transmit = Some(counters.transmit);
        Some(name.to_owned())
    }
}

fn parse_line(line: &str) -> Option<(String, Counters)> {
    let (name, numbers) = line.split_once(':')?;
    let numbers: Vec<u64> =
        numbers.split_ascii_whitespace().map_while(|word| word.parse().ok()).collect();
    let direction = |first: usize| {
        let [bytes, packets, errors, dropped_packets] =
            *numbers.get(first..)?.first_chunk::<4>()?;
        Some(TrafficTotals { bytes, packets, errors, dropped_packets })
    };
    Some((name.trim().to_owned(), Counters { receive: direction(0)?, transmit: direction(8)? }))
}

fn default_interface(routes: &str) -> Option<&str> {
    routes.lines().find_map(|line| {
        let mut columns = line.split_ascii_whitespace();
        let name = columns.next()?;
        let mask = columns.nth(6)?;
        (mask == "00000000").then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_and_the_default_route_are_parsed() {
        let (name, counters) = parse_line("  eth0:1 2 3 4 0 0 0 0  5 6 7 8 0 0 0 0").unwrap();
        let transmit = TrafficTotals { bytes: 5, packets: 6, errors: 7, dropped_packets: 8 };
        assert_eq!((&*name, counters.receive.bytes, counters.transmit), ("eth0", 1, transmit));
        assert_eq!(parse_line("eth0: 1 2 3 4"), None);
        let routes =
            "tun0 00000000 0 1 0 0 0 00000080 0\neth1 00000000 0100000A 3 0 0 0 00000000 0";
        assert_eq!(default_interface(routes), Some("eth1"));
    }
}
