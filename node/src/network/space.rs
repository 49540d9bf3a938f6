//! One network namespace with a link to the host, ready for a pod. Blocks; the calling thread is in it for a moment.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, Ipv6Addr, UdpSocket},
    os::fd::AsFd,
    path::Path,
};

use nix::sched::{CloneFlags, unshare};
use rustix::{
    mount::{UnmountFlags, mount_bind, unmount},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

use super::{
    addresses::Addresses,
    host::{Host, here, index_of},
    netlink::{self, Netlink, Pair},
    snapshot::Snapshot,
};

const THIS: &str = "/proc/thread-self/ns/net";
/// Of the link in the pod.
const NAME: &str = "eth0";
const LOOPBACK: u32 = 1;
/// Next hop of the pod's IPv6 route; nobody has the address, only the link's is used.
pub(super) const GATEWAY_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// Programs that are not root serve port 80 and ask with `ping`, as elsewhere in containers.
const SETTINGS: [(&str, &str); 2] =
    [("ip_unprivileged_port_start", "0"), ("ping_group_range", "0 2147483647")];

/// Makes it with the number's addresses, and keeps it in the file `pin`. Fails with `AlreadyExists` while an earlier one of that
/// number is not all gone.
pub(super) fn make(host: &Host, number: u32, pin: &Path) -> io::Result<()> {
    File::create_new(pin)?;
    let made = enter_new(pin).and_then(|inside| connect(host, number, &inside));
    if made.is_err() {
        remove(pin)?;
    }
    made
}

/// Restores what the namespace's link has lost on the host, or the whole link. `group` is that of the pod that has it.
pub(super) fn repair(
    host: &Host,
    found: &Snapshot,
    number: u32,
    pin: &Path,
    group: Option<u32>,
) -> io::Result<()> {
    let name = link_name(&host.name, number);
    let link = found.link(&name);
    if let Some(link) = link {
        if link.mtu != host.mtu {
            enter(pin)?.netlink.apply([netlink::set_mtu(NAME, host.mtu)])?;
            host.netlink.apply([netlink::set_mtu(&name, host.mtu)])?;
        }
        let start = (!link.is_up()).then(|| netlink::start_link(link.index));
        let missing = outer_changes(host, number, link.index).filter(|it| found.lacks(it));
        host.netlink.apply(start.into_iter().chain(missing))?;
    } else {
        connect(host, number, &enter(pin)?)?;
    }
    let group = group.filter(|group| link.is_none_or(|link| link.group != *group));
    host.netlink.apply(group.map(|group| netlink::set_group(&name, group)))
}

/// Of the host's end.
pub(super) fn link_name(name: &str, number: u32) -> String {
    format!("{name}-{number}")
}

/// Lets it go; it ends with the last process in it.
pub(super) fn remove(pin: &Path) -> io::Result<()> {
    // Nothing is mounted there when making it was cut off, or the machine has started again.
    let _ = unmount(pin, UnmountFlags::DETACH);
    match fs::remove_file(pin) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether a namespace is kept there.
pub(super) fn is_there(pin: &Path) -> bool {
    const NSFS_MAGIC: i64 = 0x6e73_6673;
    rustix::fs::statfs(pin).is_ok_and(|stat| stat.f_type == NSFS_MAGIC)
}

/// A namespace, by what was opened in it.
struct Inside {
    namespace: File,
    netlink: Netlink,
    socket: UdpSocket,
}

fn enter_new(pin: &Path) -> io::Result<Inside> {
    visit(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        for (name, value) in SETTINGS {
            fs::write(Path::new("/proc/sys/net/ipv4").join(name), value)?;
        }
        Ok(mount_bind(THIS, pin)?)
    })
}

fn enter(pin: &Path) -> io::Result<Inside> {
    let kind = Some(LinkNameSpaceType::Network);
    visit(|| Ok(move_into_link_name_space(File::open(pin)?.as_fd(), kind)?))
}

/// Opens the namespace that `go` moves this thread into, and comes back.
fn visit(go: impl FnOnce() -> io::Result<()>) -> io::Result<Inside> {
    let host = File::open(THIS)?;
    let inside = go().and_then(|()| {
        Ok(Inside { namespace: File::open(THIS)?, netlink: Netlink::new()?, socket: here()? })
    });
    move_into_link_name_space(host.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("whoever may leave a network may come back");
    inside
}

fn connect(host: &Host, number: u32, inside: &Inside) -> io::Result<()> {
    let pod = host.range.pod(number);
    let node = host.range.gateway();
    let name = link_name(&host.name, number);
    host.netlink.apply([netlink::add_pair(&Pair {
        name: &name,
        link: node.link(),
        peer_name: NAME,
        peer_link: pod.link(),
        peer_network: inside.namespace.as_fd(),
        mtu: host.mtu,
    })])?;
    let link = index_of(&name, &here()?)?;
    // Programs of the host reach published ports at 127.0.0.1, too; the rules keep pods from what listens there.
    let conf = Path::new("/proc/sys/net/ipv4/conf").join(&name);
    fs::write(conf.join("route_localnet"), "1")?;
    host.netlink.apply(outer_changes(host, number, link))?;
    let inner = index_of(NAME, &inside.socket)?;
    inside.netlink.apply(inner_changes(inner, &pod, &node, host.has_v6))
}

fn outer_changes(host: &Host, number: u32, link: u32) -> impl Iterator<Item = netlink::Change> {
    let pod = host.range.pod(number);
    let pairs = pod.each(host.has_v6).zip(host.range.gateway().each(host.has_v6));
    pairs.flat_map(move |(to, (source, _))| {
        [netlink::add_host_route(link, to, source), netlink::add_neighbour(link, to.0, pod.link())]
    })
}

fn inner_changes(
    link: u32,
    pod: &Addresses,
    node: &Addresses,
    has_v6: bool,
) -> impl Iterator<Item = netlink::Change> {
    let links = [netlink::start_link(LOOPBACK), netlink::start_link(link)];
    let next_hops = [IpAddr::from(node.v4), IpAddr::from(GATEWAY_V6)];
    let at = node.link();
    links.into_iter().chain(pod.each(has_v6).zip(next_hops).flat_map(move |(own, next)| {
        [
            netlink::add_address(link, own),
            netlink::add_neighbour(link, next, at),
            netlink::add_default_route(link, next),
        ]
    }))
}
