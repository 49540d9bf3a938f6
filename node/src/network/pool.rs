//! The thread that makes networks ahead of the pods that will have them. Only it changes the host's links, so what it does needs
//! no lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    process::Child,
    sync::Arc,
    time::Duration,
};

use boss_base::{proc_stat, tasks::OnExit};
use nix::sched::{CloneFlags, unshare};
use tokio::sync::mpsc;

use super::{
    Peers, Range,
    host::{self, Host},
    hosts, names,
    rules::Rules,
    shared::{CHOICE, Choice, PODS, SPACES, Shared},
    space,
};

/// Networks that are ready. One takes two milliseconds to make, about as long as all else of a container.
const READY: usize = 8;
/// While enough are ready, the next one is made so much later: not beside the start that has taken one, whose links need the
/// same lock of the kernel.
const REFILL_DELAY: Duration = Duration::from_millis(25);
/// After a failure; meanwhile who waits is told of it.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// For the servers to say which addresses the pods of this node get. Older ones never do.
const GIVEN_MAX: Duration = Duration::from_secs(3);
/// Between two looks whether names are answered.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// The end where networks come out.
pub(super) struct Pool(mpsc::Receiver<io::Result<u32>>);

impl Pool {
    pub(super) fn start(shared: &Arc<Shared>) -> io::Result<Self> {
        let (ready, made) = mpsc::channel(READY);
        let tasks = &shared.settings.tasks;
        let token = tasks.token();
        let maker = Maker { shared: Arc::clone(shared), host: None, names: None, next: 0 };
        tasks.spawn_on_thread("networks", OnExit::Log, async move {
            token.run_until_cancelled_owned(maker.serve(ready)).await;
        })?;
        Ok(Self(made))
    }

    /// The number of one that nobody has had.
    pub(super) async fn take(&mut self) -> io::Result<u32> {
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
    host: Option<Host>,
    /// The process that answers names, if this agent has started it.
    names: Option<Child>,
    next: u32,
}

impl Maker {
    async fn serve(mut self, ready: mpsc::Sender<io::Result<u32>>) {
        if self.shared.settings.options.range.is_none() && self.shared.range_in_use().is_none() {
            let mut given = self.shared.given.subscribe();
            // Without an answer it chooses by itself, and the servers take that over.
            let _ = tokio::time::timeout(GIVEN_MAX, given.wait_for(Option::is_some)).await;
        }
        loop {
            let made = self.make();
            let has_failed = made.is_err();
            let place = loop {
                tokio::select! {
                    place = ready.reserve() => break place,
                    () = tokio::time::sleep(LOOK_INTERVAL) => self.look_after_names(),
                }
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

    fn make(&mut self) -> io::Result<u32> {
        if self.host.is_none() {
            self.host = Some(self.set_up()?);
        }
        let host = self.host.as_ref().expect("it was set up a line above");
        let count = host.range.count();
        for _ in 0..count {
            let number = self.next;
            // Round and round: an address that was just let go may still be spoken to.
            self.next = (number + 1) % count;
            match space::make(host, number, &self.shared.space(number)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                made => return made.map(|()| number),
            }
        }
        Err(io::Error::other(format!("all {count} addresses of {} are taken", host.range)))
    }

    fn set_up(&mut self) -> io::Result<Host> {
        let shared = Arc::clone(&self.shared);
        let range = match shared.range_in_use() {
            Some(range) => range,
            None => self.choose()?,
        };
        let before = shared.lock().choice.clone();
        if before.as_ref().is_some_and(|before| before.range != range) {
            // Nothing uses what an earlier agent has left.
            host::Host::tear_down(&shared.name())?;
            shared.clear()?;
        }
        let before = before.filter(|before| before.range == range);
        for folder in [SPACES, PODS, hosts::FOLDER] {
            boss_base::files::create_private_directory(&shared.folder.join(folder))?;
        }
        let host = Host::set_up(&shared.name(), range)?;
        let answers = before.filter(|before| before.names_version == names::VERSION);
        let port = answers.map(|choice| choice.names);
        let (names, child) = ensure_names(&shared, range, port)?;
        self.names = child;
        let boot_id = proc_stat::boot_id();
        let choice = Choice { boot_id, range, names, names_version: names::VERSION };
        let text = serde_json::to_vec(&choice)?;
        boss_base::files::write_atomic(
            &shared.folder.join(CHOICE),
            &text,
            boss_base::files::PRIVATE,
        )?;
        shared.lock().choice = Some(choice);
        shared.begin_anew()?;
        shared.addresses.send_replace(());
        if let Err(error) = shared.connect() {
            tracing::warn!(%error, "pods do not reach those of other nodes");
        }
        tracing::info!(%range, "pods can have networks of their own");
        let obstacles = host::obstacles();
        if !obstacles.is_empty() {
            tracing::warn!(
                chains = obstacles.join(", "),
                "rules of this host drop what is forwarded: allow the links boss+ there, or pods may reach nobody"
            );
        }
        Ok(host)
    }

    /// The addresses that the configuration says, else those that the servers have given, unless this host has routes to them.
    fn choose(&self) -> io::Result<Range> {
        let settings = &self.shared.settings;
        let given = *self.shared.given.borrow();
        let had = self.shared.lock().choice.as_ref().map(|choice| choice.range);
        match (settings.options.range, given) {
            (Some(range), _) => Ok(range),
            // Routes to what it has had may be its own, on their way out.
            (None, Some(given)) if had == Some(given) || given.is_free(&host::routes()) => {
                Ok(given)
            }
            (None, _) => free_range(&settings.id),
        }
    }

    /// It is started again should it have ended.
    fn look_after_names(&mut self) {
        let Some(choice) = self.shared.lock().choice.clone() else { return };
        if let Some(child) = &mut self.names {
            // Its end is to be taken note of, lest it stays in the list of processes.
            let _ = child.try_wait();
        }
        match ensure_names(&self.shared, choice.range, Some(choice.names)) {
            Ok((_, None)) => {}
            Ok((_, child)) => {
                tracing::warn!("nobody answered the names that pods ask for: started again");
                self.names = child;
            }
            Err(error) => tracing::warn!(%error, "nobody answers the names that pods ask for"),
        }
    }
}

fn ensure_names(
    shared: &Shared,
    range: Range,
    port: Option<u16>,
) -> io::Result<(u16, Option<Child>)> {
    let table = shared.name();
    let program = &shared.settings.program;
    let start = names::Start { program, folder: &shared.folder, table: &table };
    names::ensure(range.gateway().v4, port, start)
}

fn free_range(id: &str) -> io::Result<Range> {
    let seed = id.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok());
    Range::free(&host::routes(), seed.unwrap_or_default()).ok_or_else(|| {
        io::Error::other(
            "this host has routes to all addresses that pods usually get: name others with network.addresses in the agent's \
             configuration",
        )
    })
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
    let host = Host::set_up(&name, range)?;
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
