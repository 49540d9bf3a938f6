//! Reaps all children, orphans included, and passes on the exit status of those that the agent has started.

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    sync::{Mutex, MutexGuard, PoisonError},
};

use nix::libc::SIGKILL;
use rustix::process::{Pid, WaitOptions, wait};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

use super::machine::oom_kills;
use crate::protocol::Exit;

/// None while the process runs.
pub(super) type ExitWatch = watch::Receiver<Option<Exit>>;

#[derive(Default)]
pub(super) struct Reaper {
    children: Mutex<HashMap<Pid, watch::Sender<Option<Exit>>>>,
}

impl Reaper {
    /// To be called right after the start, with no `await` in between.
    pub(super) fn watch(&self, child: Pid) -> ExitWatch {
        let (sender, receiver) = watch::channel(None);
        self.lock().insert(child, sender);
        receiver
    }

    pub(super) async fn run(&self) -> io::Result<Infallible> {
        let mut exits = signal(SignalKind::child())?;
        let mut known_kills = oom_kills();
        loop {
            while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                let exit = match status.terminating_signal() {
                    Some(SIGKILL) if oom_kills() > known_kills => {
                        known_kills = oom_kills();
                        Exit::OutOfMemory
                    }
                    Some(number) => Exit::Signal(number),
                    None => Exit::Code(status.exit_status().unwrap_or_default()),
                };
                if let Some(child) = self.lock().remove(&pid) {
                    child.send_replace(Some(exit));
                }
            }
            exits.recv().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Pid, watch::Sender<Option<Exit>>>> {
        self.children.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
