//! Performs a file operation in a helper process that runs with the sandbox's file system and user.

use std::{
    os::{fd::OwnedFd, unix::net::UnixStream as StdUnixStream},
    process::Stdio,
};

use boss_client::tunnel::frame_bytes;
use boss_sandbox::copy::Operation;
use bytes::Bytes;
use tokio::{io::AsyncWriteExt, net::UnixStream};

use super::copy::Copier;
use crate::guest::{Connection, Error};

/// Starts the helper and sends it the request. The helper cleans up and exits when the connection
/// is closed.
pub(super) async fn open(copier: Copier<'_>, request: Bytes) -> Result<Connection, Error> {
    let (agent_end, helper_end) = StdUnixStream::pair()?;
    let mut helper = copier.command(Operation::Serve, "").await?;
    helper.stdin(OwnedFd::from(helper_end)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    drop(helper);
    agent_end.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(agent_end)?;
    socket.write_all(&frame_bytes(request)).await?;
    Ok(Box::new(socket))
}
