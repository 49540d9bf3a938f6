//! Relays an attachment to a main process. If its pod is moved, or hibernated to make room, the
//! server attaches again, so that any client sees only a delay.

use std::sync::Arc;

use boss_proto::{
    streams::Attach,
    v1::{AttachBegun, AttachRequest, AttachResponse, AttachStart, attach_response::Body},
};
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::{Mutex, oneshot};
use tonic::Status;

use super::{
    ATTACH, AuthorizedPod, PodsService, ResponseStream,
    pauses::{Input, Pauses},
};

struct Relay {
    pauses: Pauses,
    /// The request that attaches again. Its `after` counts the output, once the first call has begun.
    resume: AttachStart,
    /// The process's count of its input when the caller attached, if it has one.
    first_input_offset: Option<u64>,
    has_begun: bool,
    input: Arc<Mutex<Input<AttachRequest>>>,
    output: ResponseStream<AttachResponse>,
}

/// Attaches to the process.
pub(super) async fn start(
    service: &PodsService,
    authorized: &AuthorizedPod,
    resume: AttachStart,
    input: BoxStream<'static, AttachRequest>,
) -> Result<ResponseStream<AttachResponse>, Status> {
    let pauses = Pauses::new(service, authorized, &resume.container, ATTACH);
    let AuthorizedPod { access, pod, node, holder } = authorized;
    // The output cannot end while its reader is stalled, so the input ends by itself.
    let input = input.take_until(service.until_revoked(access.clone())).boxed();
    let input = Arc::new(Mutex::new(Input::new(input)));
    let requests = Input::requests(Arc::clone(&input).lock_owned().await);
    let output = service.stream::<Attach>(node, holder.clone(), pod, &resume, requests).await?;
    let relay = Relay { pauses, resume, first_input_offset: None, has_begun: false, input, output };
    let next = |mut relay: Relay| async move { Ok(relay.next().await?.map(|next| (next, relay))) };
    Ok(stream::try_unfold(relay, next).boxed())
}

impl Relay {
    async fn next(&mut self) -> Result<Option<AttachResponse>, Status> {
        let response = loop {
            match self.output.try_next().await {
                Ok(response) => break response,
                Err(error) => self.resume().boxed().await.ok_or(error)?,
            }
        };
        let Some(AttachResponse { body: Some(body), skipped_bytes }) = &response else {
            return Ok(response);
        };
        let after = self.resume.after.get_or_insert_default();
        match body {
            Body::Begun(begun) => {
                *after = begun.offset;
                (self.has_begun, self.first_input_offset) = (true, begun.input_offset);
            }
            Body::ErrorOutput(_) if *skipped_bytes > 0 => *after += skipped_bytes,
            Body::Output(bytes) | Body::ErrorOutput(bytes) => *after += bytes.len() as u64,
            Body::End(_) => {}
        }
        Ok(response)
    }

    /// Waits for the end of a pause, and attaches again. Returns `None` if the stream has broken for
    /// another reason, or if input or output would be lost.
    async fn resume(&mut self) -> Option<()> {
        self.has_begun.then_some(())?;
        self.resume.screen = false;
        // This ends the old call's use of the input.
        self.output = stream::empty().boxed();
        let mut input = Arc::clone(&self.input).lock_owned().await;
        loop {
            let (sender, receiver) = oneshot::channel();
            let requests = stream::once(receiver).flat_map(stream::iter).flat_map(Input::requests);
            let AuthorizedPod { pod, node, holder, .. } = self.pauses.wait_for_end().await?;
            let opened =
                self.pauses.service().stream::<Attach>(&node, holder, &pod, &self.resume, requests);
            // The pod may have been paused again.
            let Ok(mut output) = opened.await else { continue };
            let Some(Ok(first)) = output.next().await else { continue };
            let Some(Body::Begun(AttachBegun { offset, input_offset, terminal, .. })) = first.body
            else {
                return None;
            };
            (self.resume.after == Some(offset)).then_some(())?;
            let received = input_offset.zip(self.first_input_offset);
            // As after any reconnection, a terminal may lose the last keys.
            if received.and_then(|(now, first)| input.rewind(now.checked_sub(first)?)).is_none() {
                let end = input.end();
                input.rewind(end).filter(|()| end == 0 || terminal)?;
                self.first_input_offset = None;
            }
            self.output = output;
            return sender.send(input).ok();
        }
    }
}
