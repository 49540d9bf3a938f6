//! Uploads and downloads of single files, streamed.

use std::time::Duration;

use axum::body::Body;
use boss_client::{Sandbox, sandbox::Files};
use futures_util::stream;
use http::{Response, request::Parts};
use serde::Deserialize;
use serde_json::{Value, json};

use super::problem::Problem;
use crate::compat::{body, multipart::Multipart};

/// How long to keep reading the rest of a rejected upload.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);
const PATH_BYTES_MAX: usize = 4_096;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Download {
    path: String,
}

pub(super) async fn download(
    sandbox: &Sandbox,
    request: Download,
) -> Result<Response<Body>, Problem> {
    let reader = sandbox.files().open(&request.path, 0, None).await?;
    let contents = stream::try_unfold(Box::new(reader), |mut reader| async move {
        reader.next().await.map(|bytes| bytes.map(|bytes| (bytes, reader)))
    });
    Ok(body::with_content_type("application/octet-stream", Body::from_stream(contents)))
}

/// Handles an upload. `sandbox` is the box, or the reason why it cannot accept files.
pub(super) async fn upload(
    sandbox: Result<Sandbox, Problem>,
    request: &Parts,
    body: Body,
    digits: &str,
) -> Result<Value, Problem> {
    let mut parts = Multipart::new(&request.headers, body).map_err(Problem::malformed)?;
    let uploaded = match sandbox {
        Ok(sandbox) => receive(&sandbox, &mut parts, digits).await,
        Err(problem) => Err(problem),
    };
    if uploaded.is_err() {
        // The SDK reads the response only after sending everything, and would otherwise see a
        // connection reset.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, parts.discard()).await;
    }
    uploaded
}

/// Receives a multipart upload. If the file arrives before its destination path, it is staged in
/// the box under a temporary name that ends in `digits`.
async fn receive(sandbox: &Sandbox, parts: &mut Multipart, digits: &str) -> Result<Value, Problem> {
    let files = sandbox.files();
    let staging_path = format!("/.boxrun-upload-{digits}");
    let mut written = None;
    let received = async {
        let mut dest = None;
        while let Some(part) = parts.next_part().await.map_err(Problem::malformed)? {
            let name = part.name().unwrap_or_default().to_owned();
            match name.as_str() {
                "dest" if dest.is_none() => dest = Some(text(parts).await?),
                "file" if written.is_none() => {
                    let path = dest.clone().unwrap_or_else(|| staging_path.clone());
                    write(&files, &path, parts).await?;
                    written = Some(path);
                }
                _ => {
                    return Err(Problem::malformed(format!("unknown or duplicate part {name:?}")));
                }
            }
        }
        let (Some(dest), Some(path)) = (dest, &written) else {
            return Err(Problem::malformed("the parts file and dest are required"));
        };
        if *path != dest {
            files.rename(path, &dest).await?;
        }
        Ok(json!({ "ok": true, "dest": dest }))
    };
    let uploaded = received.await;
    if uploaded.is_err() && written.as_ref() == Some(&staging_path) {
        let _ = files.remove(&staging_path, false).await;
    }
    uploaded
}

async fn write(files: &Files, path: &str, part: &mut Multipart) -> Result<(), Problem> {
    let mut writer = files.create(path, None).await?;
    while let Some(bytes) = part.chunk().await.map_err(Problem::malformed)? {
        writer.write(bytes).await?;
    }
    writer.finish().await?;
    Ok(())
}

async fn text(part: &mut Multipart) -> Result<String, Problem> {
    let mut text = Vec::new();
    while let Some(bytes) = part.chunk().await.map_err(Problem::malformed)? {
        text.extend_from_slice(&bytes);
        if text.len() > PATH_BYTES_MAX {
            return Err(format!("dest: must be at most {PATH_BYTES_MAX} bytes").into());
        }
    }
    String::from_utf8(text).map_err(|_| Problem::from("dest: must be valid UTF-8".to_owned()))
}
