//! Passes the addresses that a pod has resolved to the pod that continues its processes, which
//! reconnect without a new DNS query.

use std::{collections::BTreeSet, io, net::IpAddr, sync::PoisonError};

use boss_node_host::pod_network::{Addresses, DOMAIN};
use boss_proto::ids::Uid;
use serde::{Deserialize, Serialize};

use super::{
    Networks, egress_log, hosts::Hosts, manager::NetworkManager, resolv_conf::ResolvConf,
    updates::element_commands,
};

/// One address in a DNS answer to a pod.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResolvedName {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) unix_ms: u64,
}

impl Networks {
    /// Returns the answers in the pod's log, which outlives its network.
    pub fn resolved_names(&self, uid: &Uid) -> Vec<ResolvedName> {
        let answer = |query: egress_log::Record| {
            Some(ResolvedName { address: query.address?, name: query.name, unix_ms: query.unix_ms })
        };
        egress_log::queries(&self.0.dir, uid).into_iter().filter_map(answer).collect()
    }

    /// Treats the answers for names in the pod's egress list as if the pod had just received them.
    pub async fn inherit_resolved(&self, uid: &Uid, resolved: Vec<ResolvedName>) -> io::Result<()> {
        if resolved.is_empty() {
            return Ok(());
        }
        let uid = uid.clone();
        self.run_blocking(move |shared| shared.inherit_resolved(&uid, resolved)).await
    }
}

impl NetworkManager {
    fn inherit_resolved(&self, uid: &Uid, mut resolved: Vec<ResolvedName>) -> io::Result<()> {
        // A concurrent change of the egress list must not be followed by addresses of the old one.
        let _guard = self.regrouping.lock().unwrap_or_else(PoisonError::into_inner);
        let policy = self.lock().assignments.get(uid).map(|pod| pod.request.policy.clone());
        let (Some(policy), Some(network)) = (policy, self.find(uid)) else { return Ok(()) };
        let Some(hosts) = Hosts::from_policy(&policy) else { return Ok(()) };
        let host = ResolvConf::from_host();
        let pod_cidrs = self.reachable(&policy).pod_cidrs;
        let mut allowed = BTreeSet::new();
        resolved.retain(|ResolvedName { name, address, .. }| {
            let is_in_cluster = name.ends_with(DOMAIN);
            let domains: &[String] =
                if is_in_cluster { &hosts.cluster_domains } else { &host.domains };
            // The address of a pod may belong to a pod of another namespace by now.
            let is_pod = is_in_cluster
                && pod_cidrs.iter().any(|cidr| cidr.contains(Addresses::from_either(*address).v4));
            let ports = hosts.listed_ports(name, domains);
            let is_kept = !ports.is_empty() && !is_pod && !hosts.denies(name, domains);
            allowed.extend(ports.into_iter().filter(|_| is_kept).map(|port| (*address, port)));
            is_kept
        });
        if allowed.is_empty() {
            return Ok(());
        }
        egress_log::add_answers(&self.dir, uid, resolved)?;
        let none = BTreeSet::new();
        self.enforce_with(&element_commands(&self.name(), network.addresses, &none, &allowed))
    }
}
