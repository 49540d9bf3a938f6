//! The helper process that creates sockets in a container's network namespace for a rootless agent.
//! That requires joining the container's user namespace, which a multithreaded process cannot do.

use std::{
    ffi::OsString,
    io::{self, Write},
    net::TcpStream,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
    process::ExitCode,
};

use rustix::{
    net::AddressFamily,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use tokio::process::Command;

use super::{NetworkNamespace, open_namespace, tcp_socket};
use crate::{descriptors, files::Running};

/// The name of the subcommand.
pub const COMMAND: &str = "socket";

/// Creates an unconnected TCP socket in the network namespace of a process. `helper` is the
/// `boss-node` binary.
pub async fn create(
    helper: &Path,
    running: &Running,
    family: AddressFamily,
) -> io::Result<TcpStream> {
    let (agent_end, helper_end) = UnixStream::pair()?;
    let request = serde_json::to_string(&(running, family.as_raw()))?;
    let mut command = Command::new(helper);
    command.arg(COMMAND).arg(request).env_clear().process_group(0).kill_on_drop(true);
    let output = command.stdin(OwnedFd::from(helper_end)).output().await?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("cannot create a socket in the container: {cause}")));
    }
    let mut received: Vec<OwnedFd> = Vec::new();
    descriptors::receive(&agent_end, &mut [0], &mut received)?;
    received.pop().map(TcpStream::from).ok_or_else(|| io::Error::other("the helper sent no socket"))
}

/// Runs the helper. It sends the socket over stdin, which is a Unix socket.
pub fn run(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let request = args.next().unwrap_or_default();
    let Err(error) = send_socket(request.as_encoded_bytes()) else { return ExitCode::SUCCESS };
    // If the write fails, the exit code still reports the failure.
    let _ = io::stderr().write_all(error.to_string().as_bytes());
    ExitCode::FAILURE
}

fn send_socket(request: &[u8]) -> io::Result<()> {
    let (running, family): (Running, u16) = serde_json::from_slice(request)?;
    let network = NetworkNamespace::for_process(&running)?;
    let users = open_namespace(&running, "user")?;
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
    network.enter()?;
    let socket = tcp_socket(AddressFamily::from_raw(family))?;
    descriptors::send_some(io::stdin(), &[0], &[socket.as_fd()]).map(drop)
}
