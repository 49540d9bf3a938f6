//! Runs one virtual machine in QEMU. It is independent of pods, nodes and the image store.
//!
//! [`prepare`] detects this host's capabilities and saves warm guests in a [`cache`]. [`shim`]
//! is the process that a sandbox's monitor runs. The node reaches it through [`control`], and
//! reaches the agent in the guest through `boss_guest`.

pub mod cache;
pub mod control;
pub mod disk;
pub mod hardware;
pub mod kernel;
pub mod network;
pub mod prepare;
pub mod shim;

mod dhcp;
mod file_server;
mod jail;
mod machine;
mod private_memory;
mod qemu;
mod qmp;
mod tail;

use std::{
    fmt::Display,
    io,
    process::{Command, Stdio},
};

/// The search path for tools, since shims have no environment.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a tool to completion and returns its stdout. An error contains the last lines of its
/// stderr.
fn run_tool(command: &mut Command) -> io::Result<Vec<u8>> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.env("PATH", PATH).stderr(Stdio::piped()).output();
    let output = output.context(format_args!("run {name}"))?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(io::Error::other(format!("{name}: {}", tail::last_lines(&output.stderr))))
    }
}

/// Adds the failed operation to an I/O error, because users see only the message.
trait Context<T> {
    fn context(self, operation: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, operation: impl Display) -> io::Result<T> {
        self.map_err(|error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("cannot {operation}: {error}"))
        })
    }
}
