//! `spec.network.groups`, read the same way by servers, nodes and gateways.

use std::net::Ipv4Addr;

use crate::v1::{NetworkGroup, Pod};

/// The group of the pods that list none. It does not isolate its members, and has no aliases.
pub const DEFAULT: &str = "default";

/// The most aliases of a pod in one group. A reverse lookup of the pod returns the first.
pub const ALIASES_MAX: usize = 32;

/// The condition of a member that holds the address in its status, even if no container runs yet.
pub const ADDRESS_CONDITION: &str = "PodReadyToStartContainers";

/// Returns the address at which members reach a pod with this alias. A public address is not
/// accepted, because the pod would receive the members' traffic to the internet.
#[must_use]
pub fn static_address(alias: &str) -> Option<Ipv4Addr> {
    alias.parse().ok().filter(Ipv4Addr::is_private)
}

/// Returns the groups that a pod lists.
#[must_use]
pub fn of(pod: &Pod) -> &[NetworkGroup] {
    let network = pod.spec.as_ref().and_then(|spec| spec.network.as_ref());
    network.map_or(&[][..], |network| &network.groups)
}

/// Whether a pod with these groups accepts connections only from their members.
#[must_use]
pub fn isolate(groups: &[NetworkGroup]) -> bool {
    !groups.is_empty() && groups.iter().all(|group| group.name != DEFAULT)
}

/// Whether a name can be an alias. Unlike host names, Docker's names may contain underscores.
#[must_use]
pub fn is_valid_alias(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    name.len() <= 253 && name.split('.').all(is_label)
}
