//! Relays a file operation. If its pod is moved, or hibernated to make room, the server continues a
//! write. It repeats any other operation, and skips the responses that the caller already has.

use std::sync::Arc;

use boss_base::tasks::OnExit;
use boss_proto::{
    commands::{NOT_RUNNING, SANDBOX_ERROR, UPLOAD_INTERRUPTED},
    v1::{
        FileEvent, FileRequest, FileResponse, FileStart, file_event::Type, file_response::Body,
        file_start::Operation,
    },
};
use boss_server_access::error::Error;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::Mutex;
use tonic::Status;

use super::{
    AuthorizedPod, FILES, PodsService, ResponseStream,
    pauses::{Input, Pauses},
};

struct Relay {
    pauses: Pauses,
    start: FileStart,
    input: Arc<Mutex<Input<FileRequest>>>,
    output: ResponseStream<FileResponse>,
    relayed: Content,
    /// The part of `relayed` that the current attempt has produced again.
    repeated: Option<Content>,
    /// Whether the sandbox keeps the contents of a write that has not continued yet.
    is_suspended: bool,
}

/// Identifies the contents and the paths in a sequence of responses. Other metadata changes in a move.
#[derive(Default)]
struct Content {
    bytes: u64,
    checksum: crc32fast::Hasher,
}

impl Content {
    fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.checksum.update(bytes);
    }
}

/// Starts the operation. A failure in the sandbox is a response, and no error.
pub(super) async fn start(
    service: &PodsService,
    authorized: &AuthorizedPod,
    mut start: FileStart,
    input: BoxStream<'static, FileRequest>,
) -> Result<ResponseStream<FileResponse>, Status> {
    start.resume_id = None;
    if start.operation() == Operation::Write {
        (start.resume_id, start.offset) = (Some(service.sessions.deps.clock.random_u64()), 0);
    }
    // The output cannot end while its reader is stalled, so the input ends by itself.
    let input = input.take_until(service.until_revoked(authorized.access.clone())).boxed();
    // Their state is in the process that serves them.
    if matches!(start.operation(), Operation::Sftp | Operation::Listen) {
        return service.call_files(authorized, &start, input).await;
    }
    let container = start.target.as_ref().map_or("", |target| &target.container);
    let pauses = Pauses::new(service, authorized, container, FILES);
    let input = Arc::new(Mutex::new(Input::new(input)));
    let requests = Input::requests(Arc::clone(&input).lock_owned().await);
    let output = service.call_files(authorized, &start, requests).await?;
    let relayed = Content::default();
    let relay =
        Relay { pauses, start, input, output, relayed, repeated: None, is_suspended: false };
    let next = |mut relay: Relay| async move { Ok(relay.next().await?.map(|next| (next, relay))) };
    Ok(stream::try_unfold(relay, next).boxed())
}

impl Relay {
    async fn next(&mut self) -> Result<Option<FileResponse>, Status> {
        loop {
            let failed = match self.output.try_next().await {
                Ok(Some(FileResponse { body: Some(Body::Suspended(length)) })) => {
                    (self.start.offset, self.is_suspended) = (length, true);
                    Err(Error::Unavailable("the pod was paused during the write".to_owned()).into())
                }
                Ok(Some(FileResponse { body: Some(body) })) if !may_be_pause(&body) => {
                    if let Some(body) = self.new_part(body)? {
                        return Ok(Some(FileResponse { body: Some(body) }));
                    }
                    continue;
                }
                Ok(None) => return Ok(None),
                failed => failed,
            };
            if !self.repeat().boxed().await? {
                return failed;
            }
        }
    }

    /// Returns what the caller lacks of a response.
    fn new_part(&mut self, mut body: Body) -> Result<Option<Body>, Error> {
        let is_skipped = self.relayed.bytes > 0 && !matches!(body, Body::Failure(_));
        if let Some(repeated) = self.repeated.as_mut().filter(|_| is_skipped) {
            if self.start.operation() == Operation::Watch {
                // The first response confirms the watch.
                self.repeated = None;
                let event = FileEvent { path: String::new(), r#type: Type::Overflow.into() };
                return Ok(Some(Body::Event(event)));
            }
            let missing =
                usize::try_from(self.relayed.bytes - repeated.bytes).unwrap_or(usize::MAX);
            match &mut body {
                Body::Data(data) => repeated.add(&data.split_to(missing.min(data.len()))),
                other => repeated.add(content_of(other)),
            }
            if repeated.bytes < self.relayed.bytes && !matches!(body, Body::End(_)) {
                return Ok(None);
            }
            if repeated.checksum.clone().finalize() != self.relayed.checksum.clone().finalize() {
                let problem = "the files have changed while the pod was paused; try again";
                return Err(Error::Unavailable(problem.to_owned()));
            }
            self.repeated = None;
            if !matches!(&body, Body::Data(rest) if !rest.is_empty()) {
                return Ok(None);
            }
        }
        self.repeated = None;
        self.relayed.add(content_of(&body));
        Ok(Some(body))
    }

    /// Waits for the end of a pause, and starts the operation again.
    /// Returns false if no pause that Boss has chosen has caused the failure.
    async fn repeat(&mut self) -> Result<bool, Error> {
        // This ends the old call's use of the input.
        self.output = stream::empty().boxed();
        loop {
            let mut input = Arc::clone(&self.input).lock_owned().await;
            let Some(authorized) = self.pauses.wait_for_end().await else { return Ok(false) };
            let offset = self.start.resume_id.map_or(0, |_| self.start.offset);
            input
                .rewind(offset)
                .ok_or_else(|| Error::Unavailable(UPLOAD_INTERRUPTED.to_owned()))?;
            let opened =
                self.pauses.service().call_files(&authorized, &self.start, Input::requests(input));
            // The pod may have been paused again.
            let Ok(output) = opened.await else { continue };
            (self.output, self.repeated) = (output, Some(Content::default()));
            self.is_suspended = false;
            return Ok(true);
        }
    }
}

impl Drop for Relay {
    /// Continues an abandoned write without input, so that the sandbox removes its contents.
    fn drop(&mut self) {
        if !self.is_suspended {
            return;
        }
        let (mut pauses, start) = (self.pauses.clone(), self.start.clone());
        self.pauses.service().sessions.tasks().spawn("discard a write", OnExit::Log, async move {
            let Some(authorized) = pauses.wait_for_end().await else { return };
            let call = pauses.service().call_files(&authorized, &start, stream::empty().boxed());
            if let Ok(output) = call.await {
                output.count().await;
            }
        });
    }
}

/// Whether the response is a failure that a pause can cause. A missing file, for one, is final.
fn may_be_pause(body: &Body) -> bool {
    matches!(body, Body::Failure(failure) if [NOT_RUNNING, SANDBOX_ERROR].contains(&&*failure.reason))
}

fn content_of(body: &Body) -> &[u8] {
    match body {
        Body::Data(data) => data,
        Body::Info(info) => info.path.as_bytes(),
        Body::Totals(_) => b"\0",
        Body::Event(_) | Body::Failure(_) | Body::End(_) | Body::Suspended(_) => &[],
    }
}
