//! Pulls and pushes. Nodes connect to the registries, with the credentials of the request.

use std::time::Duration;

use axum::{body::Body, response::Response};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use boss_proto::{
    builds::{self, Cause},
    image::{Credentials, Reference},
    v1,
};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::HeaderMap;
use serde_json::{Map, Value, json};

use super::{catalog::Image, emit, messages, names, store};
use crate::{
    engine::Engine,
    error::{Error, Result},
    request::{self, Params},
    response,
};

/// A pull that fails within this time gets an HTTP error. Later errors are in the stream.
const HEADER_DELAY_MAX: Duration = Duration::from_secs(10);

/// Lets `docker login` save the credentials. Only nodes know how to reach the registry.
pub(super) async fn login(body: Body) -> Result<Response> {
    // An unread body would close the connection while the client is still writing.
    let _: Value = request::json(body).await?;
    let status = "Credentials saved. The registry checks them at the next pull or push.";
    Ok(response::ok(&json!({ "Status": status, "IdentityToken": "" })))
}

pub(super) async fn pull(
    engine: &Engine,
    params: &Params,
    headers: &HeaderMap,
) -> Result<Response> {
    let text = params.get("fromImage").ok_or_else(|| Error::invalid("fromImage is missing"))?;
    if params.get("tag").is_none() && names::is_repository(text) {
        return Err(Error::unsupported("--all-tags", "name a tag"));
    }
    let name = names::with_version(text, params.get("tag"))?;
    let mut request = store::request(engine, params.get("platform"))?;
    request.docker_config = credentials(headers, &name)?;
    request.spec.pull = true;
    request.spec.source = Some(v1::ImageSource { image: name.to_string(), ..Default::default() });
    let first =
        json!({ "status": format!("Pulling from {}", name.repository()), "id": name.version() });
    let engine = engine.clone();
    let mut pulling = async move {
        let mut guard = store::start(&engine, request).await?;
        let stored = guard.finish(std::slice::from_ref(&name)).await;
        let cause = guard.build.final_status().and_then(builds::cause);
        drop(guard);
        let (_, is_new) = stored.map_err(|error| pull_error(&name, cause, error))?;
        report_pull(&engine, &name, is_new).await
    }
    .boxed();
    let early = tokio::time::timeout(HEADER_DELAY_MAX, &mut pulling).await;
    if let Ok(result) = early {
        pulling = std::future::ready(Ok(result?)).boxed();
    }
    Ok(respond(first, pulling))
}

async fn report_pull(engine: &Engine, name: &Reference, is_new: bool) -> Result<Vec<Value>> {
    let familiar = names::familiar(name);
    emit(engine, "pull", &familiar, &names::repository(name));
    let image = Image::find(engine, &familiar).await?;
    let digests = image.tags.iter().flat_map(|tag| &tag.pinned);
    let mut lines: Vec<_> = digests.map(|pinned| format!("Digest: {}", pinned.version())).collect();
    let outcome = if is_new { "Downloaded newer image" } else { "Image is up to date" };
    lines.push(format!("Status: {outcome} for {familiar}"));
    Ok(lines.iter().map(|line| json!({ "status": line })).collect())
}

/// Clients recognize a missing image by the status code and by these words.
fn pull_error(name: &Reference, cause: Option<Cause>, error: Error) -> Error {
    let name = names::familiar(name);
    Error::not_found(match cause {
        Some(Cause::ImageNotFound) => format!("No such image: {name}: manifest unknown: {error}"),
        Some(Cause::ImageAccessDenied) => format!(
            "pull access denied for {name}, repository does not exist or may require 'docker login': {error}"
        ),
        None => return error,
    })
}

pub(super) async fn push(
    engine: &Engine,
    text: &str,
    params: &Params,
    headers: &HeaderMap,
) -> Result<Response> {
    let name = names::with_version(text, params.get("tag"))?;
    let docker_config = credentials(headers, &name)?;
    let text = if params.get("tag").is_some() { names::familiar(&name) } else { text.to_owned() };
    let mut requests = Vec::new();
    for image in Image::select(engine, &text).await? {
        requests.extend(image.repo_tags().into_iter().map(|tag| v1::PushSnapshotRequest {
            namespace: engine.namespace.clone(),
            name: image.metadata.name.clone(),
            image: tag,
            docker_config: docker_config.clone(),
        }));
    }
    if requests.is_empty() {
        return Err(Error::invalid(format!("cannot push {text}: use NAME[:TAG]")));
    }
    let status =
        format!("The push refers to repository [{}/{}]", name.registry(), name.repository());
    Ok(respond(json!({ "status": status }), push_all(engine.clone(), requests).boxed()))
}

async fn push_all(engine: Engine, requests: Vec<v1::PushSnapshotRequest>) -> Result<Vec<Value>> {
    let mut report = Vec::new();
    for request in requests {
        let name = names::parse(&request.image)?;
        let digest = engine.client.push_snapshot(request).boxed().await?;
        emit(&engine, "push", &names::familiar(&name), &names::repository(&name));
        report.push(json!({ "status": format!("{}: digest: {digest}", name.version()) }));
        report.push(json!({ "aux": { "Tag": name.version(), "Digest": digest } }));
    }
    Ok(report)
}

fn respond(first: Value, rest: BoxFuture<'static, Result<Vec<Value>>>) -> Response {
    response::json_lines(stream::iter([first]).chain(rest.map(messages).flatten_stream()))
}

/// Returns `X-Registry-Auth` as a Docker config.json, which is empty without a login.
fn credentials(headers: &HeaderMap, image: &Reference) -> Result<Bytes> {
    let login = decode(headers, "X-Registry-Auth")?;
    logins_for(
        Map::from_iter([(image.registry().to_owned(), login.into())]),
        std::slice::from_ref(image),
    )
}

/// Returns the logins of `X-Registry-Config` for these images. Clients send all that they have.
pub(super) fn build_credentials(headers: &HeaderMap, images: &[Reference]) -> Result<Bytes> {
    logins_for(decode(headers, "X-Registry-Config")?, images)
}

pub(super) fn logins_for(mut sent: Map<String, Value>, images: &[Reference]) -> Result<Bytes> {
    // Credential helpers capitalize the field names.
    for login in sent.values_mut().filter_map(Value::as_object_mut) {
        *login = login.iter().map(|(key, value)| (key.to_lowercase(), value.clone())).collect();
    }
    let sent = json!({ "auths": sent }).to_string();
    let mut needed = Map::new();
    for image in images {
        let parsed = Credentials::parse_for(sent.as_bytes(), image).map_err(Error::invalid)?;
        let config: Value = serde_json::from_slice(&parsed.only_for(image)).unwrap_or_default();
        needed.extend(config["auths"].as_object().cloned().unwrap_or_default());
    }
    Ok(if needed.is_empty() { Bytes::new() } else { json!({ "auths": needed }).to_string().into() })
}

/// Decodes a JSON object in either base64 alphabet. Errors do not quote it.
fn decode(headers: &HeaderMap, name: &str) -> Result<Map<String, Value>> {
    let text = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // docker-java sends "null" unencoded.
    if ["", "null"].contains(&text) {
        return Ok(Map::new());
    }
    let bytes =
        URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_"));
    let parsed = bytes
        .ok()
        .and_then(|bytes| serde_json::from_slice::<Option<Map<String, Value>>>(&bytes).ok());
    parsed.map(Option::unwrap_or_default).ok_or_else(|| {
        Error::invalid(format!("{name} is not a JSON object in base64: log in again"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_gets_only_the_logins_of_its_base_images() {
        let sent = json!({
            "https://index.docker.io/v1/": { "Username": "me", "Password": "hub" },
            "other.example": { "username": "me", "password": "other" },
        });
        let mut headers = HeaderMap::new();
        headers
            .insert("x-registry-config", URL_SAFE_NO_PAD.encode(sent.to_string()).parse().unwrap());
        let bases = [names::parse("debian").unwrap()];
        let kept = Credentials::parse(&build_credentials(&headers, &bases).unwrap()).unwrap();
        assert_eq!(kept.find(&bases[0]).unwrap().password, "hub");
        assert!(kept.for_registry("other.example").is_none());
    }
}
