//! Edits an object as YAML, with a diff and a conflict check.
//!
//! The page sends back the text that it was given. An edit conflicts if that text is no longer
//! current, so the status updates of a busy object cause no conflicts.

use boss_client::{Client, Error, WriteOptions};
use boss_kubernetes::patch::difference;
use boss_proto::{
    defaults,
    key::Key,
    kind::Kind,
    manifest,
    v1::{self, object::Body},
};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    calls::{MethodResult, hide_managed_fields},
    params::Params,
    problem::Problem,
};
use crate::manifests::{
    self,
    diff::{self, Side},
};

/// The metadata that the servers maintain. The uid stays in the text, so that an edit conflicts
/// with a new object of the same name.
const HIDDEN_METADATA: [&str; 4] =
    ["resourceVersion", "generation", "creationTimestamp", "managedFields"];
/// The number of attempts if a status update comes between the read and the write.
const ATTEMPTS_MAX: usize = 10;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Edit {
    /// The text that `open` has returned.
    original: String,
    text: String,
    #[serde(default)]
    dry_run: bool,
}

enum Plan {
    Replace { live: v1::Object, edited: v1::Object },
    Conflict(Value),
}

/// Returns the text to edit. It includes the values of a Secret.
pub(super) async fn open(client: &Client, params: Params) -> MethodResult {
    let (key, _) = params.resolve(client).await?;
    let object = client.get(&key).await?;
    Ok(json!({ "text": manifest::value_to_yaml(&editable(&object)) }))
}

/// Writes the edited object and returns its `diff`, or writes nothing and returns a `conflict`.
pub(super) async fn save(client: &Client, mut params: Params) -> MethodResult {
    let edit: Edit = params.take_args()?;
    let (key, _) = params.resolve(client).await?;
    let options = WriteOptions { dry_run: edit.dry_run, field_manager: "bossctl-edit".to_owned() };
    let mut attempts = 1;
    loop {
        let live = client.get(&key).await?;
        let planning = {
            let key = key.clone();
            let edit = edit.clone();
            run_blocking(move || plan(&key, live, &edit))
        };
        let (live, edited) = match planning.await? {
            Plan::Replace { live, edited } => (live, edited),
            Plan::Conflict(conflict) => return Ok(json!({ "conflict": conflict })),
        };
        match client.update_with(edited.clone(), &options).await {
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => return Err(error.into()),
            Ok(written) => {
                // The response has defaults and the changes of webhooks, but no Secret values.
                let after = if key.kind == Kind::Secret { edited } else { written };
                let diff = run_blocking(move || editable_diff(&live, &after)).await?;
                return Ok(json!({ "diff": diff }));
            }
        }
    }
}

/// Keeps parsing and comparing large objects off the threads that serve heartbeats.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, Problem> {
    match boss_base::tasks::spawn_blocking(work).await {
        Ok(result) => result.map_err(Problem::invalid),
        Err(error) => Err(Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}

fn plan(key: &Key, mut live: v1::Object, edit: &Edit) -> Result<Plan, String> {
    hide_managed_fields(&mut live);
    let parse = |text: &str| {
        manifests::parse_edited(key, text, |object| {
            copy_resource_name(&live, object);
            Ok(())
        })
    };
    let mut edited = parse(&edit.text)?;
    if let Some(Body::Secret(secret)) = &mut edited.body {
        // Diffs mask only `data`.
        let texts = std::mem::take(&mut secret.string_data);
        for (name, text) in texts {
            secret.data.insert(name, text.into());
        }
    }
    let current = editable(&live);
    let current_text = manifest::value_to_yaml(&current);
    if current_text == edit.original {
        let hidden = difference(&current, &manifest::to_value(&live));
        let mut edited = to_object(manifest::merge_patch(editable(&edited), &hidden), &live)?;
        defaults::forget_older_fields(&live, &mut edited, &Value::Null);
        return Ok(Plan::Replace { live, edited });
    }
    let original = parse(&edit.original)?;
    let base = editable(&original);
    let ours = difference(&base, &editable(&edited));
    let fields = overlapping_fields(&ours, &difference(&base, &current), "");
    let diff = editable_diff(&original, &live)?;
    let merged = manifest::value_to_yaml(&manifest::merge_patch(current, &ours));
    Ok(Plan::Conflict(
        json!({ "diff": diff, "fields": fields, "current": current_text, "merged": merged }),
    ))
}

/// Returns the object without the fields that the cluster maintains.
fn editable(object: &v1::Object) -> Value {
    let mut value = manifest::to_value(object);
    if let Some(fields) = value.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| !HIDDEN_METADATA.contains(&name.as_str()));
    }
    value
}

fn editable_diff(before: &v1::Object, after: &v1::Object) -> Result<String, String> {
    let old = to_object(editable(before), before)?;
    let new = to_object(editable(after), after)?;
    Ok(diff::diff(
        Side { object: Some(&old), label: "before" },
        Side { object: Some(&new), label: "after" },
    ))
}

/// Converts a changed copy of `source` back to an object.
fn to_object(value: Value, source: &v1::Object) -> Result<v1::Object, String> {
    let mut object = manifest::from_value(value).map_err(|problem| problem.to_string())?;
    copy_resource_name(source, &mut object);
    Ok(object)
}

/// A manifest does not name the definition of a custom object.
fn copy_resource_name(source: &v1::Object, object: &mut v1::Object) {
    if let (Some(source), Some(object)) = (source.custom(), object.custom_mut())
        && source.kind == object.kind
    {
        object.resource.clone_from(&source.resource);
    }
}

/// Returns the paths that two merge patches set to different values. A list is one value.
fn overlapping_fields(ours: &Value, theirs: &Value, path: &str) -> Vec<String> {
    match (ours, theirs) {
        (Value::Object(ours), Value::Object(theirs)) => ours
            .iter()
            .filter_map(|(name, value)| {
                Some(overlapping_fields(value, theirs.get(name)?, &format!("{path}.{name}")))
            })
            .flatten()
            .collect(),
        _ if ours == theirs => Vec::new(),
        _ => vec![path.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{collection::btree_map, prop_assert_eq, prop_assume, proptest};

    use super::*;

    fn object(kind: &str, revision: u64, fields: &str) -> v1::Object {
        let metadata = format!("{{name: a, namespace: b, resourceVersion: '{revision}'}}");
        let text = format!("apiVersion: boss.dev/v1\nkind: {kind}\nmetadata: {metadata}\n{fields}");
        manifest::from_yaml(&text).unwrap().remove(0)
    }

    fn plan_for(original: &v1::Object, edited: &v1::Object, live: v1::Object) -> Plan {
        let [original, text] =
            [original, edited].map(|object| manifest::value_to_yaml(&editable(object)));
        let key = live.key().unwrap();
        plan(&key, live, &Edit { original, text, dry_run: false }).unwrap()
    }

    #[test]
    fn a_status_update_is_no_conflict_and_the_write_has_its_revision() {
        let original = object("Deployment", 1, "spec: {replicas: 1}");
        let edited = object("Deployment", 1, "spec: {replicas: 0}");
        let live = object("Deployment", 2, "spec: {replicas: 1}\nstatus: {replicas: 1}");
        let Plan::Replace { edited, .. } = plan_for(&original, &edited, live) else {
            panic!("the edit conflicts")
        };
        assert_eq!(edited, object("Deployment", 2, "spec: {replicas: 0}\nstatus: {replicas: 1}"));
    }

    proptest! {
        #[test]
        fn a_merge_keeps_both_edits_and_names_each_field_that_it_overwrites(
            base in btree_map("[a-c]", "[p-r]", 1..4),
            ours in btree_map("[a-c]", "[p-r]", 1..4),
            theirs in btree_map("[a-c]", "[p-r]", 1..4),
        ) {
            prop_assume!(base != theirs);
            let map = |data: &BTreeMap<String, String>| {
                object("ConfigMap", 1, &format!("data: {}", json!(data)))
            };
            let Plan::Conflict(conflict) = plan_for(&map(&base), &map(&ours), map(&theirs)) else {
                panic!("the edit does not conflict")
            };
            let merged = manifest::value_from_yaml(conflict["merged"].as_str().unwrap()).unwrap();
            for name in ["a", "b", "c"] {
                let [base, ours, theirs] = [&base, &ours, &theirs].map(|data| data.get(name));
                let expected = if ours == base { theirs } else { ours };
                prop_assert_eq!(&merged["data"][name], &json!(expected));
                let path = json!(format!(".data.{name}"));
                let is_named = conflict["fields"].as_array().unwrap().contains(&path);
                prop_assert_eq!(is_named, theirs != base && theirs != expected);
            }
        }
    }
}
