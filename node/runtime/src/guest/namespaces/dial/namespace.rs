//! The network namespace of a running sandbox. Looking it up takes 17 system calls, so a sandbox's
//! open connections share one handle. The handle is closed with the last connection, so it never
//! keeps a namespace alive longer than their sockets would.

use std::{
    collections::BTreeMap,
    io,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use boss_sandbox::{files::Running, netns::NetworkNamespace};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, pidfd_open},
};

use crate::guest::{DialError, Error, namespaces::monitor::Monitor};

/// The open namespaces, by sandbox directory.
type Namespaces = BTreeMap<PathBuf, Weak<Namespace>>;

static OPEN_NAMESPACES: Mutex<Namespaces> = Mutex::new(BTreeMap::new());

pub(super) struct Namespace {
    pub(super) network: Arc<NetworkNamespace>,
    /// The main process.
    pub(super) running: Running,
    /// Whether this is the agent's own namespace.
    pub(super) is_agent_namespace: bool,
    /// A pidfd of the main process. Without one, the next connection looks the namespace up again.
    main: Option<OwnedFd>,
}

impl Namespace {
    /// Returns the sandbox's network namespace. Fails with [`DialError::NotRunning`] once the main
    /// process has exited.
    pub(super) async fn for_sandbox(monitor: &Monitor) -> Result<Arc<Self>, DialError> {
        let shared = lock().get(&monitor.dir).and_then(Weak::upgrade);
        if let Some(namespace) = shared.filter(|namespace| namespace.is_running()) {
            return Ok(namespace);
        }
        let main = monitor.main_process().await.map_err(|error| match error {
            error if error.is_not_running() => DialError::NotRunning,
            Error::Io(error) => DialError::Failed(error),
            error => DialError::Failed(io::Error::other(error)),
        })?;
        let namespace = Arc::new(Self::open(&main).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => DialError::NotRunning,
            _ => DialError::Failed(error),
        })?);
        let mut open = lock();
        open.retain(|_, other| other.strong_count() > 0);
        open.insert(monitor.dir.clone(), Arc::downgrade(&namespace));
        Ok(namespace)
    }

    fn open(running: &Running) -> io::Result<Self> {
        // Open the pidfd first: `NetworkNamespace::for_process` then proves that the PID has not
        // been reused.
        let pid = i32::try_from(running.pid).ok().and_then(Pid::from_raw);
        let main = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        let network = NetworkNamespace::for_process(running)?;
        Ok(Self {
            is_agent_namespace: network.is_current()?,
            network: Arc::new(network),
            running: running.clone(),
            main,
        })
    }

    /// A pidfd becomes readable when its process exits.
    fn is_running(&self) -> bool {
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        let ready = |main: &OwnedFd| poll(&mut [PollFd::new(main, PollFlags::IN)], Some(&no_wait));
        self.main.as_ref().is_some_and(|main| ready(main) == Ok(0))
    }
}

fn lock() -> MutexGuard<'static, Namespaces> {
    OPEN_NAMESPACES.lock().unwrap_or_else(PoisonError::into_inner)
}
