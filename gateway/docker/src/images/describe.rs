//! Lists and inspects images.

use std::collections::BTreeSet;

use axum::response::Response;
use boss_proto::snapshots;
use serde_json::{Value, json};

use super::{
    catalog::{Image, Tag},
    commit::{AUTHOR_ANNOTATION, COMMENT_ANNOTATION, PARENT_ANNOTATION},
    names,
};
use crate::{
    engine::Engine,
    error::{Error, Result},
    filters::Filters,
    request::Params,
    response,
};

pub(super) async fn list(engine: &Engine, params: &Params) -> Result<Response> {
    let known = ["before", "dangling", "label", "reference", "since", "until"];
    let filters = Filters::parse(params, &known)?;
    let mut images = filtered(engine, &filters).await?;
    if let Some(dangling) = dangling(&filters)? {
        images.retain(|image| image.tags.is_empty() == dangling);
    }
    for name in filters.values("before") {
        let limit = Image::find(engine, name).await?.created_ms();
        images.retain(|image| image.created_ms() < limit);
    }
    for name in filters.values("since") {
        let limit = Image::find(engine, name).await?.created_ms();
        images.retain(|image| image.created_ms() > limit);
    }
    if !filters.values("reference").is_empty() {
        for image in &mut images {
            image.tags.retain(|tag| filters.matches("reference", |pattern| matches(pattern, tag)));
        }
        images.retain(|image| !image.tags.is_empty());
    }
    Ok(response::ok(&images.iter().map(summary).collect::<Value>()))
}

/// Lists the images that pass the filters `label` and `until`.
pub(super) async fn filtered(engine: &Engine, filters: &Filters) -> Result<Vec<Image>> {
    let until_ms = filters.until_ms(engine.clock.unix_millis())?.unwrap_or(u64::MAX);
    let mut images = Image::list(engine).await?;
    images.retain(|image| {
        image.created_ms() < until_ms && filters.matches_labels(&image.config.labels)
    });
    Ok(images)
}

pub(super) fn dangling(filters: &Filters) -> Result<Option<bool>> {
    match filters.values("dangling").first().map(String::as_str) {
        None => Ok(None),
        Some("true" | "1") => Ok(Some(true)),
        Some("false" | "0") => Ok(Some(false)),
        Some(other) => {
            Err(Error::invalid(format!("invalid filter 'dangling={other}': use true or false")))
        }
    }
}

fn matches(pattern: &str, tag: &Tag) -> bool {
    let forms = [names::familiar(&tag.name), names::repository(&tag.name), tag.name.to_string()];
    let mut forms = forms.into_iter().chain(tag.pinned.iter().map(names::familiar));
    forms.any(|name| boss_dockerfile::matches(pattern, &name))
}

fn repo_digests(image: &Image) -> BTreeSet<String> {
    image.tags.iter().flat_map(|tag| &tag.pinned).map(names::familiar).collect()
}

pub(super) fn summary(image: &Image) -> Value {
    json!({
        "Id": image.id,
        "ParentId": image.annotation(PARENT_ANNOTATION),
        "RepoTags": image.repo_tags(),
        "RepoDigests": repo_digests(image),
        "Created": image.created_ms() / 1_000,
        "Size": image.size(),
        "Labels": image.config.labels,
        // Docker's value for "not computed".
        "SharedSize": -1,
        "Containers": -1,
    })
}

pub(super) async fn inspect(engine: &Engine, name: &str) -> Result<Response> {
    let image = Image::find_with_tags(engine, name).await?;
    let mut config = json!(image.config);
    // Clients expect these fields even if they are empty.
    config["User"] = json!(image.config.user);
    config["WorkingDir"] = json!(image.config.working_dir);
    for field in ["Env", "Cmd", "Entrypoint", "Volumes", "Labels", "OnBuild"] {
        config[field] = config.get(field).cloned().unwrap_or_default();
    }
    let layers: Vec<_> = image.content.layers.iter().map(|layer| &layer.digest).collect();
    Ok(response::ok(&json!({
        "Id": image.id,
        "RepoTags": image.repo_tags(),
        "RepoDigests": repo_digests(&image),
        "Parent": image.annotation(PARENT_ANNOTATION),
        "Comment": image.annotation(COMMENT_ANNOTATION),
        "Author": image.annotation(AUTHOR_ANNOTATION),
        "Created": response::rfc3339(image.metadata.creation_timestamp.as_ref()),
        "Config": config,
        "Architecture": image.content.architecture,
        "Os": "linux",
        "Size": image.size(),
        "RootFS": { "Type": "layers", "Layers": layers },
        "Metadata": {},
    })))
}

/// Lists the layers, highest first. Boss does not store the instructions that created them.
pub(super) async fn history(engine: &Engine, name: &str) -> Result<Response> {
    let image = Image::find_with_tags(engine, name).await?;
    let entries = image.content.layers.iter().rev().enumerate().map(|(index, layer)| {
        let top = (index == 0).then_some(&image);
        json!({
            "Id": top.map_or("<missing>", |image| image.id.as_str()),
            "Tags": top.map(Image::repo_tags),
            "Comment": top.map_or("", |image| image.annotation(COMMENT_ANNOTATION)),
            "Created": image.created_ms() / 1_000,
            "CreatedBy": "",
            "Size": snapshots::blob_bytes(layer),
        })
    });
    Ok(response::ok(&entries.collect::<Value>()))
}
