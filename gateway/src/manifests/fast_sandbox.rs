//! Converts the manifests of fast-sandbox to ours before they are read. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use boss_proto::{manifest, v1};
use serde::Deserialize;
use serde_json::Value;

use crate::compat::{Settings, fastpath::Description};

const VERSION: &str = "sandbox.fast.io/v1alpha1";

#[derive(Deserialize)]
struct Sandbox {
    metadata: Metadata,
    spec: SandboxSpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
    namespace: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct SandboxSpec {
    image: String,
    command: Vec<String>,
    args: Vec<String>,
    envs: Vec<Variable>,
    working_dir: String,
    expire_time: Value,
    exposed_ports: Vec<i32>,
    failure_policy: String,
    recovery_timeout_seconds: Option<u32>,
    reset_revision: Value,
    pool_ref: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Variable {
    name: String,
    #[serde(default)]
    value: String,
}

/// The text with those documents converted, and a warning for each that is left out.
pub(super) fn convert(text: &str) -> Result<(Cow<'_, str>, Vec<String>), String> {
    if !text.contains(VERSION) {
        return Ok((text.into(), Vec::new()));
    }
    let (mut converted, mut left_out) = (String::new(), Vec::new());
    for document in documents(text) {
        let value =
            manifest::value_from_yaml(document).ok().filter(|it| it["apiVersion"] == VERSION);
        let Some(value) = value else {
            converted.push_str(document);
            continue;
        };
        let kind = value["kind"].as_str().unwrap_or_default().to_owned();
        let what = format!("{kind} {}", value["metadata"]["name"].as_str().unwrap_or_default());
        let runtime = value["spec"]["runtimeType"].as_str().filter(|it| *it != "container");
        match (kind.as_str(), runtime) {
            ("Sandbox", _) => {
                let pod = pod(&value).map_err(|why| format!("{what}: {why}"))?;
                converted.push_str(&format!("\n---\n{pod}\n"));
            }
            ("SandboxPool", None) => left_out.push(format!(
                "{what} is left out: its agents and their capacity are the cluster's nodes here; `bossctl create pool` keeps \
                 sandboxes running"
            )),
            ("SandboxPool", Some(runtime)) => {
                return Err(format!(
                    "{what}: spec.runtimeType is {runtime:?}, but a Sandbox runs as a container: write a Pod with a runtimeClassName"
                ));
            }
            _ => return Err(format!("{what}: {VERSION} has only Sandbox and SandboxPool")),
        }
    }
    Ok((converted.into(), left_out))
}

/// Each with the line of hyphens before it, which cannot stand inside a document.
fn documents(text: &str) -> impl Iterator<Item = &str> {
    let is_marker = move |at: &usize| text[at + 3..].chars().next().is_none_or(char::is_whitespace);
    let starts = text.match_indices("\n---").map(|(at, _)| at + 1).filter(is_marker);
    starts
        .chain([text.len()])
        .scan(0, move |start, end| Some(&text[std::mem::replace(start, end)..end]))
}

fn pod(value: &Value) -> Result<Value, String> {
    let Sandbox { metadata, spec } = Sandbox::deserialize(value).map_err(|it| it.to_string())?;
    if !spec.reset_revision.is_null() {
        return Err("spec.resetRevision: leave it out, and use bossctl reset".to_owned());
    }
    let policy = match spec.failure_policy.as_str() {
        "" | "Manual" => "Manual",
        "AutoRecreate" => "Recreate",
        other => {
            return Err(format!("spec.failurePolicy is {other:?}: use Manual or AutoRecreate"));
        }
    };
    let description = Description {
        name: metadata.name,
        namespace: metadata.namespace,
        image: spec.image,
        command: spec.command,
        args: spec.args,
        env: spec.envs.into_iter().map(|it| (it.name, it.value)).collect(),
        working_dir: spec.working_dir,
        ports: spec.exposed_ports,
        pool: spec.pool_ref,
    };
    let mut pod = description.pod(&Settings::default())?;
    let own = pod.metadata.get_or_insert_default();
    own.labels.extend(metadata.labels);
    own.annotations.extend(metadata.annotations);
    let after_seconds = spec.recovery_timeout_seconds;
    pod.spec.get_or_insert_default().recovery =
        Some(v1::Recovery { policy: policy.to_owned(), after_seconds, reset: false });
    let mut object = v1::Object::from(pod);
    object.fill_type_meta();
    let mut value = manifest::to_value(&object);
    if !spec.expire_time.is_null() {
        value["spec"]["expiry"] =
            serde_json::json!({ "expiresAt": spec.expire_time, "action": "Stop" });
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use boss_proto::object::Resource;

    use super::*;

    fn document(kind: &str, spec: &str) -> String {
        format!("apiVersion: {VERSION}\nkind: {kind}\nmetadata: {{name: a}}\nspec: {{{spec}}}\n")
    }

    #[test]
    fn a_sandbox_becomes_a_pod_and_a_pool_is_left_out_beside_other_documents() {
        let spec = "image: i, command: [echo, $(A)], envs: [{name: A, value: b}], poolRef: p, \
                    failurePolicy: AutoRecreate, expireTime: '2030-01-01T00:00:00Z'";
        let other = "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata: {name: m}\n".to_owned();
        let text =
            [document("SandboxPool", "maxSandboxesPerPod: 5"), document("Sandbox", spec), other];
        let text = text.join("---\n");
        let (text, left_out) = convert(&text).unwrap();
        let objects = manifest::from_yaml(&text).unwrap();
        assert_eq!((objects.len(), left_out.len()), (2, 1));
        let spec = v1::Pod::from_object(&objects[0]).unwrap().spec.clone().unwrap();
        assert_eq!(spec.containers[0].command, ["echo", "$$(A)"]);
        assert_eq!(spec.recovery.unwrap().policy, "Recreate");
        assert_eq!(spec.expiry.unwrap().action, "Stop");
    }

    #[test]
    fn what_cannot_be_honoured_is_named() {
        for (kind, spec, named) in [
            ("Sandbox", "image: i, resetRevision: '2030-01-01T00:00:00Z'", "resetRevision"),
            ("Sandbox", "image: i, exposedPorts: [70000]", "70000"),
            ("Sandbox", "image: i, volumes: []", "volumes"),
            ("Sandbox", "image: i, envs: [{name: A, valueFrom: {}}]", "valueFrom"),
            ("SandboxPool", "runtimeType: gvisor", "runtimeType"),
        ] {
            let refusal = convert(&document(kind, spec)).unwrap_err();
            assert!(refusal.contains(named), "{refusal}");
        }
    }
}
