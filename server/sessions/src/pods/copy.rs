//! Translates `Pods.Copy` to the file operations `PACK` and `UNPACK`.

use std::future::ready;

use boss_proto::{
    key::Key,
    v1::{
        CallEnd, ContainerRef, CopyRequest, CopyResponse, CopyStart, FileRequest, FileResponse,
        FileStart, copy_request, copy_response, file_request, file_response, file_start::Operation,
    },
};
use boss_server_access::error::{Error, status};
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use tonic::{Response, Status};

use super::{AuthorizedPod, PodsService, ResponseStream, resumable_files};

impl PodsService {
    pub(super) async fn copy_archive(
        &self,
        authorized: AuthorizedPod,
        start: CopyStart,
        input: BoxStream<'static, CopyRequest>,
    ) -> Result<Response<ResponseStream<CopyResponse>>, Status> {
        let pod = authorized.pod.clone();
        let input = input.map(to_file_request).boxed();
        let responses = resumable_files::start(self, &authorized, to_file_start(start), input)
            .await?
            .try_filter_map(move |response| ready(to_copy_response(response, &pod)));
        Ok(self.while_authorized(authorized, responses.boxed()))
    }
}

fn to_file_start(start: CopyStart) -> FileStart {
    let CopyStart { namespace, name, container, path, into_pod, contents } = start;
    FileStart {
        target: Some(ContainerRef { namespace, name, container }),
        operation: if into_pod { Operation::Unpack } else { Operation::Pack }.into(),
        path,
        into_directory: contents,
        ..FileStart::default()
    }
}

fn to_file_request(request: CopyRequest) -> FileRequest {
    let body = match request.body {
        Some(copy_request::Body::Archive(bytes)) => Some(file_request::Body::Data(bytes)),
        Some(copy_request::Body::End(_)) => Some(file_request::Body::End(CallEnd {})),
        Some(copy_request::Body::Start(_)) | None => None,
    };
    FileRequest { body }
}

fn to_copy_response(response: FileResponse, pod: &Key) -> Result<Option<CopyResponse>, Status> {
    let body = match response.body {
        Some(file_response::Body::Data(bytes)) => copy_response::Body::Archive(bytes),
        Some(file_response::Body::Totals(totals)) => copy_response::Body::End(totals),
        // Released clients expect this reason for every failure.
        Some(file_response::Body::Failure(failure)) => {
            return Err(status::with_pod_hint(Error::NodeRefused(failure.message).into(), pod));
        }
        _ => return Ok(None),
    };
    Ok(Some(CopyResponse { body: Some(body) }))
}
