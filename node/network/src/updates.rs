//! Changes the egress rules of a pod that has a network, and ends the connections that they no
//! longer allow.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{Arc, PoisonError},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_node_host::pod_network::{Addresses, DOMAIN};
use boss_proto::{ids::Uid, v1};

use super::{
    NetworkRequest, Networks, Policy,
    conntrack::{self, TCP},
    dns_answers::Destination,
    egress_log,
    hosts::{self, Hosts},
    is_local_address,
    manager::{Assignment, NetworkManager},
    resolv_conf::ResolvConf,
    rules::{self, ALLOWED_SECONDS},
    tcp_probe,
    verdict::Reachable,
};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Each change can leave a chain behind, and every chain slows down later changes.
const UNUSED_POLICIES_MAX: usize = 8;

impl Networks {
    /// Records the current object of a pod, or its deletion. Changed rules are applied in the
    /// background.
    pub fn set_desired(&self, uid: &Uid, pod: Option<&Arc<v1::Pod>>) {
        let mut previous = None;
        self.0.desired.send_modify(|pods| {
            previous = match pod {
                Some(pod) => pods.insert(uid.clone(), Arc::clone(pod)),
                None => pods.remove(uid),
            };
        });
        let may_be_outdated = match (previous, pod) {
            (Some(previous), Some(pod)) => {
                generation_of(&previous) != generation_of(pod) || self.0.outdated(uid).is_some()
            }
            (None, Some(_)) => self.0.outdated(uid).is_some(),
            (_, None) => false,
        };
        if may_be_outdated {
            self.0.rules_changed.notify_one();
        }
    }

    /// Waits until this or a later generation of the pod has been received, and returns it.
    pub async fn desired(&self, uid: &Uid, generation: u32) -> Arc<v1::Pod> {
        let mut pods = self.0.desired.subscribe();
        loop {
            let pod = pods.borrow_and_update().get(uid).cloned();
            if let Some(pod) = pod.filter(|pod| generation_of(pod) >= generation) {
                return pod;
            }
            // `self` holds the sender, so the channel stays open.
            let _ = pods.changed().await;
        }
    }

    /// Resolves when the pod's network, if it has one, has the rules that were last received.
    pub async fn update(&self, uid: &Uid) -> io::Result<()> {
        // A claim in progress may have read older rules, and must not see a group without a chain.
        let _claims = self.0.pool.lock().await;
        if self.0.outdated(uid).is_none() {
            return Ok(());
        }
        let uid = uid.clone();
        self.run_blocking(move |shared| shared.update(&uid)).await
    }

    /// Applies changed rules, and retries failures. Never resolves.
    pub(super) async fn run_updates(&self) {
        loop {
            self.0.rules_changed.notified().await;
            let claims = self.0.pool.lock().await;
            let mut uids: Vec<Uid> = self.0.lock().assignments.keys().cloned().collect();
            drop(claims);
            uids.retain(|uid| self.0.outdated(uid).is_some());
            let mut has_failed = false;
            for uid in uids {
                if let Err(error) = self.update(&uid).await {
                    tracing::warn!(pod = %uid, %error, "cannot update the egress rules");
                    has_failed = true;
                }
            }
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
                self.0.rules_changed.notify_one();
            }
        }
    }
}

fn generation_of(pod: &v1::Pod) -> u32 {
    pod.metadata.as_ref().map_or(0, |metadata| metadata.generation)
}

impl NetworkManager {
    /// Gives the request the rules that were last received for the pod.
    pub(super) fn set_desired_rules(&self, uid: &Uid, request: &mut NetworkRequest) {
        if let Some(spec) = self.desired.borrow().get(uid).and_then(|pod| pod.spec.as_ref()) {
            request.set_rules(spec);
        }
    }

    /// Returns the pod's assignment and its new request, unless that is already enforced.
    fn outdated(&self, uid: &Uid) -> Option<(Assignment, NetworkRequest)> {
        let assignment = self.lock().assignments.get(uid)?.clone();
        let mut request = assignment.request.clone();
        self.set_desired_rules(uid, &mut request);
        (assignment.is_changing || request != assignment.request).then_some((assignment, request))
    }

    /// Enforces the pod's new request. Every step can be repeated after a failure. Blocks.
    fn update(&self, uid: &Uid) -> io::Result<()> {
        let _guard = self.regrouping.lock().unwrap_or_else(PoisonError::into_inner);
        let (Some((old, request)), Some(network)) = (self.outdated(uid), self.find(uid)) else {
            return Ok(());
        };
        let pod = network.addresses;
        self.drop_unused_policies();
        let (group, _) = self.link_group_for(&request.policy);
        let new = Assignment { group, request, is_changing: true, ..old.clone() };
        let policy = &new.request.policy;
        self.reassign(uid, &new)?;
        self.write_hosts(uid)?;

        let hosts = Hosts::from_policy(policy).unwrap_or(Hosts::NONE);
        let mut reachable = self.reachable(policy);
        reachable.intercepts = [old.request.policy.intercept.clone(), policy.intercept.clone()];
        // Read the log last, so that it explains every element that a concurrent query adds.
        let current = self.allowed_by_name(pod)?;
        let mut wanted = self.add_resolved(uid, &hosts, &mut reachable);
        // The log is bounded, so keep what the kernel has if no name was removed. A pod without
        // names may have elements of the address's previous pod.
        let earlier = Hosts::from_policy(&old.request.policy).filter(|_| !old.is_changing);
        if earlier.is_some_and(|earlier| !earlier.names().is_empty() && hosts.includes(&earlier)) {
            wanted.extend(&current);
            reachable.resolved.extend(&current);
        }
        self.enforce_with(&element_commands(&self.name(), pod, &current, &wanted))?;
        self.set_link_group(uid)?;
        self.end_connections(pod, policy, &reachable)?;
        self.reassign(uid, &Assignment { is_changing: false, ..new })
    }

    fn drop_unused_policies(&self) {
        let mut state = self.lock();
        let used: BTreeSet<u32> = state.assignments.values().map(|pod| pod.group).collect();
        if state.policies.len() > used.len() + UNUSED_POLICIES_MAX {
            state.policies.retain(|group, _| used.contains(group));
        }
    }

    fn allowed_by_name(&self, pod: Addresses) -> io::Result<BTreeSet<Destination>> {
        let elements = hosts::list_allowed(&self.name())?.into_iter();
        let own = elements.filter(|(source, ..)| pod.contains(*source));
        Ok(own.map(|(_, address, port)| (address, port)).collect())
    }

    pub(super) fn reachable(&self, policy: &Policy) -> Reachable {
        let state = self.lock();
        let range = state.setup.as_ref().map(|setup| setup.range);
        let local = state
            .assignments
            .values()
            .filter(|other| other.request.policy.namespace == policy.namespace);
        let local = local.filter_map(|other| Some(range?.pod(other.number)));
        let remote = state.others.pods_in(&policy.namespace).map(Addresses::from_v4);
        Reachable {
            allowed: policy.targets(),
            denied: policy.denied(),
            neighbors: local.chain(remote).collect(),
            pod_cidrs: state
                .others
                .prefixes()
                .chain(range.into_iter().flat_map(super::Range::prefixes))
                .collect(),
            ..Reachable::default()
        }
    }

    /// Adds the addresses that the pod has resolved so far. Returns those of allowed names that it
    /// may still have cached.
    fn add_resolved(
        &self,
        uid: &Uid,
        hosts: &Hosts,
        reachable: &mut Reachable,
    ) -> BTreeSet<Destination> {
        let host = ResolvConf::from_host();
        let oldest_ms =
            SystemClock.unix_millis().saturating_sub(u64::from(ALLOWED_SECONDS) * 1_000);
        let mut recent = BTreeSet::new();
        let mut not_denied = BTreeSet::new();
        for query in egress_log::queries(&self.dir, uid) {
            let Some(address) = query.address else { continue };
            let domains: &[String] =
                if query.name.ends_with(DOMAIN) { &hosts.cluster_domains } else { &host.domains };
            if hosts.denies(&query.name, domains) {
                reachable.resolved_denied.insert(address);
                continue;
            }
            not_denied.insert(address);
            for port in hosts.listed_ports(&query.name, domains) {
                reachable.resolved.insert((address, port));
                recent.extend((query.unix_ms >= oldest_ms).then_some((address, port)));
            }
        }
        reachable.resolved_denied.retain(|address| !not_denied.contains(address));
        recent
    }

    fn end_connections(
        &self,
        pod: Addresses,
        policy: &Policy,
        reachable: &Reachable,
    ) -> io::Result<()> {
        let servers = self.lock().servers.api.clone();
        let setup = self.lock().setup.clone();
        let dns = setup.map(|setup| SocketAddr::from((setup.range.gateway().v4, setup.dns_port)));
        let is_server = |target: SocketAddr| {
            let has_port = servers.iter().any(|server| server.port() == target.port());
            servers.contains(&target) || (has_port && is_local_address(target.ip()))
        };
        let revoked = conntrack::revoke(pod, |connection| {
            let target = connection.translated_destination;
            Some(target) == dns
                || (policy.allows_api_access && is_server(target))
                || reachable.allows(connection)
        })?;
        for connection in revoked.iter().filter(|connection| connection.protocol == TCP) {
            // The connection carries no more data either way.
            if let Err(error) = tcp_probe::send(connection.original_destination, connection.source)
            {
                tracing::debug!(%error, "cannot reset a revoked connection");
            }
        }
        Ok(())
    }
}

/// The commands that change the destinations that names allow for a pod.
pub(super) fn element_commands(
    table: &str,
    pod: Addresses,
    current: &BTreeSet<Destination>,
    wanted: &BTreeSet<Destination>,
) -> String {
    let command = |&(address, port): &Destination| {
        let source = if address.is_ipv4() { pod.v4.into() } else { pod.v6.into() };
        if wanted.contains(&(address, port)) {
            rules::allow_commands(table, source, address, port)
        } else {
            rules::revoke_commands(table, source, address, port)
        }
    };
    current.symmetric_difference(wanted).map(command).collect()
}
