//! Converts fast-sandbox manifests to Boss's before they are parsed. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use boss_client::sandbox::IDLE_COMMAND;
use boss_compat::{
    Settings,
    fastpath::{AGENT_POOL, Description},
};
use boss_proto::{manifest, v1};
use serde::Deserialize;
use serde_json::{Map, Value, json};

const VERSION: &str = "sandbox.fast.io/v1alpha1";
const POOL_FIELDS: [&str; 4] = ["capacity", "maxSandboxesPerPod", "runtimeType", "agentTemplate"];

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

/// Returns the text with the fast-sandbox documents converted, and a warning for each pool.
pub(super) fn convert(text: &str) -> Result<(Cow<'_, str>, Vec<String>), String> {
    if !text.contains(VERSION) {
        return Ok((text.into(), Vec::new()));
    }
    let parse_document = |text: &str| {
        manifest::value_from_yaml(text).ok().filter(|parsed| parsed["apiVersion"] == VERSION)
    };
    let pools: Vec<Value> = documents(text)
        .filter_map(parse_document)
        .filter(|parsed| parsed["kind"] == "SandboxPool")
        .collect();
    let mut converted = String::new();
    let mut warnings = Vec::new();
    for document in documents(text) {
        let Some(value) = parse_document(document) else {
            converted.push_str(document);
            continue;
        };
        let kind = value["kind"].as_str().unwrap_or_default();
        let subject = format!("{kind} {}", value["metadata"]["name"].as_str().unwrap_or_default());
        let object = match kind {
            "Sandbox" => pod(&value, &pools),
            "SandboxPool" => {
                warnings.push(format!(
                    "{subject}: the cluster's nodes act as agents, so only the nodeSelector and tolerations of \
                     agentTemplate apply; use a quota in place of capacity and maxSandboxesPerPod"
                ));
                pool(&value)
            }
            _ => Err(format!("{VERSION} has only Sandbox and SandboxPool")),
        };
        let object = object.map_err(|reason| format!("{subject}: {reason}"))?;
        converted.push_str(&format!("\n---\n{object}\n"));
    }
    Ok((converted.into(), warnings))
}

/// Converts a pool. A fast-sandbox pool specifies no image, so it has no warm sandboxes; its
/// template only determines where sandboxes run.
fn pool(value: &Value) -> Result<Value, String> {
    let spec = &value["spec"];
    let mut fields = spec.as_object().into_iter().flat_map(Map::keys);
    if let Some(unknown) = fields.find(|field| !POOL_FIELDS.contains(&field.as_str())) {
        return Err(format!("spec.{unknown} is not supported: remove it"));
    }
    if let Some(runtime) = spec["runtimeType"].as_str().filter(|name| *name != "container") {
        return Err(format!(
            "spec.runtimeType is {runtime:?}, but a Sandbox runs as a container: write a Pod with a runtimeClassName"
        ));
    }
    let is_set = |field: &&str| !spec["agentTemplate"]["spec"][*field].is_null();
    if let Some(field) = ["affinity", "nodeName", "runtimeClassName"].into_iter().find(is_set) {
        return Err(format!(
            "spec.agentTemplate.spec.{field} is not supported: choose nodes with nodeSelector and tolerations"
        ));
    }
    let Metadata { name, namespace, labels, mut annotations } =
        Metadata::deserialize(&value["metadata"]).map_err(|error| format!("metadata: {error}"))?;
    annotations.insert(AGENT_POOL.to_owned(), "true".to_owned());
    let main = json!({ "name": "main", "image": "busybox", "command": IDLE_COMMAND });
    let mut template = json!({ "hostUsers": false, "containers": [main] });
    copy_node_constraints(&mut template, value);
    Ok(json!({
        "apiVersion": boss_proto::API_VERSION,
        "kind": "SandboxPool",
        "metadata": { "name": name, "namespace": namespace, "labels": labels, "annotations": annotations },
        "spec": { "buffer": 0, "template": { "spec": template } },
    }))
}

/// Restricts a pod's spec to the nodes on which the pool's agents would run.
fn copy_node_constraints(spec: &mut Value, pool: &Value) {
    for field in ["nodeSelector", "tolerations"] {
        if let Some(value) = pool["spec"]["agentTemplate"]["spec"].get(field) {
            spec[field] = value.clone();
        }
    }
}

/// Splits YAML into documents, each with its preceding `---` line, which cannot occur inside a
/// document.
fn documents(text: &str) -> impl Iterator<Item = &str> {
    let is_marker = move |at: &usize| text[at + 3..].chars().next().is_none_or(char::is_whitespace);
    let starts = text.match_indices("\n---").map(|(at, _)| at + 1).filter(is_marker);
    starts
        .chain([text.len()])
        .scan(0, move |start, end| Some(&text[std::mem::replace(start, end)..end]))
}

/// Converts a Sandbox to a pod. `pools` are the pools in the same text.
fn pod(value: &Value, pools: &[Value]) -> Result<Value, String> {
    let pool = pools.iter().find(|pool| {
        pool["metadata"]["name"] == value["spec"]["poolRef"]
            && pool["metadata"]["namespace"] == value["metadata"]["namespace"]
    });
    let Sandbox { metadata, spec } =
        Sandbox::deserialize(value).map_err(|error| error.to_string())?;
    if !spec.reset_revision.is_null() {
        return Err(
            "spec.resetRevision is not supported: remove it and use bossctl reset".to_owned()
        );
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
        env: spec.envs.into_iter().map(|variable| (variable.name, variable.value)).collect(),
        working_dir: spec.working_dir,
        ports: spec.exposed_ports,
        pool: spec.pool_ref,
    };
    let mut pod = description.pod(&Settings::default())?;
    let pod_metadata = pod.metadata.get_or_insert_default();
    pod_metadata.labels.extend(metadata.labels);
    pod_metadata.annotations.extend(metadata.annotations);
    let after_seconds = spec.recovery_timeout_seconds;
    pod.spec.get_or_insert_default().recovery =
        Some(v1::Recovery { policy: policy.to_owned(), after_seconds, ..Default::default() });
    let mut object = v1::Object::from(pod);
    object.fill_type_meta();
    let mut value = manifest::to_value(&object);
    if let Some(pool) = pool {
        copy_node_constraints(&mut value["spec"], pool);
    }
    if !spec.expire_time.is_null() {
        value["spec"]["expiry"] = json!({ "expiresAt": spec.expire_time, "action": "Stop" });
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
    fn a_sandbox_becomes_a_pod_with_its_pools_node_selector() {
        let spec = "image: i, command: [echo, $(A)], envs: [{name: A, value: b}], poolRef: a, \
                    failurePolicy: AutoRecreate, expireTime: '2030-01-01T00:00:00Z'";
        let other = "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata: {name: m}\n".to_owned();
        let agents = "maxSandboxesPerPod: 5, agentTemplate: {spec: {nodeSelector: {disk: ssd}}}";
        let text = [document("Sandbox", spec), document("SandboxPool", agents), other];
        let text = text.join("---\n");
        let (text, warnings) = convert(&text).unwrap();
        let objects = manifest::from_yaml(&text).unwrap();
        assert_eq!((objects.len(), warnings.len()), (3, 1));
        let pool = v1::SandboxPool::from_object(&objects[1]).unwrap().spec.clone().unwrap();
        assert_eq!(pool.buffer, Some(0));
        assert_eq!(pool.template.unwrap().spec.unwrap().node_selector["disk"], "ssd");
        let spec = v1::Pod::from_object(&objects[0]).unwrap().spec.clone().unwrap();
        assert_eq!(spec.containers[0].command, ["echo", "$$(A)"]);
        assert_eq!(spec.node_selector["disk"], "ssd");
        assert_eq!(spec.recovery.unwrap().policy, "Recreate");
        assert_eq!(spec.expiry.unwrap().action, "Stop");
    }

    #[test]
    fn unsupported_fields_are_named() {
        for (kind, spec, expected) in [
            ("Sandbox", "image: i, resetRevision: '2030-01-01T00:00:00Z'", "resetRevision"),
            ("Sandbox", "image: i, exposedPorts: [70000]", "70000"),
            ("Sandbox", "image: i, volumes: []", "volumes"),
            ("Sandbox", "image: i, envs: [{name: A, valueFrom: {}}]", "valueFrom"),
            ("SandboxPool", "runtimeType: gvisor", "runtimeType"),
            ("SandboxPool", "containerdRuntimeHandler: x", "containerdRuntimeHandler"),
            ("SandboxPool", "agentTemplate: {spec: {affinity: {}}}", "affinity"),
        ] {
            let error = convert(&document(kind, spec)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
