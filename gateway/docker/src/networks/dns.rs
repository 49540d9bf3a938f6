//! A container's DNS settings and extra hosts.

use boss_proto::{network_groups, streams::AWAITS_REVERSE_FORWARDS, v1};
use ipnet::Ipv4Net;
use serde::Deserialize;

use crate::{
    container::Container,
    engine::Engine,
    error::{Error, Result},
    local_node, request,
};

const HOST_NAME: &str = "host.docker.internal";
/// The address on which reverse forwards listen.
const LOOPBACK: &str = "127.0.0.1";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    dns: Vec<String>,
    dns_options: Vec<String>,
    dns_search: Vec<String>,
    extra_hosts: Vec<String>,
}

pub(super) async fn configure(engine: &Engine, container: &mut Container) -> Result<()> {
    let mut host: HostConfig = request::parse(&container.config["HostConfig"])?;
    let pod = &mut *container.pod;
    let has_forwards = join_reverse_forwards(engine, pod);
    let names_host = |entry: &String| entry.split([':', '=']).next() == Some(HOST_NAME);
    if has_forwards && !host.extra_hosts.iter().any(names_host) {
        host.extra_hosts.push(format!("{HOST_NAME}:{LOOPBACK}"));
    }
    for entry in &host.extra_hosts {
        let invalid = || Error::invalid(format!("HostConfig.ExtraHosts: {entry:?} is not HOST:IP"));
        let (name, address) = entry.split_once([':', '=']).ok_or_else(invalid)?;
        let ip = match address {
            "host-gateway" if has_forwards => LOOPBACK.to_owned(),
            "host-gateway" => host_gateway(engine, pod).await?,
            address => address.trim_matches(['[', ']']).to_owned(),
        };
        let alias = v1::HostAlias { ip, hostnames: vec![name.to_ascii_lowercase()] };
        pod.spec.get_or_insert_default().host_aliases.push(alias);
    }
    let option = |text: &String| {
        let (name, value) = text.split_once(':').unwrap_or((text, ""));
        v1::DnsOption { name: name.to_owned(), value: value.to_owned() }
    };
    let config = v1::DnsConfig {
        nameservers: host.dns,
        searches: host.dns_search.into_iter().filter(|domain| domain != ".").collect(),
        options: host.dns_options.iter().map(option).collect(),
    };
    let spec = pod.spec.get_or_insert_default();
    if !config.nameservers.is_empty() {
        spec.dns_policy = "None".to_owned();
    }
    spec.dns_config = Some(config).filter(|config| *config != v1::DnsConfig::default());
    check_name_servers(pod)
}

/// Marks the pod for the reverse forwards, and returns whether it gets any. On the host network,
/// their ports would be open to the whole node.
fn join_reverse_forwards(engine: &Engine, pod: &mut v1::Pod) -> bool {
    let network = pod.spec.as_ref().and_then(|spec| spec.network.as_ref());
    if engine.reverse.label.is_none() || network.is_some_and(|network| network.mode == "host") {
        return false;
    }
    let forwards = engine.reverse.forwards.iter();
    let ports: Vec<String> = forwards.map(|forward| forward.port().to_string()).collect();
    let metadata = pod.metadata.get_or_insert_default();
    metadata.labels.extend(engine.reverse.label.clone());
    metadata.annotations.insert(AWAITS_REVERSE_FORWARDS.to_owned(), ports.join(","));
    true
}

/// Refuses other name servers together with aliases, which only the node's DNS server resolves.
pub(super) fn check_name_servers(pod: &v1::Pod) -> Result<()> {
    let has_aliases = network_groups::of(pod).iter().any(|group| !group.aliases.is_empty());
    if has_aliases && pod.spec.as_ref().is_some_and(|spec| spec.dns_policy == "None") {
        let next_step = "remove it to use the node's name servers, or add hosts with --add-host";
        return Err(Error::unsupported("HostConfig.Dns in a user-defined network", next_step));
    }
    Ok(())
}

/// Returns the address at which the pod reaches this machine.
async fn host_gateway(engine: &Engine, pod: &mut v1::Pod) -> Result<String> {
    let option = "HostConfig.ExtraHosts with host-gateway";
    let alternative = "specify an address of this machine that the nodes can reach";
    let nodes = local_node::require(engine, pod, option, alternative).await?;
    let gateway = |node: &v1::Node| {
        let address =
            node.spec.as_ref()?.pod_cidrs.first()?.parse::<Ipv4Net>().ok()?.hosts().next()?;
        Some((node.metadata.as_ref()?.name.clone(), address))
    };
    let (node, address) = nodes.iter().find_map(gateway).ok_or_else(|| {
        Error::invalid(format!("{option} needs a node with a pod CIDR: {alternative}"))
    })?;
    pod.spec
        .get_or_insert_default()
        .node_selector
        .insert(local_node::HOSTNAME_LABEL.to_owned(), node);
    Ok(address.to_string())
}
