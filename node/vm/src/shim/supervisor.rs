//! Supervises a running VM, and suspends, resumes and snapshots it on request.

use std::{
    fs,
    future::pending,
    io,
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    files::create_private_directory,
};
use boss_guest::protocol::{
    Exit, Failure, FailureKind,
    machine::{Action, Response},
};
use futures_util::{FutureExt, future::maybe_done};
use tokio::{
    net::UnixListener,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::{
    control::{self, Request, Snapshot},
    disk,
    hardware::SavedGuest,
    machine::{self, Agent, Machine, seed_and_clock},
    qemu::Start,
};

/// The subdirectory of the sandbox that holds a suspended guest.
pub(super) const SUSPENDED_DIR: &str = "suspended-guest";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Supervisor {
    machine: Machine,
    /// None for a disk image.
    agent: Option<Agent>,
    disk: PathBuf,
    suspended: PathBuf,
    requests: UnixListener,
    stop_signal: Signal,
}

impl Supervisor {
    pub(super) fn new(
        dir: &Path,
        disk: &Path,
        machine: Machine,
        agent: Option<Agent>,
        requests: UnixListener,
    ) -> io::Result<Self> {
        Ok(Self {
            machine,
            agent,
            disk: disk.to_owned(),
            suspended: dir.join(SUSPENDED_DIR),
            requests,
            stop_signal: signal(SignalKind::terminate())?,
        })
    }

    /// Runs until `main` completes or the VM exits.
    pub(super) async fn run(&mut self, main: impl Future<Output = Exit>) -> Exit {
        let mut main = pin!(maybe_done(main));
        let has_agent = self.agent.is_some();
        // The action to send to the agent immediately, instead of the next heartbeat.
        let mut next = None;
        loop {
            let guard = self.machine.guard();
            let is_suspended = self.machine.is_suspended();
            let agent = self.agent.as_mut().filter(|_| !is_suspended);
            let heartbeat = heartbeat(&self.machine, agent, next.take());
            tokio::select! {
                biased;
                status = guard.exited => return if status.success() && !has_agent {
                    Exit::Code(0)
                } else {
                    lost_exit(&guard.tail.error_with_console(&machine::describe_exit(status)))
                },
                error = heartbeat => return lost_exit(&error),
                // Calls to a suspended guest wait in the socket's backlog, where they take no descriptors.
                () = &mut main, if !is_suspended => return main.take_output().expect("it is done"),
                Ok((request, caller)) = control::accept(&self.requests) => {
                    // Output that stays in this process would be lost in a hibernation.
                    let response = tokio::select! {
                        response = self.handle(request) => response,
                        never = main.as_mut().then(|()| pending()), if !is_suspended => never,
                    };
                    control::respond(caller, &response).await;
                }
                // The agent forwards the signal. Sync now, because SIGKILL may follow and would
                // lose the guest's page cache.
                _ = self.stop_signal.recv() => if has_agent {
                    next = Some(Action::Sync(()));
                } else {
                    drop(self.machine.call("system_powerdown").await);
                },
            }
        }
    }

    /// Stops the VM, after syncing its disk if it still responds. Returns the termination message.
    pub(super) async fn finish(mut self, exit: &Exit) -> Vec<u8> {
        let is_lost = matches!(exit, Exit::Failed(failure) if failure.kind() == FailureKind::Lost);
        let response = if is_lost { None } else { self.request(Action::Finish(())).await.ok() };
        self.machine.kill().await;
        response.unwrap_or_default().termination_message
    }

    async fn handle(&mut self, request: Request) -> io::Result<()> {
        match (request, self.machine.is_suspended()) {
            (Request::Suspend, false) => self.suspend().await,
            (Request::Resume, true) => self.resume().await,
            (Request::Suspend, true) | (Request::Resume, false) => Ok(()),
            (Request::Snapshot(Snapshot { saved, disk }), true) => {
                let suspended_guest = SavedGuest::in_dir(&self.suspended);
                fs::hard_link(&suspended_guest.memory, &saved.memory)?;
                fs::hard_link(&suspended_guest.devices, &saved.devices)?;
                disk::pack(&self.disk, &disk)
            }
            (Request::Snapshot(Snapshot { saved, disk }), false) => {
                let result = self.save(&saved).await.and_then(|()| disk::pack(&self.disk, &disk));
                let continued = self.continue_and_thaw().await;
                result.and(continued)
            }
        }
    }

    async fn suspend(&mut self) -> io::Result<()> {
        let _ = fs::remove_dir_all(&self.suspended);
        create_private_directory(&self.suspended)?;
        if let Err(error) = self.save(&SavedGuest::in_dir(&self.suspended)).await {
            let _ = self.continue_and_thaw().await;
            return Err(error);
        }
        self.machine.kill().await;
        Ok(())
    }

    async fn resume(&mut self) -> io::Result<()> {
        self.machine.start(Start::Restore(&SavedGuest::in_dir(&self.suspended))).await?;
        // QEMU's mapping keeps the memory file alive.
        let _ = fs::remove_dir_all(&self.suspended);
        self.request(Action::Thaw(seed_and_clock()?)).await.map(drop)
    }

    /// Saves the guest and leaves it frozen and stopped. Its disk is consistent without its memory,
    /// so a stopped pod can restart from it.
    async fn save(&mut self, saved: &SavedGuest) -> io::Result<()> {
        self.request(Action::Freeze(())).await?;
        self.machine.save(saved).await
    }

    async fn continue_and_thaw(&mut self) -> io::Result<()> {
        self.machine.call("cont").await?;
        self.request(Action::Thaw(seed_and_clock()?)).await.map(drop)
    }

    /// Sends an action to the agent. Does nothing without an agent.
    async fn request(&mut self, action: Action) -> io::Result<Response> {
        match &mut self.agent {
            Some(agent) => {
                self.machine.guard().run("the guest failed", agent.request(Some(action))).await
            }
            None => Ok(Response::default()),
        }
    }
}

/// Drives the agent's streams and sends heartbeats, until the agent violates the protocol or stops
/// responding.
async fn heartbeat(
    machine: &Machine,
    agent: Option<&mut Agent>,
    mut next: Option<Action>,
) -> io::Error {
    let Some(agent) = agent else { return pending().await };
    loop {
        let guard = machine.guard();
        if next.is_none() {
            // If the driver fails, the request below fails too.
            let _ = tokio::time::timeout(HEARTBEAT_INTERVAL.min(guard.timeout / 2), agent.drive())
                .await;
        }
        let sent_ms = SystemClock.unix_millis();
        match guard.run("the guest failed its heartbeat", agent.request(next.take())).await {
            Ok(response) => {
                let offset = clock_offset(sent_ms, response.unix_millis, SystemClock.unix_millis());
                next = offset.map(Action::AdjustClock);
            }
            Err(error) => return error,
        }
    }
}

/// The minimum correction that the guest's clock needs. The guest read its clock at some time
/// between the request and the response.
fn clock_offset(sent_ms: u64, guest: u64, received_ms: u64) -> Option<i64> {
    let is_known = guest != 0 && sent_ms <= received_ms;
    let offset =
        is_known.then(|| guest.clamp(sent_ms, received_ms).wrapping_sub(guest).cast_signed());
    offset.filter(|offset| *offset != 0)
}

fn lost_exit(error: &io::Error) -> Exit {
    Exit::Failed(Failure::new(FailureKind::Lost, error.to_string()))
}
