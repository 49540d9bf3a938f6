//! Creates images from archives: `docker load` and `docker import`.

use axum::{body::Body, response::Response};
use boss_dockerfile::ImageConfig;
use boss_proto::v1;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    commit, config, emit, names, progress, store,
    upload::{self, Archive},
};
use crate::{
    engine::Engine,
    error::{Error, Result},
    ids,
    request::Params,
};

/// An entry of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

pub(super) async fn load(engine: &Engine, body: Body) -> Response {
    progress(load_all(engine, body).boxed().await)
}

async fn load_all(engine: &Engine, body: Body) -> Result<Vec<Value>> {
    let upload = upload::start(engine, &ids::random(&*engine.clock), None)?;
    let mut archive = Archive::receive(upload, body, &is_json).await?;
    let context = archive.upload.finish(Vec::new()).boxed().await?;
    let mut images = Vec::new();
    for saved in parse::<Vec<SavedImage>>(&archive, "manifest.json")? {
        let document: Value = parse(&archive, &saved.config)?;
        let field = |name: &str| document[name].as_str().unwrap_or_default();
        let mut request =
            store::request(engine, Some(&format!("{}/{}", field("os"), field("architecture"))))?;
        request.spec.context = Some(context.clone());
        request.spec.source = Some(source(&archive, &saved, &document)?);
        let tags = saved.repo_tags.iter().flatten().map(|tag| names::parse(tag));
        images.push((request, tags.collect::<Result<Vec<_>>>()?));
    }
    let mut lines = Vec::new();
    for (request, tags) in images {
        let (image, _) = store::store(engine, request, &tags).await?;
        emit(engine, "load", &image.id, &image.id);
        lines.extend(tags.iter().map(|tag| format!("Loaded image: {}\n", names::familiar(tag))));
        lines.extend(tags.is_empty().then(|| format!("Loaded image ID: {}\n", image.id)));
    }
    Ok(lines.iter().map(|line| json!({ "stream": line })).collect())
}

fn is_json(_path: &str, content: &[u8]) -> bool {
    matches!(content.trim_ascii_start().first(), Some(b'{' | b'['))
}

fn source(archive: &Archive, saved: &SavedImage, document: &Value) -> Result<v1::ImageSource> {
    let mut layers = Vec::new();
    for (index, path) in saved.layers.iter().enumerate() {
        let file = archive.file(path).ok_or_else(|| damaged(path, "is missing"))?;
        // The configuration has the digests of plain layers only. The node checks gzip's checksum.
        let is_intact = document["rootfs"]["diff_ids"][index] == file.digest
            || path.ends_with("gz")
            || path.contains(file.digest.trim_start_matches("sha256:"));
        if !is_intact {
            return Err(damaged(path, "does not match its digest"));
        }
        layers.push(file.digest.clone());
    }
    let config = document.get("config").filter(|config| !config.is_null());
    Ok(v1::ImageSource {
        layers,
        config: config.map(Value::to_string).unwrap_or_default(),
        ..Default::default()
    })
}

fn parse<T: DeserializeOwned>(archive: &Archive, path: &str) -> Result<T> {
    let bytes = archive.read(path).ok_or_else(|| damaged(path, "is missing or too large"))?;
    serde_json::from_slice(bytes).map_err(|error| damaged(path, &format!("is invalid ({error})")))
}

fn damaged(path: &str, problem: &str) -> Error {
    Error::invalid(format!("{path:?} in the archive {problem}: create it with `docker save`"))
}

pub(super) async fn import(engine: &Engine, params: &Params, body: Body) -> Result<Response> {
    if params.get("fromSrc") != Some("-") {
        return Err(Error::unsupported(
            "fromSrc with a URL",
            "pipe the archive to `docker import -`",
        ));
    }
    let name = names::target(params)?;
    let config = config::with_changes(ImageConfig::default(), &params.all("changes"))?;
    let mut request = store::request(engine, params.get("platform"))?;
    let mut upload = upload::start(engine, &ids::random(&*engine.clock), params.get("platform"))?;
    let chunks = body.into_data_stream().map_err(Error::invalid).boxed();
    let layers = vec![upload.add(chunks).boxed().await?];
    request.spec.context = Some(upload.finish(Vec::new()).boxed().await?);
    request.spec.source =
        Some(v1::ImageSource { layers, config: json!(config).to_string(), ..Default::default() });
    let (image, _) = store::store(engine, request, name.as_slice()).await?;
    if let Some(message) = params.get("message") {
        commit::annotate(engine, &image, json!({ (commit::COMMENT_ANNOTATION): message })).await?;
    }
    emit(engine, "import", &image.id, &image.id);
    Ok(progress(Ok(vec![json!({ "status": image.id })])))
}
