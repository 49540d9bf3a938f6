//! Parses the exposed and published ports of a create request. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
};

use serde::Deserialize;
use serde_json::Value;

use crate::{
    error::{Error, Result},
    request,
};

pub(super) const TCP: &str = "tcp";
pub(super) const UDP: &str = "udp";
/// Each published port takes a file descriptor.
const PUBLISHED_MAX: usize = 256;

/// A port of a container, and its protocol.
pub(super) type Port = (u16, &'static str);

/// A port to publish.
pub(super) struct Request {
    pub(super) port: Port,
    host_ip: IpAddr,
    /// The first free one is used. Port 0 lets the kernel choose.
    host_ports: RangeInclusive<u16>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    port_bindings: BTreeMap<String, Vec<PortBinding>>,
    publish_all_ports: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PortBinding {
    #[serde(alias = "HostIP")]
    host_ip: String,
    host_port: String,
}

impl Request {
    fn new(port: Port, PortBinding { host_ip, host_port }: &PortBinding) -> Result<Self> {
        if ![TCP, UDP].contains(&port.1) {
            return Err(Error::unsupported("publishing an SCTP port", "use TCP or UDP"));
        }
        // Unlike in Docker, the default is loopback: connections use the caller's credential.
        let host_ip = match host_ip.as_str() {
            "" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            text => text.parse().map_err(|_| invalid(text, "an IP address"))?,
        };
        let text = if host_port.is_empty() { "0" } else { host_port };
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) if first <= last => {
                Ok(Self { port, host_ip, host_ports: first..=last })
            }
            _ => Err(invalid(text, "a port or a range of ports")),
        }
    }

    /// Returns the addresses to try, in order.
    pub(super) fn candidates(&self) -> Vec<SocketAddr> {
        self.host_ports.clone().map(|port| SocketAddr::new(self.host_ip, port)).collect()
    }

    pub(super) fn bind_error(&self, error: &std::io::Error) -> Error {
        let address = SocketAddr::new(self.host_ip, *self.host_ports.start());
        // Clients look for these words to try another port.
        let reason = match error.kind() {
            std::io::ErrorKind::AddrInUse => "port is already allocated".to_owned(),
            _ => error.to_string(),
        };
        Error::internal(format!("Bind for {address} failed: {reason}"))
    }
}

pub(super) fn exposed(config: &Value) -> BTreeSet<Port> {
    let ports = config["ExposedPorts"].as_object().into_iter().flatten();
    ports.filter_map(|(text, _)| parse_port(text)).collect()
}

pub(super) fn requests(config: &Value) -> Result<Vec<Request>> {
    let host: HostConfig = request::parse(&config["HostConfig"])?;
    let mut automatic = if host.publish_all_ports { exposed(config) } else { BTreeSet::new() };
    let mut requests = Vec::new();
    for (text, bindings) in &host.port_bindings {
        let port = parse_port(text).ok_or_else(|| invalid(text, "a port such as 80/tcp"))?;
        automatic.insert(port);
        for binding in bindings {
            automatic.remove(&port);
            requests.push(Request::new(port, binding)?);
        }
    }
    for port in automatic {
        requests.push(Request::new(port, &PortBinding::default())?);
    }
    if requests.len() > PUBLISHED_MAX {
        return Err(Error::invalid(format!(
            "HostConfig.PortBindings: publish at most {PUBLISHED_MAX} ports"
        )));
    }
    Ok(requests)
}

fn parse_port(text: &str) -> Option<Port> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, TCP));
    let protocol =
        [TCP, UDP, "sctp"].into_iter().find(|known| known.eq_ignore_ascii_case(protocol))?;
    Some((number.parse::<u16>().ok().filter(|number| *number != 0)?, protocol))
}

fn invalid(text: &str, expected: &str) -> Error {
    Error::invalid(format!("HostConfig.PortBindings: {text:?} is not {expected}"))
}
