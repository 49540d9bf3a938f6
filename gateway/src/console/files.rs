//! Downloads and uploads a file of a sandbox, and downloads its log. All are streamed.

use std::time::Duration;

use axum::body::Body;
use boss_client::{
    Client,
    sandbox::{Error, LogOptions},
};
use futures_util::{StreamExt, stream};
use http::{Response, StatusCode, header, request::Parts};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{params::Params, problem::Problem, reply};

/// The longest wait between two chunks of an upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct File {
    path: String,
    limit: Option<String>,
}

#[derive(Deserialize)]
struct Log {
    previous: Option<String>,
}

fn params<T: DeserializeOwned>(request: &Parts) -> Result<(Params, T), Problem> {
    let pairs = form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes());
    let pairs = pairs.into_owned().map(|(name, value)| (name, Value::String(value)));
    let mut params = Params::from_map(pairs.collect())?;
    let args = params.take_args()?;
    Ok((params, args))
}

pub(super) async fn download(client: &Client, request: &Parts) -> Result<Response<Body>, Problem> {
    let (params, File { path, limit }) = params(request)?;
    let limit = limit.map(|text| text.parse::<u64>()).transpose();
    let limit = limit.map_err(|_| Problem::invalid("limit: must be a number of bytes"))?;
    let files = params.sandbox(client).files();
    let reader = files.open(&path, 0, limit).await?;
    let chunks = stream::try_unfold(reader, |mut reader| async move {
        let bytes = reader.next().await?;
        Ok::<_, Error>(bytes.map(|bytes| (bytes, reader)))
    });
    attachment(path.rsplit('/').next().unwrap_or_default(), Body::from_stream(chunks))
}

/// Streams all of a container's log that its node has kept.
pub(super) async fn download_log(
    client: &Client,
    request: &Parts,
) -> Result<Response<Body>, Problem> {
    let (params, Log { previous }) = params(request)?;
    let sandbox = params.sandbox(client);
    let options = LogOptions { previous: previous.is_some(), ..LogOptions::default() };
    let logs = sandbox.logs(options).await?;
    let lines = stream::try_unfold(logs, |mut logs| async move {
        let line = logs.next().await?.map(|record| {
            let mut line = record.content.to_vec();
            line.extend((!record.partial).then_some(b'\n'));
            line
        });
        Ok::<_, Error>(line.map(|line| (line, logs)))
    });
    attachment(&format!("{}.log", params.name), Body::from_stream(lines))
}

/// Returns an untyped attachment: a browser must not render sandbox content as a page of this
/// origin.
fn attachment(name: &str, body: Body) -> Result<Response<Body>, Problem> {
    let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
    let response = Response::builder()
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(header::CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}"));
    Ok(response.body(body)?)
}

/// Streams an upload. The file is replaced only when all of it has arrived.
pub(super) async fn upload(
    client: &Client,
    request: &Parts,
    body: Body,
) -> Result<Response<Body>, Problem> {
    let (params, File { path, .. }) = params(request)?;
    let files = params.sandbox(client).files();
    let mut writer = files.create(&path, None).await?;
    let mut chunks = body.into_data_stream();
    loop {
        match tokio::time::timeout(IDLE_TIMEOUT, chunks.next()).await {
            Ok(Some(Ok(bytes))) => writer.write(bytes).await?,
            Ok(None) => break,
            Ok(Some(Err(_))) | Err(_) => {
                return Err(Problem::invalid("the upload is incomplete, and nothing was written"));
            }
        }
    }
    let info = writer.finish().await?;
    Ok(reply(StatusCode::OK, &json!(info)))
}
