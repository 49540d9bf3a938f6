//! Decodes the requests that upload files, without buffering them in memory.

use std::{collections::BTreeMap, io::Write};

use axum::body::Body;
use boss_client::sandbox::Error;
use boss_proto::v1;
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{
    HeaderMap, HeaderValue, StatusCode,
    header::{CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_TYPE},
};
use serde_json::json;

use super::{
    Problem, Reply, SandboxRequest, envd::METADATA_PREFIX, filesystem::name_of, header, query,
    retry::retry, upload::write,
};
use crate::compat::{body, multipart::Multipart};

/// A chunk of this size inflates to at most 4 MiB.
const GZIP_CHUNK_BYTES: usize = 4_096;
/// The maximum number of files in one multipart request.
const FILES_MAX: usize = 10_000;
/// The kernel's limit on the name of an extended attribute, without the prefix.
const METADATA_KEY_BYTES_MAX: usize = 246;

/// A fallible stream of bytes.
pub(super) type Chunks<'a> = BoxStream<'a, Result<Bytes, Problem>>;

pub(super) async fn health(context: &SandboxRequest) -> Reply {
    // The files of a stopped container can be read too, but it has no /proc.
    let files = context.files();
    match retry(|| files.stat("/proc/version")).await {
        Ok(_) => Ok(body::empty(StatusCode::NO_CONTENT)),
        Err(Error::FileNotFound(_)) => Err(Problem::gone("it is not running")),
        Err(error) => Err(Problem::in_sandbox(error)),
    }
}

pub(super) async fn upload(context: &SandboxRequest, body: Body) -> Reply {
    let metadata = metadata(&context.parts.headers)?;
    let has_metadata = !metadata.is_empty();
    let mut chunks = body_chunks(body);
    if header(&context.parts, CONTENT_ENCODING.as_str()) == Some("gzip") {
        chunks = gunzip(chunks);
    }
    let files = context.files().in_place().attributes(METADATA_PREFIX, metadata);
    let mut written = Vec::new();
    let path = query(&context.parts).remove("path").filter(|path| !path.is_empty());
    let missing = || Problem::invalid("path: is missing");
    if header(&context.parts, CONTENT_TYPE.as_str())
        .is_some_and(|value| value.starts_with("multipart/"))
    {
        let body = Body::from_stream(chunks.map_err(|problem| problem.message));
        let mut parts = Multipart::new(&context.parts.headers, body)?;
        while let Some(part) = parts.next_part().await? {
            if part.name() != Some("file") {
                continue;
            }
            // A signed link is valid only for its own path.
            if written.len() >= if path.is_some() { 1 } else { FILES_MAX } {
                return Err(
                    format!("send one file with a path, or at most {FILES_MAX} without").into()
                );
            }
            let part_name = part.headers().get(CONTENT_DISPOSITION).and_then(file_name);
            let path = context.defaults.resolve(&path.clone().or(part_name).ok_or_else(missing)?);
            let chunks = stream::try_unfold(&mut parts, |parts| async move {
                Ok::<_, Problem>(parts.chunk().await?.map(|bytes| (bytes, parts)))
            });
            let chunks = chunks.boxed();
            written.push(write(&context.api, &files, &path, None, chunks).await?);
        }
    } else {
        let path = context.defaults.resolve(&path.ok_or_else(missing)?);
        written.push(write(&context.api, &files, &path, None, chunks).await?);
    }
    if has_metadata && written.iter().any(|info| info.attributes.is_empty()) {
        let message = "metadata: the file was written without it; upgrade the sandbox's node";
        return Err(Problem::invalid(message));
    }
    let entry = |v1::FileInfo { path, attributes, .. }: &v1::FileInfo| {
        let mut entry = json!({ "path": path, "name": name_of(path), "type": "file" });
        if has_metadata {
            entry["metadata"] = json!(attributes);
        }
        entry
    };
    Ok(body::reply(StatusCode::OK, &written.iter().map(entry).collect::<Vec<_>>()))
}

/// Collects the `X-Metadata-KEY` headers.
fn metadata(headers: &HeaderMap) -> Result<BTreeMap<String, String>, Problem> {
    let mut metadata = BTreeMap::new();
    for (name, value) in headers {
        let Some(key) = name.as_str().strip_prefix("x-metadata-") else { continue };
        let (1..=METADATA_KEY_BYTES_MAX, Ok(value)) = (key.len(), value.to_str()) else {
            return Err(Problem::invalid(format!(
                "metadata: use keys of 1 to {METADATA_KEY_BYTES_MAX} bytes, and ASCII values"
            )));
        };
        metadata.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    Ok(metadata)
}

/// Parses the `filename` of a part. Python's SDK escapes backslashes and JavaScript's does not, so
/// a single one is taken literally.
fn file_name(disposition: &HeaderValue) -> Option<String> {
    let (_, value) = str::from_utf8(disposition.as_bytes()).ok()?.split_once("filename=")?;
    let Some(quoted) = value.strip_prefix('"') else {
        return value.split(';').next().map(|name| name.trim().to_owned());
    };
    let mut name = String::new();
    let mut rest = quoted.chars().peekable();
    loop {
        match rest.next()? {
            '"' => return Some(name),
            '\\' => name.push(rest.next_if(|next| matches!(next, '\\' | '"')).unwrap_or('\\')),
            other => name.push(other),
        }
    }
}

pub(super) fn body_chunks(body: Body) -> Chunks<'static> {
    body.into_data_stream().map_err(|_| Problem::invalid("the upload was interrupted")).boxed()
}

pub(super) fn gunzip(compressed: Chunks<'static>) -> Chunks<'static> {
    let start = Some((compressed, Bytes::new(), MultiGzDecoder::new(Vec::new())));
    let invalid_gzip =
        |error: std::io::Error| Problem::invalid(format!("invalid gzip data: {error}"));
    let pieces = stream::try_unfold(start, move |state| async move {
        let Some((mut compressed, mut pending, mut decoder)) = state else { return Ok(None) };
        if pending.is_empty() {
            match compressed.try_next().await? {
                Some(bytes) => pending = bytes,
                None => {
                    return Ok(Some((Bytes::from(decoder.finish().map_err(invalid_gzip)?), None)));
                }
            }
        }
        let piece = pending.split_to(pending.len().min(GZIP_CHUNK_BYTES));
        decoder.write_all(&piece).map_err(invalid_gzip)?;
        let plain = Bytes::from(std::mem::take(decoder.get_mut()));
        Ok::<_, Problem>(Some((plain, Some((compressed, pending, decoder)))))
    });
    pieces.boxed()
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, write::GzEncoder};

    use super::*;

    #[test]
    fn a_file_name_is_read_with_escaped_and_with_plain_backslashes() {
        for (value, expected) in [
            (r#""a\\b\\""#, Some(r"a\b\")),
            (r#""a\b \"ü\"; c""#, Some(r#"a\b "ü"; c"#)),
            ("plain; other=1", Some("plain")),
            (r#""open"#, None),
        ] {
            let header = format!(r#"form-data; name="file"; filename={value}"#);
            let header = HeaderValue::from_bytes(header.as_bytes()).unwrap();
            assert_eq!(file_name(&header).as_deref(), expected, "{value}");
        }
    }

    #[tokio::test]
    async fn gzip_is_inflated_in_small_chunks_and_a_truncated_stream_is_an_error() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&vec![7; 20 << 20]).unwrap();
        let compressed = encoder.finish().unwrap();
        let sizes = async |bytes: &[u8]| {
            let plain = gunzip(body_chunks(bytes.to_vec().into()));
            plain.map_ok(|piece| piece.len()).try_collect::<Vec<_>>().await
        };
        let chunk_sizes = sizes(&compressed).await.unwrap();
        assert_eq!(chunk_sizes.iter().sum::<usize>(), 20 << 20);
        assert!(chunk_sizes.iter().all(|size| *size <= 5 << 20), "{chunk_sizes:?}");
        assert!(sizes(&compressed[..compressed.len() - 9]).await.is_err());
    }
}
