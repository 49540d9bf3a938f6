//! Creates one network namespace with a veth link to the host, ready for a pod. Blocks, and briefly
//! moves the calling thread into the namespace.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, UdpSocket},
    os::fd::AsFd,
    path::Path,
};

use boss_node_host::pod_network::{Addresses, GATEWAY_V6};
use nix::sched::{CloneFlags, unshare};
use rustix::{
    mount::{UnmountFlags, mount_bind, unmount},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

use super::{
    host::{Host, index_of, namespace_socket},
    netlink::{self, Netlink, VethPair},
    snapshot::Snapshot,
};

const THREAD_NETNS: &str = "/proc/thread-self/ns/net";
/// The name of the link inside the pod.
pub(super) const POD_LINK_NAME: &str = "eth0";
const LOOPBACK: u32 = 1;
/// Sysctls that let non-root processes bind port 80 and use `ping`, as in other container runtimes.
const SYSCTLS: [(&str, &str); 2] =
    [("ip_unprivileged_port_start", "0"), ("ping_group_range", "0 2147483647")];

/// Creates the namespace with the addresses of `number`, and bind-mounts it on the file `pin`.
/// Fails with `AlreadyExists` while an earlier one with that number is not completely gone.
pub(super) fn create(host: &Host, number: u32, pin: &Path) -> io::Result<()> {
    File::create_new(pin)?;
    let created = enter_new(pin).and_then(|handles| connect(host, number, &handles));
    if created.is_err() {
        remove(pin)?;
    }
    created
}

/// Repairs the host end of the namespace's link, or recreates the whole link. `group` is the link
/// group of its pod, if any.
pub(super) fn repair(
    host: &Host,
    snapshot: &Snapshot,
    number: u32,
    pin: &Path,
    group: Option<u32>,
) -> io::Result<()> {
    let name = link_name(&host.name, number);
    let link = snapshot.link(&name);
    if let Some(link) = link {
        if link.mtu != host.mtu {
            enter(pin)?.netlink.apply([netlink::set_mtu(POD_LINK_NAME, host.mtu)])?;
            host.netlink.apply([netlink::set_mtu(&name, host.mtu)])?;
        }
        let link_up = (!link.is_up()).then(|| netlink::set_link_up(link.index));
        let missing =
            host_side_changes(host, number, link.index).filter(|change| snapshot.lacks(change));
        host.netlink.apply(link_up.into_iter().chain(missing))?;
    } else {
        connect(host, number, &enter(pin)?)?;
    }
    let group = group.filter(|group| link.is_none_or(|link| link.group != *group));
    host.netlink.apply(group.map(|group| netlink::set_group(&name, group)))
}

/// The name of the link's host end.
pub(super) fn link_name(name: &str, number: u32) -> String {
    format!("{name}-{number}")
}

/// Unpins the namespace, which then disappears with its last process.
pub(super) fn remove(pin: &Path) -> io::Result<()> {
    // Nothing is mounted there if the creation was interrupted, or the machine has rebooted.
    let _ = unmount(pin, UnmountFlags::DETACH);
    match fs::remove_file(pin) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether a namespace is pinned at this path.
pub(super) fn exists(pin: &Path) -> bool {
    const NSFS_MAGIC: i64 = 0x6e73_6673;
    rustix::fs::statfs(pin).is_ok_and(|stat| stat.f_type == NSFS_MAGIC)
}

/// Handles that were opened inside a network namespace.
struct NetnsHandles {
    namespace: File,
    netlink: Netlink,
    socket: UdpSocket,
}

fn enter_new(pin: &Path) -> io::Result<NetnsHandles> {
    open_handles_in(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        for (name, value) in SYSCTLS {
            fs::write(Path::new("/proc/sys/net/ipv4").join(name), value)?;
        }
        // Go servers use Multipath TCP where it is enabled, and CRIU cannot save such a socket. Not
        // every kernel has it.
        let _ = fs::write("/proc/sys/net/mptcp/enabled", "0");
        Ok(mount_bind(THREAD_NETNS, pin)?)
    })
}

fn enter(pin: &Path) -> io::Result<NetnsHandles> {
    let kind = Some(LinkNameSpaceType::Network);
    open_handles_in(|| Ok(move_into_link_name_space(File::open(pin)?.as_fd(), kind)?))
}

/// Runs `work` in the namespace that is pinned at this path.
pub(super) fn run_in(pin: &Path, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let entered = open_handles_in(|| {
        move_into_link_name_space(File::open(pin)?.as_fd(), Some(LinkNameSpaceType::Network))?;
        work()
    });
    entered.map(drop)
}

/// Opens handles in the namespace that `enter` moves this thread into, and then returns to the
/// original one.
fn open_handles_in(enter: impl FnOnce() -> io::Result<()>) -> io::Result<NetnsHandles> {
    let host = File::open(THREAD_NETNS)?;
    let handles = enter().and_then(|()| {
        Ok(NetnsHandles {
            namespace: File::open(THREAD_NETNS)?,
            netlink: Netlink::new()?,
            socket: namespace_socket()?,
        })
    });
    move_into_link_name_space(host.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("a thread that may leave a network namespace may return to it");
    handles
}

fn connect(host: &Host, number: u32, handles: &NetnsHandles) -> io::Result<()> {
    let pod = host.range.pod(number);
    let node = host.range.gateway();
    let name = link_name(&host.name, number);
    host.netlink.apply([netlink::add_veth_pair(&VethPair {
        name: &name,
        mac: node.mac(),
        peer_name: POD_LINK_NAME,
        peer_mac: pod.mac(),
        peer_namespace: handles.namespace.as_fd(),
        mtu: host.mtu,
    })])?;
    let link = index_of(&name, &namespace_socket()?)?;
    // Host programs reach published ports at 127.0.0.1 too. The rules keep pods from reaching
    // listeners on that address.
    let conf = Path::new("/proc/sys/net/ipv4/conf").join(&name);
    fs::write(conf.join("route_localnet"), "1")?;
    // The host needs no link-local address here, and removing one scans the whole conntrack table.
    // The file is missing without IPv6.
    let _ = fs::write(Path::new("/proc/sys/net/ipv6/conf").join(&name).join("addr_gen_mode"), "1");
    host.netlink.apply(host_side_changes(host, number, link))?;
    let pod_link = index_of(POD_LINK_NAME, &handles.socket)?;
    handles.netlink.apply(pod_side_changes(pod_link, &pod, &node, host.has_v6))
}

fn host_side_changes(host: &Host, number: u32, link: u32) -> impl Iterator<Item = netlink::Change> {
    let pod = host.range.pod(number);
    let pairs = pod.host_prefixes(host.has_v6).zip(host.range.gateway().host_prefixes(host.has_v6));
    pairs.flat_map(move |(destination, (source, _))| {
        [
            netlink::add_host_route(link, destination, source),
            netlink::add_neighbour(link, destination.0, pod.mac()),
        ]
    })
}

fn pod_side_changes(
    link: u32,
    pod: &Addresses,
    node: &Addresses,
    has_v6: bool,
) -> impl Iterator<Item = netlink::Change> {
    let links = [netlink::set_link_up(LOOPBACK), netlink::set_link_up(link)];
    let next_hops = [IpAddr::from(node.v4), IpAddr::from(GATEWAY_V6)];
    let gateway_mac = node.mac();
    links.into_iter().chain(pod.host_prefixes(has_v6).zip(next_hops).flat_map(
        move |(address, next_hop)| {
            [
                netlink::add_address(link, address),
                netlink::add_neighbour(link, next_hop, gateway_mac),
                netlink::add_default_route(link, next_hop),
            ]
        },
    ))
}
