//! Handles the servers' requests about StorageSnapshots, each on one stream of the tunnel. The
//! servers have already checked permissions.

use std::io;

use boss_client::tunnel::{Frames, Incoming, Socket, write_message};
use boss_node_images::Images;
use boss_proto::{
    storage_snapshots::MESSAGE_BYTES_MAX,
    v1::{StorageAnswer, StorageCall, storage_call::Body},
};
use tokio::{io::AsyncWriteExt, sync::mpsc};

use super::{Error, StorageSnapshots};
use crate::sandbox_index::SandboxIndex;

/// The number of responses that wait for the tunnel. Each may hold a blob.
const QUEUED_RESPONSES_MAX: usize = 2;

/// Sends the responses that precede the last one.
#[derive(Clone)]
pub(super) struct Output(pub(super) mpsc::Sender<StorageAnswer>);

impl Output {
    /// Sends data from a blocking thread. Fails once the server has closed the stream.
    pub(super) fn send_data(&self, data: Vec<u8>) -> io::Result<()> {
        let response = StorageAnswer { data: data.into(), ..StorageAnswer::default() };
        self.0.blocking_send(response).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl StorageSnapshots {
    /// Serves one request. The work is cancelled when the server closes the stream.
    pub(crate) async fn serve(&self, request: Incoming, index: &SandboxIndex, images: &Images) {
        let Ok(stream) = request.accept() else { return };
        let (reader, mut writer) = tokio::io::split(Socket::start(&self.tasks, stream, ()));
        let mut frames = Frames::new(reader, MESSAGE_BYTES_MAX);
        let Ok(call) = frames.next::<StorageCall>().await else { return };
        let (sender, mut responses) = mpsc::channel(QUEUED_RESPONSES_MAX);
        let (input_sender, input) = mpsc::channel(QUEUED_RESPONSES_MAX);
        let handling = async move {
            let output = Output(sender);
            let result = Box::pin(self.handle(call, index, images, input, &output)).await;
            let last = result.unwrap_or_else(|error| StorageAnswer {
                reason: error.reason().to_owned(),
                message: error.to_string(),
                ..StorageAnswer::default()
            });
            let _ = output.0.send(last).await;
        };
        let sending = async move {
            while let Some(response) = responses.recv().await
                && write_message(&mut writer, &response).await.is_ok()
            {}
            drop(responses);
            let _ = writer.shutdown().await;
        };
        let receiving = async {
            while let Ok(frame) = frames.next_encoded().await {
                // Input is discarded once the handler has finished.
                let _ = input_sender.send(frame).await;
            }
        };
        // Wait until the server closes the stream, so that a slow reader gets all data.
        let responding = async {
            tokio::join!(handling, sending);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = receiving => {}
            () = responding => {}
        }
    }

    async fn handle(
        &self,
        call: StorageCall,
        index: &SandboxIndex,
        images: &Images,
        input: mpsc::Receiver<bytes::Bytes>,
        output: &Output,
    ) -> Result<StorageAnswer, Error> {
        let uid = call.snapshot_uid;
        let mut response = StorageAnswer::default();
        match call.body {
            Some(Body::Capture(call)) => {
                response.captured = Some(self.capture(&uid, call, index, output).await?);
            }
            Some(Body::SendChanges(call)) => {
                response.captured = Some(self.send_changes(&uid, call, index, output).await?);
            }
            Some(Body::ReceiveChanges(call)) => {
                self.receive_changes(uid, call, input, output).await?
            }
            Some(Body::Store(name)) => self.fetch_copy(&uid, name).await?,
            Some(Body::Read(name)) => {
                let id = name.parse()?;
                let blob =
                    self.run_blocking(move |store| Ok(store.read(&store.directory(&uid)?, id)?));
                response.data = blob.await?.ok_or(boss_chunks::Error::Damaged(id))?.into();
            }
            Some(Body::ImageContent(call)) => {
                let served = images.serve_content(call).await;
                response = served.map_err(|error| Error::unavailable(error.to_string()))?;
            }
            Some(Body::List(_)) => response.uids = self.complete_snapshots().await?,
            Some(Body::Verify(list)) => {
                response.uids =
                    self.run_blocking(move |store| Ok(store.verify(list.uids)?)).await?;
            }
            Some(Body::Review(_)) => self.review().await?,
            None => {
                return Err(Error::unavailable(
                    "the agent does not support this request: upgrade it",
                ));
            }
        }
        Ok(response)
    }

    async fn complete_snapshots(&self) -> Result<Vec<String>, Error> {
        self.run_blocking(|store| {
            let directories = store.snapshot_directories()?;
            let states = directories.iter().filter_map(|dir| store.state(dir).ok());
            Ok(states.filter(|state| state.is_complete).map(|state| state.snapshot_uid).collect())
        })
        .await
    }
}
