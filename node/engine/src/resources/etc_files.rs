//! The contents of a container's `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf`.

use std::{fmt::Write, fs, net::Ipv4Addr};

use boss_node_host::pod_network::{DOMAIN, Network};
use boss_node_network::ResolvConf;
use boss_node_runtime::EtcFile;
use boss_sandbox::container::{self, Container};

/// Names with fewer dots are tried with the search domains first, so that `web.shop` resolves to a
/// service.
const NDOTS: &str = "ndots:5";
const LOCAL_HOSTS: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters";

/// Builds all three files for a container of a pod in `namespace`.
pub(super) fn build(
    namespace: &str,
    container: &Container,
    network: Option<&Network>,
) -> Vec<EtcFile> {
    let resolver = resolver(ResolvConf::from_host(), namespace, container, network);
    vec![
        EtcFile { name: "hostname", content: format!("{}\n", hostname(container)) },
        EtcFile { name: "hosts", content: hosts(container, network) },
        EtcFile { name: "resolv.conf", content: resolver },
    ]
}

/// A container without a host name of its own has the node's.
fn hostname(container: &Container) -> String {
    if container.hostname.is_empty() {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    } else {
        container.hostname.clone()
    }
}

/// Fills in the node's host name for a container that has none, also in its variable `HOSTNAME`.
pub(super) fn default_hostname(container: &mut Container, env: &mut [(String, String)]) {
    if container.hostname.is_empty() {
        container.hostname = hostname(container);
        let variable = env.iter_mut().find(|(name, _)| name == "HOSTNAME");
        if let Some((_, value)) = variable.filter(|(_, value)| value.is_empty()) {
            value.clone_from(&container.hostname);
        }
    }
}

/// Builds `resolv.conf`. A pod with its own network or with `ClusterFirstWithHostNet` queries the
/// node's DNS server, which resolves cluster names and forwards other queries: the host's resolver
/// may listen on an address that only the host can reach. All other pods get the host's file.
fn resolver(
    host_conf: ResolvConf,
    namespace: &str,
    container: &Container,
    network: Option<&Network>,
) -> String {
    let mut resolver =
        if container.without_host_resolver { ResolvConf::default() } else { host_conf };
    if let Some(network) = network.filter(|_| !container.without_host_resolver) {
        resolver.servers = vec![network.resolver.to_string()];
        if !container.without_services {
            let mut domains = vec![format!("{namespace}.{DOMAIN}"), DOMAIN.to_owned()];
            domains.extend(DOMAIN.split_once('.').map(|(_, zone)| zone.to_owned()));
            domains.append(&mut resolver.domains);
            resolver.domains = domains;
            resolver.set_option(NDOTS.to_owned());
        }
    }
    container.resolver.iter().for_each(|line| resolver.add(line));
    resolver.text()
}

/// Builds `hosts`. A pod on the host network starts from the host's file, as in Kubernetes and
/// Docker.
fn hosts(container: &Container, network: Option<&Network>) -> String {
    let Container { hostname, domain, .. } = container;
    let is_host_network = container.network == container::Network::Host;
    let host_file = is_host_network.then(|| fs::read_to_string("/etc/hosts").ok()).flatten();
    let mut text = format!("{}\n", host_file.as_deref().unwrap_or(LOCAL_HOSTS).trim_end());
    if !hostname.is_empty() {
        // As on Debian, the host name resolves to loopback if there is no dedicated address.
        let address = network.filter(|_| !is_host_network).map(|network| network.addresses.v4);
        let address = address.unwrap_or(Ipv4Addr::new(127, 0, 1, 1));
        let fqdn = if domain.is_empty() { String::new() } else { format!("{hostname}.{domain} ") };
        let _ = writeln!(text, "{address}\t{fqdn}{hostname}");
    }
    container.hosts.iter().for_each(|line| {
        let _ = writeln!(text, "{line}");
    });
    text
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use boss_node_network::Range;

    use super::*;

    const HOST_RESOLV_CONF: &str =
        "# by hand\nnameserver 127.0.0.53\nsearch example\noptions edns0 ndots:1\n";

    fn network() -> Network {
        let addresses = Range::parse("10.208.0.0/22").unwrap().gateway();
        Network { namespace: PathBuf::new(), addresses, resolver: addresses.v4 }
    }

    fn check(container: &Container, network: Option<&Network>, expected: &[&str]) {
        let text =
            resolver(ResolvConf::parse_host_file(HOST_RESOLV_CONF), "shop", container, network);
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn service_domains_come_before_the_hosts_search_domains() {
        let network = network();
        let domains = "search shop.svc.cluster.local svc.cluster.local cluster.local example";
        let server = "nameserver 10.208.0.1";
        check(&Container::default(), Some(&network), &[server, domains, "options edns0 ndots:5"]);
        let pod_lines = ["nameserver 192.0.2.1", "search own.example", "options ndots:2"];
        let pod_lines = pod_lines.map(str::to_owned).to_vec();
        let extended_domains = format!("{domains} own.example");
        check(
            &Container { resolver: pod_lines.clone(), ..Container::default() },
            Some(&network),
            &[server, "nameserver 192.0.2.1", &extended_domains, "options edns0 ndots:2"],
        );
        check(
            &Container { resolver: pod_lines, without_host_resolver: true, ..Container::default() },
            Some(&network),
            &["nameserver 192.0.2.1", "search own.example", "options ndots:2"],
        );
        check(
            &Container { without_services: true, ..Container::default() },
            Some(&network),
            &[server, "search example", "options edns0 ndots:1"],
        );
    }

    #[test]
    fn the_root_domain_and_comments_are_left_out_of_the_search_list() {
        let search = |host_conf: &str| {
            let container = Container { without_services: true, ..Container::default() };
            let text = resolver(
                ResolvConf::parse_host_file(host_conf),
                "shop",
                &container,
                Some(&network()),
            );
            text.lines().find_map(|line| line.strip_prefix("search ")).map(str::to_owned)
        };
        assert_eq!(search("search .\n"), None);
        assert_eq!(search("search a.example. . # office\n").as_deref(), Some("a.example"));
    }

    #[test]
    fn a_pod_on_the_host_network_uses_the_hosts_resolver() {
        let lines = ["nameserver 127.0.0.53", "search example", "options edns0 ndots:1"];
        check(&Container::default(), None, &lines);
    }
}
