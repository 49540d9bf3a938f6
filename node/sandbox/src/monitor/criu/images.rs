//! Adapts a checkpoint to the sandbox that restores it: addresses, host name, user IDs, mounts
//! and terminals. CRIU has no options for these. The field numbers are those of its `images/*.proto`.

use std::{
    fs::{self, Permissions},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use boss_base::apparmor::PROFILE;
use nix::libc;

use super::protobuf::{Message, edit_first_entry, edit_image};

/// The field of `file_entry` with an IP socket.
const FILE_SOCKET: u32 = 4;
/// The fields of `inet_sk_entry`.
const SOCKET_PROTOCOL: u32 = 5;
const SOCKET_STATE: u32 = 6;
const SOURCE_PORT: u32 = 7;
const DESTINATION_PORT: u32 = 8;
const SOURCE_ADDRESS: u32 = 11;
const DESTINATION_ADDRESS: u32 = 12;
const SOCKET_SHUTDOWN: u32 = 19;
const TCP_CLOSE: u64 = 7;
/// The field of `tcp_stream_entry` with the length of the send queue's part that was not sent yet.
const UNSENT_BYTES: u32 = 12;
/// The fields of `mnt_entry`.
const MOUNT_FLAGS: u32 = 5;
const PEER_GROUPS: [u32; 2] = [10, 11];
const SOURCE_IS_DELETED: u32 = 16;
const EXTERNAL_KEY: u32 = 18;
/// The field of `utsns_entry` with the host name.
const NODE_NAME: u32 = 1;
/// The fields of `userns_entry`, and the field of their ranges with the first host ID.
const ID_MAPS: [u32; 2] = [1, 2];
const FIRST_HOST_ID: u32 = 2;
/// The path from `core_entry` to the AppArmor profile of a thread.
const THREAD: u32 = 5;
const CREDENTIALS: u32 = 10;
const LSM_PROFILE: u32 = 15;
/// The fields of `tty_info_entry`.
const TERMINAL_TYPE: u32 = 2;
const TERMINAL_SESSION: u32 = 6;
const TERMINAL_DEVICE: u32 = 8;
const TERMINAL_FILE_SYSTEM: u32 = 13;
const EXTERNAL_TERMINAL: u64 = 5;
/// The device number of `/dev/tty`.
const CONTROLLING_TERMINAL: u64 = 0x500;

/// The properties of the sandbox that restores a checkpoint.
pub(in crate::monitor) struct Destination<'a> {
    pub(in crate::monitor) hostname: &'a str,
    pub(in crate::monitor) addresses: Option<(Ipv4Addr, Ipv6Addr)>,
    /// The host ID of the container's root, if it has a user namespace.
    pub(in crate::monitor) first_host_id: Option<u32>,
}

/// Adapts the images in `dir`. It can be repeated for another destination.
pub(in crate::monitor) fn adapt(dir: &Path, destination: &Destination<'_>) -> io::Result<()> {
    super::sessions::repair(dir)?;
    edit_each(dir, "files", |file| {
        file.edit(FILE_SOCKET, |socket| {
            adapt_socket(socket, destination);
            Ok(())
        })
    })?;
    // CRIU would send such data at once, and the kernel would reset the connection if the peer is not
    // restored yet. Data that counts as sent is retransmitted later.
    for image in images(dir, "tcp-stream-")? {
        edit_first_entry(&image, |stream| {
            if stream.number(UNSENT_BYTES) != 0 {
                stream.set_numbers(UNSENT_BYTES, &[0]);
            }
        })?;
    }
    edit_each(dir, "utsns-", |names| {
        names.set_text(NODE_NAME, destination.hostname.as_bytes());
        Ok(())
    })?;
    // CRIU restores propagation from one mount for each peer group, which fails for volumes that
    // are different directories of one file system.
    edit_each(dir, "mountpoints-", |mount| {
        let flags = mount.number(MOUNT_FLAGS) & !(libc::MS_SHARED | libc::MS_SLAVE);
        mount.set_numbers(MOUNT_FLAGS, &[flags]);
        PEER_GROUPS.into_iter().for_each(|group| mount.set_numbers(group, &[]));
        // The file behind a subPath may have been replaced. The restored container gets the new one.
        if !mount.text(EXTERNAL_KEY).is_empty() {
            mount.set_numbers(SOURCE_IS_DELETED, &[]);
        }
        Ok(())
    })?;
    let Some(first) = destination.first_host_id else { return Ok(()) };
    edit_each(dir, "userns-", |users| {
        let move_range = |range: &mut Message| {
            range.set_numbers(FIRST_HOST_ID, &[first.into()]);
            Ok(())
        };
        ID_MAPS.into_iter().try_for_each(|map| users.edit(map, move_range))
    })?;
    // The processes read their images from inside the user namespace. The parent directory is private.
    for entry in fs::read_dir(dir)? {
        fs::set_permissions(entry?.path(), Permissions::from_mode(0o644))?;
    }
    fs::set_permissions(dir, Permissions::from_mode(0o755))
}

/// Gives all threads the AppArmor profile of containers, or takes it from them. CRIU's
/// `--lsm-profile` skips the threads that were saved without a profile.
pub(in crate::monitor) fn set_apparmor_profile(dir: &Path, has_profile: bool) -> io::Result<()> {
    let set = |credentials: &mut Message| {
        match (credentials.text(LSM_PROFILE).starts_with(PROFILE.as_bytes()), has_profile) {
            (false, true) => credentials.set_text(LSM_PROFILE, PROFILE.as_bytes()),
            (true, false) => credentials.set_numbers(LSM_PROFILE, &[]),
            _ => {}
        }
        Ok(())
    };
    edit_each(dir, "core-", |core| core.edit(THREAD, |thread| thread.edit(CREDENTIALS, set)))
}

/// Replaces each open `/dev/tty` with the terminal of its session. CRIU cannot do that for a
/// terminal whose master is outside the container, and shells such as dash keep it open.
pub(in crate::monitor) fn resolve_controlling_terminals(dir: &Path) -> io::Result<()> {
    let path = dir.join("tty-info.img");
    if !path.exists() {
        return Ok(());
    }
    edit_image(&path, |terminals| {
        let external = terminals
            .iter_mut()
            .filter(|terminal| terminal.number(TERMINAL_TYPE) == EXTERNAL_TERMINAL);
        let (aliases, real): (Vec<_>, Vec<_>) =
            external.partition(|terminal| terminal.number(TERMINAL_DEVICE) == CONTROLLING_TERMINAL);
        for alias in aliases {
            let session = alias.number(TERMINAL_SESSION);
            let terminal = real
                .iter()
                .find(|terminal| session != 0 && terminal.number(TERMINAL_SESSION) == session)
                .ok_or_else(|| {
                    io::Error::other(format!(
                        "a process of session {session} has /dev/tty open on a nested terminal: \
                         end that process, or detach from the terminal multiplexer"
                    ))
                })?;
            for field in [TERMINAL_DEVICE, TERMINAL_FILE_SYSTEM] {
                alias.set_numbers(field, &[terminal.number(field)]);
            }
        }
        Ok(())
    })
}

fn edit_each(
    dir: &Path,
    prefix: &str,
    change: impl Fn(&mut Message) -> io::Result<()>,
) -> io::Result<()> {
    let edit =
        |image: &PathBuf| edit_image(image, |entries| entries.iter_mut().try_for_each(&change));
    images(dir, prefix)?.iter().try_for_each(edit)
}

fn images(dir: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut images = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with(prefix) && name.ends_with(".img") {
            images.push(entry.path());
        }
    }
    Ok(images)
}

/// Moves a socket to the pod's new address, and closes its connection unless both ends are in the
/// container. A program then gets an error, instead of waiting for its peer.
fn adapt_socket(socket: &mut Message, destination: &Destination<'_>) {
    let source = address(socket, SOURCE_ADDRESS);
    let peer = address(socket, DESTINATION_ADDRESS);
    let is_connected = socket.number(SOCKET_PROTOCOL) == libc::IPPROTO_TCP as u64
        && socket.number(DESTINATION_PORT) != 0;
    let is_internal = peer.is_some_and(|peer| peer.to_canonical().is_loopback()) || peer == source;
    // Restoring a connection needs a capability in the pod's network, which a user namespace lacks.
    if is_connected && (!is_internal || destination.first_host_id.is_some()) {
        socket.set_numbers(SOCKET_STATE, &[TCP_CLOSE]);
        // After a shutdown, a read would return the end of the data instead of ENOTCONN.
        socket.set_numbers(SOCKET_SHUTDOWN, &[0]);
        socket.set_numbers(SOURCE_PORT, &[0]);
        socket.set_numbers(DESTINATION_PORT, &[0]);
    }
    let (Some(old), Some((v4, v6))) = (source, destination.addresses) else { return };
    let canonical = old.to_canonical();
    if canonical.is_loopback() || canonical.is_unspecified() || canonical.is_multicast() {
        return;
    }
    let new = match (old, canonical) {
        (IpAddr::V4(_), _) => v4.octets().to_vec(),
        (IpAddr::V6(_), IpAddr::V4(_)) => v4.to_ipv6_mapped().octets().to_vec(),
        (IpAddr::V6(_), IpAddr::V6(_)) => v6.octets().to_vec(),
    };
    socket.set_numbers(SOURCE_ADDRESS, &words(&new));
    if peer == source {
        socket.set_numbers(DESTINATION_ADDRESS, &words(&new));
    }
}

/// Reads an address, which CRIU stores as native 32-bit words.
fn address(socket: &Message, field: u32) -> Option<IpAddr> {
    let words = socket.numbers(field).into_iter();
    let bytes: Vec<u8> = words.flat_map(|word| (word as u32).to_ne_bytes()).collect();
    let v4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok()
}

fn words(address: &[u8]) -> Vec<u64> {
    address.as_chunks().0.iter().map(|word| u32::from_ne_bytes(*word).into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(source: &str, peer: &str) -> Message {
        let mut socket = Message::default();
        socket.set_numbers(SOCKET_PROTOCOL, &[libc::IPPROTO_TCP as u64]);
        for (field, text) in [(SOURCE_ADDRESS, source), (DESTINATION_ADDRESS, peer)] {
            let bytes = match text.parse().unwrap() {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            socket.set_numbers(field, &words(&bytes));
        }
        let has_peer = !peer.parse::<IpAddr>().unwrap().is_unspecified();
        socket.set_numbers(DESTINATION_PORT, &[has_peer.into()]);
        socket
    }

    #[test]
    fn sockets_follow_the_pods_address_and_only_connections_to_other_hosts_are_closed() {
        let addresses = Some((Ipv4Addr::new(10, 0, 1, 9), "fd00::9".parse().unwrap()));
        let destination = Destination { hostname: "", addresses, first_host_id: None };
        for (source, peer, new_source, new_peer, is_closed) in [
            ("0.0.0.0", "0.0.0.0", "0.0.0.0", "0.0.0.0", false),
            ("10.0.0.2", "0.0.0.0", "10.0.1.9", "0.0.0.0", false),
            ("127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.1", false),
            ("10.0.0.2", "10.0.0.2", "10.0.1.9", "10.0.1.9", false),
            ("10.0.0.2", "10.0.0.3", "10.0.1.9", "10.0.0.3", true),
            ("::ffff:10.0.0.2", "::ffff:10.0.0.3", "::ffff:10.0.1.9", "::ffff:10.0.0.3", true),
            ("fd00::2", "::", "fd00::9", "::", false),
        ] {
            let mut adapted = socket(source, peer);
            adapt_socket(&mut adapted, &destination);
            assert_eq!(address(&adapted, SOURCE_ADDRESS), new_source.parse().ok());
            assert_eq!(address(&adapted, DESTINATION_ADDRESS), new_peer.parse().ok());
            assert_eq!(adapted.number(SOCKET_STATE) == TCP_CLOSE, is_closed, "{source} {peer}");
        }
    }
}
