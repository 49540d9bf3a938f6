//! Uploads blobs and manifests. A blob goes in one request, which every registry supports.

use std::{fs::File, io, os::unix::fs::FileExt, sync::Arc, time::Duration};

use boss_base::http_client::{self, Body};
use boss_base::retry::{Retries, is_transient};
use bytes::Bytes;
use futures_util::stream;
use http::{
    Method, Request, StatusCode, Uri,
    header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, USER_AGENT},
};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use super::{AGENT, RegistryRequest, Reply, Repository, blob, origin, refusal, resolve};
use crate::{Digest, Error, digest};

const CHUNK_BYTES: u64 = 256 * 1024;
/// An upload times out after one minute plus the time that it takes at this rate.
const BYTES_PER_SECOND_MIN: u64 = 256 * 1024;

/// The data of an upload. It can be sent again after a challenge.
pub(crate) struct Upload {
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
    source: Source,
}

enum Source {
    Memory(Bytes),
    File(Arc<File>),
}

impl Upload {
    pub(crate) fn from_text(text: String) -> Self {
        let digest = digest::compute(text.as_bytes());
        let bytes = text.len() as u64;
        Self { digest, bytes, source: Source::Memory(text.into()) }
    }

    pub(crate) fn from_file(file: File, digest: Digest, bytes: u64) -> Self {
        Self { digest, bytes, source: Source::File(Arc::new(file)) }
    }

    fn body(&self) -> Body {
        let (file, bytes) = match &self.source {
            Source::Memory(bytes) => return http_client::body(bytes.clone()),
            Source::File(file) => (Arc::clone(file), self.bytes),
        };
        // The file was just written, so chunks come from the page cache and do not block.
        let chunks = (0..bytes).step_by(CHUNK_BYTES as usize).map(move |offset| {
            let mut chunk = vec![0; CHUNK_BYTES.min(bytes - offset) as usize];
            file.read_exact_at(&mut chunk, offset)?;
            io::Result::Ok(Frame::data(Bytes::from(chunk)))
        });
        StreamBody::new(stream::iter(chunks)).boxed_unsync()
    }
}

impl Repository {
    /// Uploads a blob unless the repository has it.
    pub(crate) async fn put_blob(&self, upload: &Upload) -> Result<(), Error> {
        let head = RegistryRequest { method: Method::HEAD, ..blob(&upload.digest, 0) };
        let mut retries = self.retries();
        // Any other status counts as absent: a repository that does not exist yet may deny reads.
        while self.exchange(&head).await?.response.status() != StatusCode::OK {
            // A registry may end the session of an upload that has failed.
            let url = self.begin_upload(&upload.digest).await?;
            if self.put(&url, "application/octet-stream", upload, &mut retries).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the URL to which the blob is sent.
    async fn begin_upload(&self, digest: &Digest) -> Result<String, Error> {
        let path = "blobs/uploads/".to_owned();
        let begin = RegistryRequest { method: Method::POST, path, accept: None, offset: 0 };
        let session = self.exchange(&begin).await?;
        let location =
            session.response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        let location =
            location.filter(|_| session.response.status().is_success()).map(str::to_owned);
        let Some(location) = location else { return Err(self.upload_error(session).await) };
        let url = self.uri(&self.url).and_then(|base| {
            resolve(&base, &location).map_err(|error| self.registry_error(error.to_string()))
        })?;
        let separator = if url.contains('?') { '&' } else { '?' };
        Ok(format!("{url}{separator}digest={digest}"))
    }

    /// Uploads a manifest under the image's tag.
    pub(crate) async fn put_manifest(
        &self,
        media_type: &str,
        upload: &Upload,
    ) -> Result<(), Error> {
        let url = format!("{}/manifests/{}", self.url, self.image.version());
        let mut retries = self.retries();
        while !self.put(&url, media_type, upload, &mut retries).await? {}
        Ok(())
    }

    /// Returns `false` once a transient failure has been waited for.
    async fn put(
        &self,
        url: &str,
        media_type: &str,
        upload: &Upload,
        retries: &mut Retries,
    ) -> Result<bool, Error> {
        if url.starts_with("http://") && !self.is_plain_http {
            return Err(self.registry_error(format!("it requires an upload without TLS, to {url}")));
        }
        let uri = self.uri(url)?;
        let origin = origin(&uri);
        let timeout = Duration::from_secs(60 + upload.bytes / BYTES_PER_SECOND_MIN);
        let mut may_log_in = true;
        loop {
            let mut request = Request::put(&uri)
                .header(USER_AGENT, AGENT)
                .header(CONTENT_TYPE, media_type)
                .header(CONTENT_LENGTH, upload.bytes);
            let authorization = self.authorizations().get(&origin).cloned();
            if let Some(authorization) = authorization {
                request = request.header(AUTHORIZATION, authorization);
            }
            let request = request.body(upload.body());
            let request = request.map_err(|error| self.registry_error(error.to_string()))?;
            let response = match self.http.send_with_timeout(request, timeout).await {
                Ok(response) => response,
                Err(_) if retries.wait(None).await => return Ok(false),
                Err(error) => return Err(self.registry_error(error.to_string())),
            };
            let headers = response.headers().clone();
            match response.status() {
                status if status.is_success() => return Ok(true),
                status if is_transient(status) && retries.wait(Some(&headers)).await => {
                    return Ok(false);
                }
                StatusCode::UNAUTHORIZED if std::mem::take(&mut may_log_in) => {
                    self.log_in(&origin, &headers).await?;
                }
                _ => return Err(self.upload_error(Reply { origin, response }).await),
            }
        }
    }

    async fn upload_error(&self, reply: Reply) -> Error {
        let status = reply.response.status();
        let message =
            format!("it rejected an upload with {status}{}", refusal::reason(reply.response).await);
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => self.denied_error(format!(
                "{message}: use `docker login` with an account that may push"
            )),
            _ => self.registry_error(message),
        }
    }

    fn uri(&self, url: &str) -> Result<Uri, Error> {
        url.parse().map_err(|_| {
            self.registry_error(format!("it redirects to {url:?}, which is not a valid URL"))
        })
    }
}
