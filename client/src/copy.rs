//! Copies files into or out of a pod's sandbox as tar streams. The caller reads and writes the
//! local files.

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{
        self, copy_request::Body as RequestBody, copy_response::Body as ResponseBody,
        pods_client::PodsClient,
    },
};
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{Client, Error, bidi_stream::BidiStream, error::Detail};

/// A copy in progress. Dropping it aborts the copy.
pub struct Copy(BidiStream<v1::CopyRequest, v1::CopyResponse>);

/// The input for an archive that is unpacked in the sandbox.
#[derive(Clone)]
pub struct CopyInput(mpsc::Sender<v1::CopyRequest>);

impl CopyInput {
    /// Writes at most 64 KiB, waiting until there is room. Returns false once the copy has ended.
    pub async fn write(&self, bytes: impl Into<Bytes>) -> bool {
        self.send(RequestBody::Archive(bytes.into())).await
    }

    /// Marks the end of the archive. Without it, the new files in the sandbox are discarded.
    pub async fn finish(&self) {
        self.send(RequestBody::End(v1::CopyInputEnd {})).await;
    }

    async fn send(&self, body: RequestBody) -> bool {
        self.0.send(v1::CopyRequest { body: Some(body) }).await.is_ok()
    }
}

impl Copy {
    /// Returns the input for a copy into the sandbox.
    #[must_use]
    pub fn input(&self) -> CopyInput {
        CopyInput(self.0.requests.clone())
    }

    /// Returns the next chunk of the archive, and last a summary of the copy. A stream that ends
    /// earlier is an error, because the copy is incomplete.
    pub async fn next(&mut self) -> Result<ResponseBody, Error> {
        match self.0.responses.message().await {
            Ok(Some(v1::CopyResponse { body: Some(body) })) => Ok(body),
            Ok(_) => {
                Err(Error::Timeout(Detail::new("the stream closed before the copy was complete")))
            }
            Err(status) => Err(Error::from_status(&status)),
        }
    }
}

impl Client {
    /// Copies files out of a pod's sandbox, or into it.
    pub async fn copy(&self, start: v1::CopyStart) -> Result<Copy, Error> {
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        let first = v1::CopyRequest { body: Some(RequestBody::Start(start)) };
        let send =
            |connection, request| async move { PodsClient::new(connection).copy(request).await };
        Ok(Copy(self.open_bidi(&pod, first, send).await?))
    }
}
