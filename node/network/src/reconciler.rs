//! Sets up the host for pods and keeps it that way. Each round compares the kernel's state with the
//! desired state, repairs the difference, and reports what it cannot repair. A round without
//! changes starts no process and writes nothing. Blocks.

use std::{
    collections::BTreeMap,
    io,
    process::Child,
    sync::{Arc, PoisonError},
};

use boss_base::{files, proc_stat};

use super::{
    Problem, Range, dns_server, egress_log,
    enforcement::Applied,
    firewall,
    host::Host,
    hosts,
    manager::{HostSetup, NETNS_DIR, NetworkManager, PODS_DIR, SETUP_FILE},
    netns, nftables,
    snapshot::{Changes, Snapshot},
};

/// The number of rounds between checks of other programs' rules, which run `nft`.
const FIREWALL_ROUNDS: u32 = 5;
/// The kernel takes quadratic time to list links, and no network is created meanwhile. After each
/// check of the links, one round is skipped for every so many pods.
const PODS_PER_SKIPPED_ROUND: usize = 200;

/// Reconciles the host's network. It runs on the thread that creates networks.
pub(super) struct Reconciler {
    shared: Arc<NetworkManager>,
    /// `None` until the host is set up.
    host: Option<(Host, Changes)>,
    /// The DNS process, if this agent has started it.
    dns_process: Option<Child>,
    /// Links and routes are compared in the next round, even if the kernel reports no change.
    needs_link_check: bool,
    /// The number of rounds that must pass before the next such comparison.
    rounds_to_skip: usize,
    /// The rules could not be written in the last round.
    has_failed: bool,
    /// The generation of the ruleset at the last firewall check, and the number of rounds since
    /// then.
    firewall: (Option<u32>, u32),
}

impl Reconciler {
    pub(super) fn new(shared: Arc<NetworkManager>) -> Self {
        Self {
            shared,
            host: None,
            dns_process: None,
            needs_link_check: true,
            rounds_to_skip: 0,
            has_failed: false,
            firewall: (None, 0),
        }
    }

    /// Returns the host, setting it up first if needed.
    pub(super) fn host(&mut self) -> io::Result<&Host> {
        let host = match self.host.take() {
            Some(host) => host,
            None => {
                let host = self.set_up();
                let message = failure_message("the host cannot be set up for pod networks", &host);
                // The failure is fatal only if pods already have networks. Otherwise the node can
                // still run pods that need no pod network.
                let has_pods = !self.shared.lock().assignments.is_empty();
                self.shared
                    .report(Problem::EgressNotEnforced, message.clone().filter(|_| has_pods));
                self.shared.report(Problem::SetupFailed, message.filter(|_| !has_pods));
                host?
            }
        };
        Ok(&self.host.insert(host).0)
    }

    pub(super) fn reconcile(&mut self) {
        if let Err(error) = self.leave_conflicting_range() {
            tracing::warn!(%error, "the node cannot leave its pod range yet");
        }
        // `setup` is `None` if the agent is stopping and has torn everything down.
        if self.host().is_err() || self.shared.lock().setup.is_none() {
            return;
        }
        if let Err(error) = self.extend_range() {
            tracing::warn!(%error, "cannot use an additional pod range");
        }
        self.reconcile_tables();
        match self.rounds_to_skip.checked_sub(1) {
            Some(rounds) => self.rounds_to_skip = rounds,
            None => self.reconcile_links(),
        }
        self.reconcile_dns();
        self.firewall.1 = self.firewall.1.saturating_add(1);
        if self.firewall.1 >= FIREWALL_ROUNDS {
            self.check_firewall();
        }
    }

    fn set_up(&mut self) -> io::Result<(Host, Changes)> {
        let shared = Arc::clone(&self.shared);
        let range = shared.range_in_use().map_or_else(|| self.choose_range(), Ok)?;
        let previous = shared.lock().setup.clone();
        if previous.as_ref().is_some_and(|setup| setup.range != range) {
            // Nothing uses the previous agent's setup any more.
            self.clear()?;
        }
        for directory in [NETNS_DIR, PODS_DIR, hosts::DIRECTORY, egress_log::DIRECTORY] {
            files::create_private_directory(&shared.dir.join(directory))?;
        }
        // Earlier releases wrote hosts files only for pods whose egress list has hosts.
        let assignments = shared.lock().assignments.clone();
        assignments.keys().try_for_each(|uid| shared.write_hosts(uid))?;
        let changes = Changes::subscribe()?;
        let host = Host::set_up(&shared.name(), range, shared.settings.options.mtu)?;
        let current = previous
            .filter(|setup| setup.range == range && setup.dns_version == dns_server::VERSION);
        let dns_port = self.ensure_dns(range, current.map(|setup_entry| setup_entry.dns_port))?;
        let boot_id = proc_stat::boot_id();
        let setup = HostSetup { boot_id, range, dns_port, dns_version: dns_server::VERSION };
        let text = serde_json::to_vec(&setup)?;
        files::write_atomic(&shared.dir.join(SETUP_FILE), &text, files::PRIVATE)?;
        shared.lock().setup = Some(setup);
        shared.check_pod_cidr();
        shared.enforce()?;
        shared.enforce_policies()?;
        // The next round repeats and reports what fails here.
        if shared.apply_services().and(shared.apply_routes()).is_err() {
            shared.lock().needs_retry = true;
        }
        shared.status_changed.send_replace(());
        tracing::info!(%range, mtu = host.mtu, "pod networking is set up");
        self.check_firewall();
        Ok((host, changes))
    }

    /// Starts to use the CIDRs that were added to the Node. Pods get their addresses only once the
    /// rules cover them.
    fn extend_range(&mut self) -> io::Result<()> {
        let shared = &self.shared;
        let assigned = *shared.assigned_cidr.borrow();
        let setup = shared.lock().setup.clone();
        let (Some((host, _)), Some(mut setup)) = (&mut self.host, setup) else { return Ok(()) };
        if assigned.is_none_or(|assigned| {
            assigned.prefixes().skip(1).fold(host.range, Range::with) == host.range
        }) {
            return Ok(());
        }
        let routed = Snapshot::take()?.routed_prefixes(&shared.name());
        let range = shared.cidr_sources(&shared.lock()).extend(setup.range, &routed);
        if range == host.range {
            return Ok(());
        }
        setup.range = range;
        let text = serde_json::to_vec(&setup)?;
        files::write_atomic(&shared.dir.join(SETUP_FILE), &text, files::PRIVATE)?;
        shared.lock().setup.iter_mut().for_each(|setup| setup.range = range);
        shared.enforce()?;
        shared.apply_services()?;
        host.range = range;
        shared.status_changed.send_replace(());
        tracing::info!(%range, "extended the pod range");
        Ok(())
    }

    fn choose_range(&self) -> io::Result<Range> {
        let routed = Snapshot::take()?.routed_prefixes(&self.shared.name());
        let id = &self.shared.settings.id;
        let seed = id.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let sources = self.shared.cidr_sources(&self.shared.lock());
        sources.choose(&routed, seed.unwrap_or_default()).ok_or_else(|| {
            io::Error::other(
                "this host has routes to all addresses that pods usually get: set another range with network.addresses in the agent's \
                 configuration",
            )
        })
    }

    /// Removes everything that belongs to the range in use.
    fn clear(&self) -> io::Result<()> {
        let mut applied = self.shared.lock_applied();
        *applied = Applied::default();
        Host::tear_down(&self.shared.name())?;
        self.shared.clear()?;
        self.shared.lock().setup = None;
        Ok(())
    }

    /// Handles a pod CIDR conflict. Pods with another node's addresses would receive its pods'
    /// traffic, so they are disconnected immediately. The node moves to a new range once the last
    /// of them has released its network.
    fn leave_conflicting_range(&mut self) -> io::Result<()> {
        let Some((host, _)) = self.host.as_ref().filter(|_| self.has_conflict()) else {
            return Ok(());
        };
        host.disconnect_pods(&Snapshot::take()?);
        {
            let mut state = self.shared.lock();
            if self.shared.cidr_sources(&state).target(host.range).is_none() {
                return Ok(());
            }
            if !state.assignments.is_empty() || !state.removals.is_empty() {
                self.shared.range_change.notify_one();
                return Ok(());
            }
            state.epoch += 1;
            state.released.clear();
        }
        self.clear()?;
        self.host = None;
        Ok(())
    }

    fn has_conflict(&self) -> bool {
        self.shared.lock().problems.contains_key(&Problem::PodCidrConflict)
    }

    fn reconcile_tables(&mut self) {
        let shared = &self.shared;
        let needs_retry_now = std::mem::take(&mut shared.lock().needs_retry);
        if !needs_retry_now && shared.are_tables_intact() {
            return;
        }
        let rules = failure_message("egress rules cannot be enforced", &shared.enforce());
        let policies =
            failure_message("network policies cannot be enforced", &shared.enforce_policies());
        let rules = rules.or(policies);
        let services =
            failure_message("the rules for services cannot be written", &shared.apply_services());
        shared.lock().needs_retry |= rules.is_some() || services.is_some();
        // Only a second consecutive failure counts: the first may be caused by one pod, whose start
        // then fails and withdraws its rules.
        let has_failed_before = std::mem::replace(&mut self.has_failed, rules.is_some());
        shared.report(Problem::EgressNotEnforced, rules.filter(|_| has_failed_before));
        shared.report(Problem::ServicesFailed, services);
        self.needs_link_check |= needs_retry_now;
    }

    fn reconcile_links(&mut self) {
        let has_conflict = self.has_conflict();
        let Some((host, changes)) = &mut self.host else { return };
        let shared = &self.shared;
        let needs_link_check = changes.take() || self.needs_link_check;
        let snapshot = host.enable_forwarding().and_then(|()| {
            let snapshot = needs_link_check.then(Snapshot::take).transpose()?;
            snapshot
                .iter()
                .try_for_each(|current| host.reconcile(current, shared.settings.options.mtu))?;
            Ok(snapshot)
        });
        shared
            .report(Problem::HostNetworkFailed, failure_message("pods have no network", &snapshot));
        self.needs_link_check = snapshot.is_err() || has_conflict;
        let (Ok(Some(current)), false) = (snapshot, has_conflict) else { return };
        self.rounds_to_skip = shared.lock().assignments.len() / PODS_PER_SKIPPED_ROUND;
        let pods = failure_message(
            "the link of a pod cannot be restored",
            &repair_pods(shared, host, &current),
        );
        let overlay =
            failure_message("pods cannot reach pods on other nodes", &shared.apply_routes());
        self.needs_link_check = pods.is_some() || overlay.is_some();
        shared.report(Problem::PodLinkFailed, pods);
        shared.report(Problem::OverlayFailed, overlay);
    }

    /// Restarts the DNS process if it has exited.
    fn reconcile_dns(&mut self) {
        let Some(setup) = self.shared.lock().setup.clone() else { return };
        let running = self.ensure_dns(setup.range, Some(setup.dns_port));
        self.shared.report(Problem::DnsFailed, failure_message("pods have no DNS", &running));
    }

    fn ensure_dns(&mut self, range: Range, port: Option<u16>) -> io::Result<u16> {
        // Reap the process if it has exited.
        self.dns_process.take_if(|child| matches!(child.try_wait(), Ok(Some(_))));
        let table = self.shared.name();
        let binary = &self.shared.settings.binary;
        let spawn_args = dns_server::SpawnArgs { binary, dir: &self.shared.dir, table: &table };
        let (bound, child) = dns_server::ensure_running(range.gateway().v4, port, spawn_args)?;
        if child.is_some() && port.is_some() {
            tracing::warn!("the DNS process for pods had exited; restarted it");
        }
        if let Some(mut previous_process) = child.and_then(|child| self.dns_process.replace(child))
        {
            // The old process served the range that the node has left.
            let _ = previous_process.kill().and_then(|()| previous_process.wait());
        }
        Ok(bound)
    }

    fn check_firewall(&mut self) {
        let generation = nftables::generation().ok();
        if generation == self.firewall.0 {
            return;
        }
        self.firewall = (generation, 0);
        let uplink =
            Snapshot::take().ok().and_then(|snapshot| Some(snapshot.uplink()?.0.to_owned()));
        let node = {
            let state = self.shared.lock();
            state.setup.as_ref().map(|setup| firewall::Node {
                name: self.shared.name(),
                uplink: uplink.unwrap_or_default(),
                range: setup.range,
                dns_port: setup.dns_port,
                peer: state.others.remote().next().map(|(_, machine)| machine),
                overlay_port: state.encryption.overlay_port(),
            })
        };
        if let Some(node) = node {
            self.shared.report(Problem::HostFirewall, firewall::diagnose(&node));
        }
    }
}

/// Repairs the links of all pods. Continues after a failure, and returns the first one.
fn repair_pods(shared: &NetworkManager, host: &Host, snapshot: &Snapshot) -> io::Result<()> {
    let _guard = shared.regrouping.lock().unwrap_or_else(PoisonError::into_inner);
    let groups: BTreeMap<u32, u32> = shared
        .lock()
        .assignments
        .values()
        .map(|assignment| (assignment.number, assignment.group))
        .collect();
    let mut repaired = Ok(());
    for number in shared.netns_numbers()? {
        let pin = shared.netns_path(number);
        let result = netns::repair(host, snapshot, number, &pin, groups.get(&number).copied());
        // The pod may have exited meanwhile.
        if result.is_err() && netns::exists(&pin) {
            repaired = repaired.and(result);
        }
    }
    let lacks_link = |number| snapshot.link(&netns::link_name(&host.name, number)).is_none();
    let recreated: Vec<_> =
        shared.lock().assignments.values().filter(|pod| lacks_link(pod.number)).cloned().collect();
    repaired.and(recreated.iter().try_for_each(|assignment| shared.limit_bandwidth(assignment)))
}

fn failure_message<T>(consequence: &str, result: &io::Result<T>) -> Option<String> {
    result.as_ref().err().map(|error| format!("{consequence}: {error}"))
}
