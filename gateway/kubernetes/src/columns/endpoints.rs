//! Table columns for Endpoints and EndpointSlices.

use boss_proto::v1;

use super::namespace::name_and_age;

pub(super) const HEADERS: (&[&str], &[&str]) = (&["NAME", "ENDPOINTS", "AGE"], &[]);
pub(super) const SLICE_HEADERS: (&[&str], &[&str]) =
    (&["NAME", "ADDRESSTYPE", "PORTS", "ENDPOINTS", "AGE"], &[]);

const SHOWN_MAX: usize = 3;

pub(super) fn cells(endpoints: &v1::Endpoints, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(endpoints.metadata.as_ref(), now);
    let subsets = endpoints.subsets.iter();
    let count =
        subsets.clone().map(|subset| subset.addresses.len() * subset.ports.len().max(1)).sum();
    let targets = subsets.flat_map(|subset| {
        let suffixes = subset.ports.iter().map(|port| format!(":{}", port.port));
        suffixes.chain(subset.ports.is_empty().then(String::new)).flat_map(move |suffix| {
            subset.addresses.iter().map(move |address| format!("{}{suffix}", address.ip))
        })
    });
    vec![name, abbreviate(targets, count), created]
}

pub(super) fn slice_cells(slice: &v1::EndpointSlice, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(slice.metadata.as_ref(), now);
    let ports = abbreviate(slice.ports.iter().map(|port| port.port.to_string()), slice.ports.len());
    let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    let addresses = abbreviate(addresses.clone().cloned(), addresses.count());
    vec![name, slice.address_type.clone(), ports, addresses, created]
}

fn abbreviate(items: impl Iterator<Item = String>, count: usize) -> String {
    let shown = items.take(SHOWN_MAX).collect::<Vec<_>>().join(",");
    if count > SHOWN_MAX { format!("{shown} + {} more...", count - SHOWN_MAX) } else { shown }
}
