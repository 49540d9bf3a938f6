//! The DNS aliases of network groups, which only the members of a group can resolve. The agent
//! writes them to a file, which the DNS process reads.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use boss_node_host::pod_network::DOMAIN;
use boss_proto::{network_groups::static_address, v1::AddressGroup};
use serde::{Deserialize, Serialize};
use simple_dns::Packet;

use super::directory::{self, ZONE, strip_domain};

/// The file with the aliases, in the network state directory.
pub(super) const FILE: &str = "aliases.json";

/// The addresses of pods, by client and static address.
pub(super) type StaticAddresses = BTreeMap<(IpAddr, Ipv4Addr), Ipv4Addr>;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Aliases {
    clients: BTreeMap<IpAddr, Member>,
    /// The addresses of each alias, by group id.
    groups: BTreeMap<u32, BTreeMap<String, Vec<Ipv4Addr>>>,
    /// The first alias of each address, by group id.
    #[serde(default)]
    names: BTreeMap<u32, BTreeMap<Ipv4Addr, String>>,
}

/// A pod on this node that is in network groups.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) namespace: String,
    pub(super) group_ids: Vec<u32>,
    pub(super) links: BTreeMap<String, String>,
}

impl Aliases {
    pub(super) fn new(clients: BTreeMap<IpAddr, Member>, address_groups: &[AddressGroup]) -> Self {
        let mut aliases = Self { clients, ..Self::default() };
        for group in address_groups {
            for alias in &group.aliases {
                let names = aliases.groups.entry(group.id).or_default();
                let addresses = names.entry(alias.name.to_ascii_lowercase()).or_default();
                let address = Ipv4Addr::from_bits(alias.address);
                addresses.push(address);
                if static_address(&alias.name).is_none() {
                    let names = aliases.names.entry(group.id).or_default();
                    names.entry(address).or_insert_with(|| alias.name.clone());
                }
            }
        }
        aliases
    }

    /// Returns the pod to which each client's connections to each static address go.
    pub(super) fn static_addresses(&self) -> StaticAddresses {
        let mut targets = StaticAddresses::new();
        for (id, names) in &self.groups {
            for (name, pods) in names {
                let Some((address, pod)) = static_address(name).zip(pods.first()) else { continue };
                let members =
                    self.clients.iter().filter(|(_, member)| member.group_ids.contains(id));
                targets.extend(members.map(|(client, _)| ((*client, address), *pod)));
            }
        }
        targets
    }

    /// Responds to a query for an alias or an address in one of the client's groups.
    pub(super) fn resolve(&self, query: &[u8], client: IpAddr, is_tcp: bool) -> Option<Vec<u8>> {
        let Member { namespace, group_ids, links } = self.clients.get(&client)?;
        let query = Packet::parse(query).ok()?;
        let name = query.questions.first()?.qname.to_string().to_ascii_lowercase();
        let name = name.trim_end_matches('.');
        if let Some(address) = directory::reversed_address(name) {
            let name_in = |id| {
                // A static address stands for the pod that has it as an alias.
                let pods = self.groups.get(id)?.get(&address.to_string());
                self.names.get(id)?.get(pods.and_then(|pods| pods.first()).unwrap_or(&address))
            };
            return directory::name_response(&query, group_ids.iter().find_map(name_in)?, is_tcp);
        }
        // Resolvers try the search domains first, and BusyBox's nslookup fails unless all answer.
        let own_domain = format!("{namespace}.{DOMAIN}");
        let domains = [own_domain.as_str(), DOMAIN, ZONE];
        let name = domains.iter().find_map(|domain| strip_domain(name, domain)).unwrap_or(name);
        let link = links.iter().find(|(link, _)| link.eq_ignore_ascii_case(name));
        let name = link.map_or_else(|| name.to_owned(), |(_, alias)| alias.to_ascii_lowercase());
        let found = group_ids.iter().filter_map(|id| self.groups.get(id)?.get(&name));
        let addresses: BTreeSet<Ipv4Addr> = found.flatten().copied().collect();
        if addresses.is_empty() {
            return None;
        }
        directory::address_response(&query, &Vec::from_iter(addresses), is_tcp)
    }
}
