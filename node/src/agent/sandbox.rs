//! One sandbox of a pod, as streams and probes use it. What they need of it goes through its provider.

use std::{io, path::PathBuf, sync::Arc};

use boss_sandbox::{
    SandboxId,
    control::{self, Connection},
};

use crate::runtime::{Runtime, guest::Guest};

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
    /// Its inside.
    #[must_use]
    pub fn guest(&self) -> Arc<dyn Guest> {
        self.runtime.guest(&self.id)
    }

    /// The directory with its log, its commands and its monitor's socket.
    pub(crate) fn dir(&self) -> Option<PathBuf> {
        self.runtime.description().dir(&self.id)
    }

    /// Whether a command keeps it busy, whichever agent has started that.
    pub(crate) fn runs_command(&self) -> bool {
        self.dir().is_some_and(|dir| boss_sandbox::commands::any_running(&dir))
    }

    /// Connects to its monitor, which tells when the log grows; `None` when nothing of it runs.
    pub(crate) async fn connect(&self) -> io::Result<Option<Connection>> {
        let Some(dir) = self.dir() else { return Ok(None) };
        match Connection::open(&dir).await {
            Ok(connection) => Ok(Some(connection)),
            Err(error) if control::means_no_monitor(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
