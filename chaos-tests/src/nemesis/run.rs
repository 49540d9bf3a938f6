//! Executes a fault schedule on a running cluster and records the outcome of each fault.

use std::{collections::BTreeMap, io, time::Duration};

use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep_until};

use super::{
    agents,
    disks::{self, DiskVictims},
    error::InjectError,
    fault::{DiskFault, Fault, OfflineMode, Target},
    identity::{self, IdentityChange},
    lagging::{self, Progress},
    leader::find_leader,
    schedule::Step,
    servers,
    unaffected::UnaffectedServers,
};
use crate::{
    cgroups::Cgroup,
    clock::Skew,
    cluster::Cluster,
    history::{FaultOutcome, Recorder},
    net::{Host, Link, PacketDelay, PartitionKind, Rules},
    process::Process,
    wait,
};

/// The timeout for finding a leader. It is enough for a healthy cluster, and usually for one under
/// faults.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The suffix in the history for a fault that was injected but had no effect.
pub(crate) const NO_EFFECT: &str = "it had no effect";

/// Injects faults into one cluster.
pub struct FaultInjector<'a> {
    cluster: &'a mut Cluster,
    recorder: &'a Recorder,
    /// The hosts of clients and nodes.
    other_hosts: Vec<Host>,
    active: BTreeMap<usize, ActiveFault>,
    /// Key rotations in progress, with the names of the faults that requested them.
    rotations: Vec<(String, IdentityChange)>,
    disk_victims: DiskVictims,
    unaffected: UnaffectedServers,
    /// The number of injected faults that had no effect.
    ineffective: usize,
}

/// An active fault, with the state needed to heal it.
enum ActiveFault {
    Killed(Vec<u64>),
    Paused(Vec<u64>),
    Partition(PartitionKind),
    PacketLoss(u16),
    BandwidthLimited(u64),
    Delayed(Vec<u64>),
    /// Includes the number of failures that these disks had injected before.
    Disks(DiskFault, Vec<u64>, u64),
    SkewedClocks(Vec<u64>),
    /// Throttled or frozen by cgroups, which release their processes on drop.
    Cgroups(Vec<Cgroup>),
    Joined(u64),
    Identity(IdentityChange),
    Lagging(OfflineMode, u64, Progress),
    Agent(agents::ActiveAgentFault),
    /// A fault that needs no healing.
    Instantaneous,
}

/// Whether a fault had any effect while it was active.
enum Effect {
    Observed,
    NotObserved,
}

impl<'a> FaultInjector<'a> {
    /// Creates an injector for a cluster with isolated machines.
    pub fn new(cluster: &'a mut Cluster, recorder: &'a Recorder, other_hosts: Vec<Host>) -> Self {
        let active = BTreeMap::new();
        let rotations = Vec::new();
        let disk_victims = DiskVictims::default();
        let unaffected = UnaffectedServers::default();
        Self {
            cluster,
            recorder,
            other_hosts,
            active,
            rotations,
            disk_victims,
            unaffected,
            ineffective: 0,
        }
    }

    /// Executes all steps and heals everything. Returns the number of injected faults that had no
    /// effect, such as flipped bits that were never read.
    pub async fn execute(&mut self, mut start: Instant, steps: &[Step]) -> usize {
        self.unaffected = UnaffectedServers::all(server_names(&self.cluster.running_servers()));
        self.record_spared();
        let begins = steps.iter().enumerate().map(|(number, step)| (step.at_ms, true, number));
        let ends = steps.iter().enumerate().map(|(number, step)| (step.until_ms, false, number));
        let mut timeline: Vec<(u64, bool, usize)> = begins.chain(ends).collect();
        // At equal times, ends sort before begins.
        timeline.sort_unstable();
        for (at_ms, begins, number) in timeline {
            let at = Duration::from_millis(at_ms);
            // Shift the schedule by any delay, or later faults would end as soon as they begin.
            start += Instant::now().saturating_duration_since(start + at);
            sleep_until(start + at).await;
            if begins {
                self.begin(number, &steps[number].fault).await;
            } else {
                self.end(number, &steps[number].fault).await;
            }
        }
        self.recover_disk_victims().await;
        self.mark_hit(None);
        for (fault, rotation) in std::mem::take(&mut self.rotations) {
            match identity::finish(self.cluster, &rotation).await {
                Ok(()) => self.recorder.fault(fault, FaultOutcome::Healed),
                Err(problem) => {
                    self.recorder.fault(format!("{fault}: {problem}"), FaultOutcome::Unclear)
                }
            }
        }
        self.ineffective
    }

    /// Waits for all servers that had disk faults. One may exit long after its disk is healed.
    async fn recover_disk_victims(&mut self) {
        let victims = std::mem::take(&mut self.disk_victims);
        for id in victims.servers() {
            let (started, ready) = disks::recover(self.cluster, id, &victims).await;
            started.into_iter().for_each(|id| self.record_restart(id));
            if let Err(error) = ready {
                let name = format!("server-{id} after its disk fault: {error}");
                self.recorder.fault(name, FaultOutcome::Unclear);
            }
        }
    }

    /// Records the restart of a server that exited because of a disk fault. Any other exit is a
    /// violation.
    fn record_restart(&self, id: u64) {
        let name = format!("server-{id} exited because of a disk fault and was restarted");
        self.recorder.fault_on(name, FaultOutcome::Healed, server_names(&[id]));
    }

    fn record_spared(&self) {
        self.recorder.fault_on(
            "a majority is unaffected",
            FaultOutcome::Spared,
            self.unaffected.majority(),
        );
    }

    /// Removes the hit hosts from the unaffected servers, or all of them for `None`.
    fn mark_hit(&mut self, hit: Option<&[String]>) {
        if self.unaffected.mark_hit(hit) {
            self.record_spared();
        }
    }

    async fn begin(&mut self, number: usize, fault: &Fault) {
        if !fault.spares_others() {
            self.mark_hit(None);
        }
        let installed = self.install(number, fault).await;
        match &installed {
            Ok((_, hosts)) => self.mark_hit(Some(hosts)),
            Err(InjectError::Skipped(_)) => {}
            // It is unknown which hosts were hit.
            Err(InjectError::Unclear(_)) => self.mark_hit(None),
        }
        let (outcome, name, hosts) = match installed {
            Ok((active, hosts)) => {
                let outcome = FaultOutcome::Installed;
                self.active.insert(number, active);
                (outcome, fault_label(number, fault), hosts)
            }
            Err(InjectError::Skipped(reason)) => (
                FaultOutcome::Skipped,
                format!("{}: {reason}", fault_label(number, fault)),
                Vec::new(),
            ),
            Err(InjectError::Unclear(reason)) => (
                FaultOutcome::Unclear,
                format!("{}: {reason}", fault_label(number, fault)),
                Vec::new(),
            ),
        };
        if outcome != FaultOutcome::Installed {
            self.active.remove(&number);
        }
        self.recorder.fault_on(name, outcome, hosts);
    }

    async fn install(
        &mut self,
        number: usize,
        fault: &Fault,
    ) -> Result<(ActiveFault, Vec<String>), InjectError> {
        if matches!(fault, Fault::Join | Fault::Identity(..) | Fault::Lag(..) | Fault::Transfer) {
            // These faults send requests, so the servers must be up.
            self.recover_disk_victims().await;
        }
        match fault {
            Fault::Kill(target) => {
                let ids = self.targets(*target).await?;
                servers::kill(self.cluster, &ids);
                Ok((ActiveFault::Killed(ids.clone()), server_names(&ids)))
            }
            Fault::Pause(target) => {
                let ids = self.targets(*target).await?;
                servers::signal(self.cluster, &ids, Signal::SIGSTOP);
                Ok((ActiveFault::Paused(ids.clone()), server_names(&ids)))
            }
            Fault::Partition(shape) => self.cut(number, shape.clone()).await,
            Fault::PartitionLeader(shape) => {
                let leader = self.leader().await?;
                self.cut(number, shape.shape(leader)).await
            }
            Fault::Loss(per_mille) => {
                self.active.insert(number, ActiveFault::PacketLoss(*per_mille));
                self.apply_rules().await?;
                Ok((
                    ActiveFault::PacketLoss(*per_mille),
                    server_names(&self.cluster.running_servers()),
                ))
            }
            Fault::Delay(delay, target) => {
                let ids = self
                    .device_owners(*target, |cluster, id| servers::relay(cluster, id).is_some())
                    .await?;
                servers::delay(self.cluster, &ids, *delay)?;
                Ok((ActiveFault::Delayed(ids.clone()), server_names(&ids)))
            }
            Fault::Bandwidth(id, kbit) => {
                self.network()?.throttle(Host::server(*id), Some(*kbit)).await?;
                Ok((ActiveFault::BandwidthLimited(*id), server_names(&[*id])))
            }
            Fault::Disk(fault, target) => {
                let ids = if fault.stops_servers() {
                    self.targets(*target).await?
                } else {
                    self.device_owners(*target, |cluster, id| cluster.disk(id).is_some()).await?
                };
                for id in &ids {
                    self.disk_victims.record(
                        *fault,
                        *id,
                        self.cluster.server(*id).map(Process::id),
                    );
                }
                let fired_before = disks::injected_failures(self.cluster, &ids)?;
                disks::install(self.cluster, *fault, &ids)?;
                Ok((ActiveFault::Disks(*fault, ids.clone(), fired_before), server_names(&ids)))
            }
            Fault::Clock(skew, target) => {
                let ids =
                    self.device_owners(*target, |cluster, id| cluster.clock(id).is_some()).await?;
                servers::set_clocks(self.cluster, &ids, *skew)?;
                Ok((ActiveFault::SkewedClocks(ids.clone()), server_names(&ids)))
            }
            Fault::ThrottleCpu(target, share) => {
                let ids = self.targets(*target).await?;
                Ok((
                    ActiveFault::Cgroups(servers::throttle(self.cluster, &ids, *share)?),
                    server_names(&ids),
                ))
            }
            Fault::Freeze(target) => {
                let ids = self.targets(*target).await?;
                Ok((
                    ActiveFault::Cgroups(vec![servers::freeze(self.cluster, &ids).await?]),
                    server_names(&ids),
                ))
            }
            Fault::Identity(change, target) => {
                let ids = self.targets(*target).await?;
                let change_in_progress =
                    identity::install(self.cluster, *change, ids[0], number).await?;
                Ok((ActiveFault::Identity(change_in_progress), server_names(&ids)))
            }
            Fault::Lag(mode, id) => self.take_offline(number, *mode, *id).await,
            Fault::Transfer => {
                let leader = self.leader().await?;
                servers::transfer_leadership(self.cluster, leader).await?;
                Ok((ActiveFault::Instantaneous, server_names(&[leader])))
            }
            Fault::Join => {
                let id = self.cluster.add_server(&[]).await;
                Ok((ActiveFault::Joined(id), server_names(&[id])))
            }
            agents => {
                let (active, hosts) = agents::install(self.cluster, agents).await?;
                Ok((ActiveFault::Agent(active), hosts))
            }
        }
    }

    async fn end(&mut self, number: usize, fault: &Fault) {
        let Some(active) = self.active.remove(&number) else { return };
        let active = match active {
            // Rotations are awaited after all faults are healed.
            ActiveFault::Identity(keys @ IdentityChange::Keys(_)) => {
                return self.rotations.push((fault_label(number, fault), keys));
            }
            active => active,
        };
        let had_no_effect = self.had_no_effect(&active, fault);
        let healed = self.heal(active).await;
        if had_no_effect || matches!(healed, Ok(Effect::NotObserved)) {
            self.ineffective += 1;
            self.recorder.fault(
                format!("{}: {NO_EFFECT}", fault_label(number, fault)),
                FaultOutcome::Healed,
            );
        }
        match healed {
            Ok(_) => self.recorder.fault(fault_label(number, fault), FaultOutcome::Healed),
            Err(error) => self
                .recorder
                .fault(format!("{}: {error}", fault_label(number, fault)), FaultOutcome::Unclear),
        }
    }

    fn had_no_effect(&self, active: &ActiveFault, fault: &Fault) -> bool {
        match active {
            ActiveFault::Disks(fault, ids, before) => {
                fault.is_latent()
                    && disks::injected_failures(self.cluster, ids).is_ok_and(|now| now == *before)
            }
            ActiveFault::Agent(_) => agents::had_no_effect(self.cluster, fault),
            _ => false,
        }
    }

    async fn heal(&mut self, active: ActiveFault) -> io::Result<Effect> {
        match active {
            ActiveFault::Killed(ids) => ids.iter().for_each(|id| self.cluster.start_server(*id)),
            ActiveFault::Paused(ids) => servers::signal(self.cluster, &ids, Signal::SIGCONT),
            ActiveFault::Partition(_) | ActiveFault::PacketLoss(_) => self.apply_rules().await?,
            ActiveFault::BandwidthLimited(id) => {
                let network = self
                    .cluster
                    .network()
                    .ok_or_else(|| io::Error::other("the cluster has no virtual network"))?;
                network.throttle(Host::server(id), None).await?;
            }
            ActiveFault::Delayed(ids) => {
                servers::delay(self.cluster, &ids, PacketDelay::default())?
            }
            ActiveFault::Disks(fault, ids, _) => {
                disks::heal(self.cluster, fault, &ids)?
                    .into_iter()
                    .for_each(|id| self.record_restart(id));
            }
            ActiveFault::SkewedClocks(ids) => {
                servers::set_clocks(self.cluster, &ids, Skew::default())?
            }
            ActiveFault::Cgroups(groups) => drop(groups),
            ActiveFault::Lagging(mode, id, progress) => {
                return self.heal_lagging(mode, id, progress).await;
            }
            ActiveFault::Agent(active) => agents::heal(self.cluster, active).await?,
            ActiveFault::Joined(id) => servers::remove(self.cluster, id).await?,
            ActiveFault::Identity(change) => identity::finish(self.cluster, &change).await?,
            ActiveFault::Instantaneous => {}
        }
        Ok(Effect::Observed)
    }

    async fn cut(
        &mut self,
        number: usize,
        shape: PartitionKind,
    ) -> Result<(ActiveFault, Vec<String>), InjectError> {
        let hit = match &shape {
            PartitionKind::Isolate(id)
            | PartitionKind::IsolateFully(id)
            | PartitionKind::DropIncoming(id)
            | PartitionKind::DropOutgoing(id) => vec![*id],
            PartitionKind::Halves(half) => half.clone(),
            PartitionKind::Bridge(_) | PartitionKind::Ring => self.cluster.running_servers(),
        };
        // The rules are derived from the active faults, so register this one first.
        self.active.insert(number, ActiveFault::Partition(shape.clone()));
        if let Err(error) = self.apply_rules().await {
            self.active.remove(&number);
            return Err(error.into());
        }
        Ok((ActiveFault::Partition(shape), server_names(&hit)))
    }

    /// Applies the firewall rules for all active faults.
    async fn apply_rules(&self) -> io::Result<()> {
        let servers: Vec<u64> = self.cluster.server_ids().collect();
        let mut rules = Rules::default();
        for active in self.active.values() {
            match active {
                ActiveFault::Partition(shape) => {
                    rules.cut(shape.links(&servers, &self.other_hosts))
                }
                ActiveFault::Lagging(OfflineMode::Partitioned, id, _) => {
                    rules.cut(PartitionKind::Isolate(*id).links(&servers, &self.other_hosts))
                }
                ActiveFault::PacketLoss(lost) => {
                    links_between(&servers).for_each(|link| rules.set_loss(link, *lost))
                }
                _ => {}
            }
        }
        let network = self
            .cluster
            .network()
            .ok_or_else(|| io::Error::other("the cluster has no virtual network"))?;
        network.set_rules(&rules).await
    }

    fn network(&self) -> Result<&crate::net::Network, InjectError> {
        self.cluster.network().ok_or_else(|| {
            InjectError::Skipped("the servers do not run in separate network namespaces".to_owned())
        })
    }

    async fn targets(&mut self, target: Target) -> Result<Vec<u64>, InjectError> {
        let ids = match target {
            Target::One(id) => vec![id],
            Target::Leader => vec![self.leader().await?],
            Target::All => self.cluster.running_servers(),
        };
        for id in &ids {
            // The server may have just exited because of an earlier disk fault.
            let process = self.cluster.server(*id).map(Process::id);
            let is_explained =
                process.is_some_and(|process| self.disk_victims.explains(*id, process));
            if is_explained && disks::start_if_exited(self.cluster, *id)? {
                self.record_restart(*id);
            }
            servers::running(self.cluster.server(*id), &format!("server-{id}"))?;
        }
        Ok(ids)
    }

    /// Resolves the target of a link, clock or disk fault. A server that is down is included, and
    /// the fault affects it once it starts. A server that joined later may lack the fault-injecting
    /// device.
    async fn device_owners(
        &self,
        target: Target,
        has_device: impl Fn(&Cluster, u64) -> bool,
    ) -> Result<Vec<u64>, InjectError> {
        Ok(match target {
            Target::One(id) => vec![id],
            Target::Leader => vec![self.leader().await?],
            Target::All => {
                self.cluster.server_ids().filter(|id| has_device(self.cluster, *id)).collect()
            }
        })
    }

    async fn leader(&self) -> Result<u64, InjectError> {
        let leader = wait::until("a leader is elected", LEADER_TIMEOUT, async || {
            find_leader(self.cluster).await.ok_or("no leader")
        });
        leader.await.map_err(|timed_out| InjectError::Skipped(timed_out.to_string()))
    }

    async fn take_offline(
        &mut self,
        number: usize,
        mode: OfflineMode,
        id: u64,
    ) -> Result<(ActiveFault, Vec<String>), InjectError> {
        self.targets(Target::One(id)).await?;
        let progress = Progress::read(self.cluster, id).await?;
        let active = |progress| ActiveFault::Lagging(mode, id, progress);
        match mode {
            OfflineMode::Killed => {
                self.cluster.kill_server(id);
                return Ok((active(progress.killed()), server_names(&[id])));
            }
            OfflineMode::Paused => servers::signal(self.cluster, &[id], Signal::SIGSTOP),
            OfflineMode::Partitioned => {
                self.active.insert(number, active(progress));
                self.apply_rules().await?;
            }
        }
        Ok((active(progress), server_names(&[id])))
    }

    /// Brings a lagging server back, even if the others failed to purge their log.
    async fn heal_lagging(
        &mut self,
        mode: OfflineMode,
        id: u64,
        progress: Progress,
    ) -> io::Result<Effect> {
        let purged = self.purge_beyond(mode, id, progress).await;
        match mode {
            OfflineMode::Killed => self.cluster.start_server(id),
            OfflineMode::Paused => servers::signal(self.cluster, &[id], Signal::SIGCONT),
            OfflineMode::Partitioned => self.apply_rules().await?,
        }
        let installed =
            lagging::wait_for_snapshot_install(self.cluster, id, progress, purged?).await?;
        Ok(if installed { Effect::Observed } else { Effect::NotObserved })
    }

    /// Waits until only a snapshot can bring the server up to date. Returns the purged index.
    async fn purge_beyond(
        &self,
        mode: OfflineMode,
        id: u64,
        progress: Progress,
    ) -> io::Result<u64> {
        let reachable = match mode {
            OfflineMode::Killed => progress,
            OfflineMode::Paused | OfflineMode::Partitioned => {
                lagging::including_buffered(self.cluster, id, progress).await?
            }
        };
        lagging::compact_past(self.cluster, id, reachable).await
    }
}

/// The name of a scheduled fault in the history.
pub(crate) fn fault_label(number: usize, fault: &Fault) -> String {
    format!("{}: {fault}", number + 1)
}

fn server_names(ids: &[u64]) -> Vec<String> {
    ids.iter().map(|id| format!("server-{id}")).collect()
}

fn links_between(servers: &[u64]) -> impl Iterator<Item = Link> {
    let pairs = servers.iter().flat_map(|from| servers.iter().map(move |to| (*from, *to)));
    pairs
        .filter(|(from, to)| from != to)
        .map(|(from, to)| Link { from: Host::server(from), to: Host::server(to) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Spec;

    #[tokio::test]
    async fn a_skipped_fault_hits_no_server_and_an_unclear_one_may_hit_all() {
        let mut cluster = Cluster::prepare(Spec { servers: 3, nodes: 0, ..Spec::default() });
        let recorder = Recorder::in_memory();
        let mut injector = FaultInjector::new(&mut cluster, &recorder, Vec::new());
        injector.unaffected = UnaffectedServers::all(server_names(&[1, 2, 3]));
        // The kill is skipped because no server is running. The partition fails with an unclear
        // outcome because the cluster has no virtual network.
        injector.begin(0, &Fault::Kill(Target::One(1))).await;
        assert_eq!(injector.unaffected.majority(), server_names(&[1, 2, 3]));
        injector.begin(1, &Fault::Partition(PartitionKind::Isolate(1))).await;
        assert!(injector.unaffected.majority().is_empty());
    }
}
