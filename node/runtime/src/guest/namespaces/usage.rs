//! Reads a sandbox's resource usage on the host.

use std::io;

use boss_sandbox::{
    cgroup::UsageReader,
    files::{self, Plan},
};

use super::monitor::Monitor;
use crate::guest::{Error, Usage};

pub(super) async fn read(monitor: &Monitor) -> Result<Usage, Error> {
    let main = monitor.main_process().await?;
    let dir = monitor.dir.clone();
    let read = move || {
        let plan: Plan = files::read(&dir, files::PLAN)?.ok_or(Error::NotRunning)?;
        UsageReader::new(&plan, main).read(None).ok_or(Error::NotRunning)
    };
    boss_base::tasks::spawn_blocking(read).await.map_err(io::Error::other)?
}
