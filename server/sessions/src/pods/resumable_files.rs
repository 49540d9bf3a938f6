//! Relays a file operation. If its pod is moved, or hibernated to make room, the server repeats the
//! operation, and skips the responses that the caller already has.

use std::sync::Arc;

use boss_proto::{
    commands::{NOT_RUNNING, SANDBOX_ERROR},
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
    start: FileStart,
    input: BoxStream<'static, FileRequest>,
) -> Result<ResponseStream<FileResponse>, Status> {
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
    let relay = Relay { pauses, start, input, output, relayed: Content::default(), repeated: None };
    let next = |mut relay: Relay| async move { Ok(relay.next().await?.map(|next| (next, relay))) };
    Ok(stream::try_unfold(relay, next).boxed())
}

impl Relay {
    async fn next(&mut self) -> Result<Option<FileResponse>, Status> {
        loop {
            match self.output.try_next().await {
                Ok(Some(FileResponse { body: Some(body) })) if !may_be_pause(&body) => {
                    if let Some(body) = self.new_part(body)? {
                        return Ok(Some(FileResponse { body: Some(body) }));
                    }
                }
                Ok(None) => return Ok(None),
                failed if self.repeat().boxed().await.is_none() => return failed,
                _ => {}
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

    /// Waits for the end of a pause, and starts the operation again. Returns `None` if it has failed
    /// for another reason, or if the start of its input is no longer kept.
    async fn repeat(&mut self) -> Option<()> {
        // This ends the old call's use of the input.
        self.output = stream::empty().boxed();
        loop {
            let mut input = Arc::clone(&self.input).lock_owned().await;
            input.rewind(0)?;
            let authorized = self.pauses.wait_for_end().await?;
            let opened =
                self.pauses.service().call_files(&authorized, &self.start, Input::requests(input));
            // The pod may have been paused again.
            let Ok(output) = opened.await else { continue };
            (self.output, self.repeated) = (output, Some(Content::default()));
            return Some(());
        }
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
        Body::Event(_) | Body::Failure(_) | Body::End(_) => &[],
    }
}
