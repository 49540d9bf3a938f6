//! `run --publish`: parses port mappings and chooses the node ports that are omitted. Pure.

use boss_proto::v1::{ContainerPort, Pod};
use bossctl_args as args;
use bossctl_runtime::Failure;

use super::manifest::bad_option;

/// Chosen ports start here: above the node ports of Services, and above the ephemeral ports of Linux, which any outgoing
/// connection of the node can take.
const AUTO_PORT_FIRST: u32 = 61_000;
const AUTO_PORT_COUNT: u64 = 65_536 - AUTO_PORT_FIRST as u64;

/// Returns the container's ports. `random` selects the node ports that the command line omits.
pub(super) fn from_args(args: &args::Run, random: u64) -> Result<Vec<ContainerPort>, Failure> {
    let ports = args.publish.iter().zip(random % AUTO_PORT_COUNT..).map(|(text, offset)| {
        let mut port = parse(text)?;
        if port.host_port == 0 {
            port.host_port = match args.network.as_deref() {
                Some("host") => port.container_port,
                _ => AUTO_PORT_FIRST + u32::try_from(offset % AUTO_PORT_COUNT).unwrap_or_default(),
            };
        }
        Ok(port)
    });
    ports.collect()
}

/// Parses `80`, `8080:80`, `127.0.0.1::80` or `[::1]:53:53/udp`. An omitted node port is 0.
fn parse(text: &str) -> Result<ContainerPort, Failure> {
    let invalid = || {
        let reason = format!("{text:?} does not match [[ADDRESS:]NODE_PORT:]CONTAINER_PORT");
        bad_option("--publish", reason).with_hint("use -p 80, -p 8080:80, or -p 127.0.0.1:8080:80")
    };
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (rest, container_port) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, node_port) = rest.rsplit_once(':').unwrap_or(("", rest));
    let number = |text: &str| text.parse::<u16>().map(u32::from).ok();
    Ok(ContainerPort {
        container_port: number(container_port).filter(|port| *port != 0).ok_or_else(invalid)?,
        host_port: if node_port.is_empty() { 0 } else { number(node_port).ok_or_else(invalid)? },
        host_ip: address.trim_matches(['[', ']']).to_owned(),
        protocol: protocol.to_ascii_uppercase(),
        ..ContainerPort::default()
    })
}

/// Returns the pod's ports whose node port was omitted on the command line.
pub(super) fn auto_assigned<'a>(
    args: &'a args::Run,
    pod: &'a Pod,
) -> impl Iterator<Item = &'a ContainerPort> {
    let ports =
        pod.spec.iter().flat_map(|spec| &spec.containers).flat_map(|container| &container.ports);
    let is_omitted = |text: &str| parse(text).is_ok_and(|port| port.host_port == 0);
    ports.zip(&args.publish).filter(move |(_, text)| is_omitted(text)).map(|(port, _)| port)
}

/// Returns whether the pod's failure reason names a randomly chosen port, so that a retry may
/// succeed.
pub(super) fn is_chosen_port_taken(args: &args::Run, pod: &Pod, reason: &str) -> bool {
    let numbers =
        || reason.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
    let mut random = auto_assigned(args, pod).filter(|port| port.host_port != port.container_port);
    random.any(|port| numbers().any(|number: u32| number == port.host_port))
}

/// Returns one message for each automatically chosen port.
pub(super) fn announcements(args: &args::Run, pod: &Pod) -> Vec<String> {
    let node = match pod.spec.as_ref().map_or("", |spec| &spec.node_name) {
        "" => "its node".to_owned(),
        name => format!("node {name}"),
    };
    let line = |port: &ContainerPort| {
        let ContainerPort { container_port, host_port, .. } = port;
        let protocol = port.protocol.to_ascii_lowercase();
        format!("port {container_port}/{protocol} is published on port {host_port} of {node}")
    };
    auto_assigned(args, pod).map(line).collect()
}
