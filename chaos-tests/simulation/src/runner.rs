//! Sets up the hosts of one simulation and runs the loop that advances its time.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    panic::PanicHookInfo,
    path::Path,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use boss_base::{clock::Clock, net::Network, tasks::Tasks};
use boss_raft::{Member, ReadMode, config::Media, log::Disk};
use boss_server::{
    app::{App, Environment},
    config::Config,
};
use boss_verify::{
    checkers::{Verdict, generate::Random, violation},
    history::Recorder,
};
use tokio_util::sync::CancellationToken;
use turmoil::Sim;

use super::{
    CheckResult, Options, bug_scope,
    clock::{EPOCH_UNIX, SimulatedClock},
    credentials::ClusterCredentials,
    disk::{Device, SimulatedDisk},
    faults::{CLIENTS, FaultInjector, SimCommand},
    network::TurmoilNetwork,
    schedule::{self, Step},
    work::{self, Work, WorkResult},
};
use boss_chaos_tests::checkers::panics;

/// The simulated time per step.
const TICK: Duration = Duration::from_millis(1);
const LATENCY_MIN: Duration = Duration::from_micros(300);
const LATENCY_MAX: Duration = Duration::from_millis(12);
/// The maximum number of segments in flight in one direction of a connection.
const SEGMENTS_MAX: usize = 4_096;
/// The time allowed in addition to the workload, for startup and for catching up at the end.
const EXTRA_TIME: Duration = Duration::from_secs(240);

/// A simulated server, which can be restarted.
struct Machine {
    config: Config,
    clock: Arc<SimulatedClock>,
    disk: Device,
    has_bug: bool,
}

pub(super) fn run(
    options: &Options,
    history: &Path,
    set_time: fn(Duration),
) -> io::Result<(WorkResult, Duration)> {
    let panics = record_panics();
    let memory = tempfile::Builder::new().prefix("boss-simulate-").tempdir_in(tmpfs_dir())?;
    let credentials =
        ClusterCredentials::generate(memory.path(), options.servers, options.has_joiner)?;
    let mut random = Random(options.seed);
    let machines = machines(options, &credentials, &mut random)?;
    let disks: Disks = machines
        .iter()
        .map(|machine| (machine.config.name.clone(), machine.disk.clone()))
        .collect();
    let clock: Arc<dyn Clock> = Arc::new(SimulatedClock::new(random.next_u64()));
    let recorder = Arc::new(Recorder::with_clock(history, Arc::clone(&clock))?);
    let injector = new_injector(&machines, &recorder);
    let commands = Rc::clone(&injector.commands);
    let mut sim = build(options);
    for machine in machines {
        add_server(&mut sim, machine);
    }
    if let Some(joiner) = credentials.joiner() {
        sim.crash(joiner.name.as_str());
        injector.down.borrow_mut().insert(joiner.id.0);
    }
    let work_result: Rc<RefCell<Option<WorkResult>>> = Rc::default();
    let work = Work {
        options: options.clone(),
        token: credentials.admin_token()?,
        ca_pem: credentials.ca_pem().to_owned(),
        members: credentials.members().to_vec(),
        joiner: credentials.joiner().cloned(),
        clock,
        recorder,
        leader: Rc::clone(&injector.leader),
        injector,
        tracks: tracks(options),
    };
    let result = Rc::clone(&work_result);
    sim.client(CLIENTS, async move {
        let outcome = work::run(work).await?;
        result.replace(Some(outcome));
        Ok(())
    });
    let mut driver = Driver { sim, commands, disks, random };
    let exit = driver.run(set_time);
    let elapsed = driver.sim.elapsed();
    drop(driver);
    let mut work_result = work_result.take().unwrap_or_default();
    work_result.results.push(CheckResult {
        guarantee: "no server exits unexpectedly",
        verdict: exit.map_or_else(violation, |()| Verdict::Valid),
    });
    let verdict = panics::check(&panics.lock().unwrap_or_else(PoisonError::into_inner));
    work_result.results.push(CheckResult { guarantee: "no process panics", verdict });
    Ok((work_result, elapsed))
}

fn machines(
    options: &Options,
    credentials: &ClusterCredentials,
    random: &mut Random,
) -> io::Result<Vec<Machine>> {
    let reads = if random.below(3) == 0 { ReadMode::Lease } else { ReadMode::Confirm };
    if options.bug_at.is_some() {
        bug_scope::confine();
    }
    let machine = |member: &Member| {
        let clock = Arc::new(SimulatedClock::new(random.next_u64()));
        let config = credentials.config(member, reads)?;
        let has_bug = options.bug_at.as_deref() == Some(&*config.name);
        Ok(Machine { config, clock, disk: Device::default(), has_bug })
    };
    credentials.members().iter().chain(credentials.joiner()).map(machine).collect()
}

fn new_injector(machines: &[Machine], recorder: &Arc<Recorder>) -> FaultInjector {
    FaultInjector {
        recorder: Arc::clone(recorder),
        commands: Rc::default(),
        clocks: machines.iter().map(|machine| Arc::clone(&machine.clock)).collect(),
        disks: machines.iter().map(|machine| machine.disk.clone()).collect(),
        leader: Rc::default(),
        down: RefCell::default(),
    }
}

fn tracks(options: &Options) -> [Vec<Step>; 2] {
    if !options.faults {
        return Default::default();
    }
    schedule::generate(options.seed, options.servers, options.duration)
}

/// An in-memory file system, if there is one, so that simulated disks do not wait for a real one.
fn tmpfs_dir() -> std::path::PathBuf {
    let shared = Path::new("/dev/shm");
    if shared.is_dir() { shared.to_owned() } else { std::env::temp_dir() }
}

/// Records every later panic, including those that are caught.
fn record_panics() -> Arc<Mutex<Vec<String>>> {
    let panics: Arc<Mutex<Vec<String>>> = Arc::default();
    let recorded = Arc::clone(&panics);
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
        recorded.lock().unwrap_or_else(PoisonError::into_inner).push(panic.to_string());
        previous_hook(panic);
    }));
    panics
}

fn build<'a>(options: &Options) -> Sim<'a> {
    turmoil::Builder::new()
        .rng_seed(options.seed)
        .epoch(UNIX_EPOCH + EPOCH_UNIX)
        .simulation_duration(options.duration + EXTRA_TIME)
        .tick_duration(TICK)
        .min_message_latency(LATENCY_MIN)
        .max_message_latency(LATENCY_MAX)
        .tcp_capacity(SEGMENTS_MAX)
        .enable_random_order()
        .build()
}

fn add_server(sim: &mut Sim<'_>, machine: Machine) {
    let name = machine.config.name.clone();
    let machine = Rc::new(machine);
    sim.host(name, move || {
        let machine = Rc::clone(&machine);
        async move { serve(&machine).await }
    });
}

async fn serve(machine: &Machine) -> turmoil::Result {
    if machine.has_bug {
        bug_scope::enable_here();
    }
    let disk = machine.disk.clone();
    let environment = Environment {
        tasks: Tasks::on_one_thread(),
        network: Network::simulated(TurmoilNetwork),
        media: Media {
            log_disk: Some(Arc::new(move || {
                Box::new(SimulatedDisk(disk.clone())) as Box<dyn Disk>
            })),
        },
        ..Environment::new(machine.clock.clone(), None)
    };
    let app = Box::pin(App::build(machine.config.clone(), environment)).await?;
    app.run(CancellationToken::new()).await?;
    Err("a server exited unexpectedly".into())
}

/// The disks of all servers, by host name.
type Disks = BTreeMap<String, Device>;

/// The simulation, with the commands to execute between its steps.
struct Driver<'a> {
    sim: Sim<'a>,
    commands: Rc<RefCell<Vec<SimCommand>>>,
    disks: Disks,
    random: Random,
}

impl Driver<'_> {
    /// Steps the simulation until the clients are done. Returns the error of a host that fails.
    fn run(&mut self, set_time: fn(Duration)) -> Result<(), String> {
        loop {
            set_time(self.sim.elapsed());
            if self.sim.step().map_err(|error| error.to_string())? {
                return Ok(());
            }
            for command in self.commands.take() {
                self.execute(command).map_err(|error| error.to_string())?;
            }
        }
    }

    fn execute(&mut self, command: SimCommand) -> io::Result<()> {
        match command {
            SimCommand::Crash(host) => {
                self.sim.crash(host.as_str());
                return self.disks.get(&host).map_or(Ok(()), |disk| disk.tear(&mut self.random));
            }
            SimCommand::Start(host) => self.sim.bounce(host),
            SimCommand::Latency(from, to, latency_max) => {
                self.sim.set_link_max_message_latency(from, to, latency_max.unwrap_or(LATENCY_MAX));
            }
            SimCommand::Loss(from, to, fraction) => self.sim.set_link_fail_rate(from, to, fraction),
        }
        Ok(())
    }
}
