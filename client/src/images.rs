//! RPCs that manage the images of a single node.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use boss_proto::v1::{
    self, images_client::ImagesClient, import_images_request::Body as RequestBody,
    pull_image_response::Body as Pulled,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, future, stream};
use tonic::Streaming;

use crate::{Client, Deadlines, Error, error::Detail};

/// The timeout for preparing one image, which includes its download.
const PREPARE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3600);

/// An image pull in progress. Dropping it cancels the pull.
pub struct Pull(Streaming<v1::PullImageResponse>);

impl Pull {
    /// Returns the next progress update, and last the image.
    pub async fn next(&mut self) -> Result<Pulled, Error> {
        match self.0.message().await {
            Ok(Some(v1::PullImageResponse { body: Some(pulled) })) => Ok(pulled),
            Ok(_) => Err(Error::Unavailable(Detail::new(
                "the stream closed before the pull was complete",
            ))),
            Err(status) => Err(Error::from_status(&status)),
        }
    }
}

impl Client {
    /// Lists the images of a node.
    pub async fn images(&self, node_name: &str) -> Result<Vec<v1::NodeImage>, Error> {
        Ok(self.image_list(node_name).await?.images)
    }

    /// Like [`Self::images`], and also says which of them the node loads on demand.
    pub async fn image_list(&self, node_name: &str) -> Result<v1::ImageList, Error> {
        let request = v1::ListImagesRequest { node_name: node_name.to_owned() };
        let send = |channel, request| async move { ImagesClient::new(channel).list(request).await };
        self.unary(request, send).await
    }

    /// Makes a node pull an image.
    pub async fn pull_image(&self, request: v1::PullImageRequest) -> Result<Pull, Error> {
        let send = |channel, request| async move { ImagesClient::new(channel).pull(request).await };
        Ok(Pull(self.open_stream(request, send).await?))
    }

    /// Indexes an image for the cluster, so that nodes can start it before they have its content.
    pub async fn prepare_image(
        &self,
        request: v1::PrepareImageRequest,
    ) -> Result<v1::PreparedImage, Error> {
        let send =
            |channel, request| async move { ImagesClient::new(channel).prepare(request).await };
        let deadlines =
            Deadlines { attempt: PREPARE_TIMEOUT, overall: PREPARE_TIMEOUT, ..self.deadlines() };
        self.with_deadlines(deadlines).unary(request, send).await
    }

    /// Removes an image of a node, or one of its names.
    pub async fn remove_image(
        &self,
        request: v1::RemoveImageRequest,
    ) -> Result<v1::RemovedImages, Error> {
        self.for_removal()
            .unary(request, |channel, request| async move {
                ImagesClient::new(channel).remove(request).await
            })
            .await
    }

    /// Removes the images of a node that no container uses.
    pub async fn prune_images(&self, node_name: &str) -> Result<v1::RemovedImages, Error> {
        let request = v1::PruneImagesRequest { node_name: node_name.to_owned() };
        self.for_removal()
            .unary(request, |channel, request| async move {
                ImagesClient::new(channel).prune(request).await
            })
            .await
    }

    /// Returns a client whose single attempt may use the whole deadline. Removing many files is
    /// slow, and a retry would find nothing left to report.
    pub(crate) fn for_removal(&self) -> Self {
        let deadlines = self.deadlines();
        self.with_deadlines(Deadlines { attempt: deadlines.overall, ..deadlines })
    }

    /// Imports the images of an archive on a node, in chunks of at most 64 KiB. A read error aborts
    /// the import, and the node keeps nothing. It is not retried, because the archive cannot be
    /// read twice.
    pub async fn import_images(
        &self,
        start: v1::ImportImagesStart,
        archive: impl Stream<Item = Result<Bytes, std::io::Error>> + Send + 'static,
    ) -> Result<Vec<v1::NodeImage>, Error> {
        let to_request = |body| v1::ImportImagesRequest { body: Some(body) };
        let is_complete = Arc::new(AtomicBool::new(true));
        let chunk_flag = is_complete.clone();
        let chunks = archive.scan((), move |(), chunk| {
            chunk_flag.store(chunk.is_ok(), Ordering::Relaxed);
            future::ready(chunk.ok().map(|bytes| to_request(RequestBody::Archive(bytes))))
        });
        let end_flag = is_complete.clone();
        let end = stream::once(future::lazy(move |_| end_flag.load(Ordering::Relaxed)));
        let end = end.filter_map(move |is_complete| {
            future::ready(is_complete.then(|| to_request(RequestBody::End(v1::ImportImagesEnd {}))))
        });
        let messages = stream::once(future::ready(to_request(RequestBody::Start(start))))
            .chain(chunks)
            .chain(end);
        let session = self.session();
        let result = ImagesClient::new(session.channel()).import(session.request(messages)).await;
        match result {
            Ok(response) => Ok(response.into_inner().images),
            Err(status) => Err(Error::from_status(&status)),
        }
    }
}
