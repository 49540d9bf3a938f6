//! The file operations `PACK` and `UNPACK`. They use the guest's archive calls, which the agents in
//! old VM snapshots also have. Released clients match on the messages of their failures.

use std::io::{self, ErrorKind};

use boss_node_runtime::guest::{self, Guest, Place, Totals};
use boss_proto::{
    commands::{
        FILE_ERROR, FILE_NOT_FOUND, FILE_PERMISSION_DENIED, NO_SPACE, NOT_A_DIRECTORY, NOT_RUNNING,
    },
    streams::Archive,
    v1::{
        CallEnd, CopyEnd, FileResponse, FileStart, SandboxFailure, file_request::Body as Request,
        file_response::Body as Response, file_start::Operation,
    },
};
use futures_util::{StreamExt, stream};
use prost::Message;
use tokio::sync::mpsc;

use super::{
    Error, StreamFuture,
    calls::{Call, failure},
    channels::{Input, Output},
    guest::{Error as GuestError, chunks},
    router::StreamCall,
};

/// Starts the operation. Dropping the future leaves no partial file.
pub(super) fn start(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let start = FileStart::decode(call.request)?;
    let context = call.context.clone();
    let uid = call.pod_uid.into();
    let (input, output) = call.channels.split();
    Ok(Box::pin(async move {
        let last = match run(Call { context: &context, uid }, start, input, &output).await {
            Ok(Totals { entries, bytes, skipped }) => {
                send(&output, Response::Totals(CopyEnd { entries, bytes, skipped })).await;
                Response::End(CallEnd {})
            }
            Err(failure) => Response::Failure(failure),
        };
        send(&output, last).await;
        Ok(())
    }))
}

async fn run(
    call: Call<'_>,
    start: FileStart,
    input: Input<Archive>,
    output: &Output<Archive>,
) -> Result<Totals, SandboxFailure> {
    let index = &call.context.index;
    let _uninterruptible = call.protect(start.operation());
    let access = call.files(start.target.as_ref(), false).await?;
    let access = access.ok_or_else(|| failure(NOT_RUNNING, Error::NoSandbox))?;
    let sandbox = &access.sandbox;
    let _busy = call.wake().await?;
    let guest = sandbox.guest();
    let result = match start.operation() {
        Operation::Unpack => unpack(&*guest, &start, input).await,
        _ => pack(&*guest, &start.path, output).await,
    };
    result.map_err(|error| {
        if index.is_deleted(&call.uid) {
            return failure(NOT_RUNNING, Error::PodDeleted);
        }
        failure(reason(&error), GuestError::from_guest(&sandbox.container, error))
    })
}

async fn unpack(
    guest: &dyn Guest,
    start: &FileStart,
    input: Input<Archive>,
) -> Result<Totals, guest::Error> {
    let archive = stream::try_unfold(input, |mut input| async move {
        match input.next().await.and_then(|request| request.body) {
            Some(Request::Data(bytes)) => Ok(Some((bytes, input))),
            Some(Request::End(_)) => Ok(None),
            _ => Err(io::Error::other("the sender disconnected before the end of the archive")),
        }
    });
    let place = if start.into_directory { Place::Inside } else { Place::Named };
    guest.unpack(&start.path, place, archive.boxed()).await
}

async fn pack(
    guest: &dyn Guest,
    path: &str,
    output: &Output<Archive>,
) -> Result<Totals, guest::Error> {
    let (archive, mut received) = mpsc::channel(1);
    let forwarding = async {
        while let Some(bytes) = received.recv().await {
            for chunk in chunks(bytes) {
                send(output, Response::Data(chunk)).await;
            }
        }
    };
    tokio::join!(guest.pack(path, archive), forwarding).0
}

/// Guests report a failed archive call only as text, which ends with the OS error's number.
fn reason(error: &guest::Error) -> &'static str {
    let text = error.to_string();
    let suffix = text.strip_suffix(')').and_then(|text| text.rsplit_once("(os error "));
    let number = suffix.and_then(|(_, number)| number.parse().ok());
    match number.map(|number| io::Error::from_raw_os_error(number).kind()) {
        _ if error.is_not_running() => NOT_RUNNING,
        Some(ErrorKind::NotFound) => FILE_NOT_FOUND,
        Some(ErrorKind::NotADirectory) => NOT_A_DIRECTORY,
        Some(ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => FILE_PERMISSION_DENIED,
        Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => NO_SPACE,
        _ => FILE_ERROR,
    }
}

/// A failed send is ignored: if the caller has gone, the whole stream is dropped.
async fn send(output: &Output<Archive>, body: Response) {
    let _ = output.send(&FileResponse { body: Some(body) }).await;
}
