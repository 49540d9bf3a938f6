//! Creates an image from a container: a snapshot of its files, with Docker's configuration.

use std::time::Duration;

use axum::{body::Body, extract::State, response::Response};
use boss_client::{DeleteOptions, PatchOptions, sandbox::SnapshotOptions};
use boss_dockerfile::ImageConfig;
use boss_proto::{intent::SandboxClass, snapshots, v1};
use futures_util::FutureExt;
use http::StatusCode;
use serde_json::{Map, Value, json};

use super::{catalog::Image, config, names, store};
use crate::{
    container::Container,
    engine::Engine,
    error::{Error, Result},
    events, ids,
    request::{self, Params},
    response,
};

/// The annotation with the id of the committed container's image.
pub(super) const PARENT_ANNOTATION: &str = "boss.dev/docker-parent";
pub(super) const COMMENT_ANNOTATION: &str = "boss.dev/docker-comment";
pub(super) const AUTHOR_ANNOTATION: &str = "boss.dev/docker-author";
/// When the temporary snapshot of an interrupted commit expires.
const SNAPSHOT_TTL: Duration = Duration::from_secs(3_600);

pub(super) async fn commit(
    State(engine): State<Engine>,
    params: Params,
    body: Body,
) -> Result<Response> {
    let name = names::target(&params)?;
    let overrides = request::json(body).await?;
    let container =
        Container::find(&engine, params.get("container").unwrap_or_default()).boxed().await?;
    let config =
        config::with_changes(merge(container.config.clone(), overrides)?, &params.all("changes"))?;
    let snapshot = format!("commit-{}", ids::short(&ids::random(&*engine.clock)));
    let architecture = capture(&engine, &container, &snapshot).boxed().await?;
    let mut request = store::request(&engine, Some(&architecture))?;
    request.spec.source = Some(v1::ImageSource {
        image: snapshots::image(&snapshot),
        config: json!(config).to_string(),
        ..Default::default()
    });
    let stored = store::store(&engine, request, name.as_slice()).await;
    let snapshots = engine.client.api::<v1::PodSnapshot>(&engine.namespace);
    let _ = snapshots.delete(&snapshot, &DeleteOptions::default()).boxed().await;
    let (image, _) = stored?;
    let annotations = json!({
        PARENT_ANNOTATION: container.image_id,
        COMMENT_ANNOTATION: params.get("comment"),
        AUTHOR_ANNOTATION: params.get("author"),
    });
    annotate(&engine, &image, annotations).await?;
    events::container(&engine, &container, "commit", &[("imageID", image.id.as_str())]);
    Ok(response::json(StatusCode::CREATED, &json!({ "Id": image.id })))
}

/// Takes the snapshot, and returns its architecture.
async fn capture(engine: &Engine, container: &Container, name: &str) -> Result<String> {
    if container
        .pod
        .spec
        .iter()
        .any(|spec| SandboxClass::resolve(spec) == Ok(SandboxClass::Microvm))
    {
        return Err(Error::unsupported("commit of a microVM", "use `bossctl snapshot create`"));
    }
    let options = SnapshotOptions {
        replicas: Some(1),
        ttl: Some(SNAPSHOT_TTL),
        no_wait: true,
        ..Default::default()
    };
    let snapshot = container.sandbox(engine).snapshot(name, options).boxed().await?;
    Ok(snapshot.status.and_then(|status| status.content).unwrap_or_default().architecture)
}

pub(super) async fn annotate(engine: &Engine, image: &Image, annotations: Value) -> Result<()> {
    let key = engine.client.api::<v1::PodSnapshot>(&engine.namespace).key(&image.metadata.name);
    let patch = json!({ "metadata": { "annotations": annotations } });
    engine.client.patch(&key, &patch, &PatchOptions::default()).boxed().await?;
    Ok(())
}

/// Applies the fields that a request sets. Variables and maps are merged, and the rest is replaced.
fn merge(mut config: Value, overrides: Map<String, Value>) -> Result<ImageConfig> {
    fn variable(entry: &Value) -> Option<&str> {
        entry.as_str()?.split('=').next()
    }
    for (field, value) in overrides.into_iter().filter(|(_, value)| request::is_set(value)) {
        match (&mut config[&field], value) {
            (Value::Object(old), Value::Object(new)) => old.extend(new),
            (Value::Array(old), Value::Array(new)) if field == "Env" => {
                let replaced: std::collections::BTreeSet<_> = new.iter().map(variable).collect();
                old.retain(|entry| !replaced.contains(&variable(entry)));
                old.extend_from_slice(&new);
            }
            (old, new) => *old = new,
        }
    }
    request::parse(&config)
}
