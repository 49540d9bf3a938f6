//! Streams from servers of 0.3.0, which ask for a dedicated connection for each, and enforce the
//! stream limits themselves.

mod copy;

use boss_proto::{
    streams::{Attach, Copy, Exec, ExecWithOptions, Images, Logs, Purpose, Usage, Volumes},
    v1::{CopyStart, StreamStart},
};
use prost::Message;

use self::copy::CopyStream;
use super::{
    Error, StreamContext, StreamFuture,
    channels::StreamChannels,
    latest,
    router::{Route, StreamCall, box_handler, route, while_awake},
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
        _ if purpose == Copy::NAME => copy(call),
        _ => Err(Error::UnknownPurpose(purpose)),
    }
}

fn copy(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let start = CopyStart::decode(call.request)?;
    let sandbox = latest(&call.context.index, call.pod_uid.clone(), &start.container)?;
    let (input, output) = call.channels.split();
    let work = box_handler(CopyStream { start, sandbox, input, output }.run());
    Ok(while_awake(call.context, call.pod_uid.into(), work))
}
