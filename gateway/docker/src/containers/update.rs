//! Changes the CPU and memory of a container.

use axum::{body::Body, extract::State, response::Response};
use boss_client::{PatchOptions, sandbox::ResizeOptions};
use boss_proto::v1;
use serde_json::{Value, json};

use super::{host_config::HostConfig, to_completion};
use crate::{
    container::{Container, RECORD_ANNOTATION},
    engine::Engine,
    error::{Error, Result},
    events,
    request::{self, is_set},
    response,
};

const CPU_OPTIONS: [&str; 4] = ["NanoCpus", "CpuQuota", "CpuPeriod", "CpuShares"];
const MEMORY_OPTIONS: [&str; 3] = ["Memory", "MemoryReservation", "MemorySwap"];
/// Docker's lowest memory limit.
const MEMORY_BYTES_MIN: i64 = 6 << 20;

pub(super) async fn update(
    State(engine): State<Engine>,
    container: Container,
    body: Body,
) -> Result<Response> {
    let changes: Value = request::json(body).await?;
    to_completion(engine.clone(), Box::pin(resize(engine, container, changes))).await
}

async fn resize(engine: Engine, container: Container, changes: Value) -> Result<Response> {
    // Each update builds on the record that the previous one has written.
    let lock = engine.containers.names.get(&container.name);
    let _reserved = lock.lock().await;
    let mut container = Container::find(&engine, &container.id).await?;
    merge(&mut container.config["HostConfig"], &changes)?;
    let host: HostConfig = request::parse(&container.config["HostConfig"])?;
    let resources = host.resources()?.unwrap_or_default();
    let requests = resources.requests.unwrap_or_default();
    let limits = resources.limits.unwrap_or_default();
    let changed = |options: &[&str], quantity: String| {
        let is_changed = options.iter().any(|name| is_set(&changes[*name]));
        Some(quantity).filter(|quantity| is_changed && !quantity.is_empty())
    };
    let unlimited = (changes["CpuQuota"] == -1).then(|| "0".to_owned());
    let size = ResizeOptions {
        cpu: changed(&CPU_OPTIONS, limits.cpu).or(unlimited),
        memory: changed(&MEMORY_OPTIONS, limits.memory),
        cpu_request: changed(&CPU_OPTIONS, requests.cpu),
        memory_request: changed(&MEMORY_OPTIONS, requests.memory),
    };
    let sandbox = container.sandbox(&engine);
    if size != ResizeOptions::default() {
        sandbox.resize(size).await?;
    }
    let patch = json!({ "metadata": { "annotations": { RECORD_ANNOTATION: container.record() } } });
    let uid = container.pod.metadata.as_ref().map(|metadata| metadata.uid.clone());
    let preconditions = Some(v1::Preconditions { uid, resource_version: None });
    let options = PatchOptions { preconditions, ..Default::default() };
    engine.client.patch(sandbox.key(), &patch, &options).await?;
    events::container(&engine, &container, "update", &[]);
    Ok(response::ok(&json!({ "Warnings": null })))
}

/// Copies the options that are set into `host`, with the checks of dockerd.
fn merge(host: &mut Value, changes: &Value) -> Result<()> {
    for (name, value) in changes.as_object().into_iter().flatten() {
        let is_unchanged = match name.as_str() {
            "RestartPolicy" => {
                !is_set(&value["Name"]) || restart_policy(value) == restart_policy(&host[name])
            }
            "PidsLimit" => *value == -1,
            _ => host[name] == *value,
        };
        if !is_set(value) || is_unchanged {
            continue;
        }
        if !CPU_OPTIONS.contains(&name.as_str()) && !MEMORY_OPTIONS.contains(&name.as_str()) {
            return Err(Error::unsupported(format!("Updating {name}"), "create a new container"));
        }
        host[name] = value.clone();
    }
    let number = |name: &str| host[name].as_i64().unwrap_or(0);
    let memory = number("Memory");
    if is_set(&changes["Memory"]) && memory < MEMORY_BYTES_MIN {
        Err(Error::invalid("Minimum memory limit allowed is 6MB"))
    } else if (1..1_000).contains(&number("CpuQuota")) {
        Err(Error::invalid("CpuQuota must be at least 1000 microseconds"))
    } else if is_set(&changes["Memory"]) && changes["MemoryReservation"].as_i64() > Some(memory) {
        Err(Error::invalid("Memory must not be less than MemoryReservation"))
    } else if is_set(&changes["MemorySwap"]) && (1..memory).contains(&number("MemorySwap")) {
        Err(Error::invalid("MemorySwap must not be less than Memory"))
    } else if number("NanoCpus") > 0 && number("CpuQuota").max(number("CpuPeriod")) > 0 {
        Err(Error::conflict("Conflicting options: NanoCpus excludes CpuQuota and CpuPeriod"))
    } else {
        Ok(())
    }
}

fn restart_policy(policy: &Value) -> (&str, u64) {
    let name = policy["Name"].as_str().filter(|name| !name.is_empty());
    (name.unwrap_or("no"), policy["MaximumRetryCount"].as_u64().unwrap_or(0))
}
