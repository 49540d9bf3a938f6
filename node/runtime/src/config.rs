//! The sections of node.toml that configure providers and devices.

mod devices;
mod external;
mod providers;
mod remote;
mod start_limits;
mod vm;
mod wasm;

use boss_base::config::{Problems, Section};
use boss_sandbox::User;

pub use self::{
    devices::{Devices, read_devices},
    external::{Docker, OciRuntime},
    providers::{Providers, read_providers},
    remote::Remote,
    vm::Vm,
    wasm::Wasm,
};

/// The settings of the process provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    /// The maximum number of concurrent sandboxes; 0 means no limit.
    pub concurrency_max: u32,
    /// The maximum number of tasks (processes and threads) in one sandbox; 0 means no limit.
    pub tasks_max: u64,
    /// The maximum total size of the logs of exited sandboxes; 0 means no limit.
    pub ended_logs_bytes_max: u64,
    /// The user that sandboxes run as. With `None` they run as the agent's user, and can read its
    /// key.
    pub user: Option<User>,
}

impl Default for Process {
    fn default() -> Self {
        // Stops a fork bomb from taking down the machine; no legitimate pod needs as many tasks.
        Self { concurrency_max: 0, tasks_max: 8_192, ended_logs_bytes_max: 1 << 30, user: None }
    }
}

/// Takes `[providers.process]` out of the section `[providers]`, and reads it.
pub fn read_process(providers: &mut Section, problems: &mut Problems) -> Option<Process> {
    let default = Process::default();
    let mut section = providers.section("process", problems);
    let concurrency_max =
        section.number("concurrency_max", problems).unwrap_or(default.concurrency_max.into());
    let tasks_max = section.number("tasks_max", problems).unwrap_or(default.tasks_max);
    let ended_logs_mib =
        section.number("ended_logs_mib", problems).unwrap_or(default.ended_logs_bytes_max >> 20);
    let user = section.text("user", problems).and_then(|text| {
        User::find(&text)
            .inspect_err(|invalid| problems.add(section.path("user"), invalid.to_string()))
            .ok()
    });
    section.finish(problems);
    match u32::try_from(concurrency_max) {
        Ok(concurrency_max) => {
            let ended_logs_bytes_max = ended_logs_mib.saturating_mul(1 << 20);
            Some(Process { concurrency_max, tasks_max, ended_logs_bytes_max, user })
        }
        Err(_) => problems.none("providers.process.concurrency_max", "is too large"),
    }
}
