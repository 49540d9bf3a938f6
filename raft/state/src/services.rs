//! Ensures that no two Services share a cluster IP or a node port. Admission picks free ones, but
//! conflicts are resolved here, where writes are ordered.

use std::collections::BTreeSet;

use boss_proto::{kind::Kind, object::Resource, v1};

use super::{record::Record, registry::Registry};

/// A resource that only one Service may hold.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Allocation {
    Address(String),
    /// A node port with its protocol.
    NodePort(String, u32),
}

/// Whether a Service among these objects conflicts with an unchanged Service or with another one
/// among them.
pub(super) fn has_conflict<'a>(
    registry: &Registry,
    records: impl Iterator<Item = &'a Record>,
) -> bool {
    let mut written = Vec::new();
    let mut claimed = BTreeSet::new();
    for record in records {
        let Some(service) = v1::Service::from_object(&record.object) else { continue };
        let before = registry
            .get(&record.key)
            .map(|stored| allocations_of_record(stored))
            .unwrap_or_default();
        written.push(&record.key);
        for allocation in allocations_of(service) {
            // An allocation that the Service already had cannot conflict.
            if before.contains(&allocation) {
                continue;
            }
            if !claimed.insert(allocation) {
                return true;
            }
        }
    }
    if claimed.is_empty() {
        return false;
    }
    let mut others =
        registry.list(Kind::Service, None).filter(|record| !written.contains(&&record.key));
    others.any(|record| allocations_of_record(record).iter().any(|owned| claimed.contains(owned)))
}

fn allocations_of_record(record: &Record) -> Vec<Allocation> {
    v1::Service::from_object(&record.object).map(allocations_of).unwrap_or_default()
}

fn allocations_of(service: &v1::Service) -> Vec<Allocation> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let has_address = !matches!(spec.cluster_ip.as_str(), "" | "None");
    let address = has_address.then(|| Allocation::Address(spec.cluster_ip.clone()));
    let ports = spec.ports.iter().filter(|port| port.node_port != 0);
    let ports = ports.map(|port| Allocation::NodePort(port.protocol.clone(), port.node_port));
    address.into_iter().chain(ports).collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        raft::v1::{Operation, Txn, operation::Action},
        v1::{Object, Service, ServicePort, ServiceSpec},
    };

    use super::*;
    use crate::{
        outcome::Outcome,
        testing::{Cluster, admin, create, meta, update},
    };

    fn service(name: &str, address: &str, node_port: u32) -> Object {
        let protocol = "TCP".to_owned();
        let port = ServicePort { port: 80, node_port, protocol, ..Default::default() };
        let spec = ServiceSpec {
            cluster_ip: address.to_owned(),
            ports: vec![port],
            ..ServiceSpec::default()
        };
        Service { metadata: meta("default", name), spec: Some(spec), ..Service::default() }
            .into_object()
    }

    #[test]
    fn a_cluster_ip_or_node_port_belongs_to_one_service() {
        let mut cluster = Cluster::new();
        cluster.must_write(admin(), create(service("a", "10.207.0.1", 30_001)));
        cluster.must_write(admin(), create(service("b", "10.207.0.2", 0)));
        for conflicting in [service("c", "10.207.0.1", 0), service("c", "10.207.0.3", 30_001)] {
            let outcome = cluster.submit(admin(), create(conflicting));
            assert!(matches!(outcome, Outcome::Readmit), "{outcome:?}");
        }
        let outcome = cluster.submit(admin(), update(service("b", "10.207.0.2", 30_001)));
        assert!(matches!(outcome, Outcome::Readmit), "{outcome:?}");
        cluster.must_write(admin(), update(service("a", "10.207.0.1", 30_002)));
        cluster.must_write(admin(), update(service("b", "10.207.0.2", 30_001)));
        cluster.must_write(admin(), create(service("d", "None", 0)));
        cluster.must_write(admin(), create(service("e", "None", 0)));
    }

    #[test]
    fn two_services_in_one_transaction_cannot_share_a_cluster_ip() {
        let mut cluster = Cluster::new();
        let inner = |name: &str, address: &str| {
            let operation = cluster.admit(admin(), create(service(name, address, 0)));
            Operation { caller: None, ..operation }
        };
        let transaction = |second: &str| {
            let success = vec![inner("a", "10.207.0.1"), inner("b", second)];
            Action::Txn(Txn { success, ..Txn::default() })
        };
        let same = transaction("10.207.0.1");
        let other = transaction("10.207.0.2");
        let outcome = cluster.submit(admin(), same);
        assert!(matches!(outcome, Outcome::Readmit), "{outcome:?}");
        let outcome = cluster.submit(admin(), other);
        assert!(matches!(outcome, Outcome::Txn { succeeded: true, .. }), "{outcome:?}");
    }
}
