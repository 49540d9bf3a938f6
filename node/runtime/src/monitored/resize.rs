//! Resizes a running sandbox. Its plan records the size, for the agent that adopts it.

use std::io;

use boss_proto::{intent::Reason, resize::Size};
use boss_sandbox::{SandboxId, cgroup, files};

use super::Monitored;
use crate::Error;

impl Monitored {
    pub(super) async fn resize_sandbox(&self, id: &SandboxId, size: Size) -> Result<(), Error> {
        let failed = |error: io::Error| Error::sandbox(Reason::InvalidSpec, error.to_string());
        let dir = self.owned_dir(id)?;
        self.await_container(id).await?;
        // A snapshot must not see the size change.
        let _lock = self.suspensions.lock(id).await;
        let mut plan = self.read_plan(id)?.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
        let resized = plan.spec.limits.with_size(size);
        let to = self.provider.cgroup_limits(&dir, resized.clone()).map_err(failed)?;
        let previous = std::mem::replace(&mut plan.spec.limits, resized);
        let from = self.provider.cgroup_limits(&dir, previous).unwrap_or_else(|_| to.clone());
        // A lower memory limit blocks until the kernel has reclaimed the file cache.
        let resize = move || {
            cgroup::resize(&plan.cgroups, &from, &to)?;
            files::write(&dir, files::PLAN, &plan).inspect_err(|_| {
                let _ = cgroup::resize(&plan.cgroups, &to, &from);
            })
        };
        boss_base::tasks::spawn_blocking(resize)
            .await
            .map_err(|error| failed(error.into()))?
            .map_err(failed)
    }
}
