//! A container's network namespace: either a new one with only loopback, or that of its pod.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
};

use nix::libc;
use rustix::{
    fs::{Mode, OFlags, openat},
    net::{AddressFamily, SocketFlags, SocketType, socket_with},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

use super::{ContainerConfig, Context, ID_RANGE_SIZE, Network};

/// Permanently moves the monitor into its pod's network namespace. All its children inherit it,
/// including those in a private user namespace, which could not enter it themselves.
pub(crate) fn enter_network(config: ContainerConfig<'_>) -> io::Result<()> {
    if config.container.network != Network::Nat {
        return Ok(());
    }
    let enter = || {
        let path = config.root.network.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let namespace = File::open(path)?;
        Ok::<_, io::Error>(move_into_link_name_space(
            namespace.as_fd(),
            Some(LinkNameSpaceType::Network),
        )?)
    };
    enter().context("enter the pod's network namespace")
}

/// Lets every user bind ports below 1024 and send pings in this process's new network namespace, as
/// in a pod's, and disables Multipath TCP, which CRIU cannot save. `proc` is a procfs mount. Failures
/// are ignored, since the host's security policy may forbid the change.
pub(super) fn set_default_sysctls(proc: &OwnedFd) {
    let set = |name: &str, value: &str| {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let file = openat(proc, format!("sys/net/{name}"), flags, Mode::empty());
        file.and_then(|file| rustix::io::write(file, value.as_bytes())).is_ok()
    };
    set("mptcp/enabled", "0");
    set("ipv4/ip_unprivileged_port_start", "0");
    // Both ends of the range must exist in the user namespace.
    let mut last_groups = [i32::MAX.unsigned_abs(), ID_RANGE_SIZE - 1, 0].into_iter();
    last_groups.any(|last| set("ipv4/ping_group_range", &format!("0 {last}")));
}

/// Brings up the loopback interface, which is down in a new namespace.
#[expect(unsafe_code, reason = "no dependency can set interface flags")]
pub(super) fn start_loopback() -> io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    // SAFETY: `ifreq` is plain data, for which all zeros is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = from.cast_signed() as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    // SAFETY: the kernel reads the request, which outlives the call.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
