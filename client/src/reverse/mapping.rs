//! Connects the connections of a reverse forward to one TCP address.

use std::{io, net::Ipv4Addr, str::FromStr};

use boss_base::tasks::{OnExit, Tasks};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::{Incoming, ReverseEvent, ReverseListener};
use crate::{Error as ApiError, sandbox::Error};

/// The signature of version 2 of the PROXY protocol, the command PROXY, and TCP over IPv4.
const PROXY_PREFIX: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11";
/// Two TLV types from the range that the protocol leaves to applications.
const TLV_POD_NAME: u8 = 0xe0;
const TLV_SANDBOX_ID: u8 = 0xe1;

/// A port in sandboxes and its target. The text form is `REMOTE[:[HOST:]LOCAL]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping {
    /// The port in the sandboxes.
    pub remote: u16,
    /// The target's host, which this machine resolves.
    pub host: String,
    /// The target's port.
    pub local: u16,
    /// Whether each connection starts with a PROXY protocol header that names the sandbox.
    pub proxy_protocol: bool,
}

impl FromStr for Mapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let port = |text: &str| {
            text.parse::<u16>().ok().filter(|port| *port != 0).ok_or_else(|| {
                format!("{text:?} is not a port from 1 to 65535: write REMOTE[:[HOST:]LOCAL]")
            })
        };
        let (remote, target) = text.split_once(':').unwrap_or((text, text));
        let (host, local) = target.rsplit_once(':').unwrap_or(("localhost", target));
        let host = host.trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return Err("the host is empty: write REMOTE[:[HOST:]LOCAL]".to_owned());
        }
        Ok(Self { remote: port(remote)?, host, local: port(local)?, proxy_protocol: false })
    }
}

impl Mapping {
    /// Connects each connection of `listener` to the target, until the listener fails. `warn`
    /// receives the problems of single pods and connections.
    pub async fn serve(self, mut listener: ReverseListener, warn: fn(&str)) -> Error {
        let tasks = Tasks::new();
        let _connections = tasks.token().drop_guard();
        loop {
            match listener.next().await {
                Ok(ReverseEvent::Connection(incoming)) => {
                    let mapping = self.clone();
                    let token = tasks.token();
                    tasks.spawn("reverse connection", OnExit::Log, async move {
                        let relaying = Box::pin(mapping.relay(&incoming));
                        if let Some(Err(error)) = token.run_until_cancelled(relaying).await {
                            let Self { host, local, .. } = mapping;
                            warn(&format!(
                                "pod {}: cannot connect to {host}:{local}: {error}",
                                incoming.name
                            ));
                        }
                    });
                }
                Ok(ReverseEvent::Problem { name, problem }) => {
                    warn(&format!("pod {name}: {problem}"))
                }
                Err(error) => return error,
            }
        }
    }

    async fn relay(&self, incoming: &Incoming) -> io::Result<()> {
        let stream = match incoming.accept().await {
            Ok(stream) => stream,
            Err(error @ Error::Api(ApiError::Overloaded(_))) => return Err(error.into()),
            // If the connection still waits, it is announced again.
            Err(_) => return Ok(()),
        };
        stream.reset_on_drop();
        let mut target = TcpStream::connect((self.host.as_str(), self.local)).await?;
        if self.proxy_protocol {
            target.write_all(&self.proxy_header(incoming)).await?;
        }
        // The target sees a reset, which is normal when a sandbox hibernates or moves.
        let _ = stream.relay(target).await;
        Ok(())
    }

    fn proxy_header(&self, incoming: &Incoming) -> Vec<u8> {
        let with_length = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat();
        let mut body = Ipv4Addr::LOCALHOST.octets().repeat(2);
        body.extend([0, self.remote].map(u16::to_be_bytes).concat());
        for (kind, value) in
            [(TLV_POD_NAME, &incoming.name), (TLV_SANDBOX_ID, &incoming.sandbox_id)]
        {
            body.push(kind);
            body.extend(with_length(value.as_bytes()));
        }
        [PROXY_PREFIX, &with_length(&body)[..]].concat()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_target_defaults_to_the_same_port_on_localhost(remote in 1_u16.., local in 1_u16..) {
            for (text, host, local) in [
                (remote.to_string(), "localhost", remote),
                (format!("{remote}:{local}"), "localhost", local),
                (format!("{remote}:gateway:{local}"), "gateway", local),
                (format!("{remote}:[::1]:{local}"), "::1", local),
            ] {
                let host = host.to_owned();
                let expected = Mapping { remote, host, local, proxy_protocol: false };
                prop_assert_eq!(text.parse::<Mapping>(), Ok(expected));
            }
        }
    }

    #[test]
    fn a_mapping_without_a_port_or_host_is_rejected() {
        for wrong in ["", "0", ":80", "80:", "80::80", "80:host", "70000", "host:80"] {
            assert!(wrong.parse::<Mapping>().is_err(), "{wrong}");
        }
    }
}
