//! Connects to the destination of a pod's connection, directly or through its upstream proxy.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, LazyLock},
    time::Duration,
};

use boss_proto::{credentials, egress::Entry, v1::AllowRule};
use ipnet::IpNet;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use super::{
    config::{Restrictions, Source, Upstream},
    process::Proxy,
    rules::PODS_V6,
    tunnel,
};
use crate::{
    Policy, egress_log, is_local_address,
    rules::{METADATA_V4, METADATA_V6},
    verdict::{PRIVATE, covers},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A deleted VM does not close its connections.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// The addresses that mean the node itself, and IPv4 addresses in IPv6 form.
const LOCAL: &str = "0.0.0.0/8, 127.0.0.0/8, ::/96, ::ffff:0:0/96";

/// The way from a pod to the destination that the firewall has allowed.
pub(super) struct Route {
    pub(super) proxy: Arc<Proxy>,
    pub(super) pod: Ipv4Addr,
    pub(super) destination: SocketAddr,
    pub(super) source: Source,
}

impl Route {
    /// Whether the node, and not just the sandbox, resolves `host` to the destination. Its earlier
    /// answers to the pod count, because many hosts answer differently each time.
    pub(super) async fn leads_to(&self, host: &str) -> bool {
        let address = self.destination.ip();
        let alias = (host.to_owned(), address);
        if self.source.current().is_ok_and(|config| config.aliases.contains(&alias))
            || self.find_name(|name| name == host).is_some()
        {
            return true;
        }
        let resolved = lookup_host((host, 0)).await;
        resolved.is_ok_and(|mut all| all.any(|resolved| resolved.ip() == address))
    }

    fn find_name(&self, accept: impl Fn(&str) -> bool) -> Option<String> {
        egress_log::find_name(&self.proxy.dir, self.pod.into(), self.destination.ip(), accept)
    }

    /// Connects to the destination. An upstream proxy is given a name that the pod has resolved
    /// to it, preferably `server_name`, or else the address.
    pub(super) async fn connect(&self, server_name: Option<&str>) -> io::Result<TcpStream> {
        let config = self.source.current()?;
        let stream = match &config.upstream {
            Some(upstream) if !upstream.restrictions.is_server(self.destination) => {
                let name = server_name.and_then(|wanted| self.find_name(|name| name == wanted));
                // The pod chooses the bytes of the names that it queries.
                let name = name.or_else(|| {
                    self.find_name(|name| boss_proto::labels::check_dns_name(name).is_ok())
                });
                let name = name.as_deref();
                timeout(CONNECT_TIMEOUT, connect_through(upstream, name, self.destination))
                    .await??
            }
            _ => timeout(CONNECT_TIMEOUT, TcpStream::connect(self.destination)).await??,
        };
        configure(&stream)?;
        Ok(stream)
    }
}

async fn connect_through(
    upstream: &Upstream,
    name: Option<&str>,
    destination: SocketAddr,
) -> io::Result<TcpStream> {
    if let Some(problem) = &upstream.problem {
        return Err(io::Error::other(problem.clone()));
    }
    let (protocol, host, port) =
        credentials::parse_proxy_url(&upstream.url).ok_or(io::ErrorKind::InvalidInput)?;
    let mut addresses: Vec<SocketAddr> = lookup_host((host.as_str(), port)).await?.collect();
    let restrictions = &upstream.restrictions;
    addresses.retain(|address| {
        restrictions.allows(*address) && lists_allow(&restrictions.policy, &host, *address)
    });
    if addresses.is_empty() {
        return Err(io::Error::other(
            "the pod may not connect to the address of spec.network.proxy",
        ));
    }
    let mut stream = TcpStream::connect(&addresses[..]).await?;
    let request = tunnel::Request { name, destination, login: upstream.login.as_ref() };
    request.send(protocol, &mut stream).await?;
    Ok(stream)
}

pub(super) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))
}

/// Whether the proxy must never connect to this address for a pod.
pub(super) fn is_reserved(address: IpAddr) -> bool {
    static RESERVED: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
        let lists = [LOCAL, METADATA_V4, METADATA_V6, PODS_V6];
        lists.into_iter().flat_map(|list| list.split(", ")).filter_map(parse_network).collect()
    });
    RESERVED.iter().any(|network| network.contains(&address))
}

fn parse_network(text: &str) -> Option<IpNet> {
    text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

impl Restrictions {
    /// A server on this node may listen on all of its addresses.
    fn is_server(&self, address: SocketAddr) -> bool {
        let mut same_port = self.servers.iter().filter(|server| server.port() == address.port());
        same_port.any(|server| server.ip() == address.ip() || is_local_address(address.ip()))
    }

    fn allows(&self, address: SocketAddr) -> bool {
        let is_in_cluster = match address.ip() {
            IpAddr::V4(address) => self.cluster.iter().any(|prefix| prefix.contains(address)),
            IpAddr::V6(_) => false,
        };
        let policy = self.network_policy.as_ref();
        !is_in_cluster
            && !is_reserved(address.ip())
            && !self.is_server(address)
            && policy.is_none_or(|list| list.rules.iter().any(|rule| rule_allows(rule, address)))
    }
}

/// A proxy must not be denied, and one at a private address must be in the egress list.
fn lists_allow(policy: &Policy, host: &str, address: SocketAddr) -> bool {
    let matches = |entry: &Entry| match entry {
        Entry::Host { name, port } => {
            credentials::host_matches(name, host) && port.is_none_or(|port| port == address.port())
        }
        _ => covers(entry, (address.ip(), Some(address.port()))),
    };
    let is_private = PRIVATE.iter().any(|network| network.contains(&address.ip()));
    !policy.denied().iter().any(matches) && (!is_private || policy.targets().iter().any(matches))
}

fn rule_allows(rule: &AllowRule, address: SocketAddr) -> bool {
    let contains =
        |cidr: &String| parse_network(cidr).is_some_and(|network| network.contains(&address.ip()));
    let port = u32::from(address.port());
    let has_port = rule.ports.is_empty()
        || rule
            .ports
            .iter()
            .any(|range| range.protocol == "TCP" && (range.first..=range.last).contains(&port));
    let has_peer = (rule.group_ids.is_empty() && rule.ip_blocks.is_empty())
        || rule
            .ip_blocks
            .iter()
            .any(|block| contains(&block.cidr) && !block.except.iter().any(contains));
    has_port && has_peer
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{AllowList, IpBlock};

    use super::*;

    #[test]
    fn a_private_upstream_proxy_must_be_listed_and_a_denied_one_is_refused() {
        for (egress, deny, address, expected) in [
            ("a.example", "", "192.0.2.1:1", true),
            ("internet", "192.0.2.0/24", "192.0.2.1:1", false),
            ("internet", "", "10.0.0.1:1", false),
            ("proxy.example:1", "", "10.0.0.1:1", true),
        ] {
            let policy = Policy {
                egress: vec![egress.into()],
                deny: vec![deny.into()],
                ..Policy::default()
            };
            assert_eq!(lists_allow(&policy, "proxy.example", address.parse().unwrap()), expected);
        }
    }

    #[test]
    fn an_upstream_proxy_cannot_be_at_an_address_that_is_closed_to_the_pod() {
        let mut restrictions = Restrictions {
            cluster: vec!["10.208.0.0/22".parse().unwrap()],
            servers: vec!["192.0.2.7:7443".parse().unwrap()],
            ..Restrictions::default()
        };
        for address in [
            "127.0.0.1:1",
            "0.0.0.0:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
            "169.254.0.1:1",
            "10.208.0.9:1",
            "192.0.2.7:7443",
        ] {
            assert!(!restrictions.allows(address.parse().unwrap()), "{address}");
        }
        assert!(restrictions.allows("192.0.2.7:1".parse().unwrap()));
        let block = IpBlock { cidr: "192.0.2.0/24".into(), except: vec!["192.0.2.7/32".into()] };
        let rule = AllowRule { ip_blocks: vec![block], ..AllowRule::default() };
        restrictions.network_policy = Some(AllowList { rules: vec![rule] });
        assert!(restrictions.allows("192.0.2.8:1".parse().unwrap()));
        assert!(!restrictions.allows("192.0.2.7:1".parse().unwrap()));
    }
}
