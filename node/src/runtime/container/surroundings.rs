//! The files of /etc that tell a container its own name and whom to ask for others, and the one in which it may say why it ends.
//! They are the node's, mounted over the image's.

use std::{fmt::Write, fs, io, net::Ipv4Addr, os::unix::fs::PermissionsExt, path::Path};

use boss_sandbox::{
    Spec, Workload,
    container::{self, Container, Mount},
    files::TERMINATION_MESSAGE,
};

use crate::network::{Network, directory::DOMAIN, resolv_conf::ResolvConf};

/// In the sandbox's folder.
const FOLDER: &str = "etc";
/// A name with fewer dots may be a short form: the longer ones are asked for first, so that `web.shop` is a service's.
const DOTS: &str = "ndots:5";
const LOCAL_HOSTS: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters";

/// Writes them into the sandbox's folder, and says where they are to be seen.
pub(super) fn write(
    dir: &Path,
    namespace: &str,
    container: &Container,
    network: Option<&Network>,
) -> io::Result<Vec<Mount>> {
    let folder = dir.join(FOLDER);
    fs::create_dir_all(&folder)?;
    let files = [
        ("hostname", format!("{}\n", hostname(container))),
        ("hosts", hosts(container, network)),
        ("resolv.conf", resolver(ResolvConf::of_host(), namespace, container, network)),
    ];
    let write = |(name, text): (&str, String)| {
        let source = folder.join(name);
        fs::write(&source, text)?;
        // Every user of the container reads them, whatever the agent's umask is.
        fs::set_permissions(&source, fs::Permissions::from_mode(0o644))?;
        Ok(Mount { source, target: Path::new("/etc").join(name), ..Mount::default() })
    };
    files.into_iter().map(write).chain(message_file(dir, container)).collect()
}

/// A container without a host name of its own has the node's.
fn hostname(container: &Container) -> String {
    match container.hostname.is_empty() {
        true => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        false => container.hostname.clone(),
    }
}

/// Fills in the node's host name for a container that has none, also in its variable `HOSTNAME`.
pub(super) fn name_host(spec: &mut Spec) {
    let Workload::Container(container) = &mut spec.workload else { return };
    if container.hostname.is_empty() {
        container.hostname = hostname(container);
        let variable = spec.env.iter_mut().find(|(name, _)| name == "HOSTNAME");
        if let Some((_, value)) = variable.filter(|(_, value)| value.is_empty()) {
            value.clone_from(&container.hostname);
        }
    }
}

/// Whoever the program is, it may write to it.
fn message_file(dir: &Path, container: &Container) -> Option<io::Result<Mount>> {
    let target = container.termination_message.clone();
    // There it would be a file of the host.
    let is_of_host = container.security.privileged && target.starts_with("/dev");
    let make = || {
        let source = dir.join(TERMINATION_MESSAGE);
        fs::File::create(&source)?;
        fs::set_permissions(&source, fs::Permissions::from_mode(0o666))?;
        Ok(Mount { source, target, ..Mount::default() })
    };
    (!container.termination_message.as_os_str().is_empty() && !is_of_host).then(make)
}

/// A pod with a network of its own asks its node, which knows the cluster's names and asks on for all others: the host's resolver
/// may listen where only the host reaches it. So does a pod with `ClusterFirstWithHostNet`. All others have the host's file.
fn resolver(
    of_host: ResolvConf,
    namespace: &str,
    container: &Container,
    network: Option<&Network>,
) -> String {
    let mut resolver =
        if container.without_host_resolver { ResolvConf::default() } else { of_host };
    if let Some(network) = network.filter(|_| !container.without_host_resolver) {
        resolver.servers = vec![network.resolver.to_string()];
        if !container.without_services {
            let mut domains = vec![format!("{namespace}.{DOMAIN}"), DOMAIN.to_owned()];
            domains.extend(DOMAIN.split_once('.').map(|(_, zone)| zone.to_owned()));
            domains.append(&mut resolver.domains);
            resolver.domains = domains;
            resolver.set(DOTS.to_owned());
        }
    }
    container.resolver.iter().for_each(|line| resolver.add(line));
    resolver.text()
}

/// A pod with the host's network begins with the host's file, as in Kubernetes and Docker.
fn hosts(container: &Container, network: Option<&Network>) -> String {
    let Container { hostname, domain, .. } = container;
    let is_of_host = container.network == container::Network::Host;
    let of_host = is_of_host.then(|| fs::read_to_string("/etc/hosts").ok()).flatten();
    let mut text = format!("{}\n", of_host.as_deref().unwrap_or(LOCAL_HOSTS).trim_end());
    if !hostname.is_empty() {
        // As Debian does it: without an address of its own the name still means this machine.
        let own = network.filter(|_| !is_of_host).map(|network| network.addresses.v4);
        let own = own.unwrap_or(Ipv4Addr::new(127, 0, 1, 1));
        let whole = if domain.is_empty() { String::new() } else { format!("{hostname}.{domain} ") };
        let _ = writeln!(text, "{own}\t{whole}{hostname}");
    }
    container.hosts.iter().for_each(|line| {
        let _ = writeln!(text, "{line}");
    });
    text
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::network::Range;

    const OF_HOST: &str =
        "# by hand\nnameserver 127.0.0.53\nsearch example\noptions edns0 ndots:1\n";

    fn network() -> Network {
        let addresses = Range::parse("10.208.0.0/22").unwrap().gateway();
        Network { namespace: PathBuf::new(), addresses, resolver: addresses.v4 }
    }

    fn check(container: &Container, network: Option<&Network>, expected: &[&str]) {
        let text = resolver(ResolvConf::inherited(OF_HOST), "shop", container, network);
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_pod_finds_services_before_what_its_node_finds() {
        let network = network();
        let domains = "search shop.svc.cluster.local svc.cluster.local cluster.local example";
        let server = "nameserver 10.208.0.1";
        check(&Container::default(), Some(&network), &[server, domains, "options edns0 ndots:5"]);
        let own = ["nameserver 192.0.2.1", "search own.example", "options ndots:2"];
        let own = own.map(str::to_owned).to_vec();
        let more = format!("{domains} own.example");
        check(
            &Container { resolver: own.clone(), ..Container::default() },
            Some(&network),
            &[server, "nameserver 192.0.2.1", &more, "options edns0 ndots:2"],
        );
        check(
            &Container { resolver: own, without_host_resolver: true, ..Container::default() },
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
        let search = |of_host: &str| {
            let container = Container { without_services: true, ..Container::default() };
            let text =
                resolver(ResolvConf::inherited(of_host), "shop", &container, Some(&network()));
            text.lines().find_map(|line| line.strip_prefix("search ")).map(str::to_owned)
        };
        assert_eq!(search("search .\n"), None);
        assert_eq!(search("search a.example. . # office\n").as_deref(), Some("a.example"));
    }

    #[test]
    fn who_has_the_hosts_network_asks_whom_the_host_asks() {
        let lines = ["nameserver 127.0.0.53", "search example", "options edns0 ndots:1"];
        check(&Container::default(), None, &lines);
    }
}
