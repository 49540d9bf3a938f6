//! Copies and file operations. Each runs on a thread with the user and working directory of a
//! command.

use std::{io, os::unix::net::UnixStream, path::Path, thread};

use boss_base::archive::{self, MessageReader, MessageWriter, Place, Totals};
use bytes::Bytes;
use nix::sched::{CloneFlags, unshare};
use tokio::sync::{mpsc, oneshot};

use super::users::User;
use crate::{
    process::{Input, Output},
    protocol::{Exec, Failure, FailureKind},
    server::Connection,
};

pub(super) async fn pack(
    exec: &Exec,
    path: String,
    output: mpsc::Sender<Output>,
) -> Result<Totals, Failure> {
    let send = move |chunk: Vec<u8>| {
        output.blocking_send(Output::Stdout(chunk.into())).map_err(|_| caller_disconnected())
    };
    copy(exec, move || archive::pack(Path::new(&path), MessageWriter::new(send))).await
}

pub(super) async fn unpack(
    exec: &Exec,
    path: String,
    place: Place,
    mut input: mpsc::Receiver<Input>,
) -> Result<Totals, Failure> {
    let next = move || match input.blocking_recv() {
        Some(Input::Data(bytes)) => Ok(Some(bytes)),
        Some(Input::End) => Ok(None),
        None => Err(caller_disconnected()),
    };
    copy(exec, move || {
        archive::unpack_in_sandbox(
            MessageReader::new(next),
            Path::new(&path),
            place,
            archive::Owners::Caller,
        )
    })
    .await
}

pub(super) async fn open(exec: &Exec, request: Bytes) -> Result<Connection, Failure> {
    let (client, server) = UnixStream::pair()?;
    // An error means that the caller disconnected.
    spawn_as(exec, move || drop(boss_files::serve(&request, &server, &server))).await?;
    client.set_nonblocking(true)?;
    Ok(Box::new(tokio::net::UnixStream::from_std(client)?))
}

async fn copy(
    exec: &Exec,
    work: impl FnOnce() -> Result<Totals, archive::Error> + Send + 'static,
) -> Result<Totals, Failure> {
    let (sender, result) = oneshot::channel();
    spawn_as(exec, move || drop(sender.send(work()))).await?;
    let to_failure = |problem: String| Failure::new(FailureKind::Other, problem);
    let result = result.await.map_err(|_| to_failure("the copy was interrupted".to_owned()))?;
    result.map_err(|error| to_failure(error.to_string()))
}

/// Runs `work` on a new thread as the command's user. Returns once the thread has switched users.
async fn spawn_as(exec: &Exec, work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let user = User::for_exec(exec)?;
    let working_dir = exec.working_dir.clone();
    let (sender, entered) = oneshot::channel();
    thread::Builder::new().spawn(move || {
        let enter = || {
            match unshare(CloneFlags::CLONE_FS) {
                // The directory may have been deleted, and absolute paths do not need it.
                Ok(()) => _ = rustix::process::chdir(working_dir),
                // Denied by a container's seccomp filter. The container runtime already started the
                // agent in that directory.
                Err(nix::errno::Errno::EPERM) => {}
                Err(error) => return Err(error.into()),
            }
            user.switch_to()
        };
        let entered = enter();
        let has_entered = entered.is_ok();
        if sender.send(entered).is_ok() && has_entered {
            work();
        }
    })?;
    Ok(entered.await.map_err(io::Error::other)??)
}

fn caller_disconnected() -> io::Error {
    io::Error::other("the caller disconnected")
}
