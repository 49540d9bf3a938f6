//! The host's setup for all pod networks: IP forwarding, a link with the node's gateway address,
//! and the rules. Blocks, and must be called from a thread in the right network namespace.

use std::{
    fs, io,
    io::Write,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::RangeInclusive,
    path::Path,
    process::{Command, Stdio},
};

use boss_proto::prefix::SERVICES;
use boss_sandbox::container::Port;
use serde_json::Value;

use super::{
    addresses::Range,
    netlink::{self, Netlink},
    overlay, policies, rules, services,
    snapshot::Snapshot,
};

/// The flag `RTF_ADDRCONF`: a route learned from a router advertisement.
const ROUTE_FROM_ADVERTISEMENT: u32 = 0x0004_0000;
/// The default Ethernet MTU.
pub(super) const MTU: u32 = 1_500;
/// The valid MTUs of pod links. Below the minimum, a link loses IPv6.
pub const MTUS: RangeInclusive<u32> = 1_280..=65_535;

/// The host, once it is set up for pods.
pub(super) struct Host {
    /// A netlink socket in the host's network namespace.
    pub(super) netlink: Netlink,
    pub(super) range: Range,
    /// Whether pods also get IPv6 addresses.
    pub(super) has_v6: bool,
    /// The prefix of link names.
    pub(super) name: String,
    /// The MTU of pod links.
    pub(super) mtu: u32,
}

impl Host {
    /// Creates whatever is missing. Existing links and connections are kept.
    pub(super) fn set_up(name: &str, range: Range, mtu: Option<u32>) -> io::Result<Self> {
        let netlink = Netlink::new()?;
        let name = name.to_owned();
        let mut host = Self { netlink, range, has_v6: has_v6(), name, mtu: MTU };
        host.enable_forwarding()?;
        host.reconcile(&Snapshot::take()?, mtu)?;
        Ok(host)
    }

    /// Enables IP forwarding if it is off.
    pub(super) fn enable_forwarding(&mut self) -> io::Result<()> {
        enable_sysctl("net/ipv4/ip_forward")?;
        self.has_v6 = self.has_v6 && has_v6();
        if self.has_v6 { enable_sysctl("net/ipv6/conf/all/forwarding") } else { Ok(()) }
    }

    /// Repairs the link with the gateway address, and follows the uplink's MTU unless one is
    /// configured.
    pub(super) fn reconcile(&mut self, snapshot: &Snapshot, mtu: Option<u32>) -> io::Result<()> {
        let uplink_mtu = snapshot.uplink().map(|(_, link)| link.mtu);
        self.mtu = mtu.or(uplink_mtu).unwrap_or(MTU).clamp(*MTUS.start(), *MTUS.end());
        let gateway_link = match snapshot.link(&self.name) {
            Some(link) if link.is_up() => link.index,
            Some(link) => {
                self.netlink.apply([netlink::set_link_up(link.index)]).map(|()| link.index)?
            }
            None => {
                self.netlink.apply([netlink::add_empty_bridge(&self.name)])?;
                index_of(&self.name, &namespace_socket()?)?
            }
        };
        let gateway = self.range.gateway();
        let addresses = gateway
            .host_prefixes(self.has_v6)
            .map(|address| netlink::add_address(gateway_link, address));
        // Host programs use services too. Another agent on this machine may have its own such
        // route.
        let services = (SERVICES.first().into(), SERVICES.bits());
        let metric = overlay::vni(self.range.prefix());
        let route =
            netlink::add_route_with_metric(gateway_link, services, gateway.v4.into(), metric);
        self.netlink.apply(addresses.chain([route]).filter(|change| snapshot.lacks(change)))
    }

    /// Removes the links of all pods, whose network namespaces stay.
    pub(super) fn disconnect_pods(&self, snapshot: &Snapshot) {
        remove_pod_links(&self.netlink, &self.name, snapshot);
    }

    /// Removes all links and tables of the pod networks.
    pub(super) fn tear_down(name: &str) -> io::Result<()> {
        // Errors are ignored, since each part may already be gone.
        let netlink = Netlink::new()?;
        // Remove the links explicitly. Once the rules are gone, a closing connection can keep its
        // network namespace and link alive for minutes.
        remove_pod_links(&netlink, name, &Snapshot::take()?);
        let _ = netlink.apply([netlink::remove_link(&services::overlay_link(name))]);
        let _ = netlink.apply([netlink::remove_link(name)]);
        let tables = [
            name.to_owned(),
            services::table(name),
            policies::table_name(name),
            super::encryption::table_name(name),
        ];
        load_ruleset(&tables.map(|table| rules::removal_script(&table)).concat())
    }
}

fn remove_pod_links(netlink: &Netlink, name: &str, snapshot: &Snapshot) {
    let prefix = format!("{name}-");
    let pod_links = snapshot.names().filter(|name| name.starts_with(&prefix));
    // Some links may have disappeared with their namespaces meanwhile.
    let _ = netlink.apply(pod_links.map(netlink::remove_link));
}

/// Opens a socket in the calling thread's network namespace, through which other threads can look
/// up its links.
pub(super) fn namespace_socket() -> io::Result<UdpSocket> {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
}

/// The index of a link in the network namespace of this socket.
pub(super) fn index_of(name: &str, network: &UdpSocket) -> io::Result<u32> {
    Ok(rustix::net::netdevice::name_to_index(network, name)?)
}

/// Runs `nft -j list` with these arguments.
pub(super) fn nft_list(args: &[&str]) -> io::Result<Value> {
    let mut command = Command::new("nft");
    let output = command.args(["-j", "list"]).args(args).stderr(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other("nftables object not found"));
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// Checks that no program on this host is using the port.
pub(super) fn check_port_free(port: &Port) -> io::Result<()> {
    let address = port.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let bound = if port.is_udp {
        UdpSocket::bind((address, port.host)).map(drop)
    } else {
        TcpListener::bind((address, port.host)).map(drop)
    };
    bound.map_err(|error| {
        let problem = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "is taken by another program: stop that program, or choose another hostPort"
                    .to_owned()
            }
            io::ErrorKind::AddrNotAvailable => {
                format!(
                    "cannot be used at {address}, which is not one of its addresses: correct hostIP"
                )
            }
            _ => format!("cannot be used: {error}"),
        };
        io::Error::new(error.kind(), format!("port {port} of the node {problem}"))
    })
}

/// The address of the link that the default route uses.
#[must_use]
pub fn uplink_address() -> Option<Ipv4Addr> {
    let snapshot = Snapshot::take().ok()?;
    snapshot.address_of(snapshot.uplink()?.1)
}

/// Loads an nftables script atomically.
pub(super) fn load_ruleset(text: &str) -> io::Result<()> {
    let spawn_error = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::new(error.kind(), "nft not found: install nftables"),
        _ => error,
    };
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut nft = command.spawn().map_err(spawn_error)?;
    // The pipe is dropped at the end of the statement, which closes the input.
    let sent = nft.stdin.take().map_or(Ok(()), |mut input| input.write_all(text.as_bytes()));
    let output = nft.wait_with_output()?;
    if output.status.success() {
        return sent;
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let first = stderr.lines().next().unwrap_or("no error message");
    Err(io::Error::other(format!("nft rejected the rules: {first}")))
}

/// Sets a sysctl to 1, unless it is set already: a write resets other settings.
fn enable_sysctl(name: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(name);
    if fs::read_to_string(&path)?.trim() == "1" {
        return Ok(());
    }
    fs::write(&path, "1")
        .map_err(|error| io::Error::new(error.kind(), format!("cannot set {name} to 1: {error}")))
}

/// Whether pods can have IPv6. A host that forwards ignores router advertisements, so one that
/// depends on them for its own routes is left as it is.
pub(super) fn has_v6() -> bool {
    let read = |name: &str| fs::read_to_string(Path::new("/proc/sys/net/ipv6/conf/all").join(name));
    let is_enabled = read("disable_ipv6").is_ok_and(|text| text.trim() == "0");
    let is_forwarding = read("forwarding").is_ok_and(|text| text.trim() == "1");
    let routes = || fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    is_enabled && (is_forwarding || !routes().lines().any(is_advertised_route))
}

fn is_advertised_route(line: &str) -> bool {
    let flags = line.split_ascii_whitespace().nth(8);
    flags
        .and_then(|flags| u32::from_str_radix(flags, 16).ok())
        .is_some_and(|flags| flags & ROUTE_FROM_ADVERTISEMENT != 0)
}
