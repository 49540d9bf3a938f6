//! Parses manifests and reports the effect of applying them, for both `bossctl apply` and the
//! console.

pub mod diff;
mod fast_sandbox;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_client::{Client, Error};
use boss_proto::{
    custom::Definition,
    key::Key,
    kind::Kind,
    labels,
    manifest::{self, Manifest},
    v1,
};
use serde_json::Value;

/// The reason of an error about an object whose namespace does not exist.
const NAMESPACE_MISSING: &str = "NAMESPACE_MISSING";
/// A placeholder for the revision of a Secret that the caller may write but not read. Each such
/// write raises its generation.
const UNREADABLE: u64 = 0;

/// The contents of one file.
#[derive(Default)]
pub struct Parsed {
    /// The valid manifests. None of them may be applied if there are errors.
    pub manifests: Vec<Manifest>,
    /// One message for each invalid document.
    pub errors: Vec<String>,
    /// Warnings about objects and fields that have no effect in Boss.
    pub warnings: Vec<String>,
    /// The number of objects skipped because they have no effect.
    pub skipped: usize,
}

/// Reads YAML or JSON in the forms of Boss, Kubernetes and fast-sandbox.
#[must_use]
pub fn parse(text: &str) -> Parsed {
    let (text, warnings) = match fast_sandbox::convert(text) {
        Ok(converted) => converted,
        Err(reason) => return Parsed { errors: vec![reason], ..Parsed::default() },
    };
    let mut parsed = Parsed { warnings, ..Parsed::default() };
    for read in manifest::manifests(&text) {
        match read {
            Ok(manifest) => match check_names(&manifest.object) {
                Ok(()) => parsed.manifests.push(manifest),
                Err(reason) => parsed.errors.push(reason),
            },
            Err(error) => parsed.errors.push(error.to_string()),
        }
    }
    parsed.skipped = parsed.warnings.len();
    if parsed.errors.is_empty() {
        parsed.manifests.iter_mut().for_each(boss_kubernetes::preserved::add_to);
        parsed.warnings.extend(parsed.manifests.iter().filter_map(ignored_fields));
    }
    parsed
}

/// Parses the text that a user has edited, which must still be the object `key`. `resolve` finds
/// the definition of a custom object.
pub fn parse_edited(
    key: &Key,
    text: &str,
    resolve: impl FnMut(&mut v1::Object) -> Result<(), String>,
) -> Result<v1::Object, String> {
    let objects = manifest::manifests(text).map(|read| read.map(|manifest| manifest.to_replace()));
    let mut objects =
        objects.collect::<Result<Vec<_>, _>>().map_err(|error| error.problem.to_string())?;
    objects.iter_mut().try_for_each(resolve)?;
    match (objects.pop(), objects.len()) {
        (Some(object), 0) if object.key().as_ref() == Some(key) => Ok(object),
        _ => Err(
            "the manifest must contain only this object: kind, name and namespace cannot change"
                .into(),
        ),
    }
}

/// Parses a CustomResourceDefinition, so that the same input can have objects of its kind.
#[must_use]
pub fn definition_in(object: &v1::Object) -> Option<Arc<Definition>> {
    let content = &object.custom().filter(|_| object.kind() == Some(Kind::CRD))?.content;
    Definition::parse(content).ok().map(Arc::new)
}

/// Finds the definition of a custom object from a manifest, and records its name in the object.
pub fn resolve_custom<'d>(
    object: &mut v1::CustomObject,
    definitions: &'d [Arc<Definition>],
) -> Result<&'d Definition, String> {
    let found =
        definitions.iter().find(|definition| definition.defines(&object.api_version, &object.kind));
    let definition = found.ok_or_else(|| {
        format!(
            "kind {:?} of {:?} is unknown: apply its CustomResourceDefinition first",
            object.kind, object.api_version
        )
    })?;
    object.resource = definition.name();
    Ok(definition)
}

/// Validates names and labels up front. The servers would reject such an object only after earlier
/// ones in the file were written.
fn check_names(object: &v1::Object) -> Result<(), String> {
    let Some((kind, metadata)) = object.kind().zip(object.metadata()) else { return Ok(()) };
    let invalid = |field: &str, name: &str, reason: &dyn std::fmt::Display| {
        format!("{}/{}: metadata.{field} {name:?} {reason}", kind.plural(), metadata.name)
    };
    if !metadata.name.is_empty() {
        let checked = kind.check_name(&metadata.name);
        checked.map_err(|reason| invalid("name", &metadata.name, &reason))?;
    }
    if !metadata.namespace.is_empty() {
        let checked = Kind::Namespace.check_name(&metadata.namespace);
        checked.map_err(|reason| invalid("namespace", &metadata.namespace, &reason))?;
    }
    for (key, value) in &metadata.labels {
        let checked = labels::check_key(key).and(labels::check_value(value));
        checked.map_err(|reason| invalid("labels", key, &reason))?;
    }
    Ok(())
}

fn ignored_fields(manifest: &Manifest) -> Option<String> {
    let key = manifest.object.key().filter(|_| !manifest.ignored.is_empty())?;
    let fields = manifest.ignored.join(", ");
    Some(format!("{}/{}: ignored fields: {fields}", key.kind.plural(), key.name))
}

/// Returns the keys of the objects that occur more than once with different contents.
pub fn conflicting_duplicates<'a>(manifests: impl Iterator<Item = &'a Manifest>) -> BTreeSet<Key> {
    let mut seen = BTreeMap::new();
    let mut duplicates = BTreeSet::new();
    for object in manifests.map(|manifest| &manifest.object) {
        let Some(key) = object.key().filter(|key| !key.name.is_empty()) else { continue };
        if seen.insert(key.clone(), object).is_some_and(|before| before != object) {
            duplicates.insert(key);
        }
    }
    duplicates
}

/// Returns the body of the apply request for a manifest.
#[must_use]
pub fn to_apply(manifest: &Manifest) -> Value {
    let mut desired = manifest.to_apply();
    if let Some(fields) = desired.as_object_mut() {
        fields.remove("status");
    }
    desired
}

/// Fetches the object's current revision for [`Effect::from_revisions`]. Returns `None` if the
/// object does not exist.
pub async fn revision_before(client: &Client, key: &Key) -> Result<Option<u64>, Error> {
    match client.get(key).await {
        Ok(live) => Ok(Some(revision(&live))),
        Err(Error::NotFound(_)) => Ok(None),
        Err(Error::Forbidden(_)) if key.kind == Kind::Secret => Ok(Some(UNREADABLE)),
        Err(error) => Err(error),
    }
}

/// Whether a dry run failed only because of a missing namespace that the same input creates.
/// Servers check the namespace last.
#[must_use]
pub fn is_in_new_namespace(error: &Error, key: &Key, created: &BTreeSet<String>) -> bool {
    matches!(error, Error::NotFound(detail) if detail.reason == NAMESPACE_MISSING)
        && created.contains(&key.namespace)
}

/// The effect of applying a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The object was created.
    Created,
    /// The object was changed.
    Configured,
    /// The object already matched the manifest.
    Unchanged,
}

impl Effect {
    /// Derives the effect from the revision before the write and the object after it.
    #[must_use]
    pub fn from_revisions(before: Option<u64>, after: Option<&v1::Object>) -> Self {
        match before {
            None => Effect::Created,
            Some(UNREADABLE)
                if after
                    .and_then(v1::Object::metadata)
                    .is_some_and(|metadata| metadata.generation == 1) =>
            {
                Effect::Created
            }
            Some(before) if after.is_some_and(|after| revision(after) == before) => {
                Effect::Unchanged
            }
            Some(_) => Effect::Configured,
        }
    }

    /// Returns the effect's name, as kubectl prints it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Effect::Created => "created",
            Effect::Configured => "configured",
            Effect::Unchanged => "unchanged",
        }
    }
}

fn revision(object: &v1::Object) -> u64 {
    object.metadata().map_or(0, |metadata| metadata.resource_version)
}
