//! The `boss.v1.Files` service: authorizes and validates each request and passes the operation to
//! the pod's node. Responses come from the guest and are only decoded and size-limited here.

use std::future::pending;

use boss_client::tunnel::{Frames, frame_message};
use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::Archive,
    v1::{
        FileRequest, FileResponse, FileStart, file_request::Body as RequestBody,
        file_response::Body as ResponseBody, file_start::Operation, files_server::Files,
    },
};
use boss_server_access::{audit::Subject, error::Error};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tonic::{Request, Response, Status, Streaming};

use super::{
    AuthorizedPod, Caller, PodsService, ResponseStream, after_start, exec_options,
    node_calls::{failure_to_status, interrupted, pod_of},
    read_start, resumable_files,
};

/// Linux's `PATH_MAX`, without the zero byte.
const PATH_BYTES_MAX: usize = 4_095;
const MODE_MAX: u32 = 0o7777;
/// The space that ext4 has for the extended attributes of a file.
const ATTRIBUTE_BYTES_MAX: usize = 4_096;

#[boss_service::grpc_service]
impl Files for PodsService {
    type OperateStream = ResponseStream<FileResponse>;

    async fn operate(
        &self,
        mut request: Request<Streaming<FileRequest>>,
    ) -> Result<Response<Self::OperateStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let start = read_start(request.get_mut(), |request| match request.body {
            Some(RequestBody::Start(start)) => Some(start),
            _ => None,
        });
        let mut start = start.await?;
        Subject::set(&request, |_| subject(&start));
        let target = start.target.get_or_insert_default();
        let authorized = self.authorize_target(caller, target).await?;
        let container = target.container.clone();
        check(&start)?;
        self.check_webhooks(&authorized, super::webhooks::Connection::without_command(&container))
            .await?;
        if !start.user.is_empty() {
            self.authorize_user(&authorized, &container, &start.user)?;
        }
        let contents = match start.operation() {
            Operation::Write | Operation::Unpack | Operation::Sftp | Operation::Listen => {
                after_start(request.into_inner(), |request| match &request.body {
                    Some(RequestBody::Data(bytes)) => bytes.len() <= EXEC_MESSAGE_BYTES_MAX,
                    Some(RequestBody::End(_)) => true,
                    Some(RequestBody::Start(_) | RequestBody::Suspend(_)) | None => false,
                })
            }
            // Keep the input open, because closing it would cancel a file watch.
            _ => stream::pending().boxed(),
        };
        let responses = resumable_files::start(self, &authorized, start, contents).await?;
        let responses = responses.map(|response| match response?.body {
            Some(ResponseBody::Failure(failure)) => Err(failure_to_status(failure)),
            body => Ok(FileResponse { body }),
        });
        Ok(self.while_authorized(authorized, responses.boxed()))
    }
}

impl PodsService {
    /// Passes the operation to the node once.
    pub(super) async fn call_files(
        &self,
        authorized: &AuthorizedPod,
        start: &FileStart,
        contents: BoxStream<'static, FileRequest>,
    ) -> Result<ResponseStream<FileResponse>, Status> {
        // Older sandboxes have only the archive calls, which take no user.
        if is_archive(start) && start.user.is_empty() {
            let AuthorizedPod { pod, node, holder, .. } = authorized;
            // The empty request aborts an upload that the caller has closed without its end.
            let contents = contents.chain(stream::iter([FileRequest::default()]));
            return self.stream::<Archive>(node, holder.clone(), pod, start, contents).await;
        }
        // Do not pass the start message as `head`, which may be delivered twice.
        let (reader, writer) =
            tokio::io::split(self.call_node(authorized, "files", Bytes::new()).await?);
        let sending = Box::pin(send(writer, frame_message(start), contents));
        let frames = Frames::new(reader, 2 * EXEC_MESSAGE_BYTES_MAX);
        let responses = stream::try_unfold(Some((frames, sending)), |state| async move {
            let Some((mut frames, mut sending)) = state else { return Ok(None) };
            let response = tokio::select! {
                response = frames.next::<FileResponse>() => response.map_err(interrupted)?,
                never = &mut sending => never,
            };
            match response.body {
                Some(ResponseBody::Failure(_) | ResponseBody::End(_)) => Ok(Some((response, None))),
                _ => Ok(Some((response, Some((frames, sending))))),
            }
        });
        Ok(responses.boxed())
    }
}

/// Writes the start and the contents to the node. Never resolves: if the node stops reading, its
/// response gives the reason.
async fn send(
    mut writer: impl AsyncWrite + Unpin,
    start: Bytes,
    mut contents: BoxStream<'static, FileRequest>,
) -> FileResponse {
    let mut next = start;
    while writer.write_all(&next).await.is_ok() {
        let Some(request) = contents.next().await else { break };
        next = frame_message(&request);
    }
    let _ = writer.shutdown().await;
    pending().await
}

fn is_archive(start: &FileStart) -> bool {
    matches!(start.operation(), Operation::Pack | Operation::Unpack)
}

fn subject(start: &FileStart) -> String {
    let pod = pod_of(&start.target.clone().unwrap_or_default());
    let operation = start.operation().as_str_name().to_lowercase();
    let mut subject = format!("{pod} {operation} {}", start.path);
    for (preposition, text) in [("to", &start.destination), ("as", &start.user)] {
        if !text.is_empty() {
            subject = format!("{subject} {preposition} {text}");
        }
    }
    subject
}

fn check(start: &FileStart) -> Result<(), Error> {
    let reject = |field: &str, problem: &str, hint: &str| {
        Err(Error::invalid(format!("start.{field}"), problem, hint))
    };
    if start.operation() == Operation::Unspecified {
        return reject(
            "operation",
            "is missing or unknown",
            "specify an operation that this server supports",
        );
    }
    let destination =
        (start.operation() == Operation::Move).then_some(("destination", &start.destination));
    for (field, path) in [("path", &start.path)].into_iter().chain(destination) {
        if path.is_empty() || path.len() > PATH_BYTES_MAX || path.contains('\0') {
            return reject(
                field,
                "is empty, too long, or contains a NUL byte",
                "specify a file or a directory",
            );
        }
    }
    let can_set_owners = start.operation() == Operation::Unpack && !start.user.is_empty();
    for (field, is_set) in [("owner", !start.owner.is_empty()), ("keepOwners", start.keep_owners)] {
        if is_set && is_archive(start) && !can_set_owners {
            return reject(
                field,
                "applies only when a given user unpacks an archive",
                "set the user",
            );
        }
    }
    for (field, user) in [("user", &start.user), ("owner", &start.owner)] {
        if !user.is_empty() && !exec_options::is_user(user) {
            return reject(
                field,
                "is not a valid user",
                "use USER or USER:GROUP, as names or numbers",
            );
        }
    }
    if start.mode.is_some_and(|mode| mode > MODE_MAX) {
        return reject("mode", "must contain only permission bits", "use at most 07777");
    }
    let sizes = start.attributes.iter().map(|(name, value)| name.len() + value.len());
    if start.attribute_prefix.len() + sizes.sum::<usize>() > ATTRIBUTE_BYTES_MAX {
        return reject("attributes", "are too large", "use at most 4 KiB of names and values");
    }
    Ok(())
}
