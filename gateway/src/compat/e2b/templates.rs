//! E2B templates and snapshots, both stored as PodSnapshots. The names of a template are ImageTags.
//! The name of a snapshot, or of a template of release 0.3.0, is a label, and refers to the newest
//! ready snapshot that has it. An ImageTag takes precedence.

pub(super) mod tags;

use std::collections::BTreeMap;

use axum::body::Body;
use boss_client::{DeleteOptions, PatchOptions, Query, Sandbox, sandbox::SnapshotOptions};
use boss_compat::pods::{self, API_LABEL};
use boss_proto::{
    kind::Kind,
    lifetime,
    snapshots::{self, Phase},
    v1,
};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{API, Problem, Reply, RestRequest, query, sandboxes, tokens::Defaults};
use crate::compat::body;

/// The annotation of a snapshot or an ImageTag that holds its [`TemplateMetadata`].
const METADATA_ANNOTATION: &str = "e2b.boss.dev/template";
/// The prefix of a name's label key, followed by the name's id.
const NAME_LABEL: &str = "e2b.boss.dev/";
/// A built image of this name replaces the default image.
const INTERPRETER_TEMPLATE: &str = "code-interpreter-v1";
/// The default template of E2B's desktop SDK.
const DESKTOP_TEMPLATE: &str = "desktop";
/// The memory limit for the images of these two templates.
const LARGE_MEMORY_MIB: u32 = 2_048;
pub(super) const DEFAULT_TEMPLATES: [&str; 3] = ["", "base", INTERPRETER_TEMPLATE];

/// The settings that sandboxes get from a template besides its files.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Template {
    pub(super) defaults: Defaults,
    pub(super) env: BTreeMap<String, String>,
    pub(super) start_command: String,
    pub(super) ready_command: String,
    pub(super) cpus: Option<u32>,
    pub(super) memory_mib: Option<u32>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TemplateMetadata {
    pub(super) names: Vec<String>,
    pub(super) template: Template,
    /// Empty unless a Build has made it.
    pub(super) build_id: String,
}

struct StoredTemplate {
    metadata: v1::ObjectMeta,
    source: String,
    published: TemplateMetadata,
}

/// Returns the template id for a name. The id is stable across builds. If `name` is already an id,
/// it is returned unchanged.
pub(super) fn id_of(name: &str) -> String {
    let name = name.strip_suffix(":default").unwrap_or(name);
    let digits = name.strip_prefix('t').filter(|rest| rest.len() == 20);
    if digits.is_some_and(|hex| hex.bytes().all(|digit| digit.is_ascii_hexdigit())) {
        name.to_owned()
    } else {
        pods::derived_name("t", name)
    }
}

/// Rejects a name that always resolves to the default template.
pub(super) fn check_name(name: &str) -> Result<(), Problem> {
    if DEFAULT_TEMPLATES.contains(&name) {
        return Err(format!("name: {name:?} means the default template; choose another").into());
    }
    Ok(())
}

fn label_of(name: &str) -> String {
    format!("{NAME_LABEL}{}", id_of(name))
}

/// Lists the ready snapshots that match the selector, newest first.
async fn list_templates(
    call: &RestRequest,
    selector: String,
) -> Result<Vec<StoredTemplate>, Problem> {
    let namespace = &*call.caller.namespace;
    let query = Query::all(Kind::PodSnapshot).in_namespace(namespace).labels(selector);
    let all = call.caller.client.api::<v1::PodSnapshot>(namespace).list_by(&query).await?.items;
    let ready = all
        .into_iter()
        .filter(|candidate| Phase::of(candidate) == Phase::Ready)
        .filter_map(|snapshot| {
            let metadata = snapshot.metadata?;
            let published =
                serde_json::from_str(metadata.annotations.get(METADATA_ANNOTATION)?).ok()?;
            Some(StoredTemplate { metadata, source: snapshot.spec?.pod_name, published })
        });
    let mut ready: Vec<StoredTemplate> = ready.collect();
    ready.sort_by_key(|template| std::cmp::Reverse(created_ms(template)));
    Ok(ready)
}

fn created_ms(stored: &StoredTemplate) -> u64 {
    stored.metadata.creation_timestamp.as_ref().map_or(0, lifetime::unix_ms)
}

/// Resolves a template or snapshot to its image. Any other name is treated as an image name.
pub(super) async fn resolve(call: &RestRequest, name: &str) -> Result<(String, Template), Problem> {
    let large = || Template { memory_mib: Some(LARGE_MEMORY_MIB), ..Template::default() };
    if name == INTERPRETER_TEMPLATE && tags::is_built_image(call, name).await? {
        return Ok((name.to_owned(), large()));
    }
    if DEFAULT_TEMPLATES.contains(&name) {
        return Ok((call.api.settings().e2b_image.clone(), Template::default()));
    }
    match tags::find(call, name).await? {
        Some(found) => Ok((snapshots::image(&found.snapshot), found.published.template)),
        None if id_of(name) == name => Err(not_found(name)),
        None if name == DESKTOP_TEMPLATE => Ok((name.to_owned(), large())),
        None => Ok((name.to_owned(), Template::default())),
    }
}

/// Takes a snapshot, and then moves the names to it. Returns its id.
async fn publish(
    call: &RestRequest,
    sandbox: &Sandbox,
    published: &TemplateMetadata,
    memory: bool,
) -> Result<String, Problem> {
    let clock = call.api.clock();
    let id = pods::derived_name("t", &format!("{}/{}", clock.random_u64(), clock.random_u64()));
    let name_labels =
        || published.names.iter().chain([&id]).map(|name| (label_of(name), String::new()));
    let labels = name_labels().chain([(API_LABEL.to_owned(), API.to_owned())]).collect();
    // The TTL cleans the snapshot up if it never gets its annotation.
    let options = SnapshotOptions {
        labels,
        ttl: Some(std::time::Duration::from_secs(3_600)),
        ..Default::default()
    };
    match sandbox.snapshot(&id, SnapshotOptions { memory, ..options.clone() }).await {
        Err(error) if super::sandboxes::lacks_memory_snapshots(&error) => {
            sandbox.snapshot(&id, options).await?
        }
        snapshot => snapshot?,
    };
    let annotation = serde_json::to_string(published).expect("the template is serializable");
    let finalize_patch = json!({ "metadata": { "annotations": { METADATA_ANNOTATION: annotation } }, "spec": { "ttlSeconds": null } });
    patch(call, &id, &finalize_patch).await?;
    for name in &published.names {
        for older in list_templates(call, label_of(name)).await?.iter().skip(1) {
            remove_label(call, older, name).await?;
        }
        tags::untag(call, name).await?;
    }
    Ok(id)
}

async fn remove_label(
    call: &RestRequest,
    older: &StoredTemplate,
    name: &str,
) -> Result<(), Problem> {
    let mut updated = older.published.clone();
    updated.names.retain(|other| id_of(other) != id_of(name));
    // A build without a name is unreachable, so it expires. A snapshot stays, because its
    // caller knows its id.
    let is_unused =
        updated.names.is_empty() && older.source.starts_with(super::build::BUILDER_PREFIX);
    let annotation = serde_json::to_string(&updated).expect("the template is serializable");
    let metadata = json!({ "labels": { label_of(name): null }, "annotations": { METADATA_ANNOTATION: annotation } });
    let change = json!({ "metadata": metadata, "spec": { "ttlSeconds": is_unused.then_some(0) } });
    patch(call, &older.metadata.name, &change).await
}

async fn patch(call: &RestRequest, name: &str, patch: &Value) -> Result<(), Problem> {
    let key = call.caller.client.api::<v1::PodSnapshot>(&*call.caller.namespace).key(name);
    call.caller.client.patch(&key, patch, &PatchOptions::default()).await?;
    Ok(())
}

pub(super) async fn snapshot(call: &RestRequest, id: &str, body: Body) -> Reply {
    #[derive(Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Request {
        name: Option<String>,
        memory: Option<bool>,
    }
    let request: Request = body::json(body).await?;
    request.name.as_deref().map_or(Ok(()), check_name)?;
    let found = sandboxes::find(call, id).await?;
    if found.awaits_room() {
        // Any use waits until the sandbox runs again, which a snapshot of its memory needs.
        Box::pin(found.sandbox.files().stat("/")).await?;
    }
    let env = found.pod.spec.map(|spec| spec.exec_env).unwrap_or_default();
    let names: Vec<String> = request.name.into_iter().collect();
    let published = TemplateMetadata {
        names,
        template: Template { env, ..found.record.template },
        build_id: String::new(),
    };
    let id = publish(call, &found.sandbox, &published, request.memory != Some(false)).await?;
    Ok(body::reply(StatusCode::CREATED, &json!({ "snapshotID": id, "names": published.names })))
}

pub(super) async fn list_snapshots(call: &RestRequest) -> Reply {
    let query = query(&call.parts);
    let selector =
        query.get("name").map_or_else(|| format!("{API_LABEL}={API}"), |name| label_of(name));
    let is_selected = |template: &StoredTemplate| match query.get("sandboxID") {
        Some(id) => template.source == *id,
        None => !template.source.starts_with(super::build::BUILDER_PREFIX),
    };
    let items =
        list_templates(call, selector).await?.into_iter().filter(is_selected).map(|template| {
            let item =
                json!({ "snapshotID": template.metadata.name, "names": template.published.names });
            (created_ms(&template), template.metadata.name, item)
        });
    sandboxes::page(&query, items)
}

pub(super) async fn alias(call: &RestRequest, name: &str) -> Reply {
    if !DEFAULT_TEMPLATES.contains(&name)
        && list_templates(call, label_of(name)).await?.is_empty()
        && tags::built(call, name).await?.is_empty()
    {
        return Err(not_found(name));
    }
    Ok(body::reply(StatusCode::OK, &json!({ "templateID": id_of(name), "public": false })))
}

/// Deletes a template. Running sandboxes keep their files.
pub(super) async fn delete(call: &RestRequest, name: &str) -> Reply {
    let built = tags::built(call, name).await?;
    for version in &built {
        tags::untag(call, &version.name).await?;
    }
    let all = list_templates(call, label_of(name)).await?;
    let api = call.caller.client.api::<v1::PodSnapshot>(&*call.caller.namespace);
    let tagged = tags::tagged_snapshots(call).await?;
    for stored in &all {
        // Another tag keeps the files, unless the caller names the snapshot by its id.
        if tagged.contains(&stored.metadata.name) && stored.metadata.name != name {
            remove_label(call, stored, name).await?;
        } else {
            api.delete(&stored.metadata.name, &DeleteOptions::default()).await?;
        }
    }
    if all.is_empty() && built.is_empty() {
        Err(not_found(name))
    } else {
        Ok(body::empty(StatusCode::NO_CONTENT))
    }
}

fn not_found(name: &str) -> Problem {
    Problem::not_found(format!("template {name:?} was not found"))
}
