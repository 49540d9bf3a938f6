//! Reads the connections that the egress rules have allowed or blocked from the rules' own nftables
//! sets. Blocks.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use super::{
    conntrack::TCP,
    nftables::{self, Element},
    rules::LOGGED_SECONDS,
};

/// A destination that a pod has tried to reach.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attempt {
    pub(super) pod: IpAddr,
    pub(super) destination: SocketAddr,
    pub(super) protocol: &'static str,
}

impl Attempt {
    /// The message for the pod's event, if the attempt was blocked.
    pub(super) fn message(&self) -> String {
        let Self { destination, protocol, .. } = self;
        format!(
            "the pod may not connect to {destination}/{protocol}: add the target to spec.network.egress to allow it; metadata services and the \
             cluster's servers are always blocked"
        )
    }
}

/// Reads the allowed or the blocked attempts of the last five minutes, each with the milliseconds
/// since it was last made.
pub(super) fn read(table: &str, is_allowed: bool) -> io::Result<Vec<(Attempt, u64)>> {
    let elements = nftables::elements(table, if is_allowed { "allowed" } else { "refused" })?;
    Ok(elements.iter().filter_map(parse).collect())
}

fn parse(element: &Element) -> Option<(Attempt, u64)> {
    let [protocol, _, _, _, high, low] = *element.rest.first_chunk()?;
    let attempt = Attempt {
        pod: element.source,
        destination: SocketAddr::new(element.destination, u16::from_be_bytes([high, low])),
        protocol: if protocol == TCP { "TCP" } else { "UDP" },
    };
    Some((attempt, (LOGGED_SECONDS * 1_000).saturating_sub(element.expires_in_ms)))
}
