//! Reads the identity, capacity and address of this machine from /proc and the kernel.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    path::Path,
};

use boss_proto::{quantity, v1};
use boss_sandbox::{
    cgroup::{CgroupCapacity, Layout},
    proc_stat,
};

/// Describes this machine. The fields that identify the agent are left empty.
#[must_use]
pub fn info() -> v1::NodeInfo {
    let uname = rustix::system::uname();
    let text = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
    v1::NodeInfo {
        agent_version: env!("CARGO_PKG_VERSION").to_owned(),
        kernel: text(uname.release()),
        operating_system: operating_system(
            &fs::read_to_string("/etc/os-release").unwrap_or_default(),
        ),
        architecture: text(uname.machine()),
        boot_id: proc_stat::boot_id(),
        hostname: text(uname.nodename()),
        ..v1::NodeInfo::default()
    }
}

/// The resources available to pods, within the limits of their cgroup. `disk` is the size of the
/// file system that holds `state_dir`.
#[must_use]
pub fn capacity(state_dir: &Path, limits: &CgroupCapacity) -> v1::ResourceList {
    // The agent's own parallelism is only a fallback: its systemd unit may limit the agent alone.
    let cpus = limits.cpus.unwrap_or_else(|| {
        std::thread::available_parallelism().map_or(1, |count| count.get() as u64)
    });
    let cpu = limits.cpu_millis.unwrap_or(u64::MAX).min(cpus.saturating_mul(1_000));
    let total =
        meminfo_bytes(&fs::read_to_string("/proc/meminfo").unwrap_or_default(), "MemTotal:")
            .unwrap_or(0);
    let memory = limits.memory_bytes.unwrap_or(u64::MAX).min(total);
    let disk = rustix::fs::statvfs(state_dir)
        .map_or(0, |stat| stat.f_blocks.saturating_mul(stat.f_frsize));
    v1::ResourceList {
        cpu: quantity::MilliCpu(cpu).to_string(),
        memory: quantity::Bytes(memory).to_string(),
        disk: quantity::Bytes(disk).to_string(),
        ephemeral_storage: quantity::Bytes(disk).to_string(),
        ..v1::ResourceList::default()
    }
}

/// The memory that all pods together may use, or `None` if the reservation leaves them none.
#[must_use]
pub fn allocatable_memory(capacity: u64, reserved: Option<u64>) -> Option<u64> {
    const MIB: u64 = 1 << 20;
    let by_size = (256 * MIB + capacity / 20).min(capacity / 4).min(4_096 * MIB);
    let reserved = reserved.unwrap_or(by_size / MIB * MIB);
    capacity.checked_sub(reserved).filter(|remaining| *remaining > 0)
}

/// The part of `capacity` that the scheduler may give to pods.
#[must_use]
pub fn allocatable(capacity: &v1::ResourceList, cgroups: &Layout) -> v1::ResourceList {
    let mut allocatable = capacity.clone();
    if let Some(bytes) = cgroups.memory_max() {
        allocatable.memory = quantity::Bytes(bytes).to_string();
    }
    allocatable
}

/// The address by which this machine reaches the first of `servers` that has a route. Sends nothing.
#[must_use]
pub fn source_address_for<'a>(servers: impl IntoIterator<Item = &'a str>) -> Option<IpAddr> {
    servers.into_iter().find_map(|server| {
        let target = server.to_socket_addrs().ok()?.next()?;
        let wildcard = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(wildcard).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

/// The address at which other nodes reach this one: the source address towards `servers`. On a
/// server's machine, where its name often resolves to loopback, it is the address of the default
/// route's link. Blocks while names are resolved.
#[must_use]
pub fn node_address(servers: &[&str], uplink_address: fn() -> Option<Ipv4Addr>) -> Option<IpAddr> {
    let sources =
        servers.iter().filter_map(|server| Some((*server, source_address_for([*server])?)));
    choose_address(sources, || uplink_address().map(IpAddr::from))
}

fn choose_address<'a>(
    sources: impl Iterator<Item = (&'a str, IpAddr)>,
    uplink_address: impl FnOnce() -> Option<IpAddr>,
) -> Option<IpAddr> {
    let mut loopback = None;
    let mut is_local_cluster = true;
    for (server, address) in sources {
        if !address.is_loopback() {
            return Some(address);
        }
        loopback = loopback.or(Some(address));
        is_local_cluster &=
            server.starts_with("localhost:") || server.parse::<SocketAddr>().is_ok();
    }
    if is_local_cluster { loopback } else { uplink_address().or(loopback) }
}

fn operating_system(os_release: &str) -> String {
    let name = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

/// Parses one field of /proc/meminfo.
pub(crate) fn meminfo_bytes(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_and_info_of_this_machine_are_not_empty() {
        let unlimited = capacity(Path::new("/"), &CgroupCapacity::default());
        let limits = CgroupCapacity {
            cpu_millis: Some(500),
            memory_bytes: Some(1 << 20),
            ..CgroupCapacity::default()
        };
        let limited = capacity(Path::new("/"), &limits);
        assert_eq!((&*limited.cpu, &*limited.memory), ("500m", "1Mi"));
        let capacity = unlimited;
        let amounts = quantity::Amounts::try_from(&capacity).unwrap();
        assert!(
            amounts.cpu.0 >= 1_000 && amounts.memory.0 > 0 && amounts.disk.0 > 0,
            "{capacity:?}"
        );
        let info = info();
        assert!(!info.kernel.is_empty() && !info.architecture.is_empty());
    }

    #[test]
    fn meminfo_and_os_release_are_parsed() {
        let meminfo = "MemTotal:       16 kB\nMemFree: 1 kB\n";
        assert_eq!(meminfo_bytes(meminfo, "MemTotal:"), Some(16_384));
        assert_eq!(meminfo_bytes("", "MemTotal:"), None);
        assert_eq!(operating_system("NAME=x\nPRETTY_NAME=\"Debian 12\"\n"), "Debian 12");
    }

    #[test]
    fn a_node_has_a_loopback_address_only_in_a_cluster_on_loopback() {
        let [local, routable, uplink] =
            ["127.0.0.1", "192.0.2.1", "192.0.2.9"].map(|text| text.parse::<IpAddr>().unwrap());
        let choose =
            |sources: &[(&str, IpAddr)]| choose_address(sources.iter().copied(), || Some(uplink));
        assert_eq!(choose(&[("own:7400", local), ("other:7400", routable)]), Some(routable));
        assert_eq!(choose(&[("127.0.0.1:7400", local), ("own:7400", local)]), Some(uplink));
        assert_eq!(choose(&[("127.0.0.1:7400", local), ("localhost:7410", local)]), Some(local));
        assert_eq!(choose(&[]), None);
    }

    #[test]
    fn the_source_address_towards_a_loopback_server_is_loopback() {
        assert!(source_address_for(["nonsense", "127.0.0.1:1"]).unwrap().is_loopback());
    }

    #[test]
    fn the_reserved_memory_grows_with_the_machine_unless_it_is_configured() {
        let allocatable_mib = |mib: u64, reserved| {
            allocatable_memory(mib << 20, reserved).map(|allocatable_mib| allocatable_mib >> 20)
        };
        assert_eq!(allocatable_mib(1_024, None), Some(768));
        assert_eq!(allocatable_mib(8_000, None), Some(7_344));
        assert_eq!(allocatable_mib(500_000, None), Some(495_904));
        assert_eq!(allocatable_mib(1_024, Some(0)), Some(1_024));
        assert_eq!(allocatable_mib(1_024, Some(1 << 30)), None);
    }
}
