//! The fields of a pod under Docker's names, for `ps --format` and `inspect --format`.

use boss_proto::{
    containers::{default_container, default_status},
    v1,
};
use bossctl_runtime::output::{self, GoTemplate};
use serde_json::{Value, json};

use super::{State, metadata, row};

/// The field for each cell of a row.
const COLUMNS: [&str; 7] = ["Names", "Image", "Command", "RunningFor", "Status", "Node", "Ports"];

pub(super) fn list(template: &GoTemplate, pods: &[&v1::Pod], now: u64) -> Result<String, String> {
    let mut headers = summary(&v1::Pod::default(), now);
    for (field, header) in headers.as_object_mut().into_iter().flatten() {
        *header = field.to_uppercase().into();
    }
    let headers = template.render(&headers)?;
    let lines = pods.iter().map(|pod| template.render(&summary(pod, now)));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    if !template.is_table {
        return Ok(lines.into_iter().map(|line| line + "\n").collect());
    }
    let rows: Vec<Vec<String>> =
        lines.iter().map(|line| line.split('\t').map(str::to_owned).collect()).collect();
    Ok(output::plain(&headers.split('\t').collect::<Vec<_>>(), &rows))
}

fn summary(pod: &v1::Pod, now: u64) -> Value {
    let metadata = metadata(pod);
    let labels: Vec<_> =
        metadata.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    // As with `ps -q`, the id is what other commands accept.
    let mut fields = json!({
        "ID": metadata.name,
        "Namespace": metadata.namespace,
        "CreatedAt": metadata.creation_timestamp,
        "State": state(pod),
        "Labels": labels.join(","),
    });
    for (field, cell) in COLUMNS.into_iter().zip(row(pod, now)) {
        fields[field] = cell.into();
    }
    fields
}

fn state(pod: &v1::Pod) -> &'static str {
    match State::from_pod(pod) {
        State::Running if boss_proto::hibernation::is_paused(pod) => "paused",
        State::Stopped => "exited",
        state => state.as_str(),
    }
}

/// Adds the commonly used fields of `docker inspect` to the JSON of a pod.
pub(crate) fn add_docker_fields(pod: &v1::Pod, value: &mut Value) {
    let metadata = metadata(pod);
    let status = pod.status.clone().unwrap_or_default();
    let main = default_status(pod).cloned().unwrap_or_default();
    let container = default_container(pod).cloned().unwrap_or_default();
    let is_running = main.state.iter().any(|state| state.running.is_some());
    let exit = main.state.iter().chain(&main.last_state).find_map(|state| state.terminated.clone());
    let exit = exit.filter(|_| !is_running).unwrap_or_default();
    let env: Vec<_> = container
        .env
        .iter()
        .map(|variable| format!("{}={}", variable.name, variable.value))
        .collect();
    value["Id"] = json!(metadata.name);
    value["Name"] = json!(metadata.name);
    value["Created"] = json!(metadata.creation_timestamp);
    value["RestartCount"] = json!(main.restart_count);
    value["Config"] = json!({ "Image": container.image, "Labels": metadata.labels, "Env": env });
    value["State"] = json!({
        "Status": state(pod),
        "Running": is_running,
        "Paused": state(pod) == "paused",
        "ExitCode": exit.exit_code,
        "OOMKilled": exit.reason == "OOMKilled",
    });
    value["NetworkSettings"] = json!({
        "IPAddress": status.pod_ip,
        "Networks": { "pod": { "IPAddress": status.pod_ip } },
    });
}
