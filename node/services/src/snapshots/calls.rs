//! Handles the servers' requests about snapshots and blobs, each on one stream of the tunnel. The
//! servers have already checked permissions.

use boss_base::tasks::{OnExit, Tasks};
use boss_client::tunnel::{Frames, Incoming, Socket, write_message};
use boss_node_images::{Credentials, Images, Origin, Reference};
use boss_node_runtime::{self as runtime, cpu};
use boss_proto::{
    ids::Uid,
    image_indexes::UNSUITABLE_NODE,
    intent::SandboxClass,
    snapshots::MESSAGE_BYTES_MAX,
    v1::{self, snapshot_call::Body},
};
use boss_sandbox::SandboxId;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::oneshot,
};

use super::Fetcher;
use crate::{sandbox_index::SandboxIndex, snapshots::RESOLVED_FILE};

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error(transparent)]
    Store(#[from] boss_node_images::Error),
    #[error(transparent)]
    Provider(#[from] runtime::Error),
    #[error("{0}")]
    Other(&'static str),
}

/// Serves one request.
pub(crate) async fn serve(
    request: Incoming,
    fetcher: &Fetcher,
    index: &SandboxIndex,
    tasks: &Tasks,
) {
    let Ok(stream) = request.accept() else { return };
    let mut socket = Socket::start(tasks, stream, ());
    let call = Frames::new(&mut socket, MESSAGE_BYTES_MAX).next().await;
    let Ok(v1::SnapshotCall { body }) = call else { return };
    let images = &fetcher.images;
    let mut response = v1::SnapshotAnswer::default();
    let mut outgoing = None;
    let handling = async {
        match body {
            Some(Body::Capture(call)) => {
                response.content =
                    Some(capture_uninterruptibly(call, fetcher, index, tasks).await?);
            }
            Some(Body::Store(request)) => response.uids.push(fetcher.store(&request).await?),
            Some(Body::List(_)) => response.uids = images.intact_snapshot_uids().await?,
            Some(Body::Verify(call)) => response.uids = images.verify_snapshots(call.uids).await?,
            Some(Body::Review(_)) => fetcher.review().await,
            Some(Body::Describe(name)) => {
                response.content = Some(images.describe(&name).await?);
            }
            Some(Body::Send(call)) => outgoing = Some(images.open_outgoing(&call).await?),
            Some(Body::Prepare(call)) => response = prepare(call, images).await,
            Some(Body::Architectures(call)) => {
                let configs = call.docker_configs.iter();
                let logins: Vec<_> = configs.flat_map(|text| Credentials::parse(text)).collect();
                let name = reference(&call.image)?;
                response.architectures = images.architectures(&name, &logins).await?;
            }
            Some(Body::Push(call)) => response.digest = push(call, images).await?,
            None => {
                return Err(CallError::Other(
                    "the agent does not support this request: upgrade it",
                ));
            }
        }
        Ok::<(), CallError>(())
    };
    let result = handling.await;
    if let Err(failure) = result {
        "NodeError".clone_into(&mut response.reason);
        response.message = failure.to_string();
    }
    let (Ok(()), Some(outgoing)) = (write_message(&mut socket, &response).await, outgoing) else {
        return;
    };
    match outgoing.send(socket).await {
        // Wait until the server closes the stream. A dropped socket does not linger long enough for
        // a slow receiver to read all data.
        Ok(mut socket) => drop(socket.shutdown().await.and(socket.read_u8().await)),
        Err(error) => tracing::info!(%error, "cannot send a blob"),
    }
}

/// Runs a capture to completion even if the server disconnects: a provider must resume what it has
/// paused, and the next leader asks for the result.
async fn capture_uninterruptibly(
    call: v1::CaptureCall,
    fetcher: &Fetcher,
    index: &SandboxIndex,
    tasks: &Tasks,
) -> Result<v1::ImageContent, CallError> {
    let (sender, result) = oneshot::channel();
    let fetcher = fetcher.clone();
    let index = index.clone();
    tasks.spawn("snapshot", OnExit::Log, async move {
        let _ = sender.send(capture(call, &fetcher, &index).await);
    });
    result.await.unwrap_or(Err(CallError::Other("the agent has stopped: try again")))
}

async fn capture(
    call: v1::CaptureCall,
    fetcher: &Fetcher,
    index: &SandboxIndex,
) -> Result<v1::ImageContent, CallError> {
    let images = &fetcher.images;
    let v1::CaptureCall { snapshot_uid, pod_uid, container, bytes_max, memory, .. } = call;
    let _guard = images.lock_snapshot(&snapshot_uid).await;
    if let Some((_, content)) = images.snapshot(&snapshot_uid) {
        return Ok(content);
    }
    let pod = Uid::from(pod_uid);
    let container = container.unwrap_or_default();
    let no_files =
        || CallError::Other("the node does not have the container's files: start the pod");
    let sandbox = index.files(&pod, &container.name, false).await?.ok_or_else(no_files)?.sandbox;
    if sandbox.id.attempt == SandboxId::FILE_SERVER {
        return Err(CallError::Other("a microVM must be running for a snapshot: start the pod"));
    }
    // An idle pod is woken. One that was suspended on request stays suspended, and is captured as
    // it is.
    let _busy = index.wake(&pod).await;
    let runtime = &sandbox.runtime;
    let id = &sandbox.id;
    let no_image =
        || CallError::Other("the pod has no image: snapshots are taken of containers and VMs");
    let record = runtime.inspect(id)?;
    let image = record.image.ok_or_else(no_image)?;
    let measured = sandbox.clone();
    let bytes =
        boss_base::tasks::spawn_blocking(move || measured.runtime.disk_usage(&measured.id)).await;
    let mut capture = images.begin_capture(bytes.ok().flatten().unwrap_or(0), bytes_max).await?;
    let cancellation = capture.cancellation();
    let cancelling = async {
        fetcher.wait_until_deleted(&snapshot_uid).await;
        cancellation.cancel();
        // Let the provider finish, so that it resumes the sandbox.
        std::future::pending().await
    };
    let frozen = index.freezes(&pod).begin(images.clock());
    let capturing = if memory {
        runtime.capture_with_memory(id, &mut capture)
    } else {
        runtime.capture(id, &mut capture)
    };
    let captured = tokio::select! {
        captured = capturing => captured,
        never = cancelling => never,
    };
    drop(frozen);
    // The files of an exited sandbox may have been removed or moved meanwhile, so the capture may
    // be partial.
    if !index.is_current(&sandbox) {
        return Err(CallError::Other("the snapshot is incomplete: the sandbox has ended"));
    }
    captured?;
    if capture.has_memory() {
        if runtime.description().class() == SandboxClass::Container {
            capture.set_requirements("", cpu::container_properties());
        }
        if let Some(text) =
            fetcher.networks.as_ref().and_then(|networks| networks.resolved_names(&pod))
        {
            let written = text.and_then(|text| std::fs::write(capture.file(RESOLVED_FILE), text));
            written.map_err(|_| {
                CallError::Other("cannot write the snapshot: free disk space on the node")
            })?;
        }
    }
    let start_time_variables = record
        .spec
        .map(|spec| [spec.start_time_variables, spec.saved_variables].concat())
        .unwrap_or_default();
    let origin = Origin {
        snapshot_uid,
        provider: runtime.description().name().to_owned(),
        image: image.digest.parse().map_err(|_| no_image())?,
        image_name: image.name,
        container,
        start_time_variables,
    };
    Ok(capture.complete(origin).await?)
}

async fn prepare(call: v1::PrepareCall, images: &Images) -> v1::SnapshotAnswer {
    let failed = |reason: &str, message| v1::SnapshotAnswer {
        reason: reason.to_owned(),
        message,
        ..Default::default()
    };
    // Without root, the unpacked files do not have the image's owners.
    if !rustix::process::geteuid().is_root() {
        return failed(
            UNSUITABLE_NODE,
            "only an agent that runs as root indexes images".to_owned(),
        );
    }
    match images.prepare(call).await {
        Ok(image) => v1::SnapshotAnswer { image: Some(image), ..Default::default() },
        Err(
            error @ (boss_node_images::Error::DiskFull(_)
            | boss_node_images::Error::NotFound(_)
            | boss_node_images::Error::NoSuchPlatform { .. }),
        ) => failed(UNSUITABLE_NODE, error.to_string()),
        Err(error) => failed(error.reason(), error.to_string()),
    }
}

async fn push(call: v1::PushCall, images: &Images) -> Result<String, CallError> {
    let request = call.request.unwrap_or_default();
    let credentials = match &request.docker_config[..] {
        [] => Vec::new(),
        text => vec![Credentials::parse(text).map_err(boss_node_images::Error::from)?],
    };
    let destination = reference(&request.image)?;
    Ok(images.push_snapshot(&call.snapshot_uid, &destination, &credentials).await?.to_string())
}

fn reference(name: &str) -> Result<Reference, boss_node_images::Error> {
    Ok(name.parse()?)
}
