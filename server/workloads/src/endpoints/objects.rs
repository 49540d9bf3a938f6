//! Builds the Endpoints and EndpointSlices of a Service from its pods.

use std::collections::BTreeMap;

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{
        EndpointAddress, EndpointPort, EndpointSlice, EndpointSubset, Endpoints, Object,
        ObjectMeta, OwnerReference, ServiceSpec, SliceEndpoint,
    },
};
use boss_raft_state::{Digest, Record};
use prost::Message;

use crate::pods::controlled_by;

/// Endpoints by whether they are IPv6, and by their target port for each port of the Service.
pub(super) type Groups = BTreeMap<(bool, Vec<u32>), Vec<SliceEndpoint>>;

pub(super) const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const SERVICE_NAME: &str = "kubernetes.io/service-name";
const HEADLESS: &str = "service.kubernetes.io/headless";
const MANAGER: (&str, &str) = ("endpoints.kubernetes.io/managed-by", "endpoint-controller");
const SLICE_MANAGER: (&str, &str) =
    ("endpointslice.kubernetes.io/managed-by", "endpointslice-controller.k8s.io");
/// The highest average number of endpoints in a slice.
const SLICE_LEN: usize = 100;
/// Leaves room for the metadata within the size limit of an object.
const SUBSETS_BYTES_MAX: usize = 64 * 1024;

/// Whether this controller wrote the object. Others may add their own slices to a Service.
pub(super) fn is_managed(record: &Record) -> bool {
    let labels = &record.metadata().labels;
    [MANAGER, SLICE_MANAGER]
        .into_iter()
        .any(|(key, name)| labels.get(key).is_some_and(|value| value == name))
}

pub(super) fn service_of(record: &Record) -> Key {
    let label =
        record.metadata().labels.get(SERVICE_NAME).filter(|_| record.kind() == Kind::EndpointSlice);
    Key::new(Kind::Service, &*record.key.namespace, label.unwrap_or(&record.key.name).as_str())
}

pub(super) fn endpoints(service: &Record, spec: &ServiceSpec, groups: &Groups) -> Object {
    let mut metadata = metadata(service, spec, MANAGER);
    let mut subsets = Vec::new();
    let mut bytes = 0;
    for ((_, targets), endpoints) in groups {
        let mut subset =
            EndpointSubset { ports: ports(spec, targets), ..EndpointSubset::default() };
        if subset.ports.is_empty() && !spec.ports.is_empty() {
            continue;
        }
        for port in &mut subset.ports {
            port.name.take_if(|name| name.is_empty());
        }
        bytes += subset.encoded_len();
        for endpoint in endpoints {
            let conditions = endpoint.conditions.unwrap_or_default();
            let address = address(endpoint);
            bytes += address.encoded_len() + 3;
            if bytes > SUBSETS_BYTES_MAX {
                metadata.annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
                break;
            }
            if conditions.ready() {
                subset.addresses.push(address);
            } else if !conditions.terminating() {
                subset.not_ready_addresses.push(address);
            }
        }
        if !subset.addresses.is_empty() || !subset.not_ready_addresses.is_empty() {
            subsets.push(subset);
        }
    }
    Endpoints { metadata: Some(metadata), subsets, ..Endpoints::default() }.into()
}

fn address(endpoint: &SliceEndpoint) -> EndpointAddress {
    let SliceEndpoint { addresses, hostname, node_name, target_ref, .. } = endpoint.clone();
    EndpointAddress {
        ip: addresses.into_iter().next().unwrap_or_default(),
        hostname,
        node_name,
        target_ref,
    }
}

/// Distributes the endpoints by a hash of their address, so that a change of one pod rewrites one slice. A Service
/// without endpoints has one empty slice, as in Kubernetes.
pub(super) fn slices(service: &Record, spec: &ServiceSpec, mut groups: Groups) -> Vec<Object> {
    if groups.is_empty() {
        groups.insert((false, Vec::new()), Vec::new());
    }
    let name = &service.key.name;
    let mut slices = Vec::new();
    let mut counts = [0_usize; 2];
    for ((is_ipv6, targets), endpoints) in groups {
        let count = endpoints.len().div_ceil(SLICE_LEN).next_power_of_two();
        let mut buckets = vec![Vec::new(); count];
        for endpoint in endpoints {
            buckets[usize::from(hash(&endpoint.addresses.concat())) % count].push(endpoint);
        }
        let address_type = if is_ipv6 { "IPv6" } else { "IPv4" };
        for endpoints in buckets {
            let number = &mut counts[usize::from(is_ipv6)];
            let mut metadata = metadata(service, spec, SLICE_MANAGER);
            metadata.name = format!("{name}-{}-{number}", address_type.to_lowercase());
            *number += 1;
            metadata.labels.insert(SERVICE_NAME.to_owned(), name.clone());
            slices.push(Object::from(EndpointSlice {
                metadata: Some(metadata),
                address_type: address_type.to_owned(),
                endpoints,
                ports: ports(spec, &targets),
                ..EndpointSlice::default()
            }));
        }
    }
    slices
}

fn hash(text: &str) -> u16 {
    let digest = Digest::of(&[text.as_bytes()]).to_bytes();
    u16::from_le_bytes([digest[0], digest[1]])
}

fn ports(spec: &ServiceSpec, targets: &[u32]) -> Vec<EndpointPort> {
    let resolved = spec.ports.iter().zip(targets).filter(|(_, target)| **target != 0);
    resolved
        .map(|(port, target)| EndpointPort {
            name: Some(port.name.clone()),
            port: *target,
            protocol: port.protocol.clone(),
            app_protocol: port.app_protocol.clone(),
        })
        .collect()
}

fn metadata(service: &Record, spec: &ServiceSpec, (label, manager): (&str, &str)) -> ObjectMeta {
    let mut labels = service.metadata().labels.clone();
    labels.insert(label.to_owned(), manager.to_owned());
    if spec.cluster_ip == "None" {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    ObjectMeta {
        name: service.key.name.clone(),
        namespace: service.key.namespace.clone(),
        labels,
        owner_references: vec![OwnerReference {
            block_owner_deletion: false,
            ..controlled_by(service)
        }],
        ..ObjectMeta::default()
    }
}
