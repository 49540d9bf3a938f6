//! Describes a container in full.

use axum::{extract::State, response::Response};
use boss_proto::{lifetime, v1};
use pbjson_types::Timestamp;
use serde_json::{Value, json};

use super::config;
use crate::{
    binds,
    container::{Container, Status, last_exit},
    engine::Engine,
    mounts, networks, ports,
    response::{self, rfc3339},
};

pub(super) async fn inspect(State(engine): State<Engine>, container: Container) -> Response {
    binds::wait_for_copy(&engine, &container).await;
    let mut state = state(&container);
    if state["Error"] == "" && binds::has_failed_copy(&engine, &container) {
        state["Error"] =
            "its last changes to bind mounts are not copied: docker wait shows why".into();
    }
    let command = config::command(&container.config);
    let mut network = networks::settings(&container);
    network["Ports"] = ports::bindings(&container);
    response::ok(&json!({
        "Id": container.id,
        "Name": format!("/{}", container.name),
        "Created": rfc3339(Some(&lifetime::timestamp(container.created_ms()))),
        "Path": command.first(),
        "Args": command.get(1..),
        "State": state,
        "Image": container.image_id,
        "RestartCount": restart_count(&container),
        "Driver": "boss",
        "Platform": "linux",
        "LogPath": "",
        "Config": container_config(&container),
        "HostConfig": host_config(&container),
        "Mounts": mounts::describe(&container),
        "NetworkSettings": network,
    }))
}

/// Unlike Docker, a pod also counts the starts that were requested.
fn restart_count(container: &Container) -> u32 {
    let has_policy = container.pod.spec.as_ref().is_some_and(|spec| spec.restart_policy != "Never");
    container.container_status().filter(|_| has_policy).map_or(0, |status| status.restart_count)
}

/// Returns the start of the current run, or else of the last one.
pub(super) fn started_at(container: &Container) -> Option<&Timestamp> {
    match &container.container_status()?.state.as_ref()?.running {
        Some(running) => running.started_at.as_ref(),
        None => last_exit(&container.pod)?.started_at.as_ref(),
    }
}

fn state(container: &Container) -> Value {
    let status = container.status();
    let has_exited = matches!(status, Status::Exited | Status::Restarting);
    let exit = last_exit(&container.pod);
    let has_failed = |status: &&v1::PodStatus| {
        !status.start_failure.is_empty() || !status.infrastructure_failure.is_empty()
    };
    let failure = container.pod.status.as_ref().filter(has_failed);
    let mut state = json!({
        "Status": status.as_str(),
        "Running": status.is_running(),
        "Paused": status == Status::Paused,
        "Restarting": status == Status::Restarting,
        "OOMKilled": has_exited && exit.is_some_and(|exit| exit.reason == "OOMKilled"),
        "Dead": false,
        "Pid": container.container_status().map_or(0, |status| status.pid),
        "ExitCode": if has_exited { container.exit_code() } else { 0 },
        "Error": failure.map_or("", |status| &status.message),
        "StartedAt": rfc3339(started_at(container)),
        "FinishedAt": rfc3339(exit.and_then(|exit| exit.finished_at.as_ref())),
    });
    if let Some((health, main)) = container.health().zip(container.container_status()) {
        // Nodes report only the check that made the container unhealthy.
        let failure = Some(&main.readiness_failure).filter(|output| !output.is_empty());
        let log = Vec::from_iter(failure.map(|output| json!({ "ExitCode": 1, "Output": output })));
        state["Health"] = json!({ "Status": health, "FailingStreak": log.len(), "Log": log });
    }
    state
}

fn container_config(container: &Container) -> Value {
    let mut config = json!({
        "Hostname": "", "Domainname": "", "User": "", "WorkingDir": "",
        "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
        "Tty": false, "OpenStdin": false, "StdinOnce": false,
        "Cmd": null, "Entrypoint": null, "Volumes": null, "Labels": {},
    });
    for (name, value) in container.config.as_object().into_iter().flatten() {
        if name != "HostConfig" && name != "NetworkingConfig" {
            config[name] = value.clone();
        }
    }
    config
}

/// Restores the zero values that clients read without checking for their presence.
fn host_config(container: &Container) -> Value {
    let mut host = json!({
        "NetworkMode": "bridge", "PortBindings": {}, "PublishAllPorts": false,
        "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 }, "AutoRemove": false,
        "Binds": null, "VolumesFrom": null, "Links": null, "ExtraHosts": null, "Dns": null,
        "Privileged": false, "ReadonlyRootfs": false, "CapAdd": null, "CapDrop": null,
        "SecurityOpt": null, "PidMode": "", "IpcMode": "private", "Runtime": crate::system::DEFAULT_RUNTIME,
        "Memory": 0, "MemorySwap": 0, "NanoCpus": 0, "CpuShares": 0, "CpuQuota": 0, "CpuPeriod": 0,
        "MemoryReservation": 0,
    });
    for (name, value) in container.config["HostConfig"].as_object().into_iter().flatten() {
        host[name] = value.clone();
    }
    let options = host["LogConfig"]["Config"].as_object().cloned().unwrap_or_default();
    host["LogConfig"] = json!({ "Type": "json-file", "Config": options });
    host
}
