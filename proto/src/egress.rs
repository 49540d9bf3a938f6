//! The entries of `spec.network.egress`, parsed the same way by admission and by nodes.

use std::{net::IpAddr, str::FromStr};

use crate::labels;

/// The entry that removes the default access to Services and to the pods of the namespace.
///
/// It is a valid host name, so that servers of release 0.3.0 accept it during an upgrade.
pub const NO_CLUSTER: &str = "no-cluster";

/// The addresses of cloud metadata services, which hand out credentials, and all link-local
/// addresses. No pod may connect to them.
pub const METADATA_V4: &str = "169.254.0.0/16, 100.100.100.200, 168.63.129.16, 192.0.0.192";
/// The IPv6 counterpart of [`METADATA_V4`].
pub const METADATA_V6: &str =
    "fe80::/10, fd00:ec2::254, fd20:ce::254, fd00:42::42, fd00:c1::a9fe:a9fe";
/// The address ranges that are not part of the internet.
pub const PRIVATE_V4: &str = "0.0.0.0/8, 10.0.0.0/8, 100.64.0.0/10, 127.0.0.0/8, 169.254.0.0/16, 172.16.0.0/12, 192.0.0.0/24, \
                          192.168.0.0/16, 198.18.0.0/15, 224.0.0.0/3";
/// The IPv6 counterpart of [`PRIVATE_V4`].
pub const PRIVATE_V6: &str = "::/96, ::ffff:0:0/96, 64:ff9b:1::/48, fc00::/7, fe80::/10, ff00::/8";

/// One entry. A missing port means all ports and protocols.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// `none`, which allows nothing.
    None,
    /// [`NO_CLUSTER`].
    NoCluster,
    /// `internet`: all public addresses.
    Internet,
    /// A CIDR, or a single address.
    Network {
        /// The address. It may have host bits set.
        address: IpAddr,
        /// The prefix length.
        bits: u8,
        /// The TCP and UDP port.
        port: Option<u16>,
    },
    /// A host name, or a wildcard that starts with `*.`.
    Host {
        /// In lower case, without a trailing dot.
        name: String,
        /// The TCP and UDP port.
        port: Option<u16>,
    },
}

/// Why an entry is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEntry {
    /// The host name or address is invalid.
    #[error("is not a host name, IP address or CIDR")]
    Host,
    /// The wildcard is not of the form `*.DOMAIN`.
    #[error("has a wildcard that is not of the form *.DOMAIN")]
    Wildcard,
    /// The prefix length is invalid.
    #[error("has an invalid prefix length")]
    Prefix,
    /// The port is invalid.
    #[error("has a port that is not a number from 1 to 65535")]
    Port,
}

impl FromStr for Entry {
    type Err = InvalidEntry;

    fn from_str(text: &str) -> Result<Self, InvalidEntry> {
        match text {
            "none" => return Ok(Self::None),
            NO_CLUSTER => return Ok(Self::NoCluster),
            "internet" => return Ok(Self::Internet),
            _ => {}
        }
        let (destination, port) = split_port(text)?;
        let (host, bits) = match unbracket(destination).split_once('/') {
            Some((host, bits)) => (unbracket(host), Some(bits)),
            None => (unbracket(destination), None),
        };
        match (host.parse::<IpAddr>(), bits) {
            (Ok(address), bits) => {
                let max = if address.is_ipv4() { 32 } else { 128 };
                let bits = bits.map_or(Some(max), |bits| bits.parse().ok());
                let bits = bits.filter(|bits| *bits <= max).ok_or(InvalidEntry::Prefix)?;
                Ok(Self::Network { address, bits, port })
            }
            (Err(_), None) => Ok(Self::Host { name: parse_host_name(host)?, port }),
            (Err(_), Some(_)) => Err(InvalidEntry::Host),
        }
    }
}

/// The last colon starts a port, unless it is part of an IPv6 address.
fn split_port(text: &str) -> Result<(&str, Option<u16>), InvalidEntry> {
    let is_address = text.parse::<IpAddr>().is_ok();
    match text.rsplit_once(':') {
        Some((destination, port)) if !is_address && !port.contains(['/', ']']) => {
            let port = port.parse().ok().filter(|port| *port > 0).ok_or(InvalidEntry::Port)?;
            Ok((destination, Some(port)))
        }
        _ => Ok((text, None)),
    }
}

fn unbracket(text: &str) -> &str {
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text)
}

fn parse_host_name(text: &str) -> Result<String, InvalidEntry> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let domain = name.strip_prefix("*.").unwrap_or(&name);
    if domain.contains('*') {
        return Err(InvalidEntry::Wildcard);
    }
    // DNS allows underscores, as in the names of SRV records.
    labels::check_dns_name(&domain.replace('_', "a")).map_err(|_| InvalidEntry::Host)?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_destination_takes_a_port() {
        let network = |address: &str, bits, port| Entry::Network {
            address: address.parse().unwrap(),
            bits,
            port,
        };
        let host = |name: &str, port| Entry::Host { name: name.to_owned(), port };
        for (text, expected) in [
            ("192.0.2.1", network("192.0.2.1", 32, None)),
            ("192.0.2.1:80", network("192.0.2.1", 32, Some(80))),
            ("192.0.2.0/24", network("192.0.2.0", 24, None)),
            ("192.0.2.0/24:80", network("192.0.2.0", 24, Some(80))),
            ("2001:db8::1:80", network("2001:db8::1:80", 128, None)),
            ("[2001:db8::1]", network("2001:db8::1", 128, None)),
            ("[2001:db8::1]:80", network("2001:db8::1", 128, Some(80))),
            ("::/0", network("::", 0, None)),
            ("2001:db8::/32:80", network("2001:db8::", 32, Some(80))),
            ("[2001:db8::/32]:80", network("2001:db8::", 32, Some(80))),
            ("[2001:db8::]/32:80", network("2001:db8::", 32, Some(80))),
            ("DB.example.", host("db.example", None)),
            ("_ldap._tcp.example", host("_ldap._tcp.example", None)),
            ("*.Example.:443", host("*.example", Some(443))),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_invalid_entry_is_rejected_with_its_cause() {
        for (text, expected) in [
            ("", InvalidEntry::Host),
            ("a..example", InvalidEntry::Host),
            ("https://example/", InvalidEntry::Host),
            ("example/24", InvalidEntry::Host),
            ("*", InvalidEntry::Wildcard),
            ("*example", InvalidEntry::Wildcard),
            ("a.*.example", InvalidEntry::Wildcard),
            ("192.0.2.0/33:80", InvalidEntry::Prefix),
            ("::/129", InvalidEntry::Prefix),
            ("192.0.2.0/24:0", InvalidEntry::Port),
            ("example:65536", InvalidEntry::Port),
        ] {
            assert_eq!(text.parse::<Entry>(), Err(expected), "{text}");
        }
    }
}
