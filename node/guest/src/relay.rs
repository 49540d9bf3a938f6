//! `boss-node relay`, which a monitor starts in place of a process when its sandbox has a shim. It
//! runs the process through the shim's socket and reports its PID and exit, so the monitor's
//! process table needs no class-specific code.

use std::{
    fs::File,
    io::{self, Write},
    os::fd::OwnedFd,
    process::ExitCode,
};

use tokio::net::UnixStream;

use crate::{
    SOCKET, client,
    protocol::{Exit, Failure, FailureKind, Frame},
    shim, stdio,
};

/// The name of the subcommand.
pub const COMMAND: &str = "relay";

/// Runs the relay. The working directory must be the sandbox's directory.
pub fn run() -> ExitCode {
    let Ok([command, reports]) = shim::inherited() else { return ExitCode::FAILURE };
    let reports = File::from(reports);
    // A write fails only if the monitor has died, and then this process is being killed.
    let report = |frame: Frame| drop((&reports).write_all(&frame.to_bytes()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let started = |pid| report(Frame::Started(pid));
    let exit = runtime.and_then(|runtime| runtime.block_on(relay(command, started)));
    let exit = exit
        .unwrap_or_else(|error| Exit::Failed(Failure::new(FailureKind::Lost, error.to_string())));
    let code = u8::from(exit != Exit::Code(0));
    report(exit.into());
    ExitCode::from(code)
}

async fn relay(command: OwnedFd, started: impl FnOnce(u32)) -> io::Result<Exit> {
    let exec = shim::read_command(command)?;
    let stream = UnixStream::connect(SOCKET).await?;
    let (io, stdio) = stdio::bridge(exec.terminal.is_some())?;
    Ok(tokio::join!(client::exec_and_report(stream, exec, io, started), stdio).0)
}
