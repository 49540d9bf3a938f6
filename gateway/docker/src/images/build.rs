//! The API of Docker's classic builder, on Boss's build engine.

pub(super) mod options;
mod output;

use std::collections::BTreeMap;

use axum::{body::Body, extract::State, response::Response};
use boss_client::{
    CollectionOptions,
    build::{BuildRequest, ContextUpload},
};
use boss_dockerfile::{Dockerfile, Options, Patterns, Planned};
use boss_proto::{image::Reference, quantity::Bytes, v1};
use futures_util::{FutureExt, StreamExt};
use http::HeaderMap;
use serde_json::json;

use super::{
    names, registry,
    store::BuildGuard,
    upload::{self, Archive},
};
use crate::{
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    request::Params,
    response,
};

pub(super) const IGNORE_FILE: &str = ".dockerignore";

pub(super) async fn build(
    State(engine): State<Engine>,
    headers: HeaderMap,
    params: Params,
    body: Body,
) -> Result<Response> {
    let mut request = match options::request(&engine, &params) {
        Ok(request) => request,
        Err(error) => {
            // Clients read no response until they have sent the whole body.
            let mut chunks = body.into_data_stream();
            while let Some(Ok(_)) = chunks.next().await {}
            return Err(error);
        }
    };
    let path = upload::clean(params.get("dockerfile").unwrap_or("Dockerfile"))
        .ok_or_else(|| Error::invalid("dockerfile: must be within the build context"))?;
    let upload = start_upload(&engine, &params)?;
    let is_document =
        |file: &str, _: &[u8]| file.eq_ignore_ascii_case(&path) || file == IGNORE_FILE;
    let mut archive = Archive::receive(upload, body, &is_document).boxed().await?;
    request.spec.dockerfile = take_dockerfile(&mut archive, &path)?;
    request.docker_config = registry::build_credentials(&headers, &base_images(&request)?)?;
    request.spec.context = Some(archive.into_context().await?);
    let tags = request.spec.tags.iter().map(|tag| names::parse(tag)).collect::<Result<_>>()?;
    let build = BuildGuard::start(&engine, request).boxed().await?;
    Ok(output::follow(build, tags, params.flag("q")))
}

/// Builds of one repository go to the node that has its files and its cache.
pub(super) fn start_upload(engine: &Engine, params: &Params) -> Result<ContextUpload> {
    let tag = params.get("t").and_then(|tag| names::parse(tag).ok());
    upload::start(engine, tag.as_ref().map_or("", Reference::repository), params.get("platform"))
}

/// Reads the Dockerfile. Clients send it and `.dockerignore` even if the context excludes them.
pub(super) fn take_dockerfile(archive: &mut Archive, path: &str) -> Result<String> {
    let path = if path == "Dockerfile"
        && archive.file(path).is_none()
        && archive.file("dockerfile").is_some()
    {
        "dockerfile"
    } else {
        path
    };
    let dockerfile = archive.text(path).ok_or_else(|| match archive.file(path) {
        Some(_) => Error::invalid(format!("{path} is too large: move scripts into files")),
        None => Error::invalid(format!("Cannot locate specified Dockerfile: {path}")),
    })?;
    let ignored = Patterns::from_dockerignore(&archive.text(IGNORE_FILE).unwrap_or_default());
    for file in [path, IGNORE_FILE].into_iter().filter(|file| ignored.matches(file)) {
        archive.entries.remove(file);
    }
    Ok(dockerfile)
}

pub(super) fn plan_options(request: &BuildRequest) -> Options {
    Options {
        build_args: request.spec.build_args.clone(),
        target: request.spec.target.clone(),
        secrets: request.secrets.keys().cloned().collect(),
        named_contexts: request.spec.named_contexts.clone(),
        ..Default::default()
    }
}

pub(super) fn base_images(request: &BuildRequest) -> Result<Vec<Reference>> {
    let planned = Dockerfile::parse(&request.spec.dockerfile)
        .and_then(|dockerfile| dockerfile.plan(&plan_options(request), &BTreeMap::new()))
        .map_err(|error| Error::invalid(format!("dockerfile parse error: {error}")))?;
    Ok(match planned {
        Planned::NeedsImages(images) => {
            images.iter().filter_map(|image| image.reference.parse().ok()).collect()
        }
        Planned::Ready(_) => Vec::new(),
    })
}

/// Empties the build cache of the namespace.
pub(super) async fn prune(State(engine): State<Engine>, params: Params) -> Result<Response> {
    let limits = ["keep-storage", "reserved-space", "max-used-space", "min-free-space"];
    options::refuse(&params, &limits, "prune the whole cache")?;
    if Filters::parse(&params, &[]).is_err() {
        return Err(Error::unsupported("filters", "prune the whole cache"));
    }
    let api = engine.client.api::<v1::BuildCacheEntry>(&engine.namespace);
    let entries = api.list().boxed().await?.items;
    engine.client.delete_collection(&api.query(), &CollectionOptions::default()).boxed().await?;
    let specs = entries.iter().flat_map(|entry| &entry.spec);
    let bytes: u64 = specs.map(|spec| spec.size.parse::<Bytes>().unwrap_or_default().0).sum();
    let names: Vec<_> =
        entries.iter().flat_map(|entry| &entry.metadata).map(|metadata| &metadata.name).collect();
    Ok(response::ok(&json!({ "CachesDeleted": names, "SpaceReclaimed": bytes })))
}
