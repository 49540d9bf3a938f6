//! Finds the user that owns the other end of a local TCP connection with lsof(8), which is part of
//! macOS. The format of that kernel's connection table is private.

use std::{net::SocketAddr, time::Duration};

use tokio::{process::Command, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the user of a process that has the socket at `remote` that is connected to `local`.
pub(super) async fn uid_of(remote: SocketAddr, local: SocketAddr) -> Option<u32> {
    let mut command = Command::new("lsof");
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin").kill_on_drop(true);
    command.args(["-n", "-P", "-w", "-Fun", &format!("-iTCP:{}", remote.port())]);
    let output = timeout(TIMEOUT, command.output()).await.ok()?.ok()?;
    find_owner(&String::from_utf8_lossy(&output.stdout), remote, local)
}

/// Each line is a field with a one-letter name. A process (`p`) and its user (`u`) precede its sockets (`n`).
fn find_owner(fields: &str, remote: SocketAddr, local: SocketAddr) -> Option<u32> {
    let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    let is = |text: &str, address| text.parse().map(canonical) == Ok(canonical(address));
    let is_client = |name: &str| {
        name.split_once("->").is_some_and(|(from, to)| is(from, remote) && is(to, local))
    };
    let mut uid = None;
    for field in fields.lines().filter_map(|line| line.split_at_checked(1)) {
        match field {
            ("p", _) => uid = None,
            ("u", number) => uid = number.parse().ok(),
            ("n", name) if is_client(name) => return uid,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_connection_has_an_owner_until_the_client_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let client = TcpStream::connect(local).unwrap();
        let (_accepted, remote) = listener.accept().unwrap();
        assert_eq!(uid_of(remote, local).await, Some(crate::local::own_uid()));
        drop(client);
        assert_eq!(uid_of(remote, local).await, None);
    }

    #[test]
    fn the_accepted_socket_does_not_make_another_users_client_the_owner() {
        let owner = |text: &str| {
            find_owner(text, "[::1]:5000".parse().unwrap(), "[::1]:80".parse().unwrap())
        };
        let server = "p1\nu501\nf9\nn[::1]:80->[::1]:5000\n";
        assert_eq!(owner(server), None);
        assert_eq!(owner(&format!("{server}p2\nf3\nn[::1]:5000->[::1]:80\n")), None);
        assert_eq!(owner(&format!("{server}p2\nu502\nf3\nn[::1]:5000->[::1]:80\n")), Some(502));
    }
}
