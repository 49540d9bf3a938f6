//! Suspends, resumes and briefly freezes sandboxes. A marker file exists from before a suspension
//! until after the resume, so the state survives agent restarts.

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use boss_proto::intent::Reason;
use boss_sandbox::{
    SandboxId,
    cgroup::{Cgroup, Freezer},
    checkpoint::Checkpoint,
};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::Monitored;
use crate::{Error, Suspension};

const MARKER_FILE: &str = "suspended";
/// The timeout for freezing: a process in uninterruptible sleep cannot be frozen.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
const FREEZE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The time that an external runtime gets to create the container.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);
const CREATION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One lock for each sandbox that is being suspended, resumed or frozen.
#[derive(Default)]
pub(super) struct Locks(Mutex<BTreeMap<SandboxId, Weak<AsyncMutex<()>>>>);

impl Locks {
    pub(super) async fn lock(&self, id: &SandboxId) -> OwnedMutexGuard<()> {
        self.mutex_for(id).lock_owned().await
    }

    fn mutex_for(&self, id: &SandboxId) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(id).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(id.clone(), Arc::downgrade(&lock));
        lock
    }
}

/// A guard that thaws a sandbox when dropped. While it is held, the sandbox cannot be suspended,
/// resumed or stopped.
pub(super) struct FreezeGuard {
    id: SandboxId,
    /// `None` if the sandbox is suspended and must stay frozen.
    freezer: Option<Freezer>,
    _lock: OwnedMutexGuard<()>,
}

impl Drop for FreezeGuard {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.freezer.as_ref().map(Freezer::thaw) {
            tracing::error!(sandbox = %self.id, %error, "cannot thaw the sandbox; it stays frozen");
        }
    }
}

impl Monitored {
    pub(super) fn can_suspend(&self) -> bool {
        match self.provider.suspension() {
            Suspension::Unsupported => false,
            Suspension::Freezer => self.settings.cgroups.can_freeze(),
            Suspension::Custom(_) => true,
        }
    }

    pub(super) fn is_marked_suspended(&self, id: &SandboxId) -> bool {
        self.dir(id).join(MARKER_FILE).exists()
    }

    pub(super) fn mark_suspended(&self, id: &SandboxId) -> Result<(), Error> {
        fs::write(self.dir(id).join(MARKER_FILE), b"").map_err(stop_failed)
    }

    /// Freezes the sandbox until it is resumed. The caller must hold its lock.
    pub(super) async fn freeze_in_place(&self, id: &SandboxId) -> Result<Freezer, Error> {
        let (freezer, groups) = self.freezer(id).ok_or_else(no_freezer)?;
        self.freeze_all(&freezer, &groups, None).await?;
        Ok(freezer)
    }

    pub(super) async fn suspend_sandbox(&self, id: &SandboxId) -> Result<(), Error> {
        let dir = self.owned_dir(id)?;
        self.await_container(id).await?;
        let _lock = self.suspensions.lock(id).await;
        if self.read_exit(id)?.is_some() {
            return Ok(());
        }
        self.mark_suspended(id)?;
        match self.provider.suspension() {
            Suspension::Unsupported => Err(stop_failed("the provider does not support suspension")),
            Suspension::Custom(suspender) => suspender.suspend(&dir).await,
            Suspension::Freezer => self.freeze_in_place(id).await.map(drop),
        }
    }

    pub(super) async fn resume_sandbox(&self, id: &SandboxId) -> Result<(), Error> {
        let _lock = self.suspensions.lock(id).await;
        if !self.is_marked_suspended(id) {
            return Ok(());
        }
        self.thaw(id).map_err(stop_failed)?;
        let dir = self.dir(id);
        if let Suspension::Custom(suspender) = self.provider.suspension()
            && self.read_exit(id)?.is_none()
        {
            suspender.resume(&dir).await?;
        }
        fs::remove_file(dir.join(MARKER_FILE)).map_err(stop_failed)
    }

    /// Resumes a sandbox before it is stopped. A frozen process handles no signals, and on cgroup
    /// v1 even SIGKILL does not kill it.
    pub(super) async fn resume_for_stop(&self, id: &SandboxId, grace: Duration) {
        // A sandbox that has exited keeps its marker, because it may have left a checkpoint.
        let has_exited = self.read_exit(id).is_ok_and(|exit| exit.is_some());
        let resumed = if grace.is_zero() || has_exited {
            let _lock = self.suspensions.lock(id).await;
            // A suspended VM has a checkpoint, which must not outlive a stop.
            if self.is_marked_suspended(id) && self.read_exit(id).is_ok_and(|exit| exit.is_none()) {
                let _ = Checkpoint::of_pod(&self.dir(id)).discard();
            }
            self.thaw(id).map_err(stop_failed)
        } else {
            self.resume_sandbox(id).await
        };
        if let Err(error) = resumed {
            tracing::warn!(sandbox = %id, %error, "cannot resume the sandbox; stopping it anyway");
        }
    }

    /// Briefly freezes the sandbox's processes, for a consistent copy of its files. Returns `None`
    /// if it has exited, or only holds files from another node.
    pub(super) async fn freeze(&self, id: &SandboxId) -> Result<Option<Arc<FreezeGuard>>, Error> {
        self.await_container(id).await?;
        let _lock = self.suspensions.lock(id).await;
        if self.read_exit(id)?.is_some() || super::is_imported(&self.dir(id)) {
            return Ok(None);
        }
        let (freezer, groups) = self.freezer(id).ok_or_else(no_freezer)?;
        let to_thaw = (!self.is_marked_suspended(id)).then(|| freezer.clone());
        // Shared with a blocking freeze pass that may outlive this call, so that the thaw happens
        // last.
        let frozen = Arc::new(FreezeGuard { id: id.clone(), freezer: to_thaw, _lock });
        self.freeze_all(&freezer, &groups, Some(&frozen)).await?;
        Ok(Some(frozen))
    }

    /// Waits for an external runtime to create the container and its cgroups. A slowly starting
    /// sandbox counts as running before they exist.
    pub(super) async fn await_container(&self, id: &SandboxId) -> Result<(), Error> {
        let is_missing = || -> Result<bool, Error> {
            let plan = self.read_plan(id)?;
            let lacks_cgroups =
                plan.is_some_and(|plan| plan.shim.is_some() && plan.cgroups.is_empty());
            Ok(lacks_cgroups && self.read_exit(id)?.is_none())
        };
        if !matches!(self.provider.suspension(), Suspension::Freezer) || !is_missing()? {
            return Ok(());
        }
        let deadline = self.settings.clock.monotonic() + CREATION_TIMEOUT;
        while is_missing()? {
            if self.settings.clock.monotonic() > deadline {
                return Err(stop_failed("the runtime has not created the container yet"));
            }
            tokio::time::sleep(CREATION_POLL_INTERVAL).await;
        }
        // Wait for the guest agent's first response. The shim would time out if the guest agent
        // were frozen before it responded.
        let guest = self.provider.guest(&self.dir(id));
        let _ = guest.usage().await;
        Ok(())
    }

    async fn freeze_all(
        &self,
        freezer: &Freezer,
        groups: &[Cgroup],
        guard: Option<&Arc<FreezeGuard>>,
    ) -> Result<(), Error> {
        let deadline = self.settings.clock.monotonic() + FREEZE_TIMEOUT;
        while self.settings.clock.monotonic() < deadline {
            let freezer = freezer.clone();
            let groups = groups.to_vec();
            let shared_guard = guard.cloned();
            let pass = boss_base::tasks::spawn_blocking(move || {
                let _guard = shared_guard;
                freezer.freeze(&groups)
            });
            if pass.await.map_err(stop_failed)?.map_err(stop_failed)? {
                return Ok(());
            }
            tokio::time::sleep(FREEZE_POLL_INTERVAL).await;
        }
        Err(stop_failed("cannot freeze a process that is in uninterruptible sleep"))
    }

    pub(super) fn thaw(&self, id: &SandboxId) -> io::Result<()> {
        self.freezer(id).map_or(Ok(()), |(freezer, _)| freezer.thaw())
    }

    /// Removes the freezer cgroup of a sandbox that has exited.
    pub(super) fn remove_freezer(&self, id: &SandboxId) {
        if let Some(Err(error)) = self.freezer(id).map(|(freezer, _)| freezer.remove()) {
            tracing::warn!(sandbox = %id, %error, "cannot remove the sandbox's freezer cgroup");
        }
    }

    pub(super) fn freezer(&self, id: &SandboxId) -> Option<(Freezer, Vec<Cgroup>)> {
        let groups = self.read_plan(id).ok()??.cgroups;
        Some((self.settings.cgroups.freezer(&id.to_string(), &groups)?, groups))
    }
}

fn no_freezer() -> Error {
    stop_failed("the node has no cgroup freezer for the sandbox: run its agent as root")
}

fn stop_failed(cause: impl std::fmt::Display) -> Error {
    Error::sandbox(Reason::StopFailed, cause.to_string())
}
