//! Sends a DNS query to the host's resolvers. Pods have the node as their only resolver, with the
//! host's timeout, so all of the host's resolvers must be tried within that one timeout.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV6},
    pin::pin,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::sleep,
};

use super::{host, resolv_conf::ResolvConf};

/// The DNS port.
pub(super) const PORT: u16 = 53;
/// The maximum size of a DNS message.
pub(super) const MESSAGE_BYTES_MAX: usize = 65_535;
/// After this long without a response, the next resolver is queried as well.
const STAGGER_MAX: Duration = Duration::from_secs(1);
/// The minimum total wait. A client with a short timeout retries, and accepts a late response to an
/// earlier query.
const WAIT_MIN: Duration = Duration::from_secs(5);
/// The margin that lets a failure reach the client before its own timeout.
const WAIT_MARGIN: Duration = Duration::from_millis(200);
/// The response codes that are final. With any other, the next resolver is queried.
const NO_ERROR: u8 = 0;
const NAME_ERROR: u8 = 3;

/// The transport of a query. Long responses need TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// Returns the first successful response, or else the last failure; `None` if no resolver responds.
/// NXDOMAIN is only trusted once the earlier resolvers have had their time: a slow first one may
/// know internal names.
pub(super) async fn forward(
    host: &ResolvConf,
    query: &[u8],
    transport: Transport,
) -> Option<Vec<u8>> {
    let mut remaining = (0..).zip(resolvers(host)).peekable();
    let count = u32::try_from(host.servers.len()).ok()?;
    let stagger = STAGGER_MAX.min(host.timeout() / (count + 1));
    let mut negative_timeout = pin!(sleep(host.timeout() * 3 / 5));
    let mut deadline = pin!(sleep(host.timeout().max(WAIT_MIN).saturating_sub(WAIT_MARGIN)));
    let mut replies = FuturesUnordered::new();
    let mut pending = BTreeSet::<u32>::new();
    let mut negative: Option<(u32, Vec<u8>)> = None;
    let mut failure = None;
    loop {
        if let Some((negative_index, _)) = &negative {
            if pending.first().is_none_or(|first| first > negative_index) {
                break;
            }
        } else if let Some((index, resolver)) = remaining.next() {
            pending.insert(index);
            replies.push(async move { (index, query_resolver(resolver, query, transport).await) });
        }
        let has_next = negative.is_none() && remaining.peek().is_some();
        tokio::select! {
            reply = replies.next() => {
                let Some((index, reply)) = reply else { break };
                pending.remove(&index);
                let Ok(reply) = reply else { continue };
                match response_code(&reply) {
                    Some(NO_ERROR) => return Some(reply),
                    Some(NAME_ERROR) => negative = Some((index, reply)),
                    Some(_) => failure = Some(reply),
                    None => {}
                }
            }
            () = sleep(stagger), if has_next => {}
            () = &mut negative_timeout, if negative.is_some() => break,
            () = &mut deadline => break,
        }
    }
    negative.map(|(_, reply)| reply).or(failure)
}

/// Whether the host's resolvers know the name, by itself or below a search domain; `None` if they
/// do not respond.
pub(super) async fn name_exists(name: &str) -> Option<bool> {
    let host = ResolvConf::from_host();
    let qualified = host.domains.iter().map(|domain| format!("{name}.{domain}"));
    for name in std::iter::once(name.to_owned()).chain(qualified).collect::<Vec<_>>() {
        let mut packet = Packet::new_query(1);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new(&name).ok()?;
        packet.questions.push(Question::new(name, TYPE::A.into(), CLASS::IN.into(), false));
        let query = packet.build_bytes_vec().ok()?;
        if response_code(&forward(&host, &query, Transport::Udp).await?)? != NAME_ERROR {
            return Some(true);
        }
    }
    Some(false)
}

fn response_code(reply: &[u8]) -> Option<u8> {
    reply.get(3).map(|flags| flags & 0x0f)
}

async fn query_resolver(
    resolver: SocketAddr,
    query: &[u8],
    transport: Transport,
) -> io::Result<Vec<u8>> {
    if transport == Transport::Tcp {
        let mut connection = TcpStream::connect(resolver).await?;
        send(&mut connection, query).await?;
        return receive(&mut connection).await;
    }
    let socket = UdpSocket::bind(if resolver.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(resolver).await?;
    socket.send(query).await?;
    let mut reply = vec![0; MESSAGE_BYTES_MAX];
    let length = socket.recv(&mut reply).await?;
    reply.truncate(length);
    Ok(reply)
}

/// Reads one message from a TCP connection, where each has a length prefix.
pub(super) async fn receive(connection: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = connection.read_u16().await?;
    let mut message = vec![0; usize::from(length)];
    connection.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn send(connection: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// The host's resolvers, in order. Without any, the C libraries query the host itself.
fn resolvers(host: &ResolvConf) -> Vec<SocketAddr> {
    let read = |text: &String| match text.split_once('%') {
        Some((address, link)) => {
            let index = || host::index_of(link, &host::namespace_socket().ok()?).ok();
            let scope = link.parse().ok().or_else(index)?;
            Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
        }
        None => Some(SocketAddr::new(text.parse().ok()?, PORT)),
    };
    let configured: Vec<SocketAddr> = host.servers.iter().filter_map(read).collect();
    if configured.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { configured }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_resolvers_are_listed_in_order() {
        let listed = |text: &str| {
            let addresses = resolvers(&ResolvConf::parse_host_file(text));
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            listed("search x\nnameserver 127.0.0.53 # office\nnameserver ::1;own\n"),
            "127.0.0.53:53 [::1]:53"
        );
        assert_eq!(listed("nameserver fe80::1%lo\n"), "[fe80::1%1]:53");
        assert_eq!(listed("# nameserver 192.0.2.1\nnameserver nonsense\n"), "127.0.0.1:53");
    }
}
