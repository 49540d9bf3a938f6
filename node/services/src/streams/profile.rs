//! Streams a CPU or heap profile of the agent.

use boss_profiler::Request;
use boss_proto::{
    streams::Profile,
    v1::{CollectProfileRequest, ProfileChunk},
};
use prost::Message;

use super::{
    Error, StreamFuture,
    channels::Output,
    router::{StreamCall, box_handler},
};

pub(super) fn start(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let request = CollectProfileRequest::decode(call.request)?;
    Ok(box_handler(collect(request, call.channels.output())))
}

async fn collect(
    request: CollectProfileRequest,
    output: Output<Profile>,
) -> Result<(), boss_profiler::Error> {
    let recording = Request::new(&request.kind, request.seconds)?.start()?;
    // A send fails only if the caller has disconnected, which also drops this future.
    let _ = output.send(&ProfileChunk::default()).await;
    for data in recording.finish().await? {
        let _ = output.send(&ProfileChunk { data }).await;
    }
    Ok(())
}
