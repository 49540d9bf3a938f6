//! Images. An image is a PodSnapshot of the namespace, and its names are ImageTags. Builds create
//! all of them. See decision 0156.

mod build;
mod buildkit;
mod catalog;
mod commit;
mod config;
mod describe;
mod load;
mod names;
mod registry;
mod remove;
mod save;
mod store;
mod trust;
mod upload;

use std::collections::BTreeMap;

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    response::{IntoResponse, Response},
    routing::{any, post},
};
use boss_client::platform::{self, ARCHITECTURE_LABEL};
use boss_proto::v1;
use futures_util::{FutureExt, stream};
use http::{HeaderMap, Method, StatusCode};
use serde_json::{Value, json};

use self::catalog::Image;
pub(crate) use self::trust::{ChosenBy, require_resolved_image, require_same_image};
use crate::{
    container::Container,
    engine::Engine,
    error::{Error, Result},
    events,
    request::{self, Params},
    response,
};

pub(crate) fn routes() -> Router<Engine> {
    Router::new()
        .route("/images/{*path}", any(dispatch))
        .route("/auth", post(registry::login))
        .route("/build", post(build::build))
        .route("/build/prune", post(build::prune))
        .route("/commit", post(commit::commit))
        .merge(buildkit::routes())
}

/// Image names contain slashes, so the router cannot match what follows them.
async fn dispatch(
    State(engine): State<Engine>,
    Path(path): Path<String>,
    method: Method,
    headers: HeaderMap,
    params: Params,
    body: Body,
) -> Result<Response> {
    let (name, action) = path.rsplit_once('/').unwrap_or(("", &path));
    let handler = match (method.as_str(), name, action) {
        ("DELETE", ..) => remove::remove(&engine, &path, &params).boxed(),
        ("GET", "", "json") => describe::list(&engine, &params).boxed(),
        ("GET", "", "get") => save::save(&engine, params.all("names")).boxed(),
        ("GET", _, "json") => describe::inspect(&engine, name).boxed(),
        ("GET", _, "history") => describe::history(&engine, name).boxed(),
        ("GET", _, "get") => save::save(&engine, vec![name]).boxed(),
        ("POST", "", "create") if params.get("fromSrc").is_some() => {
            load::import(&engine, &params, body).boxed()
        }
        ("POST", "", "create") => registry::pull(&engine, &params, &headers).boxed(),
        ("POST", "", "load") => load::load(&engine, body).map(Ok).boxed(),
        ("POST", "", "prune") => remove::prune(&engine, &params).boxed(),
        ("POST", _, "tag") => tag(&engine, name, &params).boxed(),
        ("POST", _, "push") => {
            // Clients send an empty object, and a body that is not read closes the connection.
            let _: Value = request::json(body).await?;
            registry::push(&engine, name, &params, &headers).boxed()
        }
        _ => return Err(Error::unsupported(format!("/images/{path}"), "see Migrate from Docker")),
    };
    handler.await
}

/// The image of a new container.
pub(crate) struct Resolved {
    pub(crate) id: String,
    /// The `Config` of the image.
    pub(crate) config: Value,
    pub(crate) chosen_by: ChosenBy,
    reference: String,
    architecture: String,
}

impl Resolved {
    /// Makes the pod's first container run this image.
    pub(crate) fn configure(&self, pod: &mut v1::Pod) {
        let spec = pod.spec.get_or_insert_default();
        spec.node_selector.insert(ARCHITECTURE_LABEL.to_owned(), self.architecture.clone());
        if let Some(container) = spec.containers.first_mut() {
            container.image.clone_from(&self.reference);
        }
    }
}

/// Finds an image by its name or id.
pub(crate) async fn resolve(
    engine: &Engine,
    name: &str,
    platform: Option<&str>,
) -> Result<Resolved> {
    let selector = node_selector(platform)?;
    let image = Image::find(engine, name).boxed().await?;
    let architecture = image.content.architecture.clone();
    if let Some(wanted) = selector.values().find(|wanted| **wanted != architecture) {
        return Err(Error::not_found(format!(
            "image with reference {name} was found but does not match the specified platform: \
             wanted linux/{wanted}, actual: linux/{architecture}"
        )));
    }
    let reference = image.pod_reference();
    let chosen_by = ChosenBy::of(&image, name);
    Ok(Resolved { chosen_by, config: json!(image.config), id: image.id, reference, architecture })
}

/// Returns all images, in the format of `/system/df`.
pub(crate) async fn all(engine: &Engine) -> Result<Vec<Value>> {
    let images = Image::list(engine).boxed().await?;
    let mut counts = BTreeMap::<String, usize>::new();
    for container in Container::list(engine).await? {
        *counts.entry(container.image_id).or_default() += 1;
    }
    let describe = |image: &Image| {
        let mut summary = describe::summary(image);
        summary["Containers"] = counts.get(&image.id).copied().unwrap_or(0).into();
        // Like the total size, this counts a shared layer for each image.
        summary["SharedSize"] = 0.into();
        summary
    };
    Ok(images.iter().map(describe).collect())
}

async fn tag(engine: &Engine, name: &str, params: &Params) -> Result<Response> {
    let target = names::target(params)?.ok_or_else(|| Error::invalid("repo is missing"))?;
    let image = Image::find(engine, name).await?;
    image.tag(engine, &target, None).await?;
    emit(engine, "tag", &image.id, &names::familiar(&target));
    Ok(StatusCode::CREATED.into_response())
}

fn emit(engine: &Engine, action: &str, id: &str, name: &str) {
    events::emit(engine, "image", action, id, [("name".to_owned(), name.to_owned())].into());
}

fn node_selector(platform: Option<&str>) -> Result<BTreeMap<String, String>> {
    let Some(platform) = platform.filter(|platform| !["", "linux"].contains(platform)) else {
        return Ok(BTreeMap::new());
    };
    let architecture = platform::architecture(platform).map_err(Error::invalid)?;
    Ok(platform::node_selector(Some(architecture)))
}

/// Returns the messages of a progress stream, which also reports errors.
fn messages(result: Result<Vec<Value>>) -> stream::Iter<std::vec::IntoIter<Value>> {
    stream::iter(result.unwrap_or_else(|error| vec![error_message(&error.message)]))
}

fn error_message(text: &str) -> Value {
    json!({ "errorDetail": { "message": text }, "error": text })
}

fn progress(result: Result<Vec<Value>>) -> Response {
    response::json_lines(messages(result))
}
