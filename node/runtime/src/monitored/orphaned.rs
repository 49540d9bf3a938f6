//! Handles a sandbox whose monitor died: kills its remaining processes and records its exit.

use std::io;

use boss_sandbox::{
    Fence, SandboxId, cgroup,
    files::{self, Exit, ExitKind, ExitRecord, FORMAT, Plan, State},
    proc_stat,
};

use super::{Monitored, read_if_intact, status_unknown, sweep};
use crate::Error;

impl Monitored {
    /// Kills the remaining processes of a sandbox whose monitor died without an exit file, and
    /// writes that file.
    pub(super) async fn record_lost_exit(&self, id: &SandboxId) -> Result<Exit, Error> {
        let dir = self.dir(id);
        let state: Option<State> = read_if_intact(&dir, files::STATE)?;
        let plan: Option<Plan> = read_if_intact(&dir, files::PLAN)?;
        let groups = plan.map(|plan| plan.cgroups).unwrap_or_default();
        // On cgroup v1 a frozen process survives SIGKILL. If thawing fails, the kill below reports
        // an error.
        let _ = self.thaw(id);
        sweep::kill_until_absent(id, state.as_ref(), &groups).await?;
        for group in &groups {
            let _ = cgroup::remove(group);
        }
        let message = match &state {
            Some(state) if state.boot_id != proc_stat::boot_id() => "the machine was restarted",
            Some(_) => "the sandbox's monitor was killed, and the sandbox with it",
            None => "the sandbox's monitor ended before it started anything",
        };
        let exit = Exit::new(
            ExitKind::Lost { message: message.to_owned() },
            state.as_ref().map_or(0, |state| state.running.started_at_us),
            self.settings.clock.unix_millis() * 1_000,
        );
        let fence = state.map(|state| state.fence).unwrap_or(Fence {
            uid: id.uid.clone(),
            generation: 0,
            attempt: id.attempt,
        });
        match files::write_reserved(
            &dir,
            files::EXIT,
            &ExitRecord { format: FORMAT, fence, exit: exit.clone() },
        ) {
            // Tolerate a full disk, because failing would block the pod deletion that frees space.
            // The next status check reaches the same result without the file.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(sandbox = %id, %error, "cannot write the sandbox's exit file");
            }
            written => written.map_err(status_unknown)?,
        }
        Ok(exit)
    }
}
