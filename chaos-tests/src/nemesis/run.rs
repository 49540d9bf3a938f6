//! Carries out a schedule on a running cluster and writes down what became of each fault. Decides nothing.

use std::{collections::BTreeMap, io, time::Duration};

use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep_until};

use super::{
    agents,
    behind::{self, Mark},
    disks::{self, Ailing},
    fault::{Away, DiskFault, Fault, Target},
    identity::{self, Changing},
    leader::leader_of,
    not::Not,
    schedule::Step,
    servers,
    spared::Spared,
};
use crate::{
    clock::Wrong,
    cluster::Cluster,
    groups::Group,
    history::{FaultOutcome, Recorder},
    net::{Host, Link, Rules, Shape, Waiting},
    process::Process,
    wait,
};

/// A cluster that was left alone before has a leader by then; one that was disturbed mostly too.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);

/// What the history says of a fault that was in force and disturbed nobody, after its name.
pub(crate) const UNMET: &str = "nobody came by it";

/// Disturbs one cluster.
pub struct Disturber<'a> {
    cluster: &'a mut Cluster,
    recorder: &'a Recorder,
    /// Hosts of clients and nodes.
    others: Vec<Host>,
    active: BTreeMap<usize, Active>,
    /// Changes of keys that go on by themselves, with the faults that asked for them.
    rotations: Vec<(String, Changing)>,
    ailing: Ailing,
    spared: Spared,
    /// Faults that were in force and that nobody came by.
    unmet: usize,
}

/// What is in force and how it ends.
enum Active {
    Killed(Vec<u64>),
    Paused(Vec<u64>),
    Cut(Shape),
    Losing(u16),
    Slow(u64),
    HeldUp(Vec<u64>),
    /// With how often these disks had gone wrong before.
    Disks(DiskFault, Vec<u64>, u64),
    WrongClocks(Vec<u64>),
    /// By control groups: free again when they are dropped.
    Held(Vec<Group>),
    Joined(u64),
    Changing(Changing),
    Behind(Away, u64, Mark),
    Agent(agents::Disturbed),
    /// It is over when it is done.
    Moment,
}

/// Who came by a fault while it was in force.
enum Met {
    Somebody,
    /// It has disturbed nobody.
    Nobody,
}

impl<'a> Disturber<'a> {
    /// Of a cluster on hosts of its own.
    pub fn new(cluster: &'a mut Cluster, recorder: &'a Recorder, others: Vec<Host>) -> Self {
        let active = BTreeMap::new();
        let rotations = Vec::new();
        let ailing = Ailing::default();
        let spared = Spared::default();
        Self { cluster, recorder, others, active, rotations, ailing, spared, unmet: 0 }
    }

    /// Carries out all steps; at the end nothing is disturbed any more. Gives how many of the faults that were
    /// installed nobody came by: a disk whose wrong bits were never read has disturbed nobody.
    pub async fn carry_out(&mut self, mut start: Instant, steps: &[Step]) -> usize {
        self.spared = Spared::all(names(&self.cluster.running_servers()));
        self.tell_spared();
        let begins = steps.iter().enumerate().map(|(number, step)| (step.at_ms, true, number));
        let ends = steps.iter().enumerate().map(|(number, step)| (step.until_ms, false, number));
        let mut moments: Vec<(u64, bool, usize)> = begins.chain(ends).collect();
        // What ends comes before what begins at the same time.
        moments.sort_unstable();
        for (at_ms, begins, number) in moments {
            let at = Duration::from_millis(at_ms);
            // What took longer than planned puts off the rest: else that would be over when it has begun.
            start += Instant::now().saturating_duration_since(start + at);
            sleep_until(start + at).await;
            if begins {
                Box::pin(self.begin(number, &steps[number].fault)).await;
            } else {
                Box::pin(self.end(number, &steps[number].fault)).await;
            }
        }
        self.revive().await;
        self.lose_spared(None);
        for (fault, rotation) in std::mem::take(&mut self.rotations) {
            match identity::end(self.cluster, &rotation).await {
                Ok(()) => self.recorder.fault(fault, FaultOutcome::Healed),
                Err(problem) => {
                    self.recorder.fault(format!("{fault}: {problem}"), FaultOutcome::Unclear)
                }
            }
        }
        self.unmet
    }

    /// Waits for all servers whose disks were broken: one may end for it long after the disk is well again.
    async fn revive(&mut self) {
        let ailing = std::mem::take(&mut self.ailing);
        for id in ailing.servers() {
            let (started, ready) = disks::revive(self.cluster, id, &ailing).await;
            started.into_iter().for_each(|id| self.tell_restart(id));
            if let Err(error) = ready {
                let name = format!("server-{id} after its disk was broken: {error}");
                self.recorder.fault(name, FaultOutcome::Unclear);
            }
        }
    }

    /// That a server ended by itself is a find, unless its disk was broken: then it is written down.
    fn tell_restart(&self, id: u64) {
        let name = format!("server-{id} had ended because of its disk, and was started again");
        self.recorder.fault_on(name, FaultOutcome::Healed, names(&[id]));
    }

    fn tell_spared(&self) {
        self.recorder.fault_on(
            "a majority is left alone",
            FaultOutcome::Spared,
            self.spared.majority(),
        );
    }

    /// Something is done to these hosts, or to whoever serves.
    fn lose_spared(&mut self, hit: Option<&[String]>) {
        if self.spared.lose(hit) {
            self.tell_spared();
        }
    }

    async fn begin(&mut self, number: usize, fault: &Fault) {
        if !fault.spares_others() {
            self.lose_spared(None);
        }
        let installed = self.install(number, fault).await;
        match &installed {
            Ok((_, hosts)) => self.lose_spared(Some(hosts)),
            Err(Not::Skipped(_)) => {}
            // Nobody knows whom it has hit.
            Err(Not::Unclear(_)) => self.lose_spared(None),
        }
        let (outcome, name, hosts) = match installed {
            Ok((active, hosts)) => {
                let outcome = FaultOutcome::Installed;
                self.active.insert(number, active);
                (outcome, title(number, fault), hosts)
            }
            Err(Not::Skipped(why)) => {
                (FaultOutcome::Skipped, format!("{}: {why}", title(number, fault)), Vec::new())
            }
            Err(Not::Unclear(why)) => {
                (FaultOutcome::Unclear, format!("{}: {why}", title(number, fault)), Vec::new())
            }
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
    ) -> Result<(Active, Vec<String>), Not> {
        if matches!(fault, Fault::Join | Fault::Identity(..) | Fault::Behind(..) | Fault::Transfer)
        {
            // They ask servers to do something.
            self.revive().await;
        }
        match fault {
            Fault::Kill(target) => {
                let ids = self.targets(*target).await?;
                servers::kill(self.cluster, &ids);
                Ok((Active::Killed(ids.clone()), names(&ids)))
            }
            Fault::Pause(target) => {
                let ids = self.targets(*target).await?;
                servers::signal(self.cluster, &ids, Signal::SIGSTOP);
                Ok((Active::Paused(ids.clone()), names(&ids)))
            }
            Fault::Cut(shape) => self.cut(number, shape.clone()).await,
            Fault::CutLeader(around) => {
                let leader = self.leader().await?;
                self.cut(number, around.shape(leader)).await
            }
            Fault::Loss(lost) => {
                self.active.insert(number, Active::Losing(*lost));
                self.rule().await?;
                Ok((Active::Losing(*lost), names(&self.cluster.running_servers())))
            }
            Fault::Wait(waiting, target) => {
                let ids = self
                    .belongings(*target, |cluster, id| servers::wire(cluster, id).is_some())
                    .await?;
                servers::hold_up(self.cluster, &ids, *waiting)?;
                Ok((Active::HeldUp(ids.clone()), names(&ids)))
            }
            Fault::Bandwidth(id, kbit) => {
                self.network()?.throttle(Host::server(*id), Some(*kbit)).await?;
                Ok((Active::Slow(*id), names(&[*id])))
            }
            Fault::Disk(fault, target) => {
                let ids = if fault.ends_servers() {
                    self.targets(*target).await?
                } else {
                    self.belongings(*target, |cluster, id| cluster.disk(id).is_some()).await?
                };
                for id in &ids {
                    self.ailing.note(*fault, *id, self.cluster.server(*id).map(Process::id));
                }
                let before = disks::fired(self.cluster, &ids)?;
                disks::install(self.cluster, *fault, &ids)?;
                Ok((Active::Disks(*fault, ids.clone(), before), names(&ids)))
            }
            Fault::Clock(wrong, target) => {
                let ids =
                    self.belongings(*target, |cluster, id| cluster.clock(id).is_some()).await?;
                servers::set_clocks(self.cluster, &ids, *wrong)?;
                Ok((Active::WrongClocks(ids.clone()), names(&ids)))
            }
            Fault::Starve(target, share) => {
                let ids = self.targets(*target).await?;
                Ok((Active::Held(servers::starve(self.cluster, &ids, *share)?), names(&ids)))
            }
            Fault::Freeze(target) => {
                let ids = self.targets(*target).await?;
                Ok((Active::Held(vec![servers::freeze(self.cluster, &ids).await?]), names(&ids)))
            }
            Fault::Identity(what, target) => {
                let ids = self.targets(*target).await?;
                let changing = identity::install(self.cluster, *what, ids[0], number).await?;
                Ok((Active::Changing(changing), names(&ids)))
            }
            Fault::Behind(away, id) => self.leave_behind(number, *away, *id).await,
            Fault::Transfer => {
                let leader = self.leader().await?;
                servers::hand_over(self.cluster, leader).await?;
                Ok((Active::Moment, names(&[leader])))
            }
            Fault::Join => {
                let id = self.cluster.add_server(&[]).await;
                Ok((Active::Joined(id), names(&[id])))
            }
            agents => {
                let (disturbed, hosts) = agents::install(self.cluster, agents).await?;
                Ok((Active::Agent(disturbed), hosts))
            }
        }
    }

    async fn end(&mut self, number: usize, fault: &Fault) {
        let Some(active) = self.active.remove(&number) else { return };
        let active = match active {
            // It is waited for when all is quiet.
            Active::Changing(keys @ Changing::Keys(_)) => {
                return self.rotations.push((title(number, fault), keys));
            }
            active => active,
        };
        let is_unmet = self.is_unmet(&active, fault);
        let healed = self.heal(active).await;
        if is_unmet || matches!(healed, Ok(Met::Nobody)) {
            self.unmet += 1;
            self.recorder.fault(format!("{}: {UNMET}", title(number, fault)), FaultOutcome::Healed);
        }
        match healed {
            Ok(_) => self.recorder.fault(title(number, fault), FaultOutcome::Healed),
            Err(error) => self
                .recorder
                .fault(format!("{}: {error}", title(number, fault)), FaultOutcome::Unclear),
        }
    }

    fn is_unmet(&self, active: &Active, fault: &Fault) -> bool {
        match active {
            Active::Disks(fault, ids, before) => {
                fault.lies_in_wait()
                    && disks::fired(self.cluster, ids).is_ok_and(|now| now == *before)
            }
            Active::Agent(_) => agents::is_unmet(self.cluster, fault),
            _ => false,
        }
    }

    async fn heal(&mut self, active: Active) -> io::Result<Met> {
        match active {
            Active::Killed(ids) => ids.iter().for_each(|id| self.cluster.start_server(*id)),
            Active::Paused(ids) => servers::signal(self.cluster, &ids, Signal::SIGCONT),
            Active::Cut(_) | Active::Losing(_) => self.rule().await?,
            Active::Slow(id) => {
                let network = self
                    .cluster
                    .network()
                    .ok_or_else(|| io::Error::other("there is no network"))?;
                network.throttle(Host::server(id), None).await?;
            }
            Active::HeldUp(ids) => servers::hold_up(self.cluster, &ids, Waiting::default())?,
            Active::Disks(fault, ids, _) => {
                disks::heal(self.cluster, fault, &ids)?
                    .into_iter()
                    .for_each(|id| self.tell_restart(id));
            }
            Active::WrongClocks(ids) => servers::set_clocks(self.cluster, &ids, Wrong::default())?,
            Active::Held(groups) => drop(groups),
            Active::Behind(away, id, mark) => return self.come_back(away, id, mark).await,
            Active::Agent(disturbed) => agents::heal(self.cluster, disturbed).await?,
            Active::Joined(id) => servers::remove(self.cluster, id).await?,
            Active::Changing(changing) => identity::end(self.cluster, &changing).await?,
            Active::Moment => {}
        }
        Ok(Met::Somebody)
    }

    async fn cut(&mut self, number: usize, shape: Shape) -> Result<(Active, Vec<String>), Not> {
        let hit = match &shape {
            Shape::Isolate(id) | Shape::Alone(id) | Shape::Deaf(id) | Shape::Mute(id) => vec![*id],
            Shape::Halves(half) => half.clone(),
            Shape::Bridge(_) | Shape::Ring => self.cluster.running_servers(),
        };
        // Not in force until the rules are there; they are made from what is active.
        self.active.insert(number, Active::Cut(shape.clone()));
        if let Err(error) = self.rule().await {
            self.active.remove(&number);
            return Err(error.into());
        }
        Ok((Active::Cut(shape), names(&hit)))
    }

    /// Makes the rules that everything in force asks for.
    async fn rule(&self) -> io::Result<()> {
        let servers: Vec<u64> = self.cluster.server_ids().collect();
        let mut rules = Rules::default();
        for active in self.active.values() {
            match active {
                Active::Cut(shape) => rules.cut(shape.links(&servers, &self.others)),
                Active::Behind(Away::CutOff, id, _) => {
                    rules.cut(Shape::Isolate(*id).links(&servers, &self.others))
                }
                Active::Losing(lost) => between(&servers).for_each(|link| rules.lose(link, *lost)),
                _ => {}
            }
        }
        let network =
            self.cluster.network().ok_or_else(|| io::Error::other("there is no network"))?;
        network.rule(&rules).await
    }

    fn network(&self) -> Result<&crate::net::Network, Not> {
        self.cluster
            .network()
            .ok_or_else(|| Not::Skipped("the servers have no hosts of their own".to_owned()))
    }

    async fn targets(&mut self, target: Target) -> Result<Vec<u64>, Not> {
        let ids = match target {
            Target::One(id) => vec![id],
            Target::Leader => vec![self.leader().await?],
            Target::All => self.cluster.running_servers(),
        };
        for id in &ids {
            // What was done to its disk may have ended it only now.
            let process = self.cluster.server(*id).map(Process::id);
            let is_explained = process.is_some_and(|process| self.ailing.explains(*id, process));
            if is_explained && disks::start_if_ended(self.cluster, *id)? {
                self.tell_restart(*id);
            }
            servers::running(self.cluster.server(*id), &format!("server-{id}"))?;
        }
        Ok(ids)
    }

    /// Whose wires, clocks or disks are meant. A server that is down has them, too, and finds them so when it is started; who has
    /// joined may have none.
    async fn belongings(
        &self,
        target: Target,
        has: impl Fn(&Cluster, u64) -> bool,
    ) -> Result<Vec<u64>, Not> {
        Ok(match target {
            Target::One(id) => vec![id],
            Target::Leader => vec![self.leader().await?],
            Target::All => self.cluster.server_ids().filter(|id| has(self.cluster, *id)).collect(),
        })
    }

    async fn leader(&self) -> Result<u64, Not> {
        let found = wait::until("somebody leads", LEADER_PATIENCE, async || {
            leader_of(self.cluster).await.ok_or("nobody")
        });
        found.await.map_err(|timed_out| Not::Skipped(timed_out.to_string()))
    }

    async fn leave_behind(
        &mut self,
        number: usize,
        away: Away,
        id: u64,
    ) -> Result<(Active, Vec<String>), Not> {
        self.targets(Target::One(id)).await?;
        let mark = Mark::of(self.cluster, id).await?;
        let active = |mark| Active::Behind(away, id, mark);
        match away {
            Away::Killed => {
                self.cluster.kill_server(id);
                return Ok((active(mark.killed()), names(&[id])));
            }
            Away::Paused => servers::signal(self.cluster, &[id], Signal::SIGSTOP),
            Away::CutOff => {
                self.active.insert(number, active(mark));
                self.rule().await?;
            }
        }
        Ok((active(mark), names(&[id])))
    }

    /// It comes back in any case, also when the others could not leave it behind.
    async fn come_back(&mut self, away: Away, id: u64, mark: Mark) -> io::Result<Met> {
        let past = self.leave_further_behind(away, id, mark).await;
        match away {
            Away::Killed => self.cluster.start_server(id),
            Away::Paused => servers::signal(self.cluster, &[id], Signal::SIGCONT),
            Away::CutOff => self.rule().await?,
        }
        let took = behind::takes_a_snapshot(self.cluster, id, mark, past?).await?;
        Ok(if took { Met::Somebody } else { Met::Nobody })
    }

    /// Until nothing but a snapshot can bring it up to the others. Gives up to where their log is gone.
    async fn leave_further_behind(&self, away: Away, id: u64, mark: Mark) -> io::Result<u64> {
        let reaches = match away {
            Away::Killed => mark,
            Away::Paused | Away::CutOff => {
                behind::with_what_was_sent(self.cluster, id, mark).await?
            }
        };
        behind::compact_past(self.cluster, id, reaches).await
    }
}

/// How a fault of a plan is called in the history.
pub(crate) fn title(number: usize, fault: &Fault) -> String {
    format!("{}: {fault}", number + 1)
}

fn names(ids: &[u64]) -> Vec<String> {
    ids.iter().map(|id| format!("server-{id}")).collect()
}

fn between(servers: &[u64]) -> impl Iterator<Item = Link> {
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
    async fn a_fault_that_was_skipped_has_hit_nobody_and_one_that_is_unclear_may_have_hit_all() {
        let mut cluster = Cluster::prepare(Spec { servers: 3, nodes: 0, ..Spec::default() });
        let recorder = Recorder::in_memory();
        let mut disturber = Disturber::new(&mut cluster, &recorder, Vec::new());
        disturber.spared = Spared::all(names(&[1, 2, 3]));
        // No server runs that could be killed, and there is no network that could be cut.
        Box::pin(disturber.begin(0, &Fault::Kill(Target::One(1)))).await;
        assert_eq!(disturber.spared.majority(), names(&[1, 2, 3]));
        Box::pin(disturber.begin(1, &Fault::Cut(Shape::Isolate(1)))).await;
        assert!(disturber.spared.majority().is_empty());
    }
}
