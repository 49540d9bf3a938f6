//! Serves a file operation in a tunnel. The guest performs it; the agent relays its frames, and
//! reports a failure if the sandbox exits meanwhile.

use std::{future::pending, time::Duration};

use boss_client::tunnel::{Frames, Incoming, Socket, frame_bytes, frame_message, write_message};
use boss_node_runtime::guest;
use boss_proto::{
    commands::SANDBOX_ERROR,
    limits::{EXEC_MESSAGE_BYTES_MAX, FILE_OPERATIONS_PER_POD_MAX},
    v1::{
        CallEnd, FileRequest, FileResponse, FileStart, SandboxFailure, file_request::Body::Suspend,
        file_response::Body, file_start::Operation,
    },
};
use bytes::Bytes;
use futures_util::future::OptionFuture;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadHalf, WriteHalf, split};

use super::{
    StreamContext,
    calls::{self, Call, Slots, failure, guest_failure},
};
use crate::sandbox::Sandbox;

/// The largest response that the servers accept.
const RESPONSE_BYTES_MAX: usize = 2 * EXEC_MESSAGE_BYTES_MAX;
/// How long to wait for the monitor to exit after its guest has.
const MONITOR_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

static OPERATIONS: Slots = Slots::new("file operations", FILE_OPERATIONS_PER_POD_MAX);
static WATCHES: Slots = Slots::new("watches", FILE_OPERATIONS_PER_POD_MAX);
static SFTP_SESSIONS: Slots = Slots::new("SFTP sessions", FILE_OPERATIONS_PER_POD_MAX);

/// Serves `/files/UID`.
pub(super) async fn serve(incoming: Incoming, context: &StreamContext) {
    let Some((call, mut from_server, mut to_server)) = calls::accept(incoming, context) else {
        return;
    };
    let Ok(request) = from_server.next_encoded().await else { return };
    if let Err(failure) = run(&call, request, &mut from_server, &mut to_server).await {
        let failure = call.check_not_deleted().err().unwrap_or(failure);
        let response = FileResponse { body: Some(Body::Failure(failure)) };
        let _ = write_message(&mut to_server, &response).await;
    }
    let _ = to_server.shutdown().await;
    // A dropped socket does not linger long enough for a slow reader.
    from_server.closed().await;
}

async fn run(
    call: &Call<'_>,
    request: Bytes,
    from_server: &mut Frames<ReadHalf<Socket>>,
    to_server: &mut WriteHalf<Socket>,
) -> Result<(), SandboxFailure> {
    let start =
        FileStart::decode(request.clone()).map_err(|error| failure(SANDBOX_ERROR, error))?;
    let is_long_lived =
        matches!(start.operation(), Operation::Watch | Operation::Sftp | Operation::Listen);
    let mut uninterruptible = call.protect(start.operation());
    let _slot = match start.operation() {
        Operation::Watch => WATCHES.try_acquire(&call.uid),
        Operation::Sftp | Operation::Listen => SFTP_SESSIONS.try_acquire(&call.uid),
        _ => OPERATIONS.acquire(&call.uid).await,
    }?;
    let _busy = call.wake().await?;
    let access = call.files(start.target.as_ref(), start.operation() == Operation::Watch).await?;
    let access = access.ok_or_else(|| guest_failure(guest::Error::NotStarted))?;
    let sandbox = &access.sandbox;
    let connection = sandbox.guest().files(request).await.map_err(guest_failure)?;
    let (from_guest, mut to_guest) = split(connection);
    let mut resumable = uninterruptible.as_mut().filter(|_| start.resume_id.is_some());
    let upload = async {
        let copying = async {
            loop {
                // The guest of an earlier release ignores the request, so the copy goes on.
                let frame = tokio::select! {
                    Some(()) = OptionFuture::from(resumable.as_mut().map(|guard| guard.awaited())) => {
                        frame_message(&FileRequest { body: Some(Suspend(CallEnd {})) })
                    }
                    request = from_server.next_encoded() => match request {
                        Ok(request) => frame_bytes(request),
                        Err(_) => break,
                    },
                };
                if to_guest.write_all(&frame).await.is_err() {
                    break;
                }
            }
        };
        // Ignore copy errors, because a guest that stops reading sends its own error. End a watch
        // or SFTP when the sandbox exits, or it would keep the sandbox's mounts alive.
        tokio::select! {
            () = copying => {}
            () = sandbox.wait_for_exit(), if is_long_lived => {}
        }
        let _ = to_guest.shutdown().await;
        pending().await
    };
    tokio::select! {
        result = relay(call, sandbox, from_guest, to_server) => result,
        never = upload => never,
    }
}

/// Relays the guest's responses, up to the final one.
async fn relay(
    call: &Call<'_>,
    sandbox: &Sandbox,
    from_guest: impl AsyncRead + Unpin,
    to_server: &mut WriteHalf<Socket>,
) -> Result<(), SandboxFailure> {
    let ended = || guest_failure(guest::Error::Ended);
    let mut responses = Frames::new(from_guest, RESPONSE_BYTES_MAX);
    while let Ok(response) = responses.next_encoded().await {
        call.check_not_deleted()?;
        let body = FileResponse::decode(response.clone()).ok().and_then(|decoded| decoded.body);
        if matches!(body, Some(Body::Failure(_))) && !call.context.index.is_current(sandbox) {
            return Err(ended());
        }
        if to_server.write_all(&frame_bytes(response)).await.is_err()
            || matches!(body, Some(Body::Failure(_) | Body::End(_)))
        {
            return Ok(());
        }
    }
    // There was no final response. Report the sandbox's exit if that is the cause; otherwise the
    // server reports an interrupted connection.
    tokio::time::timeout(MONITOR_EXIT_TIMEOUT, sandbox.wait_for_exit())
        .await
        .map_or(Ok(()), |()| Err(ended()))
}
