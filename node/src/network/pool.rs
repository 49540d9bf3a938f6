//! The thread that makes networks ahead of the pods that will have them, and reconciles the host's network in between. Only it
//! changes the links of pods, so what it does needs no lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    sync::Arc,
    time::Duration,
};

use boss_base::tasks::OnExit;
use nix::sched::{CloneFlags, unshare};
use tokio::{sync::mpsc, time::MissedTickBehavior};

use super::{
    Peers, Range,
    host::{self, Host},
    reconciler::Reconciler,
    rules::Rules,
    shared::Shared,
    space,
};

/// Networks that are ready. One takes two milliseconds to make, about as long as all else of a container.
const READY: usize = 8;
/// While enough are ready, the next one is made so much later: not beside the start that has taken one, whose links need the
/// same lock of the kernel.
const REFILL_DELAY: Duration = Duration::from_millis(25);
/// Networks that one pod passes over; it tries again later.
const SKIPPED_MAX: usize = 256;
/// After a failure; meanwhile who waits is told of it.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// For the servers to say which addresses the pods of this node get. Older ones never do.
const GIVEN_MAX: Duration = Duration::from_secs(3);
/// Between two rounds of reconciliation: so long, at most, egress rules are missing after another program has removed them.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);

/// The end where networks come out.
pub(super) struct Pool(mpsc::Receiver<io::Result<Made>>);

/// A network that is ready.
#[derive(Debug, Clone, Copy)]
pub(super) struct Made {
    pub(super) number: u32,
    /// That of the state when it was made.
    pub(super) epoch: u32,
}

impl Pool {
    pub(super) fn start(shared: &Arc<Shared>) -> io::Result<Self> {
        let (ready, made) = mpsc::channel(READY);
        let tasks = &shared.settings.tasks;
        let token = tasks.token();
        let reconciler = Reconciler::new(Arc::clone(shared));
        let maker = Maker { shared: Arc::clone(shared), reconciler, next: 0 };
        tasks.spawn_on_thread("networks", OnExit::Log, async move {
            token.run_until_cancelled_owned(maker.serve(ready)).await;
        })?;
        Ok(Self(made))
    }

    /// One that nobody has had, with an address that no service or network policy lists.
    pub(super) async fn take(&mut self, shared: &Shared) -> io::Result<Made> {
        for _ in 0..SKIPPED_MAX {
            let made = self.next().await?;
            if made.epoch != shared.lock().epoch {
                continue;
            }
            if !shared.is_listed(made.number) {
                return Ok(made);
            }
            space::remove(&shared.space(made.number))?;
        }
        Err(io::Error::other("services or network policies still list the next free addresses"))
    }

    async fn next(&mut self) -> io::Result<Made> {
        let ended = || io::Error::other("no more networks are made");
        let mut made = self.0.recv().await.ok_or_else(ended)?;
        // What failed before may work by now.
        while made.is_err() {
            match self.0.try_recv() {
                Ok(next) => made = next,
                Err(_) => break,
            }
        }
        made
    }
}

struct Maker {
    shared: Arc<Shared>,
    reconciler: Reconciler,
    next: u32,
}

impl Maker {
    async fn serve(mut self, ready: mpsc::Sender<io::Result<Made>>) {
        if self.shared.settings.options.range.is_none() && self.shared.range_in_use().is_none() {
            let mut given = self.shared.given.subscribe();
            // Without an answer it chooses by itself, and the servers take that over.
            let _ = tokio::time::timeout(GIVEN_MAX, given.wait_for(Option::is_some)).await;
        }
        let mut rounds = tokio::time::interval(ROUND_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let made = self.make();
            let has_failed = made.is_err();
            let place = loop {
                tokio::select! {
                    place = ready.reserve() => break place,
                    _ = rounds.tick() => {}
                    () = self.shared.wake.notified() => {}
                }
                self.reconciler.round();
            };
            let Ok(place) = place else { return };
            place.send(made);
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            } else if ready.capacity() == 0 {
                tokio::time::sleep(REFILL_DELAY).await;
            }
        }
    }

    fn make(&mut self) -> io::Result<Made> {
        let host = self.reconciler.host()?;
        let epoch = self.shared.lock().epoch;
        let count = host.range.count();
        for step in 0..2 * count {
            // Round and round: an address that was just let go may still be spoken to.
            let number = self.next % count;
            self.next = number + 1;
            // A quarantined one only when no other is free.
            let address = host.range.pod(number).v4;
            if step < count && self.shared.lock().network_policies.is_quarantined(address) {
                continue;
            }
            match space::make(host, number, &self.shared.space(number)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                made => return made.map(|()| Made { number, epoch }),
            }
        }
        Err(io::Error::other(format!("all {count} addresses of {} are taken", host.range)))
    }
}

/// Makes all that a pod's network needs, in a network that nobody sees. The calling thread must end afterwards.
pub(super) fn try_out(shared: &Shared) -> io::Result<()> {
    if !shared.settings.options.nat {
        return Err(io::Error::other("network.nat is false in the agent's configuration"));
    }
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| {
        io::Error::other(format!("the agent may not make networks ({error}): run it as root"))
    })?;
    boss_base::files::create_private_directory(&shared.folder)?;
    let range = Range::parse("10.0.0.0/24").expect("it is one");
    let name = "boss".to_owned();
    let host = Host::set_up(&name, range, None)?;
    let rules = Rules {
        name,
        range,
        names: 53,
        api: BTreeSet::new(),
        peers: BTreeSet::new(),
        policies: BTreeMap::new(),
        ports: Vec::new(),
        others: Peers::default(),
    };
    host::enforce(&rules.text())?;
    let pin = shared.folder.join("trial");
    // One that was cut off may have left its file.
    space::remove(&pin)?;
    let made = space::make(&host, 0, &pin).and_then(|()| space::remove(&pin));
    // It stays if pods have networks.
    let _ = fs::remove_dir(&shared.folder);
    made
}
