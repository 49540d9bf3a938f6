//! The `apply` method: `bossctl apply` for pasted text.

use std::{collections::BTreeSet, sync::Arc};

use boss_client::{Client, Error, WriteOptions};
use boss_proto::{custom::Definition, key::Key, kind::Kind, manifest::Manifest};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    calls::{FIELD_MANAGER, MethodResult},
    params::Params,
    problem::Problem,
};
use crate::manifests::{self, Effect, Parsed};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Apply {
    text: String,
    dry_run: bool,
    force: bool,
}

/// Applies the manifests. Nothing is written if the text has an error. An object that the cluster
/// rejects does not stop the others.
pub(super) async fn apply(client: &Client, mut params: Params) -> MethodResult {
    let Apply { text, dry_run, force } = params.take_args()?;
    let (objects, warnings) = read(client, &text, &params.namespace).await?;
    let options = WriteOptions { dry_run, field_manager: FIELD_MANAGER.to_owned() };
    let mut results = Vec::new();
    let mut namespaces = BTreeSet::new();
    // After such an error no request can succeed, and each would wait for its timeout.
    let mut fatal: Option<Error> = None;
    for (key, manifest) in objects {
        let applied = match fatal.clone() {
            Some(error) => Err(error),
            None => apply_one(client, &key, &manifest, force, &options).await,
        };
        let applied = applied.or_else(|error| {
            let is_new = manifests::is_in_new_namespace(&error, &key, &namespaces);
            if is_new { Ok(Effect::Created) } else { Err(error) }
        });
        let mut result =
            json!({ "kind": key.kind.as_str(), "namespace": key.namespace, "name": key.name });
        match applied {
            Ok(effect) => {
                result["effect"] = effect.as_str().into();
                if dry_run && key.kind == Kind::Namespace {
                    namespaces.insert(key.name);
                }
            }
            Err(error) => {
                if matches!(error, Error::Unavailable(_) | Error::Unauthenticated(_)) {
                    fatal = Some(error.clone());
                }
                result["error"] = Problem::from(error).to_json();
            }
        }
        results.push(result);
    }
    Ok(json!({ "results": results, "warnings": warnings }))
}

async fn apply_one(
    client: &Client,
    key: &Key,
    manifest: &Value,
    force: bool,
    options: &WriteOptions,
) -> Result<Effect, Error> {
    let before = manifests::revision_before(client, key).await?;
    let after = client.apply(manifest, force, options).await?;
    Ok(Effect::from_revisions(before, Some(&after)))
}

/// Objects with their keys, and warnings.
type ParsedObjects = (Vec<(Key, Value)>, Vec<String>);

async fn read(client: &Client, text: &str, namespace: &str) -> Result<ParsedObjects, Problem> {
    let Parsed { manifests: mut all, mut errors, warnings, skipped } = manifests::parse(text);
    let has_custom = all.iter().any(|manifest| manifest.object.custom().is_some());
    let definitions = if has_custom { client.custom_resources().await? } else { Vec::new() };
    let mut objects = Vec::new();
    for manifest in &mut all {
        match resolve_key(manifest, namespace, &definitions) {
            Ok(key) => objects.push((key, manifests::to_apply(manifest))),
            Err(reason) => errors.push(reason),
        }
    }
    let duplicates = manifests::conflicting_duplicates(all.iter());
    errors.extend(
        duplicates.iter().map(|key| format!("{key} occurs twice, with different contents")),
    );
    if errors.is_empty() && all.is_empty() && skipped == 0 {
        errors.push("the manifest contains no objects".to_owned());
    }
    if errors.is_empty() {
        Ok((objects, warnings))
    } else {
        Err(Problem::new(StatusCode::BAD_REQUEST, errors.join("\n")))
    }
}

/// Fills in the namespace, and returns the object's key.
fn resolve_key(
    manifest: &mut Manifest,
    namespace: &str,
    definitions: &[Arc<Definition>],
) -> Result<Key, String> {
    let kind = match manifest.object.custom_mut() {
        Some(object) => manifests::resolve_custom(object, definitions)?.kind(),
        None => manifest.object.kind().ok_or("a manifest is empty")?,
    };
    let missing_name = || format!("{}: metadata.name is missing", kind.plural());
    let metadata = manifest
        .object
        .metadata_mut()
        .filter(|meta| !meta.name.is_empty())
        .ok_or_else(missing_name)?;
    if kind.is_namespaced() && metadata.namespace.is_empty() {
        metadata.namespace = if namespace.is_empty() { "default" } else { namespace }.to_owned();
    }
    Ok(Key::new(kind, metadata.namespace.as_str(), metadata.name.as_str()))
}
