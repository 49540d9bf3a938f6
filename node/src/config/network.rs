//! The section `[network]`: whether pods can have networks of their own, with which addresses, and how the node is reached.

use std::net::IpAddr;

use boss_base::config::{Problems, Section};
use boss_node_network::{MTUS, Options, Range};

pub(super) fn read(root: &mut Section, problems: &mut Problems) -> Options {
    let mut section = root.section("network", problems);
    let nat = section.flag("nat", problems).unwrap_or(true);
    let range = section.text("addresses", problems).and_then(|text| match Range::parse(&text) {
        Ok(range) => Some(range),
        Err(problem) => problems.none(section.path("addresses"), problem.to_string()),
    });
    let mtu = section.number("mtu", problems).and_then(|number| {
        let problem = format!("is {number}: must be between {} and {}", MTUS.start(), MTUS.end());
        let mtu = u32::try_from(number).ok().filter(|mtu| MTUS.contains(mtu));
        mtu.or_else(|| problems.none(section.path("mtu"), problem))
    });
    let node_ip = section.text("node_ip", problems).and_then(|text| {
        let problem = format!("{text:?} is not a unicast IP address: write one like 192.0.2.10");
        let address = text.parse::<IpAddr>().ok();
        let address = address.filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
        address.or_else(|| problems.none(section.path("node_ip"), problem))
    });
    section.finish(problems);
    Options { nat, range, mtu, node_ip }
}
