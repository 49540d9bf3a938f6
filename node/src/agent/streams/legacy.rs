//! Streams from servers of 0.3.0, which ask for a dedicated connection for each, and enforce the
//! stream limits themselves.

mod copy;

use boss_proto::{
    streams::{Attach, Copy, Exec, ExecWithOptions, Images, Logs, Purpose, Usage, Volumes},
    v1::StreamStart,
};

use self::copy::CopyStream;
use super::{
    Error, StreamContext, StreamFuture,
    channels::StreamChannels,
    router::{Route, StreamCall, route},
};

/// The purposes that are served on dedicated connections.
pub(super) const PURPOSES: [&str; 8] = [
    Attach::NAME,
    Copy::NAME,
    Exec::NAME,
    ExecWithOptions::NAME,
    Images::NAME,
    Logs::NAME,
    Usage::NAME,
    Volumes::NAME,
];

/// Starts the handler of a stream.
pub(super) fn start(
    context: &StreamContext,
    start: StreamStart,
    channels: StreamChannels,
) -> Result<StreamFuture, Error> {
    let StreamStart { purpose, pod_uid, request } = start;
    let call = StreamCall { context, pod_uid, request, channels };
    match route(&purpose) {
        Some(Route::Stream(handler)) => handler(call),
        _ if purpose == Copy::NAME => {
            CopyStream::serve(call, |start| &start.container, CopyStream::run)
        }
        _ => Err(Error::UnknownPurpose(purpose)),
    }
}
