//! Finds the user that owns the other end of a local TCP connection, on Linux.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

/// The TCP state ESTABLISHED. It is required because the kernel lists a socket that its owner has
/// closed as root's.
const ESTABLISHED: u8 = 1;
/// From sock_diag(7): the type of the request and its response, and the combined size of `nlmsghdr`
/// and `inet_diag_req_v2`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const REQUEST_BYTES: u32 = 72;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// Offsets in the response, which is `nlmsghdr` followed by `inet_diag_msg`.
const TYPE_OFFSET: usize = 4;
const STATE_OFFSET: usize = 17;
const UID_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;

/// Returns the owner of the socket at `remote` that is connected to `local`.
pub(super) fn uid_of(remote: SocketAddr, local: SocketAddr) -> Option<u32> {
    query_sock_diag(remote, local).or_else(|| search_tables(remote, local))
}

/// Queries the kernel for this one socket. Not every kernel has sock_diag(7).
fn query_sock_diag(remote: SocketAddr, local: SocketAddr) -> Option<u32> {
    let (family, from, to) = match (remote.ip().to_canonical(), local.ip().to_canonical()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let padded = |ip: Ipv4Addr| (u128::from(ip.to_bits()) << 96).to_be_bytes();
            (AddressFamily::INET, padded(from), padded(to))
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => (AddressFamily::INET6, from.octets(), to.octets()),
        _ => return None,
    };
    let mut request = REQUEST_BYTES.to_ne_bytes().to_vec();
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // Sequence number and port ID.
    request.extend([0_u8; 8]);
    request.extend([u8::try_from(family.as_raw()).ok()?, IPPROTO_TCP, 0, 0]);
    request.extend((1_u32 << ESTABLISHED).to_ne_bytes());
    request.extend(remote.port().to_be_bytes());
    request.extend(local.port().to_be_bytes());
    request.extend(from);
    request.extend(to);
    // Any interface and any cookie.
    request.extend([0_u8; 4]);
    request.extend([u8::MAX; 8]);

    let protocol = Some(netlink::SOCK_DIAG);
    let socket =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)
            .ok()?;
    send(&socket, &request, SendFlags::empty()).ok()?;
    // The kernel has responded by the time that `send` returns.
    let mut buffer = [0_u8; 512];
    let (length, _) = recv(&socket, &mut buffer[..], RecvFlags::DONTWAIT).ok()?;
    let response = &buffer[..length];
    let word =
        |offset: usize| response.get(offset..)?.first_chunk::<4>().copied().map(u32::from_ne_bytes);
    let is_open = response.get(TYPE_OFFSET..)?.starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && response.get(STATE_OFFSET) == Some(&ESTABLISHED)
        && word(INODE_OFFSET)? != 0;
    word(UID_OFFSET).filter(|_| is_open)
}

/// Searches the tables in `/proc/net`. This takes milliseconds, because the kernel walks its whole
/// hash table of connections.
fn search_tables(remote: SocketAddr, local: SocketAddr) -> Option<u32> {
    // A client may use an IPv6 socket for an IPv4 address, as Java does.
    [("/proc/net/tcp", false), ("/proc/net/tcp6", true)].into_iter().find_map(|(table, is_v6)| {
        let endpoints = (proc_net_address(remote, is_v6)?, proc_net_address(local, is_v6)?);
        let mut lines = BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok);
        lines.find_map(|line| {
            let columns: Vec<&str> = line.split_whitespace().collect();
            let [_, from, to, state, _, _, _, uid, _, inode, ..] = columns[..] else {
                return None;
            };
            let is_open = u8::from_str_radix(state, 16) == Ok(ESTABLISHED) && inode != "0";
            (from == endpoints.0 && to == endpoints.1 && is_open).then(|| uid.parse().ok())?
        })
    })
}

/// Formats an address as the kernel prints it: each 32 bits as a number in native byte order.
fn proc_net_address(address: SocketAddr, is_v6: bool) -> Option<String> {
    let bytes = match (address.ip().to_canonical(), is_v6) {
        (IpAddr::V4(ip), false) => ip.octets().to_vec(),
        (IpAddr::V4(ip), true) => ip.to_ipv6_mapped().octets().to_vec(),
        (IpAddr::V6(ip), true) => ip.octets().to_vec(),
        (IpAddr::V6(_), false) => return None,
    };
    let words = bytes.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    Some(format!("{}:{:04X}", words.collect::<String>(), address.port()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::local::own_uid;

    #[test]
    fn a_connection_has_an_owner_until_the_client_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let client = TcpStream::connect(local).unwrap();
        let (_accepted, remote) = listener.accept().unwrap();
        // Use a user other than root, so that a zeroed field is not mistaken for the owner.
        let owner = if own_uid() == 0 { 1_234 } else { own_uid() };
        std::os::unix::fs::fchown(&client, Some(owner), None).unwrap();
        assert_eq!(search_tables(remote, local), Some(owner));
        assert_eq!(query_sock_diag(remote, local), Some(owner));
        drop(client);
        assert_eq!(uid_of(remote, local), None);
    }
}
