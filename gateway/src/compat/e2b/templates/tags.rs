//! The tags of templates. Each `NAME:TAG` is an ImageTag for the image `e2b.boss.dev/ID`.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use boss_client::Error as ApiError;
use boss_compat::pods::{self, API_LABEL};
use boss_proto::{builds, lifetime, v1};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    METADATA_ANNOTATION, StoredTemplate, TemplateMetadata, created_ms, id_of, label_of,
    list_templates, not_found, remove_label,
};
use crate::compat::{
    body,
    e2b::{
        API, Reply, RestRequest, build::BUILDER_PREFIX, create, problem::Problem,
        sandboxes::ENVD_VERSION,
    },
};

/// The maximum number of tags in one request.
const TAGS_MAX: usize = 32;

/// What one `NAME[:TAG]` refers to.
pub(in crate::compat::e2b) struct Version {
    pub(super) name: String,
    pub(super) snapshot: String,
    pub(super) published: TemplateMetadata,
    created_ms: u64,
}

impl Version {
    fn from_tag(tag: v1::ImageTag) -> Option<Self> {
        let metadata = tag.metadata?;
        let spec = tag.spec?;
        let published: TemplateMetadata =
            serde_json::from_str(metadata.annotations.get(METADATA_ANNOTATION)?).ok()?;
        let name =
            published.names.iter().find(|name| spec.image.starts_with(&image_of(name)))?.clone();
        let created_ms = metadata.creation_timestamp.as_ref().map_or(0, lifetime::unix_ms);
        Some(Self { name, snapshot: spec.snapshot_name, published, created_ms })
    }

    fn from_label(stored: &StoredTemplate, name: &str) -> Self {
        let published =
            TemplateMetadata { build_id: stored.metadata.uid.clone(), ..stored.published.clone() };
        Self {
            name: name.to_owned(),
            snapshot: stored.metadata.name.clone(),
            published,
            created_ms: created_ms(stored),
        }
    }

    /// Whether `name` is the name or id of this version, or of its template.
    fn belongs_to(&self, name: &str) -> bool {
        id_of(&self.name) == id_of(name)
            || (!name.contains(':') && id_of(split(&self.name).0) == id_of(name))
    }

    fn is_named(&self, name: &str) -> bool {
        let (template, tag) = split(name);
        id_of(&self.name) == id_of(name)
            || (self.belongs_to(template)
                && (tag == split(&self.name).1 || tag == self.published.build_id))
    }

    fn created_at(&self) -> String {
        pods::rfc3339(&lifetime::timestamp(self.created_ms))
    }
}

fn split(name: &str) -> (&str, &str) {
    name.split_once(':').unwrap_or((name, "default"))
}

fn image_of(name: &str) -> String {
    format!("e2b.boss.dev/{}", id_of(name))
}

pub(in crate::compat::e2b) fn images(published: &TemplateMetadata) -> Vec<String> {
    let unique: BTreeSet<String> = published.names.iter().map(|name| image_of(name)).collect();
    unique.into_iter().collect()
}

/// The labels by which an ImageTag is found from any of its names and ids.
pub(in crate::compat::e2b) fn labels(published: &TemplateMetadata) -> BTreeMap<String, String> {
    let keys = published.names.iter().flat_map(|name| [label_of(name), label_of(split(name).0)]);
    keys.map(|key| (key, String::new())).chain([(API_LABEL.to_owned(), API.to_owned())]).collect()
}

pub(in crate::compat::e2b) fn annotations(
    published: &TemplateMetadata,
) -> BTreeMap<String, String> {
    let text = serde_json::to_string(published).expect("the template is serializable");
    [(METADATA_ANNOTATION.to_owned(), text)].into()
}

/// Servers and roles that predate ImageTags have none.
fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>, Problem> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(
            ApiError::NotFound(_)
            | ApiError::Forbidden(_)
            | ApiError::Invalid { .. }
            | ApiError::Precondition(_),
        ) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn api(call: &RestRequest) -> boss_client::Api<v1::ImageTag> {
    call.caller.client.api(&*call.caller.namespace)
}

pub(super) async fn is_built_image(call: &RestRequest, image: &str) -> Result<bool, Problem> {
    Ok(optional(api(call).get(&builds::tag_name(image).unwrap_or_default()).await)?.is_some())
}

pub(super) async fn untag(call: &RestRequest, name: &str) -> Result<(), Problem> {
    let image = image_of(name);
    if is_built_image(call, &image).await? {
        call.caller.client.untag_image(&call.caller.namespace, &image).await?;
    }
    Ok(())
}

async fn select(call: &RestRequest, selector: String) -> Result<Vec<Version>, Problem> {
    let api = api(call);
    let listed = optional(api.list_by(&api.query().labels(selector)).await)?;
    Ok(listed.into_iter().flat_map(|list| list.items).filter_map(Version::from_tag).collect())
}

/// The ImageTags of a template, or the one of a `NAME:TAG`.
pub(super) async fn built(call: &RestRequest, name: &str) -> Result<Vec<Version>, Problem> {
    let mut versions = select(call, label_of(name)).await?;
    versions.retain(|version| version.belongs_to(name));
    Ok(versions)
}

/// The names of the snapshots that templates' ImageTags refer to.
pub(super) async fn tagged_snapshots(call: &RestRequest) -> Result<BTreeSet<String>, Problem> {
    let versions = select(call, format!("{API_LABEL}={API}")).await?;
    Ok(versions.into_iter().map(|version| version.snapshot).collect())
}

/// Takes the names of a built template from the snapshots that had them, as those of 0.3.0 do.
pub(in crate::compat::e2b) async fn release_replaced(
    call: &RestRequest,
    template: &str,
) -> Result<(), Problem> {
    for version in built(call, template).await? {
        for older in list_templates(call, label_of(&version.name)).await? {
            if older.source.starts_with(BUILDER_PREFIX) {
                remove_label(call, &older, &version.name).await?;
            }
        }
    }
    Ok(())
}

/// All versions of all templates, sorted by name.
async fn all(call: &RestRequest) -> Result<Vec<Version>, Problem> {
    let selector = format!("{API_LABEL}={API}");
    let mut versions = select(call, selector.clone()).await?;
    for stored in list_templates(call, selector).await? {
        if stored.source.starts_with(BUILDER_PREFIX) {
            versions.extend(
                stored.published.names.iter().map(|name| Version::from_label(&stored, name)),
            );
        }
    }
    versions.sort_by(|left, right| split(&left.name).cmp(&split(&right.name)));
    versions.dedup_by(|later, first| split(&later.name) == split(&first.name));
    Ok(versions)
}

/// Resolves an id, `NAME`, `NAME:TAG` or `NAME:BUILD_ID`. An unknown build of a template is an error.
pub(in crate::compat::e2b) async fn find(
    call: &RestRequest,
    name: &str,
) -> Result<Option<Version>, Problem> {
    const UUID_LENGTH: usize = 36;
    let (template, tag) = split(name);
    let (built, labeled) = tokio::try_join!(
        Box::pin(built(call, template)),
        Box::pin(list_templates(call, label_of(name)))
    )?;
    // Any other tag may be an image's, as in `python:3.12` beside a template `python`.
    let is_known = !built.is_empty() && tag.len() == UUID_LENGTH;
    let mut found = built
        .into_iter()
        .find(|version| version.is_named(name))
        .or(labeled.first().map(|stored| Version::from_label(stored, name)));
    if found.is_none() && tag.len() == UUID_LENGTH {
        found = all(call).await?.into_iter().find(|version| version.is_named(name));
    }
    if found.is_none() && is_known {
        return Err(Problem::not_found(format!(
            "tag '{tag}' does not exist for template '{template}'"
        )));
    }
    Ok(found)
}

/// All versions of the template that has this name or id. There is at least one.
async fn of_template(call: &RestRequest, name: &str) -> Result<Vec<Version>, Problem> {
    let mut versions = all(call).await?;
    let known =
        versions.iter().find(|version| version.belongs_to(name)).ok_or_else(|| not_found(name))?;
    let template = split(&known.name).0.to_owned();
    versions.retain(|version| split(&version.name).0 == template);
    Ok(versions)
}

pub(in crate::compat::e2b) async fn list(call: &RestRequest, name: &str) -> Reply {
    let versions = of_template(call, name).await?;
    let item = |version: &Version| json!({ "tag": split(&version.name).1, "buildID": version.published.build_id, "createdAt": version.created_at() });
    Ok(body::reply(StatusCode::OK, &versions.iter().map(item).collect::<Vec<_>>()))
}

pub(in crate::compat::e2b) async fn list_all(call: &RestRequest) -> Reply {
    let versions = all(call).await?;
    let templates = versions.chunk_by(|left, right| split(&left.name).0 == split(&right.name).0);
    Ok(body::reply(StatusCode::OK, &templates.filter_map(describe).collect::<Vec<_>>()))
}

fn describe(versions: &[Version]) -> Option<Value> {
    let oldest = versions.iter().min_by_key(|version| version.created_ms)?;
    let newest = versions.iter().max_by_key(|version| version.created_ms)?;
    let builds: BTreeSet<&str> =
        versions.iter().map(|version| &*version.published.build_id).collect();
    let name = split(&newest.name).0;
    let TemplateMetadata { template, build_id, .. } = &newest.published;
    Some(json!({
        "templateID": id_of(name), "aliases": [name], "names": [name], "public": false,
        "buildID": build_id, "buildCount": builds.len(), "buildStatus": "ready",
        "cpuCount": template.cpus.unwrap_or(create::CPUS),
        "memoryMB": template.memory_mib.unwrap_or(create::MEMORY_MIB),
        "createdAt": oldest.created_at(), "updatedAt": newest.created_at(), "createdBy": null,
        "diskSizeMB": 0, "lastSpawnedAt": null, "spawnCount": 0, "envdVersion": ENVD_VERSION,
    }))
}

pub(in crate::compat::e2b) fn check(tags: &[String]) -> Result<(), Problem> {
    let is_valid = |tag: &String| (1..=128).contains(&tag.len()) && !tag.contains(':');
    if tags.len() > TAGS_MAX || !tags.iter().all(is_valid) {
        return Err(format!(
            "tags: must be at most {TAGS_MAX} tags of 1 to 128 bytes, without a colon"
        )
        .into());
    }
    Ok(())
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TagsRequest {
    #[serde(alias = "name")]
    target: String,
    tags: Vec<String>,
}

impl TagsRequest {
    async fn read(body: Body) -> Result<Self, Problem> {
        let request: Self = body::json(body).await?;
        check(&request.tags)?;
        Ok(request)
    }
}

pub(in crate::compat::e2b) async fn assign(call: &RestRequest, body: Body) -> Reply {
    let TagsRequest { target, tags } = TagsRequest::read(body).await?;
    let version = find(call, &target).await?.ok_or_else(|| not_found(&target))?;
    for tag in &tags {
        let name = format!("{}:{tag}", split(&version.name).0);
        store(call, name, &version).await?;
    }
    Ok(body::reply(
        StatusCode::CREATED,
        &json!({ "tags": tags, "buildID": version.published.build_id }),
    ))
}

/// Creates or moves the ImageTag of a name.
async fn store(call: &RestRequest, name: String, version: &Version) -> Result<(), Problem> {
    let api = api(call);
    let mut tag = builds::new_tag(&call.caller.namespace, &image_of(&name), &version.snapshot)
        .ok_or_else(|| not_found(&name))?;
    let published = TemplateMetadata { names: vec![name], ..version.published.clone() };
    let new = tag.metadata.take().unwrap_or_default();
    let current = optional(api.get(&new.name).await)?.and_then(|current| current.metadata);
    let exists = current.is_some();
    tag.metadata = Some(v1::ObjectMeta {
        labels: labels(&published),
        annotations: annotations(&published),
        ..current.unwrap_or(new)
    });
    let stored = if exists { api.update(tag).await } else { api.create(tag).await };
    Ok(stored.map(drop)?)
}

pub(in crate::compat::e2b) async fn remove(call: &RestRequest, body: Body) -> Reply {
    let TagsRequest { target, tags } = TagsRequest::read(body).await?;
    let mut versions = of_template(call, &target).await?;
    versions.retain(|version| tags.iter().any(|tag| tag == split(&version.name).1));
    for Version { name, .. } in versions {
        for stored in list_templates(call, label_of(&name)).await? {
            remove_label(call, &stored, &name).await?;
        }
        untag(call, &name).await?;
    }
    Ok(body::empty(StatusCode::NO_CONTENT))
}
