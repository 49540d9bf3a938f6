//! Checks the host requirements of Boss: kernel, cgroups, nft, MTU, AppArmor, SELinux, clock and
//! disk. Each check is a pure function of the values read here.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use boss_base::kernel_limits::{self, Limit};
use bossctl_args::Service;
use bossctl_bootstrap::dev;

use super::{Check, Finding, firewall};
use crate::machine::{self, Machine};

const KERNEL_MIN: [u32; 2] = [5, 12];
/// The kernel modules for root file systems, pod networks, traffic between nodes, and packet
/// filtering.
const MODULES: [&str; 4] = ["overlay", "veth", "vxlan", "nf_tables"];
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// The minimum IPv6 MTU of 1,280 bytes, plus 50 bytes of VXLAN overhead.
const MTU_MIN: i64 = 1_330;
const GIBIBYTE: u64 = 1 << 30;
/// The error threshold for free disk space: twice the default disk reserve. A server rejects writes
/// when free space falls below its reserve.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// The warning threshold for free disk space: enough for a few images.
const FREE_BYTES_LOW: u64 = 2 * GIBIBYTE;
const FREE_INODES_MIN: u64 = 10_000;
const OVERLAYFS_MAGIC: u32 = 0x794c_7630;
const ST_NOEXEC: i128 = 8;

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    // On a machine that is not set up, check the requirements of both services.
    let configured = machine.services();
    let services = if configured.is_empty() { Service::ALL.to_vec() } else { configured };
    let mut findings = Vec::new();
    if services.contains(&Service::Node) {
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        findings.push(check_kernel(&release, &missing_modules(&release)));
        findings.push(check_cgroups(
            &read("/proc/self/mounts"),
            &read("/sys/fs/cgroup/cgroup.controllers"),
        ));
        #[cfg(target_os = "linux")]
        findings.push(super::swap::check());
        // The agent raises them when it starts.
        if machine.services().contains(&Service::Node) {
            findings.extend(check_limits(&kernel_limits::too_low()));
        }
        findings.push(check_nft());
        findings.extend(boss_base::apparmor::is_loaded().ok().map(|is_loaded| {
            let has_parser = run("apparmor_parser", &["--version"]).is_ok();
            check_apparmor(is_loaded, has_parser && !machine.services().contains(&Service::Node))
        }));
        let configured_mtu =
            machine.setting(Service::Node, "network.mtu").and_then(|value| value.as_integer());
        findings.push(check_mtu(uplink(), configured_mtu));
        findings.extend(super::routes::check(machine));
    }
    findings.extend(check_selinux(&read("/sys/fs/selinux/enforce")));
    findings.extend(firewall::check(machine, &services));
    let synchronized = run("timedatectl", &["show", "--value", "--property=NTPSynchronized"]);
    findings.push(check_clock(synchronized.ok().as_deref()));
    findings.extend(
        services.iter().map(|service| check_disk(*service, &machine.data_directory(*service))),
    );
    findings
}

/// Runs a program and returns its standard output, or the reason why it failed.
pub(super) fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let path = dev::find_program(program).ok_or_else(|| format!("{program} is not installed"))?;
    let output = Command::new(path).args(args).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{program}: {}", text(&output.stderr)))
    }
}

pub(super) fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the required modules that the kernel lacks. Without the kernel's module lists, as in a
/// container, none is reported.
fn missing_modules(release: &str) -> Vec<&'static str> {
    let lists =
        ["builtin", "dep"].map(|list| read(&format!("/lib/modules/{release}/modules.{list}")));
    let is_missing = |name: &&str| {
        let is_listed = lists.iter().any(|list| list.contains(&format!("/{name}.ko")));
        !lists[0].is_empty() && !is_listed && !Path::new("/sys/module").join(name).exists()
    };
    MODULES.into_iter().filter(is_missing).collect()
}

fn check_kernel(release: &str, missing: &[&str]) -> Finding {
    let check = Check("kernel");
    let version = release.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    if version.lt(KERNEL_MIN) {
        let message = format!("Linux {release} is too old for containers");
        check.error(message, "install Linux 5.12 or later, and reboot")
    } else if missing.is_empty() {
        check.ok(format!("Linux {release}"))
    } else {
        let message = format!("Linux {release} lacks the modules {}", missing.join(", "));
        check.error(message, "install your distribution's standard kernel or its extra modules")
    }
}

fn check_limits(too_low: &[Limit]) -> Option<Finding> {
    let settings: Vec<_> =
        too_low.iter().map(|limit| format!("{}={}", limit.name, limit.needed)).collect();
    let message =
        "the kernel's limits on pipes, watches or terminals suffice for a few hundred pods";
    let remedy = format!("set {} in /etc/sysctl.d", settings.join(", "));
    (!too_low.is_empty()).then(|| Check("limits").warning(message, remedy))
}

fn check_cgroups(mounts: &str, unified_controllers: &str) -> Finding {
    let check = Check("cgroups");
    let mut controllers: Vec<&str> = unified_controllers.split_whitespace().collect();
    let version = if controllers.is_empty() { "v1" } else { "v2" };
    let mut is_writable = false;
    for line in mounts.lines() {
        if let [_, _, "cgroup" | "cgroup2", options, ..] = line.split(' ').collect::<Vec<_>>()[..] {
            is_writable |= options.starts_with("rw");
            controllers.extend(options.split(','));
        }
    }
    let missing: Vec<&str> =
        CONTROLLERS.into_iter().filter(|controller| !controllers.contains(controller)).collect();
    if !is_writable {
        check.error(
            "no cgroup file system is writable, so pods run without resource limits",
            "mount -t cgroup2 none /sys/fs/cgroup; in a container, use --privileged",
        )
    } else if missing.is_empty() {
        check.ok(format!("{version}, with {}", CONTROLLERS.join(", ")))
    } else {
        check.error(
            format!("limits are not enforced without the controllers {}", missing.join(", ")),
            format!(
                "add cgroup_enable={} to the kernel's command line, and reboot",
                missing.join(",")
            ),
        )
    }
}

fn check_nft() -> Finding {
    let check = Check("nft");
    match run("nft", &["--version"]) {
        Err(reason) => {
            check.error(format!("pods get no network: {reason}"), "install the package nftables")
        }
        Ok(version) if !machine::is_root() => check.ok(version),
        Ok(version) => match run("nft", &["list", "tables"]) {
            Ok(_) => check.ok(version),
            Err(reason) => {
                check.error(reason, "modprobe nf_tables; in a container, use --privileged")
            }
        },
    }
}

/// Returns the name and the MTU of the default route's interface.
fn uplink() -> Option<(String, i64)> {
    let name = default_route(&read("/proc/net/route"))?.to_owned();
    let mtu = read(&format!("/sys/class/net/{name}/mtu")).trim().parse().ok()?;
    Some((name, mtu))
}

fn default_route(routes: &str) -> Option<&str> {
    let defaults =
        routes.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [name, "00000000", _, _, _, _, metric, "00000000", ..] => {
                Some((metric.parse::<u32>().ok()?, name))
            }
            _ => None,
        });
    defaults.min().map(|(_, name)| name)
}

fn check_mtu(uplink: Option<(String, i64)>, configured: Option<i64>) -> Finding {
    let check = Check("mtu");
    let Some((link, mtu)) = uplink else {
        return check.skipped(
            "no default IPv4 route found",
            "add one if pods are to reach other networks, or set network.mtu in node.toml",
        );
    };
    match configured {
        Some(configured) if configured > mtu => check.warning(
            format!("network.mtu is {configured}, but {link} carries only {mtu} bytes"),
            format!("remove network.mtu from node.toml, or set it to {mtu}"),
        ),
        _ if mtu < MTU_MIN => check.warning(
            format!("{link} has an MTU of {mtu}, too small for IPv6 between pods of two nodes"),
            format!("ip link set {link} mtu {MTU_MIN}, if the network allows it"),
        ),
        _ => check.ok(format!("{mtu} on {link}")),
    }
}

/// `awaits_agent` is whether the machine can load the profile, but is not a node yet.
fn check_apparmor(is_loaded: bool, awaits_agent: bool) -> Finding {
    let check = Check("apparmor");
    if is_loaded || awaits_agent {
        return check.ok(format!("containers get the profile {}", boss_base::apparmor::PROFILE));
    }
    check.warning(
        "containers have no AppArmor profile, so the host's profiles apply to their programs",
        "install the package apparmor, and restart the agent",
    )
}

/// Returns `None` on a host without SELinux.
fn check_selinux(enforce: &str) -> Option<Finding> {
    let check = Check("selinux");
    match enforce.trim() {
        "" => None,
        "0" => Some(check.ok("permissive")),
        _ => Some(check.warning(
            "SELinux is enforcing, and Boss has no policy for it, so services and pods may be denied access",
            "if ausearch -m avc shows denials, run setenforce 0 and set SELINUX=permissive in /etc/selinux/config",
        )),
    }
}

fn check_clock(synchronized: Option<&str>) -> Finding {
    let check = Check("clock");
    match synchronized {
        Some("yes") => check.ok("synchronized"),
        Some(_) => check.warning(
            "the clock is not synchronized, and certificates and expiry times depend on it",
            "install systemd-timesyncd or chrony, then timedatectl set-ntp true",
        ),
        None => check.skipped("timedatectl is not available", "make sure that an NTP client runs"),
    }
}

/// Checks the file system that contains, or will contain, `directory`.
fn check_disk(service: Service, directory: &Path) -> Finding {
    let Some(stats) = directory.ancestors().find_map(|path| rustix::fs::statfs(path).ok()) else {
        return Check("disk").needs_root();
    };
    let count = |number: i128| u64::try_from(number).unwrap_or_default();
    let space = Space {
        bytes: count(i128::from(stats.f_bavail) * i128::from(stats.f_bsize)),
        inodes: (stats.f_files > 0).then(|| count(i128::from(stats.f_ffree))),
        is_overlay: i128::from(stats.f_type) == i128::from(OVERLAYFS_MAGIC),
        is_noexec: i128::from(stats.f_flags) & ST_NOEXEC != 0,
    };
    evaluate_disk(service, directory, &space)
}

/// The free space of a file system.
struct Space {
    bytes: u64,
    /// `None` if the file system does not count inodes.
    inodes: Option<u64>,
    is_overlay: bool,
    is_noexec: bool,
}

fn evaluate_disk(service: Service, directory: &Path, space: &Space) -> Finding {
    let check = Check("disk");
    let directory = directory.display();
    let free = format!("{:.1} GiB free for {directory}", space.bytes as f64 / GIBIBYTE as f64);
    let fix = match service {
        Service::Server => "free space on that file system, or enlarge it",
        Service::Node => "bossctl image prune, or enlarge that file system",
    };
    match space.inodes {
        _ if space.is_overlay && service == Service::Node => check.error(
            format!("{directory} is on overlayfs, which cannot store container file systems"),
            format!("mount a volume with ext4 or XFS at {directory}"),
        ),
        _ if space.bytes < FREE_BYTES_MIN => check.error(format!("only {free}"), fix),
        Some(inodes) if inodes < FREE_INODES_MIN => {
            check.error(format!("only {inodes} inodes free for {directory}"), fix)
        }
        _ if space.bytes < FREE_BYTES_LOW => check.warning(format!("only {free}"), fix),
        _ if space.is_noexec && service == Service::Node => check.warning(
            format!("{directory} is mounted noexec, so programs on volumes cannot run"),
            format!("bind-mount {directory} onto itself, and remount it with exec"),
        ),
        _ => check.ok(free),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Status, *};

    #[test]
    fn a_kernel_needs_its_version_and_its_modules() {
        for (release, status) in [
            ("5.12.0", Status::Ok),
            ("6.1.0-28-amd64", Status::Ok),
            ("5.15+", Status::Ok),
            ("5.4.0-200-generic", Status::Error),
            ("4.19.0", Status::Error),
        ] {
            assert_eq!(check_kernel(release, &[]).status, status, "{release}");
        }
        assert!(check_kernel("6.1.0", &["vxlan"]).message.ends_with("lacks the modules vxlan"));
    }

    #[test]
    fn cgroups_of_both_versions_need_their_controllers_and_a_writable_mount() {
        let v2 = "cgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n";
        assert_eq!(check_cgroups(v2, "cpu io memory pids\n").message, "v2, with cpu, memory, pids");
        assert!(check_cgroups(v2, "cpu pids\n").fix.unwrap().contains("cgroup_enable=memory "));
        assert_eq!(check_cgroups(&v2.replace("rw", "ro"), "cpu memory pids").status, Status::Error);
        let v1 =
            "c /a cgroup rw,cpu,cpuacct 0 0\nc /b cgroup rw,memory 0 0\nc /c cgroup rw,pids 0 0\n";
        assert_eq!(check_cgroups(v1, "").message, "v1, with cpu, memory, pids");
        assert_eq!(check_cgroups("", "").status, Status::Error);
    }

    #[test]
    fn selinux_is_a_warning_only_while_it_is_enforcing() {
        let status = |enforce| check_selinux(enforce).map(|finding| finding.status);
        assert_eq!(["", "0", "1"].map(status), [None, Some(Status::Ok), Some(Status::Warning)]);
    }

    #[test]
    fn the_mtu_is_that_of_the_best_default_route() {
        let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n\
                      wlan0\t00000000\t0100000A\t0003\t0\t0\t600\t00000000\t0\n\
                      eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\n\
                      eth0\t00000000\t0100000A\t0003\t0\t0\t100\t00000000\t0\n";
        assert_eq!(default_route(routes), Some("eth0"));
        let status =
            |bytes, configured| check_mtu(Some(("eth0".to_owned(), bytes)), configured).status;
        assert_eq!(status(1_330, None), Status::Ok);
        assert_eq!(status(1_329, None), Status::Warning);
        assert_eq!(status(1_460, Some(1_500)), Status::Warning);
        assert_eq!(check_mtu(None, None).status, Status::Skipped);
    }

    #[test]
    fn noexec_is_a_warning_only_on_a_node() {
        let space =
            Space { bytes: FREE_BYTES_LOW, inodes: None, is_overlay: false, is_noexec: true };
        let status = |service| evaluate_disk(service, Path::new("/d"), &space).status;
        assert_eq!([Service::Server, Service::Node].map(status), [Status::Ok, Status::Warning]);
    }

    #[test]
    fn a_disk_needs_free_space_and_inodes_and_a_node_rejects_overlayfs() {
        let status = |service, bytes, inodes, is_overlay| {
            evaluate_disk(
                service,
                Path::new("/d"),
                &Space { bytes, inodes, is_overlay, is_noexec: false },
            )
            .status
        };
        assert_eq!(status(Service::Server, FREE_BYTES_LOW, None, true), Status::Ok);
        assert_eq!(status(Service::Node, FREE_BYTES_LOW, None, true), Status::Error);
        assert_eq!(status(Service::Node, FREE_BYTES_LOW, Some(5), false), Status::Error);
        assert_eq!(status(Service::Node, FREE_BYTES_MIN, None, false), Status::Warning);
        assert_eq!(status(Service::Server, FREE_BYTES_MIN - 1, None, false), Status::Error);
    }
}
