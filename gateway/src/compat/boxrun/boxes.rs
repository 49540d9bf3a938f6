//! Creates, finds, stops, starts and removes boxes.

use std::{cmp::Reverse, collections::BTreeMap};

use boss_client::{
    Error as ApiError, Sandbox,
    sandbox::{Error, StartOptions},
};
use boss_compat::pods::{API_LABEL, derived_name};
use boss_proto::{
    lifetime::unix_ms,
    quantity::{Bytes, MilliCpu},
    v1,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    API,
    execs::{Exec, ExecRequest},
    is_id_suffix,
    pod::{self, CreateRequest, Volume},
    problem::Problem,
    random_digits,
};
use crate::compat::{
    Api,
    credential::Caller,
    pods::{self, PodGuard},
};

/// The output limit of `run`, which buffers both streams in memory.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// A box created by `run` expires this long after its command's timeout, in case the server fails
/// before it deletes the box.
const RUN_GRACE_SECONDS: u32 = 900;
/// The lifetime of a box created by `run` if its command has no timeout.
const RUN_SECONDS_DEFAULT: u32 = 86_400;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RunRequest {
    image: String,
    cmd: Vec<String>,
    env: Option<BTreeMap<String, String>>,
    timeout_ms: Option<u32>,
    cpu: Option<u32>,
    memory_mb: Option<u32>,
    disk_size_gb: Option<u32>,
    network: Option<bool>,
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GcRequest {
    /// The minimum age in seconds. Defaults to one hour.
    older_than: Option<u64>,
}

/// The boxes of one caller.
pub(super) struct Boxes<'a> {
    pub(super) api: &'a Api,
    pub(super) caller: Caller,
}

impl Boxes<'_> {
    pub(super) async fn create(&self, request: CreateRequest) -> Result<Value, Problem> {
        let conflict_message =
            request.name.as_ref().map(|name| format!("a box named {name} already exists"));
        let pod =
            request.pod(self.api.settings(), &self.caller.namespace, &random_digits(self.api))?;
        match (pods::launch(self.api, &self.caller.client, pod).await, conflict_message) {
            (Err(Error::Api(ApiError::AlreadyExists(_))), Some(conflict_message)) => {
                Err(Problem::new("NAME_ALREADY_EXISTS", conflict_message))
            }
            (launched, _) => Ok(pod::view(&check_running(launched?, self.api)?.1)),
        }
    }

    pub(super) async fn run(&self, request: RunRequest) -> Result<Value, Problem> {
        let RunRequest { image, cmd, env, timeout_ms, volumes, .. } = request;
        let (command, options) = ExecRequest { cmd, env, workdir: None, timeout_ms }
            .command(&random_digits(self.api))?;
        let defaults = CreateRequest::default();
        let create = CreateRequest {
            image,
            volumes,
            cpu: request.cpu.unwrap_or(defaults.cpu),
            memory_mb: request.memory_mb.unwrap_or(defaults.memory_mb),
            disk_size_gb: request.disk_size_gb.unwrap_or(defaults.disk_size_gb),
            network: request.network.unwrap_or(defaults.network),
            ..defaults
        };
        let mut pod =
            create.pod(self.api.settings(), &self.caller.namespace, &random_digits(self.api))?;
        let after_seconds =
            timeout_ms.map_or(RUN_SECONDS_DEFAULT, |ms| ms / 1_000) + RUN_GRACE_SECONDS;
        pod.spec.get_or_insert_default().expiry =
            Some(v1::Expiry { after_seconds, ..Default::default() });
        let launched = pods::launch(self.api, &self.caller.client, pod).await?;
        let guard = PodGuard::new(check_running(launched, self.api)?.0, self.api.tasks());
        let output = guard.sandbox.run_command(command, options, OUTPUT_BYTES_MAX).await;
        // Delete the box now, so that it is not listed after the response. On failure, the guard
        // retries in the background.
        if guard.sandbox.delete(Some(0)).await.is_ok() {
            guard.keep();
        }
        let output = output?;
        let exec = Exec::new(output.record, false);
        Ok(json!({
            "exit_code": exec.exit_code(),
            "stdout": String::from_utf8_lossy(&output.stdout),
            "stderr": String::from_utf8_lossy(&output.stderr),
            "error_message": exec.error(),
        }))
    }

    /// Finds a box by its id or its name.
    pub(super) async fn find(&self, text: &str) -> Result<v1::Pod, Problem> {
        if let Some(digits) = text.strip_prefix("box_").filter(|suffix| is_id_suffix(suffix)) {
            // A recreated pod keeps its name, and has a new id.
            if let Some(pod) = self.get(&format!("{}{digits}", pod::PREFIX)).await?
                && pod::id(&pod) == text
            {
                return Ok(pod);
            }
            if let Some(pod) = self.select(&format!("{}={digits}", pod::ID_LABEL)).await?.pop() {
                return Ok(pod);
            }
        }
        let named = self.get(&derived_name(pod::PREFIX, text)).await?;
        named.ok_or_else(|| Problem::new("BOX_NOT_FOUND", format!("box {text} not found")))
    }

    pub(super) async fn find_running(&self, text: &str) -> Result<v1::Pod, Problem> {
        let pod = self.find(text).await?;
        match pod::status(&pod) {
            "running" => Ok(pod),
            status => Err(Problem::new(
                "BOX_NOT_RUNNING",
                format!("box {text} is not running (status: {status})"),
            )),
        }
    }

    pub(super) fn sandbox(&self, pod: v1::Pod) -> Sandbox {
        Sandbox::of(&self.caller.client, pod)
    }

    /// Lists the boxes, newest first.
    pub(super) async fn list(&self, status: Option<&str>) -> Result<Value, Problem> {
        let status = status.filter(|status| *status != "all");
        if status.is_some_and(|value| !["creating", "running", "stopped", "error"].contains(&value))
        {
            return Err("status: use creating, running, stopped, error or all".to_owned().into());
        }
        let mut all = self.select(&format!("{API_LABEL}={API}")).await?;
        all.retain(|pod| status.is_none_or(|status| pod::status(pod) == status));
        all.sort_by_key(|pod| Reverse(pod::created_at(pod).as_ref().map(unix_ms)));
        Ok(all.iter().map(pod::view).collect())
    }

    pub(super) async fn stop(&self, text: &str) -> Result<Value, Problem> {
        let sandbox = self.sandbox(self.find_running(text).await?);
        sandbox.stop(None).await?;
        Ok(pod::view(&sandbox.pod().await?))
    }

    pub(super) async fn start(&self, text: &str) -> Result<Value, Problem> {
        let pod = self.find(text).await?;
        let sandbox = match pod::status(&pod) {
            "stopped" => self.sandbox(pod),
            "running" => {
                return Err(Problem::new("BOX_ALREADY_RUNNING", format!("box {text} is running")));
            }
            status => {
                let message = format!("box {text} cannot be started while its status is {status}");
                return Err(Problem::new("RUNTIME_ERROR", message));
            }
        };
        sandbox.start(StartOptions::default()).await?;
        Ok(pod::view(&sandbox.pod().await?))
    }

    pub(super) async fn remove(&self, text: &str, is_forced: bool) -> Result<Value, Problem> {
        let pod = self.find(text).await?;
        if pod::status(&pod) == "running" && !is_forced {
            let message = format!("box {text} is running: stop it first, or use force");
            return Err(Problem::new("BOX_ALREADY_RUNNING", message));
        }
        self.delete(pod).await?;
        Ok(json!({ "ok": true }))
    }

    /// Removes the boxes that have been stopped or have failed for long enough.
    pub(super) async fn garbage_collect(&self, request: GcRequest) -> Result<Value, Problem> {
        let age_ms = request.older_than.unwrap_or(3_600).saturating_mul(1_000);
        let before_ms = self.api.clock().unix_millis().saturating_sub(age_ms);
        let mut removed = 0_u32;
        for pod in self.select(&format!("{API_LABEL}={API}")).await? {
            // A box on a lost node has no stop time, and may come back.
            let is_old = pod::times(&pod).1.is_some_and(|at| unix_ms(&at) <= before_ms);
            if is_old && matches!(pod::status(&pod), "stopped" | "error") {
                self.delete(pod).await?;
                removed += 1;
            }
        }
        Ok(json!({ "removed": removed }))
    }

    /// Returns the CPU and memory of the largest nodes.
    pub(super) async fn info(&self) -> Result<Value, Problem> {
        let mut classes = self.caller.client.sandbox_classes().await?.items;
        classes.retain(|item| item.class == self.api.settings().class.as_str());
        let sizes = || classes.iter().flat_map(|class| &class.largest_nodes);
        let cpu = sizes()
            .filter_map(|size| size.cpu.parse().ok())
            .map(|MilliCpu(millis)| millis / 1_000)
            .max();
        let memory = sizes()
            .filter_map(|size| size.memory.parse().ok())
            .map(|Bytes(bytes)| bytes >> 20)
            .max();
        Ok(json!({ "max_cpu": cpu.unwrap_or(0), "max_memory_mb": memory.unwrap_or(0) }))
    }

    /// Deletes a box. Waits for the node only if the box has a name, which must be free afterwards.
    async fn delete(&self, pod: v1::Pod) -> Result<(), Error> {
        let has_name = pod::request(&pod).name.is_some();
        let sandbox = self.sandbox(pod);
        if has_name {
            sandbox.remove(Some(0)).await
        } else {
            sandbox.delete(Some(0)).await.map(drop)
        }
    }

    async fn get(&self, name: &str) -> Result<Option<v1::Pod>, ApiError> {
        let pods = self.caller.client.api::<v1::Pod>(&*self.caller.namespace);
        match pods.get(name).await {
            Err(ApiError::NotFound(_)) => Ok(None),
            found => Ok(Some(found?).filter(pod::is_box)),
        }
    }

    async fn select(&self, selector: &str) -> Result<Vec<v1::Pod>, ApiError> {
        let pods = self.caller.client.api::<v1::Pod>(&*self.caller.namespace);
        let query = pods.query().labels(selector);
        Ok(pods.list_by(&query).await?.items.into_iter().filter(pod::is_box).collect())
    }
}

/// Fails, and deletes the box, if its main process exited immediately.
fn check_running(
    (sandbox, pod): (Sandbox, v1::Pod),
    api: &Api,
) -> Result<(Sandbox, v1::Pod), Problem> {
    if pod::status(&pod) == "running" {
        return Ok((sandbox, pod));
    }
    drop(PodGuard::new(sandbox, api.tasks()));
    let reason = pod.status.map(|status| status.message).unwrap_or_default();
    Err(Problem::new("RUNTIME_ERROR", format!("the box exited immediately: {reason}")))
}
