//! The `[ingress]` section: listeners for HTTP traffic to pods. There are none by default.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    time::Duration,
};

use boss_base::config::{Problems, Section};
use boss_proto::labels;
use boss_proxy::{Limits, Scheme, sandbox::Domain};
use boss_server_objects::ingress::Settings;

const CLASS_NAME_DEFAULT: &str = "boss";

/// Reads the section. Returns `None` if it has no listener.
pub(super) fn read(
    root: &mut Section,
    sandbox_domain: Option<Domain>,
    problems: &mut Problems,
) -> Option<Settings> {
    let mut section = root.section("ingress", problems);
    let listeners = read_listeners(&mut section, problems);
    let class_names = if section.has("class_names") {
        section.texts("class_names", problems)
    } else {
        vec![CLASS_NAME_DEFAULT.to_owned()]
    };
    let addresses = section.texts("addresses", problems);
    let is_host = |address: &&String| {
        address.parse::<IpAddr>().is_ok() || labels::check_dns_name(address).is_ok()
    };
    if let Some(invalid) = addresses.iter().find(|address| !is_host(address)) {
        problems
            .add("ingress.addresses", format!("{invalid:?} is not an IP address or a DNS name"));
    }
    let limits = read_limits(&mut section, problems);
    section.finish(problems);
    (!listeners.is_empty()).then_some(Settings {
        listeners,
        class_names,
        addresses,
        limits,
        sandbox_domain,
    })
}

pub(super) fn read_listeners(
    section: &mut Section,
    problems: &mut Problems,
) -> Vec<(SocketAddr, Scheme)> {
    let mut listener = |key, scheme| {
        let address = section.has(key).then(|| section.address(key, None, "", problems));
        Some((address??, scheme))
    };
    [listener("http", Scheme::Http), listener("https", Scheme::Https)]
        .into_iter()
        .flatten()
        .collect()
}

pub(super) fn read_limits(section: &mut Section, problems: &mut Problems) -> Limits {
    let mut read = |key, range: RangeInclusive<u64>| {
        let number = section.number(key, problems)?;
        if range.contains(&number) {
            return Some(number);
        }
        let problem = format!("must be {} to {}, not {number}", range.start(), range.end());
        problems.none(section.path(key), problem)
    };
    let connections = read("connections_per_address", 1..=8_192);
    let timeout = read("response_timeout_seconds", 1..=86_400);
    let default = Limits::default();
    Limits {
        connections_per_address: connections
            .and_then(|number| usize::try_from(number).ok())
            .unwrap_or(default.connections_per_address),
        response_timeout: timeout.map_or(default.response_timeout, Duration::from_secs),
        ..default
    }
}
