//! One sandbox of a pod, as streams and probes use it. What they need of it goes through its provider.

use std::{io, path::PathBuf, sync::Arc};

use boss_sandbox::{
    SandboxId,
    control::{self, Connection, Report},
    files::Running,
};

use crate::runtime::{Runtime, Status};

/// Which one, and who runs it.
#[derive(Clone)]
pub struct Sandbox {
    /// Who runs it.
    pub runtime: Arc<dyn Runtime>,
    /// Which execution it is.
    pub id: SandboxId,
    /// The container of its pod.
    pub container: String,
}

impl Sandbox {
    /// Speaks with whoever holds it; `None` when nothing of it runs.
    pub(crate) async fn connect(&self) -> io::Result<Option<Connection>> {
        match self.runtime.connect(&self.id).await {
            Ok(connection) => Ok(Some(connection)),
            Err(error) if control::means_no_monitor(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Its directory, and its main process unless it has ended.
    pub(crate) async fn files(&self) -> Result<(PathBuf, Option<Running>), String> {
        let running =
            match self.runtime.status(&self.id).await.map_err(|error| error.to_string())? {
                Status::Ended(_) => None,
                Status::Running(running) => Some(running),
                Status::Absent | Status::Prepared => {
                    return Err(format!("container {:?} has not started", self.container));
                }
            };
        let dir = self.runtime.log_dir(&self.id).ok_or("the sandbox has no files on its node")?;
        Ok((dir, running))
    }

    /// Its main process, if it runs.
    pub(crate) async fn main_process(&self) -> Result<Running, String> {
        let nothing_runs = || format!("nothing of container {:?} runs", self.container);
        let connected = self.connect().await;
        let connected =
            connected.map_err(|error| format!("the sandbox's monitor cannot be used: {error}"))?;
        let mut monitor = connected.ok_or_else(nothing_runs)?;
        loop {
            match monitor.next().await.map_err(|error| error.to_string())? {
                Some(Report::Running(running)) => return Ok(running),
                Some(Report::Ended(_)) | None => return Err(nothing_runs()),
                Some(_) => {}
            }
        }
    }
}
