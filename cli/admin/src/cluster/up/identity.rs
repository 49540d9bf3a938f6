//! Determines a machine's name and addresses from the options, or else from the machine itself.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket},
};

use boss_proto::labels;
use bossctl_args::{ClusterUp, Service};
use bossctl_bootstrap::provision::{self, Server};
use bossctl_runtime::{Exit, Failure};

use super::ACTION;
use crate::machine::{Machine, setup::PROXY_PORT_OFFSET};

const API_PORT: u16 = 7400;
/// Reserved for documentation (RFC 5737), so only the default route leads there.
const DEFAULT_ROUTE_PROBE: &str = "192.0.2.1:9";

/// Returns the name for a new server or node.
pub(super) fn name(args: &ClusterUp, machine: &Machine) -> Result<String, Failure> {
    let configured =
        || Service::ALL.into_iter().find_map(|service| machine.string_setting(service, "name"));
    let host_name = || from_host_name(&rustix::system::uname().nodename().to_string_lossy());
    let name = args.name.clone().or_else(configured).unwrap_or_else(host_name);
    match labels::check_name(&name) {
        Ok(()) => Ok(name),
        Err(problem) => Err(Failure::bad_input(ACTION, format!("the name {name:?} {problem}"))
            .with_hint("choose another one with --name")),
    }
}

/// Describes a new server and checks that its ports are free. `peer` is a server of the cluster to
/// join, which assigns the id.
pub(super) fn server(args: &ClusterUp, name: &str, peer: Option<&str>) -> Result<Server, Failure> {
    let host = args.advertise_address.clone().unwrap_or_else(|| {
        let source = source_address(peer.unwrap_or(DEFAULT_ROUTE_PROBE));
        source.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string()
    });
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        let reason = format!("--advertise-address: other machines cannot connect to {host}");
        return Err(
            Failure::bad_input(ACTION, reason).with_hint("specify one address of this machine")
        );
    }
    let port = args.port.unwrap_or(API_PORT);
    let api = address(&host, port);
    let server = Server {
        id: 1,
        name: name.to_owned(),
        folder: format!("servers/{name}"),
        listen_as_advertised: provision::is_loopback(&api),
        api,
        peer: address(&host, port + 1),
        http: address("127.0.0.1", port + 2),
    };
    server.check().map_err(|problem| {
        Failure::bad_input(ACTION, problem)
            .with_hint("--advertise-address takes an IP address or a DNS name, without a port")
    })?;
    [0, 1, 2, PROXY_PORT_OFFSET].into_iter().try_for_each(|offset| check_free(port + offset))?;
    Ok(server)
}

/// Fails if the options contradict what the machine was set up with.
pub(super) fn check_no_conflicts(args: &ClusterUp, machine: &Machine) -> Result<(), Failure> {
    let conflict = |reason: String| {
        let hint = format!("omit the option; the configuration is in {}", machine.config.display());
        Err(Failure::new(Exit::Conflict, ACTION, reason).with_hint(hint))
    };
    let names: Vec<_> = Service::ALL
        .iter()
        .filter_map(|service| machine.string_setting(*service, "name"))
        .collect();
    if let (Some(requested), Some(name)) = (&args.name, names.first())
        && !names.contains(requested)
    {
        return conflict(format!("its name is already {name}"));
    }
    let Some(api) = machine.string_setting(Service::Server, "advertise.api") else { return Ok(()) };
    let Some((host, port)) = api.rsplit_once(':') else { return Ok(()) };
    let host = args.advertise_address.as_deref().unwrap_or(host);
    match args.port.or(port.parse().ok()) {
        Some(port) if address(host, port) != api => {
            conflict(format!("its server's address is already {api}"))
        }
        _ => Ok(()),
    }
}

fn from_host_name(host: &str) -> String {
    let label = host.split('.').next().unwrap_or_default().to_ascii_lowercase();
    label.replace(|c: char| !c.is_ascii_alphanumeric(), "-").trim_matches('-').to_owned()
}

fn address(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{port}"),
        Err(_) => format!("{host}:{port}"),
    }
}

/// Returns the address from which this machine would reach `target`. Connecting a UDP socket only
/// looks up the route.
fn source_address(target: &str) -> Option<IpAddr> {
    target.to_socket_addrs().ok()?.find_map(|target| {
        let unspecified: IpAddr = if target.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind(SocketAddr::new(unspecified, 0)).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

fn check_free(port: u16) -> Result<(), Failure> {
    match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Err(Failure::new(Exit::Conflict, ACTION, format!("port {port} is in use")).with_hint(
                "stop the process that uses the port (a development cluster: bossctl dev down), or choose other ports with --port",
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_becomes_a_valid_name() {
        for (host, name) in [("Web_01.example.com", "web-01"), ("_x_", "x"), ("boss", "boss")] {
            assert_eq!(from_host_name(host), name);
        }
    }

    #[test]
    fn ipv6_addresses_get_their_brackets() {
        assert_eq!(address("fd00::1", 7400), "[fd00::1]:7400");
        assert_eq!(address("[fd00::1]", 7400), "[fd00::1]:7400");
        assert_eq!(address("boss.example.com", 7400), "boss.example.com:7400");
    }
}
