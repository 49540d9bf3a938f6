//! What this machine has for the networks of all pods: forwarding, a link with the node's own address, and the rules. Blocks; to
//! be called from a thread whose network is the one that is meant.

use std::{
    fs, io,
    io::Write,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    path::Path,
    process::{Command, Stdio},
};

use boss_proto::prefix::{Prefix, SERVICES};
use boss_sandbox::container::Port;
use serde_json::Value;

use super::{
    addresses::Range,
    netlink::{self, Netlink},
    overlay, rules, services,
};

/// Flag of a route that a router has told.
const ROUTE_OF_ROUTER: u32 = 0x0004_0000;

/// The machine, once it is ready for pods.
pub(super) struct Host {
    /// Connected to the host's network.
    pub(super) netlink: Netlink,
    pub(super) range: Range,
    /// Pods have IPv6 addresses, too.
    pub(super) has_v6: bool,
    /// With which the names of links begin.
    pub(super) name: String,
}

impl Host {
    /// Makes what is missing; what is there stays, as do connections.
    pub(super) fn set_up(name: &str, range: Range) -> io::Result<Self> {
        let netlink = Netlink::new()?;
        let has_v6 = has_v6();
        set("net/ipv4/ip_forward")?;
        if has_v6 {
            set("net/ipv6/conf/all/forwarding")?;
        }
        match netlink.apply([netlink::add_holder(name)]) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let holder = index_of(name, &here()?)?;
        let own = range.gateway().each(has_v6);
        netlink.apply(own.map(|address| netlink::add_address(holder, address)))?;
        // Programs of the host speak to services, too. Another agent of this machine may have such a route of its own.
        let source = range.gateway().v4.into();
        let services = (SERVICES.first().into(), SERVICES.bits());
        let rank = overlay::number(range.prefix());
        netlink.apply([netlink::add_own_route(holder, services, source, rank)])?;
        Ok(Self { netlink, range, has_v6, name: name.to_owned() })
    }

    /// Takes everything away again.
    pub(super) fn tear_down(name: &str) -> io::Result<()> {
        // Each may be gone already.
        let netlink = Netlink::new()?;
        let _ = netlink.apply([netlink::remove_link(&services::overlay_link(name))]);
        let _ = netlink.apply([netlink::remove_link(name)]);
        enforce(&(rules::removal(name) + &rules::removal(&services::table(name))))
    }
}

/// A socket of the network in which the calling thread is now, by which its links can be found from elsewhere.
pub(super) fn here() -> io::Result<UdpSocket> {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
}

/// The number of a link in the network of this socket.
pub(super) fn index_of(name: &str, network: &UdpSocket) -> io::Result<u32> {
    Ok(rustix::net::netdevice::name_to_index(network, name)?)
}

/// What `nft list` says of this.
pub(super) fn list(what: &[&str]) -> io::Result<Value> {
    let mut command = Command::new("nft");
    let output = command.args(["-j", "list"]).args(what).stderr(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other("there are no such rules"));
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// The elements of the listed sets whose names begin like this, each as its parts. Only those that expire.
pub(super) fn elements<'a>(listed: &'a Value, sets: &'a str) -> impl Iterator<Item = &'a [Value]> {
    let all = listed["nftables"].as_array().into_iter().flatten().map(|part| &part["set"]);
    let meant = all.filter(move |set| set["name"].as_str().is_some_and(|it| it.starts_with(sets)));
    let elements = meant.filter_map(|set| set["elem"].as_array()).flatten();
    elements.filter_map(|element| Some(&element["elem"]["val"]["concat"].as_array()?[..]))
}

/// Chains of others that drop what is forwarded unless a rule allows it, as Docker's: ours cannot overrule them.
pub(super) fn obstacles() -> Vec<String> {
    let answer = list(&["chains"]).unwrap_or_default();
    let parts = answer["nftables"].as_array().into_iter().flatten().map(|part| &part["chain"]);
    let drops = |chain: &&Value| chain["hook"] == "forward" && chain["policy"] == "drop";
    let name = |chain: &Value| {
        let text = |field: &str| chain[field].as_str().unwrap_or_default().to_owned();
        format!("{} {} {}", text("family"), text("table"), text("name"))
    };
    parts.filter(drops).map(name).collect()
}

/// Whether no program of this host has the port.
pub(super) fn check_free(port: &Port) -> io::Result<()> {
    let address = port.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let bound = match port.is_udp {
        true => UdpSocket::bind((address, port.host)).map(drop),
        false => TcpListener::bind((address, port.host)).map(drop),
    };
    bound.map_err(|error| {
        let what = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "is taken by another program: stop that, or choose another hostPort".to_owned()
            }
            io::ErrorKind::AddrNotAvailable => {
                format!(
                    "cannot be used at {address}, which is none of its addresses: correct hostIP"
                )
            }
            _ => format!("cannot be used: {error}"),
        };
        io::Error::new(error.kind(), format!("port {port} of the node {what}"))
    })
}

/// The networks that this machine has routes to, but for the one to everywhere.
pub(super) fn routes() -> Vec<Prefix> {
    let text = fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let route = |line: &str| {
        let mut words = line.split_ascii_whitespace().skip(1);
        let number = |word: Option<&str>| u32::from_str_radix(word?, 16).ok();
        let to = Ipv4Addr::from_bits(number(words.next())?.swap_bytes());
        let mask = number(words.nth(5))?;
        (mask != 0).then(|| Prefix::around(to, mask.count_ones() as u8))
    };
    text.lines().skip(1).filter_map(route).collect()
}

/// Puts rules in place, all at once.
pub(super) fn enforce(text: &str) -> io::Result<()> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::new(error.kind(), "there is no program nft: install nftables")
        }
        _ => error,
    };
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut nft = command.spawn().map_err(failed)?;
    // Dropped at the end of the line, which ends its input.
    nft.stdin.take().map_or(Ok(()), |mut input| input.write_all(text.as_bytes()))?;
    let output = nft.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let told = String::from_utf8_lossy(&output.stderr);
    let first = told.lines().next().unwrap_or("it says nothing");
    Err(io::Error::other(format!("nft does not take the rules: {first}")))
}

/// Only what is not so already: a write resets other settings.
fn set(name: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(name);
    if fs::read_to_string(&path)?.trim() == "1" {
        return Ok(());
    }
    fs::write(&path, "1")
        .map_err(|error| io::Error::new(error.kind(), format!("cannot set {name} to 1: {error}")))
}

/// Whether pods can have IPv6. A host that forwards no longer listens to the routers which tell it its own way out, so one that
/// needs them is left as it is.
pub(super) fn has_v6() -> bool {
    let read = |name: &str| fs::read_to_string(Path::new("/proc/sys/net/ipv6/conf/all").join(name));
    let is_on = read("disable_ipv6").is_ok_and(|text| text.trim() == "0");
    let forwards = read("forwarding").is_ok_and(|text| text.trim() == "1");
    let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    is_on && (forwards || !routes.lines().any(is_of_router))
}

fn is_of_router(line: &str) -> bool {
    let flags = line.split_ascii_whitespace().nth(8);
    flags
        .and_then(|flags| u32::from_str_radix(flags, 16).ok())
        .is_some_and(|flags| flags & ROUTE_OF_ROUTER != 0)
}
