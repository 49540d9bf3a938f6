//! The images stream: lists, imports, pulls and removes images on this node. The server has
//! authorized it.

use std::time::Duration;

use boss_node_images::{
    Credentials, Error, Image, Images, Progress, ProgressSnapshot, PullPolicy, Reference, Removed,
};
use boss_proto::{
    quantity::Bytes,
    streams::Images as Purpose,
    v1::{
        self, images_answer::Body as Response, images_refusal::Kind as RefusalKind,
        images_start::Body as Request, import_images_request::Body as ImportRequest,
        pull_image_response::Body as Pulled,
    },
};
use tokio::io::{AsyncWriteExt, DuplexStream};

use super::channels::{Input, Output};

/// Frequent enough for a smooth progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The buffer for an archive between the network and the store.
const PIPE_BYTES: usize = 1024 * 1024;

/// The stream's only error; errors of the store are sent as responses.
#[derive(Debug, thiserror::Error)]
#[error("this agent does not know the request: it is older than the servers")]
pub(crate) struct UnknownRequest;

/// One request about images.
pub(crate) struct ImageStream {
    /// The request.
    pub(crate) start: v1::ImagesStart,
    /// The archive, for an import.
    pub(crate) input: Input<Purpose>,
    /// The response, preceded by progress reports for a pull.
    pub(crate) output: Output<Purpose>,
    /// The image store.
    pub(crate) images: Images,
}

impl ImageStream {
    /// Serves the request. Dropping the future leaves no partial result.
    pub(crate) async fn run(self) -> Result<(), UnknownRequest> {
        let Self { start, input, output, images } = self;
        let result = match start.body {
            Some(Request::List(_)) => {
                let listed = [images.list(), images.orphans()].concat();
                let lazy_digests = images.list_lazy().iter().map(ToString::to_string).collect();
                Ok(Response::Images(v1::ImageList { lazy_digests, ..to_list(&listed) }))
            }
            Some(Request::Import(start)) => import(&images, start, input).await,
            Some(Request::Pull(request)) => pull(&images, request, &output).await,
            Some(Request::Remove(request)) => {
                images.remove(&request.image).await.map(removed_response)
            }
            Some(Request::Prune(_)) => images.prune().await.map(removed_response),
            None => return Err(UnknownRequest),
        };
        let response = result.unwrap_or_else(|error| Response::Refusal(to_refusal(&error)));
        // The caller may have gone.
        let _ = output.send(&v1::ImagesAnswer { body: Some(response) }).await;
        Ok(())
    }
}

async fn import(
    images: &Images,
    start: v1::ImportImagesStart,
    input: Input<Purpose>,
) -> Result<Response, Error> {
    let names: Vec<Reference> =
        start.names.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
    let (sender, archive) = tokio::io::duplex(PIPE_BYTES);
    let (images, ()) =
        tokio::try_join!(images.import(archive, &names), forward_archive(input, sender))?;
    Ok(Response::Images(to_list(&images)))
}

async fn pull(
    images: &Images,
    request: v1::PullImageRequest,
    output: &Output<Purpose>,
) -> Result<Response, Error> {
    let name: Reference = request.image.parse()?;
    let credentials = match &request.docker_config[..] {
        [] => Vec::new(),
        text => vec![Credentials::parse(text)?],
    };
    let progress = Progress::default();
    let pulling = images.ensure(&name, PullPolicy::Always, &credentials, &progress);
    tokio::pin!(pulling);
    let mut reported = ProgressSnapshot::default();
    loop {
        tokio::select! {
            guard = &mut pulling => {
                let guard = guard?;
                // A pull is requested so that later pods need no other machine.
                images.unpack_replica(&guard).await?;
                return Ok(pull_response(Pulled::Image(guard.to_proto())));
            }
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
        }
        let current = progress.snapshot();
        if current != reported {
            reported = current;
            let response = pull_response(Pulled::Progress(progress_to_proto(current)));
            if output.send(&v1::ImagesAnswer { body: Some(response) }).await.is_err() {
                return Err(Error::ShuttingDown);
            }
        }
    }
}

fn to_refusal(error: &Error) -> v1::ImagesRefusal {
    let kind = match error {
        Error::NotFound(_) | Error::NoSuchImage { .. } => RefusalKind::NotFound,
        Error::InvalidName(_) | Error::BadCredentials(_) => RefusalKind::Invalid,
        _ => RefusalKind::Failed,
    };
    v1::ImagesRefusal { kind: kind.into(), message: error.to_string() }
}

fn pull_response(body: Pulled) -> Response {
    Response::Pull(v1::PullImageResponse { body: Some(body) })
}

fn progress_to_proto(progress: ProgressSnapshot) -> v1::PullProgress {
    let count = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    v1::PullProgress {
        layers: count(progress.layers),
        layers_done: count(progress.layers_done),
        bytes: progress.bytes,
        bytes_done: progress.bytes_done,
    }
}

fn to_list(images: &[Image]) -> v1::ImageList {
    v1::ImageList { images: images.iter().map(Image::to_proto).collect(), ..Default::default() }
}

fn removed_response(removed: Removed) -> Response {
    Response::Removed(v1::RemovedImages {
        names: removed.names,
        digests: removed.images.iter().map(ToString::to_string).collect(),
        size: Bytes(removed.bytes).to_string(),
    })
}

/// Forwards the chunks of an archive to the store. If the sender disconnects early, no image is
/// created.
async fn forward_archive(
    mut input: Input<Purpose>,
    mut archive: DuplexStream,
) -> Result<(), Error> {
    loop {
        match input.next().await.and_then(|message| message.body) {
            Some(ImportRequest::Archive(bytes)) => {
                if archive.write_all(&bytes).await.is_err() {
                    // The store has failed, and reports its own error.
                    return Ok(());
                }
            }
            Some(ImportRequest::End(_)) => return Ok(()),
            Some(ImportRequest::Start(_)) | None => return Err(Error::Truncated),
        }
    }
}
