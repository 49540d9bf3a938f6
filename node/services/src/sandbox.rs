//! A handle to one sandbox of a pod, for streams and probes. All access goes through its provider.

use std::{io, path::PathBuf, sync::Arc};

use boss_node_runtime::{Runtime, guest::Guest};
use boss_sandbox::{
    SandboxId,
    control::{self, Connection},
};

/// A sandbox and the provider that runs it.
#[derive(Clone)]
pub struct Sandbox {
    /// The provider.
    pub runtime: Arc<dyn Runtime>,
    /// The id of the execution.
    pub id: SandboxId,
    /// The name of the container.
    pub container: String,
}

impl Sandbox {
    /// Returns the interface to the inside of the sandbox.
    #[must_use]
    pub fn guest(&self) -> Arc<dyn Guest> {
        self.runtime.guest(&self.id)
    }

    /// The directory with its log, its commands and its monitor's socket.
    pub fn dir(&self) -> Option<PathBuf> {
        self.runtime.description().dir(&self.id)
    }

    /// Whether a command is running in the sandbox, whichever agent started it.
    pub fn has_running_command(&self) -> bool {
        self.dir().is_some_and(|dir| boss_sandbox::commands::any_running(&dir))
    }

    /// Returns once the sandbox is not running.
    pub(crate) async fn wait_for_exit(&self) {
        if let Ok(Some(mut monitor)) = self.connect().await {
            while let Ok(Some(_)) = monitor.next().await {}
        }
    }

    /// Connects to the sandbox's monitor, which reports when the log grows. Returns `None` if the
    /// sandbox is not running.
    pub(crate) async fn connect(&self) -> io::Result<Option<Connection>> {
        let Some(dir) = self.dir() else { return Ok(None) };
        match Connection::open(&dir).await {
            Ok(connection) => Ok(Some(connection)),
            Err(error) if control::is_no_monitor_error(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
