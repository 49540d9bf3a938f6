//! Removes and prunes images.

use std::collections::BTreeSet;

use axum::response::Response;
use boss_client::DeleteOptions;
use boss_proto::{builds::Phase, snapshots, v1};
use serde_json::{Value, json};

use super::{
    catalog::{Image, Tag, optional},
    describe, emit, names,
};
use crate::{
    container::Container,
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    ids,
    request::Params,
    response,
};

/// What uses the images of the namespace.
struct Usage {
    containers: Vec<Container>,
    /// The snapshots of all pods, including those that are not Docker containers.
    snapshots: BTreeSet<String>,
}

impl Usage {
    async fn read(engine: &Engine) -> Result<Self> {
        let api = engine.client.api::<v1::Pod>(&engine.namespace);
        let pods = api.list().await?.items;
        let specs = pods.iter().flat_map(|pod| &pod.spec);
        let snapshots = specs.flat_map(snapshots::used_by).map(str::to_owned).collect();
        Ok(Self { snapshots, containers: pods.into_iter().filter_map(Container::of).collect() })
    }

    fn includes(&self, image: &Image) -> bool {
        self.snapshots.contains(&image.metadata.name)
            || self.containers.iter().any(|container| container.image_id == image.id)
    }

    /// Returns Docker's reason to refuse the removal of an image's last name, or of its id.
    fn conflict(&self, image: &Image, by_id: bool, force: bool) -> Option<String> {
        let users = self.containers.iter().filter(|container| container.image_id == image.id);
        let user = users.max_by_key(|container| container.status().is_running());
        let repositories: BTreeSet<_> =
            image.tags.iter().map(|tag| names::repository(&tag.name)).collect();
        match user {
            Some(user) if by_id && user.status().is_running() => Some(format!(
                "(cannot be forced) - image is being used by running container {}",
                ids::short(&user.id)
            )),
            _ if force => None,
            Some(user) => Some(format!(
                "(must be forced) - image is being used by container {}",
                ids::short(&user.id)
            )),
            None => (repositories.len() > 1).then(|| {
                "(must be forced) - image is referenced in multiple repositories".to_owned()
            }),
        }
    }
}

pub(super) async fn remove(engine: &Engine, text: &str, params: &Params) -> Result<Response> {
    let image = Image::find_with_tags(engine, text).await?;
    let name = names::parse(text).ok();
    let mut named = image.tags.clone();
    named.retain(|tag| name.as_ref().is_some_and(|name| tag.matches(name)));
    if named.iter().any(|tag| tag.name.digest().is_some()) {
        named.retain(|tag| tag.name.digest().is_some());
    }
    if (1..image.tags.len()).contains(&named.len()) {
        let report = untag(engine, &image, &named).await?;
        return Ok(response::ok(&json!(report)));
    }
    let usage = Usage::read(engine).await?;
    if let Some(reason) = usage.conflict(&image, named.is_empty(), params.flag("force")) {
        return Err(Error::conflict(format!("conflict: unable to delete {text} {reason}")));
    }
    let mut report = untag(engine, &image, &image.tags).await?;
    // An image that is kept here expires once nothing uses it.
    if image.is_built
        && !usage.includes(&image)
        && (named.is_empty() || !may_be_reused(engine, &image).await?)
    {
        report.push(delete(engine, &image).await?);
    }
    Ok(response::ok(&json!(report)))
}

/// Whether another build has just tagged the image, or still may: equal builds share one snapshot.
async fn may_be_reused(engine: &Engine, image: &Image) -> Result<bool> {
    let builds = engine.client.api::<v1::Build>(&engine.namespace);
    let builds = builds.list().await?.items;
    let tags = Tag::list(engine).await?;
    Ok(builds.iter().any(|build| Phase::of(build) == Phase::Running)
        || tags.iter().any(|tag| tag.snapshot == image.metadata.name))
}

pub(super) async fn prune(engine: &Engine, params: &Params) -> Result<Response> {
    let filters = Filters::parse(params, &["dangling", "label", "label!", "until"])?;
    let includes_tagged = describe::dangling(&filters)? == Some(false);
    let mut images = describe::filtered(engine, &filters).await?;
    let usage = Usage::read(engine).await?;
    // Workloads and E2B templates may depend on the names that other clients have given.
    let is_prunable = |tag: &Tag| includes_tagged && tag.is_from_docker;
    images.retain(|image| {
        image.is_built && !usage.includes(image) && image.tags.iter().all(is_prunable)
    });
    let mut report = Vec::new();
    for image in &images {
        report.extend(untag(engine, image, &image.tags).await?);
        report.push(delete(engine, image).await?);
    }
    let bytes: u64 = images.iter().map(Image::size).sum();
    Ok(response::ok(&json!({ "ImagesDeleted": report, "SpaceReclaimed": bytes })))
}

async fn untag(engine: &Engine, image: &Image, tags: &[Tag]) -> Result<Vec<Value>> {
    let mut report = Vec::new();
    for tag in tags {
        let stored = names::stored(&tag.name);
        optional(engine.client.untag_image(&engine.namespace, &stored).await)?;
        emit(engine, "untag", &image.id, &image.id);
        report.push(json!({ "Untagged": names::familiar(&tag.name) }));
    }
    Ok(report)
}

async fn delete(engine: &Engine, image: &Image) -> Result<Value> {
    let snapshots = engine.client.api::<v1::PodSnapshot>(&engine.namespace);
    optional(snapshots.delete(&image.metadata.name, &DeleteOptions::default()).await)?;
    emit(engine, "delete", &image.id, &image.id);
    Ok(json!({ "Deleted": image.id }))
}
