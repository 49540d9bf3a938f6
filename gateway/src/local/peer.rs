//! Which user owns the other end of a TCP connection within this machine.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr},
};

/// The state ESTABLISHED. The kernel lists a socket that its owner has closed as root's.
const ESTABLISHED: &str = "01";

pub(super) fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The owner of the socket at `remote` that is connected to `local`.
pub(super) fn uid_of(remote: SocketAddr, local: SocketAddr) -> Option<u32> {
    // A client may use an IPv6 socket for an IPv4 address, as Java does.
    [("/proc/net/tcp", false), ("/proc/net/tcp6", true)].into_iter().find_map(|(table, is_v6)| {
        let ends = (listed(remote, is_v6)?, listed(local, is_v6)?);
        let mut lines = BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok);
        lines.find_map(|line| {
            let columns: Vec<&str> = line.split_whitespace().collect();
            let [_, from, to, ESTABLISHED, _, _, _, uid, _, inode, ..] = columns[..] else {
                return None;
            };
            (from == ends.0 && to == ends.1 && inode != "0").then(|| uid.parse().ok())?
        })
    })
}

/// As the kernel prints it: each 32 bits of the address as a number in this machine's byte order.
fn listed(address: SocketAddr, is_v6: bool) -> Option<String> {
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

    #[test]
    fn a_connection_has_an_owner_until_the_client_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let client = TcpStream::connect(local).unwrap();
        let (_accepted, remote) = listener.accept().unwrap();
        assert_eq!(uid_of(remote, local), Some(own_uid()));
        drop(client);
        assert_eq!(uid_of(remote, local), None);
    }
}
