//! Relays a file operation to a sandbox, for a node that represents that sandbox in another
//! cluster.

use std::future::pending;

use boss_proto::{
    commands::SANDBOX_ERROR,
    v1::{
        self, file_request::Body as RequestBody, file_response::Body as ResponseBody,
        files_client::FilesClient,
    },
};
use tokio::io::{AsyncRead, AsyncWrite};

use super::Sandbox;
use crate::{
    Error as ApiError,
    bidi_stream::BidiStream,
    tunnel::{FRAME_BYTES_MAX, Frames, write_message},
};

impl Sandbox {
    /// Performs the operation on this sandbox, ignoring the pod that it names. `socket` carries
    /// further requests and the responses as frames of the guest protocol. End-of-file on it ends
    /// the operation.
    #[doc(hidden)]
    pub async fn relay_file_operation(
        &self,
        start: v1::FileStart,
        socket: impl AsyncRead + AsyncWrite,
    ) {
        let (reader, mut writer) = tokio::io::split(socket);
        if let Err(error) = self.relay(start, reader, &mut writer).await {
            let reason = Some(&*error.detail().reason)
                .filter(|reason| !reason.is_empty())
                .unwrap_or(SANDBOX_ERROR);
            let failure =
                v1::SandboxFailure { reason: reason.to_owned(), message: error.to_string() };
            let response = v1::FileResponse { body: Some(ResponseBody::Failure(failure)) };
            let _ = write_message(&mut writer, &response).await;
        }
    }

    async fn relay(
        &self,
        start: v1::FileStart,
        reader: impl AsyncRead + Unpin,
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), ApiError> {
        let start = v1::FileStart { target: Some(self.target()), ..start };
        let first = v1::FileRequest { body: Some(RequestBody::Start(start)) };
        let send = |connection, request| async move {
            FilesClient::new(connection).operate(request).await
        };
        let BidiStream { requests: sender, responses: mut receiver } =
            self.client.open_bidi(&self.key, first, send).await?;
        let requests = async {
            let mut frames = Frames::new(reader, FRAME_BYTES_MAX);
            while let Ok(request) = frames.next::<v1::FileRequest>().await {
                let is_last = matches!(request.body, Some(RequestBody::End(_)));
                if sender.send(request).await.is_err() || is_last {
                    // Never complete, so that the relay keeps running until the response arrives.
                    pending::<()>().await;
                }
            }
        };
        let responses = async {
            while let Some(response) =
                receiver.message().await.map_err(|status| ApiError::from_status(&status))?
            {
                if write_message(writer, &response).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        tokio::select! {
            () = requests => Ok(()),
            result = responses => result,
        }
    }
}
