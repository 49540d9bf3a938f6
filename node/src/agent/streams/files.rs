//! A file operation in a tunnel. After the first frame the agent only carries bytes between server and guest.

use std::future::pending;

use boss_client::tunnel::{Incoming, Socket};
use boss_proto::{
    commands::{SANDBOX_ERROR, frame},
    limits::{EXEC_MESSAGE_BYTES_MAX, FILE_OPERATIONS_PER_POD_MAX},
    v1::{FileResponse, FileStart, SandboxFailure, file_response::Body, file_start::Operation},
};
use bytes::Bytes;
use prost::Message;
use tokio::io::{AsyncWriteExt, BufReader, copy_buf, split};

use super::{
    Parts,
    calls::{self, Call, Slots, failure, of_guest},
};
use crate::agent::sandbox::Sandbox;

static OPERATIONS: Slots = Slots::new("file operations", FILE_OPERATIONS_PER_POD_MAX);
static WATCHES: Slots = Slots::new("watches", FILE_OPERATIONS_PER_POD_MAX);

/// Serves `/files/UID`.
pub(super) async fn serve(incoming: Incoming, parts: &Parts) {
    let Some((call, mut socket, request)) = calls::accept(incoming, parts).await else { return };
    if let Err(failure) = run(&call, request, &mut socket).await {
        let _ =
            socket.write_all(&frame(&FileResponse { body: Some(Body::Failure(failure)) })).await;
    }
}

async fn run(call: &Call<'_>, request: Bytes, socket: &mut Socket) -> Result<(), SandboxFailure> {
    let start = FileStart::decode(request.clone()).map_err(|it| failure(SANDBOX_ERROR, it))?;
    let is_watch = start.operation() == Operation::Watch;
    let _slot = if is_watch { WATCHES.take(&call.uid) } else { OPERATIONS.queue(&call.uid).await }?;
    let _busy = call.wake().await?;
    let sandbox = call.sandboxes(start.target.as_ref())?.swap_remove(0);
    let connection = sandbox.guest().files(request).await.map_err(of_guest)?;
    let ((from_server, mut to_server), (from_guest, mut to_guest)) =
        (split(socket), split(connection));
    let mut from_server = BufReader::with_capacity(EXEC_MESSAGE_BYTES_MAX, from_server);
    let mut from_guest = BufReader::with_capacity(EXEC_MESSAGE_BYTES_MAX, from_guest);
    let upload = async {
        // A guest that takes no more says why. A watch ends with its sandbox, whose mounts it would keep alive.
        tokio::select! {
            _ = copy_buf(&mut from_server, &mut to_guest) => {}
            () = until_ended(&sandbox), if is_watch => {}
        }
        let _ = to_guest.shutdown().await;
        pending::<()>().await;
    };
    tokio::select! {
        _ = copy_buf(&mut from_guest, &mut to_server) => {}
        () = upload => {}
    }
    Ok(())
}

async fn until_ended(sandbox: &Sandbox) {
    if let Ok(Some(mut monitor)) = sandbox.connect().await {
        while let Ok(Some(_)) = monitor.next().await {}
    }
}
