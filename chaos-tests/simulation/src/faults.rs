//! Executes a fault schedule from the clients' simulated host, and records the outcomes.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use boss_client::Client;
use boss_verify::history::{FaultOutcome, Recorder};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{
    clock::SimulatedClock,
    credentials::host,
    disk::Device,
    schedule::{Fault, Step, Target},
};

/// The host of all clients.
pub(super) const CLIENTS: &str = "clients";
/// The interval for checking whether commands were executed, which happens between simulation
/// steps.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A command that only the simulation's main loop can execute, between two steps.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum SimCommand {
    /// Crashes a host.
    Crash(String),
    /// Restarts a host.
    Start(String),
    /// Sets the maximum latency between two hosts, or resets it for `None`.
    Latency(String, String, Option<Duration>),
    /// Sets the fraction of messages between two hosts that is lost.
    Loss(String, String, f64),
}

/// Injects faults into a simulation.
pub(super) struct FaultInjector {
    pub(super) recorder: Arc<Recorder>,
    pub(super) commands: Rc<RefCell<Vec<SimCommand>>>,
    pub(super) clocks: Vec<Arc<SimulatedClock>>,
    pub(super) disks: Vec<Device>,
    /// The last observed leader.
    pub(super) leader: Rc<RefCell<Option<u64>>>,
    /// The servers that are down.
    pub(super) down: RefCell<BTreeSet<u64>>,
}

impl FaultInjector {
    /// Runs both tracks of a schedule concurrently, until everything is healed.
    pub(super) async fn run(&self, tracks: &[Vec<Step>; 2], clients: &[Client]) {
        let start_time = Instant::now();
        tokio::join!(
            self.run_track(start_time, &tracks[0], clients),
            self.run_track(start_time, &tracks[1], clients)
        );
    }

    /// Starts one server.
    pub(super) fn start(&self, id: u64) {
        self.down.borrow_mut().remove(&id);
        self.command(SimCommand::Start(host(id)));
    }

    /// Crashes all servers at once and restarts them.
    pub(super) fn power_cycle(&self) {
        self.servers().for_each(|id| self.command(SimCommand::Crash(host(id))));
        self.servers().for_each(|id| self.start(id));
    }

    async fn run_track(&self, start_time: Instant, steps: &[Step], clients: &[Client]) {
        for step in steps {
            sleep_until(start_time + step.at).await;
            let hit = self.resolve(step.target);
            let name = format!(
                "{} {}",
                step.fault.name(),
                hit.iter().map(|id| host(*id)).collect::<Vec<_>>().join(" ")
            );
            if hit.iter().all(|id| self.down.borrow().contains(id)) {
                self.record(format!("{name}: the target is down"), FaultOutcome::Skipped, &hit);
                continue;
            }
            self.record(name.clone(), FaultOutcome::Begun, &hit);
            hit.iter().for_each(|id| self.install(step.fault, *id));
            self.wait_for_commands().await;
            let result =
                timeout_at(start_time + step.until, send_requests(step.fault, &hit, clients)).await;
            match result.unwrap_or_else(|_| Err("the request timed out".to_owned())) {
                Ok(()) => self.record(name.clone(), FaultOutcome::Installed, &hit),
                Err(reason) => {
                    self.record(format!("{name}: {reason}"), FaultOutcome::Unclear, &hit)
                }
            }
            sleep_until(start_time + step.until).await;
            hit.iter().for_each(|id| self.heal(step.fault, *id));
            self.wait_for_commands().await;
            self.record(name, FaultOutcome::Healed, &hit);
        }
    }

    /// Waits until the simulation has executed all queued commands.
    async fn wait_for_commands(&self) {
        while !self.commands.borrow().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn resolve(&self, target: Target) -> Vec<u64> {
        match target {
            Target::Server(id) => vec![id],
            // Use the first server until a leader has been observed.
            Target::Leader => vec![self.leader.borrow().unwrap_or(1)],
            Target::All => self.servers().filter(|id| !self.down.borrow().contains(id)).collect(),
        }
    }

    fn record(&self, name: String, outcome: FaultOutcome, hit: &[u64]) {
        self.recorder.fault_on(name, outcome, hit.iter().map(|id| host(*id)).collect());
    }

    fn servers(&self) -> impl Iterator<Item = u64> {
        1..=self.clocks.len() as u64
    }

    fn peers(&self, id: u64) -> impl Iterator<Item = String> {
        self.servers().filter(move |other| *other != id).map(host)
    }

    fn command(&self, command: SimCommand) {
        self.commands.borrow_mut().push(command);
    }

    fn install(&self, fault: Fault, id: u64) {
        let own_host = host(id);
        match fault {
            Fault::Crash => {
                self.down.borrow_mut().insert(id);
                self.command(SimCommand::Crash(own_host));
            }
            Fault::Hold => self.peers(id).for_each(|other| turmoil::hold(own_host.as_str(), other)),
            Fault::HoldAll => {
                self.peers(id).for_each(|other| turmoil::hold(own_host.as_str(), other));
                turmoil::hold(own_host.as_str(), CLIENTS);
            }
            Fault::Partition => {
                self.peers(id).for_each(|other| turmoil::partition(own_host.as_str(), other))
            }
            Fault::DropIncoming => {
                self.peers(id).for_each(|other| turmoil::partition_oneway(other, own_host.as_str()))
            }
            Fault::DropOutgoing => {
                self.peers(id).for_each(|other| turmoil::partition_oneway(own_host.as_str(), other))
            }
            Fault::HighLatency(latency_max) => {
                self.peers(id).for_each(|other| {
                    self.command(SimCommand::Latency(own_host.clone(), other, Some(latency_max)))
                });
            }
            Fault::Lossy(per_mille) => {
                let fraction = per_mille as f64 / 1_000.0;
                self.peers(id).for_each(|other| {
                    self.command(SimCommand::Loss(own_host.clone(), other, fraction))
                });
            }
            Fault::SlowDisk(sync) => self.disks[index(id)].slow_down(sync),
            Fault::ClockJump(by_ms) => self.clocks[index(id)].set_skew(by_ms),
            Fault::RequestTransfer | Fault::RequestSnapshot => {}
        }
    }

    fn heal(&self, fault: Fault, id: u64) {
        let own_host = host(id);
        match fault {
            Fault::Crash => self.start(id),
            Fault::Hold => {
                self.peers(id).for_each(|other| turmoil::release(own_host.as_str(), other))
            }
            Fault::HoldAll => {
                self.peers(id).for_each(|other| turmoil::release(own_host.as_str(), other));
                turmoil::release(own_host.as_str(), CLIENTS);
            }
            Fault::Partition => {
                self.peers(id).for_each(|other| turmoil::repair(own_host.as_str(), other))
            }
            Fault::DropIncoming => {
                self.peers(id).for_each(|other| turmoil::repair_oneway(other, own_host.as_str()))
            }
            Fault::DropOutgoing => {
                self.peers(id).for_each(|other| turmoil::repair_oneway(own_host.as_str(), other))
            }
            Fault::HighLatency(_) => {
                self.peers(id).for_each(|other| {
                    self.command(SimCommand::Latency(own_host.clone(), other, None))
                });
            }
            Fault::Lossy(_) => self
                .peers(id)
                .for_each(|other| self.command(SimCommand::Loss(own_host.clone(), other, 0.0))),
            Fault::SlowDisk(_) => self.disks[index(id)].recover(),
            Fault::ClockJump(_) => self.clocks[index(id)].set_skew(0),
            Fault::RequestTransfer | Fault::RequestSnapshot => {}
        }
    }
}

/// Sends the request of a request-based fault. Each client starts at a different server.
async fn send_requests(fault: Fault, hit: &[u64], clients: &[Client]) -> Result<(), String> {
    // A server that joined later has no client of its own.
    let selected = hit.iter().filter_map(|id| clients.get(index(*id)).or_else(|| clients.first()));
    for client in selected {
        match fault {
            Fault::RequestTransfer => {
                client.transfer_leader(None).await.map_err(|error| error.to_string())?;
            }
            Fault::RequestSnapshot => take_snapshot(client).await?,
            _ => {}
        }
    }
    Ok(())
}

/// Downloads a snapshot completely and discards it.
async fn take_snapshot(client: &Client) -> Result<(), String> {
    let mut parts = client.save_snapshot().await.map_err(|error| error.to_string())?;
    while parts.message().await.map_err(|status| status.to_string())?.is_some() {}
    Ok(())
}

fn index(id: u64) -> usize {
    usize::try_from(id - 1).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use boss_verify::history::EventData;

    use super::*;

    /// An injector for two servers, of which the first is down.
    fn new_injector() -> FaultInjector {
        FaultInjector {
            recorder: Arc::new(Recorder::in_memory()),
            commands: Rc::default(),
            clocks: vec![Arc::new(SimulatedClock::new(1)), Arc::new(SimulatedClock::new(2))],
            disks: vec![Device::default(), Device::default()],
            leader: Rc::default(),
            down: RefCell::new(BTreeSet::from([1])),
        }
    }

    fn step(fault: Fault, target: Target) -> Step {
        Step { at: Duration::ZERO, until: Duration::from_millis(20), fault, target }
    }

    fn recorded_faults(injector: &FaultInjector) -> Vec<(String, FaultOutcome)> {
        let faults =
            injector.recorder.events().unwrap().into_iter().filter_map(|event| match event.what {
                EventData::Fault { name, outcome, .. } => Some((name, outcome)),
                _ => None,
            });
        faults.collect()
    }

    #[tokio::test]
    async fn a_network_fault_of_a_server_that_is_down_is_skipped() {
        let injector = new_injector();
        injector.run(&[vec![step(Fault::Partition, Target::Server(1))], Vec::new()], &[]).await;
        assert_eq!(
            recorded_faults(&injector),
            [("cut server-1: the target is down".to_owned(), FaultOutcome::Skipped)]
        );
    }

    #[tokio::test]
    async fn a_fault_is_recorded_as_installed_only_after_its_command_has_run() {
        let injector = new_injector();
        let simulation = async {
            while injector.commands.borrow().is_empty() {
                sleep(POLL_INTERVAL).await;
            }
            let crash = "crash server-2".to_owned();
            assert_eq!(recorded_faults(&injector), [(crash.clone(), FaultOutcome::Begun)]);
            assert_eq!(injector.commands.take(), [SimCommand::Crash("server-2".to_owned())]);
            while injector.commands.borrow().is_empty() {
                sleep(POLL_INTERVAL).await;
            }
            assert_eq!(
                recorded_faults(&injector),
                [(crash.clone(), FaultOutcome::Begun), (crash, FaultOutcome::Installed)]
            );
            assert_eq!(injector.commands.take(), [SimCommand::Start("server-2".to_owned())]);
        };
        // This hits all servers that are not down already.
        let tracks = [Vec::new(), vec![step(Fault::Crash, Target::All)]];
        tokio::join!(injector.run(&tracks, &[]), simulation);
        assert_eq!(
            recorded_faults(&injector).last(),
            Some(&("crash server-2".to_owned(), FaultOutcome::Healed))
        );
        assert_eq!(*injector.down.borrow(), BTreeSet::from([1]));
    }
}
