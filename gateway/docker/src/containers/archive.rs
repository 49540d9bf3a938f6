//! Copies files into and out of a container as tar archives.

mod dot_prefix;

use std::{future::pending, io::Write};

use axum::{body::Body, extract::State, response::Response};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use boss_client::sandbox::{Error as SandboxError, Files};
use boss_proto::v1::{self, file_info::Type};
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, StatusCode};
use pbjson_types::Timestamp;
use serde_json::json;
use tokio::sync::mpsc;

use crate::{
    binds::{self, Changes},
    container::Container,
    engine::Engine,
    error::{Error, Result},
    request::Params,
    response,
};

/// The type bits of Go's `os.FileMode`.
const MODE_DIRECTORY: u32 = 1 << 31;
const MODE_SYMLINK: u32 = 1 << 27;
const MODE_IRREGULAR: u32 = 1 << 19;
/// The first byte of a gzip stream. A tar archive starts with a file name instead.
const GZIP_MAGIC: u8 = 0x1f;
/// How much is decompressed at once. It can grow a thousandfold.
const GZIP_CHUNK_BYTES: usize = 8 * 1024;

/// The file or directory that a request names.
struct Target {
    files: Files,
    is_root: bool,
    path: String,
    info: v1::FileInfo,
}

impl Target {
    async fn find(engine: &Engine, container: &Container, params: &Params) -> Result<Self> {
        let path = params.get("path").ok_or_else(|| Error::invalid("path cannot be empty"))?;
        let path = format!("/{}", path.trim_start_matches('/'));
        let sandbox = container.scheduled_sandbox(engine).await?;
        synchronize(engine, container).await;
        let mut files = sandbox.files().user("0");
        let mut info = files.stat(&path).await;
        // Docker copies as root. Where policy forbids that, the container's user does it.
        let is_root = !matches!(info, Err(SandboxError::PermissionDenied(_)));
        if !is_root {
            files = sandbox.files();
            info = files.stat(&path).await;
        }
        let info = info.map_err(|error| match error {
            SandboxError::FileNotFound(_) => Error::not_found(format!(
                "Could not find the file {path} in container {}",
                container.name
            )),
            error => error.into(),
        })?;
        Ok(Self { files, is_root, path, info })
    }

    fn respond(&self, body: Body) -> Response {
        let info = &self.info;
        let (kind, link_target) = match info.r#type() {
            Type::File => (0, ""),
            Type::Directory => (MODE_DIRECTORY, ""),
            Type::Symlink => (MODE_SYMLINK, info.symlink_target.as_str()),
            Type::Other | Type::Unspecified => (MODE_IRREGULAR, ""),
        };
        let modified =
            Timestamp { seconds: info.modified_seconds, nanos: info.modified_nanos.cast_signed() };
        let stat = json!({
            "name": self.path.rsplit('/').find(|name| !name.is_empty()).unwrap_or("/"),
            "size": info.size,
            "mode": kind | (info.mode & 0o777),
            "mtime": response::rfc3339(Some(&modified)),
            "linkTarget": link_target,
        });
        let stat = HeaderValue::try_from(BASE64_STANDARD.encode(stat.to_string()));
        let mut response = response::with_type("application/x-tar", body);
        response.headers_mut().insert("x-docker-container-path-stat", stat.expect("it is ASCII"));
        response
    }
}

/// A failure is ignored, because a copy is the way to rescue what cannot be synchronized.
async fn synchronize(engine: &Engine, container: &Container) {
    let _ = binds::flush(engine, container, Changes::Reported).await;
}

pub(super) async fn head(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    Ok(Target::find(&engine, &container, &params).await?.respond(Body::empty()))
}

pub(super) async fn get(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let target = Target::find(&engine, &container, &params).await?;
    let download = target.files.read_archive(&target.path).await?;
    let chunks = stream::try_unfold(download, |mut download| async move {
        let chunk = download.next().await?;
        Ok::<_, Error>(chunk.map(|chunk| (chunk, download)))
    });
    let mut prefix = target.path.ends_with("/.").then(dot_prefix::DotPrefix::default);
    let chunks = chunks.map(move |chunk: Result<Bytes>| match &mut prefix {
        Some(prefix) => prefix.push(&chunk?).map_err(Error::internal),
        None => chunk,
    });
    Ok(target.respond(Body::from_stream(chunks)))
}

pub(super) async fn put(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
    body: Body,
) -> Result<StatusCode> {
    let mut target = Target::find(&engine, &container, &params).await?;
    if params.flag("copyUIDGID") && target.is_root {
        // Docker gives the files to the container's user. Without one, they keep their owners.
        let user = container.config["User"].as_str().unwrap_or_default();
        target.files = target.files.owner(user).keep_owners();
    }
    if target.info.r#type() != Type::Directory {
        return Err(Error::invalid("extraction point is not a directory"));
    }
    let (sender, mut receiver) = mpsc::channel(1);
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
    // After an error the upload is dropped unfinished, which discards its files.
    let failure = async move {
        if let Err(error) = decompress(body, &sender).await {
            return error;
        }
        drop(sender);
        pending().await
    };
    tokio::select! {
        error = failure => return Err(error),
        sent = Box::pin(target.files.write_archive(&target.path, chunks)) => sent?,
    };
    synchronize(&engine, &container).await;
    Ok(StatusCode::OK)
}

/// Forwards a tar archive that may be compressed with gzip.
async fn decompress(body: Body, tar: &mpsc::Sender<Bytes>) -> Result<()> {
    let mut chunks = body.into_data_stream();
    let mut is_gzip = None;
    let mut decoder = MultiGzDecoder::new(Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(Error::invalid)?;
        if !*is_gzip.get_or_insert(chunk.first() == Some(&GZIP_MAGIC)) {
            let _ = tar.send(chunk).await;
            continue;
        }
        for part in chunk.chunks(GZIP_CHUNK_BYTES) {
            decoder.write_all(part).map_err(Error::invalid)?;
            let _ = tar.send(std::mem::take(decoder.get_mut()).into()).await;
        }
    }
    if is_gzip == Some(true) {
        let _ = tar.send(decoder.finish().map_err(Error::invalid)?.into()).await;
    }
    Ok(())
}
