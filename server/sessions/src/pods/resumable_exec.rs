//! Relays an exec that has no session. If its pod is moved, or hibernated to make room, the server
//! attaches to the restored program again, so that any client sees only a delay.

use std::sync::Arc;

use boss_proto::{
    streams::{Exec, Purpose},
    v1::{ExecOffsets, ExecRequest, ExecResponse, ExecStart, exec_response::Body},
};
use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::{Mutex, oneshot};
use tonic::{Response, Status};

use super::{
    AuthorizedPod, EXEC, PodsService, ResponseStream,
    pauses::{Input, Pauses},
};

struct Relay {
    pauses: Pauses,
    /// The request that resumes the program.
    resume: ExecStart,
    /// Counts the output that was relayed.
    offsets: ExecOffsets,
    input: Arc<Mutex<Input<ExecRequest>>>,
    output: ResponseStream<ExecResponse>,
}

/// Starts the program.
pub(super) async fn start<P>(
    service: &PodsService,
    authorized: AuthorizedPod,
    start: &ExecStart,
    input: BoxStream<'static, ExecRequest>,
) -> Result<Response<ResponseStream<ExecResponse>>, Status>
where
    P: Purpose<Request = ExecStart, ToNode = ExecRequest, FromNode = ExecResponse>,
{
    let id = format!("exec-{:016x}", service.sessions.deps.clock.random_u64());
    let pauses = Pauses::new(service, &authorized, &start.container, EXEC);
    let AuthorizedPod { access, pod, node, holder } = &authorized;
    // The output cannot end while its reader is stalled, so the input ends by itself.
    let input = input.take_until(service.until_revoked(access.clone())).boxed();
    let input = Arc::new(Mutex::new(Input::new(input)));
    let requests = Input::requests(Arc::clone(&input).lock_owned().await);
    let offsets = ExecOffsets::default();
    let request =
        ExecStart { resume_id: id.clone(), resume_offsets: Some(offsets), ..start.clone() };
    let output = service.stream::<P>(node, holder.clone(), pod, &request, requests).await?;
    let resume = ExecStart {
        container: request.container,
        terminal: request.terminal,
        // An agent that cannot resume a program then starts none.
        session: id.clone(),
        resume_id: id,
        ..ExecStart::default()
    };
    Ok(service.while_authorized(
        authorized,
        Relay { pauses, resume, offsets, input, output }.into_stream(),
    ))
}

impl Relay {
    fn into_stream(self) -> ResponseStream<ExecResponse> {
        let next =
            |mut relay: Self| async move { Ok(relay.next().await?.map(|next| (next, relay))) };
        stream::try_unfold(self, next).boxed()
    }

    async fn next(&mut self) -> Result<Option<ExecResponse>, Status> {
        loop {
            match self.output.next().await.transpose() {
                Ok(response) => {
                    match response.as_ref().and_then(|response| response.body.as_ref()) {
                        Some(Body::Output(bytes)) => self.offsets.stdout += bytes.len() as u64,
                        Some(Body::ErrorOutput(bytes)) => self.offsets.stderr += bytes.len() as u64,
                        _ => {}
                    }
                    return Ok(response);
                }
                Err(error) => self.resume().boxed().await.ok_or(error)?,
            }
        }
    }

    /// Waits for the end of a pause, and attaches to the program again. Returns `None` if the stream
    /// has broken for another reason, or if input or output would be lost.
    async fn resume(&mut self) -> Option<()> {
        // This ends the old call's use of the input.
        self.output = stream::empty().boxed();
        let mut input = Arc::clone(&self.input).lock_owned().await;
        self.resume.after = Some(self.offsets.stdout + self.offsets.stderr);
        self.resume.resume_offsets = Some(ExecOffsets { stdin: input.start(), ..self.offsets });
        loop {
            let (sender, receiver) = oneshot::channel();
            let requests = stream::once(receiver).flat_map(stream::iter).flat_map(Input::requests);
            let AuthorizedPod { pod, node, holder, .. } = self.pauses.wait_for_end().await?;
            let opened =
                self.pauses.service().stream::<Exec>(&node, holder, &pod, &self.resume, requests);
            // The pod may have been paused again.
            let Ok(mut output) = opened.await else { continue };
            let Some(Ok(first)) = output.next().await else { continue };
            input.rewind(first.input_offset?)?;
            self.output = output;
            return sender.send(input).ok();
        }
    }
}
