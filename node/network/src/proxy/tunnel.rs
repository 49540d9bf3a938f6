//! The client side of HTTP CONNECT and SOCKS 5 (RFC 1928 and 1929). Neither reads past the proxy's
//! reply, because the server's first bytes may follow it directly.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_proto::credentials::ProxyProtocol;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const REPLY_BYTES_MAX: usize = 8 << 10;
const SOCKS_VERSION: u8 = 5;
const LOGIN_VERSION: u8 = 1;
const METHOD_NONE: u8 = 0;
const METHOD_PASSWORD: u8 = 2;
const COMMAND_CONNECT: u8 = 1;
const ADDRESS_V4: u8 = 1;
const ADDRESS_NAME: u8 = 3;
const ADDRESS_V6: u8 = 4;

/// A request for a tunnel.
pub(super) struct Request<'a> {
    /// The name to send in place of the destination's address.
    pub(super) name: Option<&'a str>,
    pub(super) destination: SocketAddr,
    pub(super) login: Option<&'a (String, String)>,
}

impl Request<'_> {
    /// Turns a connection to a proxy into one to the destination.
    pub(super) async fn send(
        &self,
        protocol: ProxyProtocol,
        stream: &mut TcpStream,
    ) -> io::Result<()> {
        match protocol {
            ProxyProtocol::Http => self.http_connect(stream).await,
            ProxyProtocol::Socks5 => {
                self.socks_login(stream).await?;
                self.socks_connect(stream).await
            }
        }
    }

    async fn http_connect(&self, stream: &mut TcpStream) -> io::Result<()> {
        let target = match self.name {
            Some(name) => format!("{name}:{}", self.destination.port()),
            None => self.destination.to_string(),
        };
        let login = self.login.map_or_else(String::new, |(user, password)| {
            let token = STANDARD.encode(format!("{user}:{password}"));
            format!("Proxy-Authorization: Basic {token}\r\n")
        });
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut reply = Vec::new();
        while !reply.ends_with(b"\r\n\r\n") {
            require(reply.len() < REPLY_BYTES_MAX, "sent too long a reply")?;
            reply.push(stream.read_u8().await?);
        }
        let status = reply.strip_prefix(b"HTTP/1.").and_then(|rest| rest.get(2..5));
        let status = status.and_then(|status| http::StatusCode::from_bytes(status).ok());
        let status =
            status.ok_or_else(|| io::Error::other("the upstream proxy does not speak HTTP"))?;
        require(status.is_success(), &format!("answered {status}"))
    }

    async fn socks_login(&self, stream: &mut TcpStream) -> io::Result<()> {
        let greeting: &[u8] = match self.login {
            Some(_) => &[SOCKS_VERSION, 2, METHOD_NONE, METHOD_PASSWORD],
            None => &[SOCKS_VERSION, 1, METHOD_NONE],
        };
        match (exchange::<2>(stream, greeting).await?, self.login) {
            ([SOCKS_VERSION, METHOD_NONE], _) => Ok(()),
            ([SOCKS_VERSION, METHOD_PASSWORD], Some((user, password))) => {
                let login =
                    [vec![LOGIN_VERSION], with_length(user)?, with_length(password)?].concat();
                let [_, status] = exchange::<2>(stream, &login).await?;
                require(status == 0, "rejected the login")
            }
            _ => Err(io::Error::other("the upstream proxy requires another authentication method")),
        }
    }

    async fn socks_connect(&self, stream: &mut TcpStream) -> io::Result<()> {
        let (kind, address) = match (self.name, self.destination.ip()) {
            (Some(name), _) => (ADDRESS_NAME, with_length(name)?),
            (None, IpAddr::V4(address)) => (ADDRESS_V4, address.octets().to_vec()),
            (None, IpAddr::V6(address)) => (ADDRESS_V6, address.octets().to_vec()),
        };
        let mut request = vec![SOCKS_VERSION, COMMAND_CONNECT, 0, kind];
        request.extend(address);
        request.extend(self.destination.port().to_be_bytes());
        let [_, status, _, kind] = exchange::<4>(stream, &request).await?;
        require(status == 0, "refused the connection")?;
        let length = match kind {
            ADDRESS_V4 => 4,
            ADDRESS_V6 => 16,
            _ => stream.read_u8().await?,
        };
        let mut bound_address = vec![0; usize::from(length) + size_of::<u16>()];
        stream.read_exact(&mut bound_address).await.map(drop)
    }
}

async fn exchange<const N: usize>(stream: &mut TcpStream, request: &[u8]) -> io::Result<[u8; N]> {
    stream.write_all(request).await?;
    let mut reply = [0; N];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}

fn with_length(text: &str) -> io::Result<Vec<u8>> {
    let length = u8::try_from(text.len())
        .map_err(|_| io::Error::other("SOCKS allows 255 bytes for a name or password"))?;
    Ok([length].into_iter().chain(text.bytes()).collect())
}

fn require(is_met: bool, problem: &str) -> io::Result<()> {
    if is_met { Ok(()) } else { Err(io::Error::other(format!("the upstream proxy {problem}"))) }
}
