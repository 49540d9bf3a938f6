//! Creates an E2B sandbox: builds a pod from the request, and runs the template's start command.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Body;
use boss_client::{
    Error as ApiError, Sandbox,
    proxy::PublicPorts,
    sandbox::{Command, CommandOptions, DEFAULT_USER_ANNOTATION, Error},
};
use boss_compat::pods::{API_LABEL, PodParams, derived_name, new_pod};
use boss_proto::{
    annotations,
    egress::NO_CLUSTER,
    lifetime::{EXPIRY_SECONDS_MAX, ExpiryAction},
    v1,
};
use boss_proxy::sandbox::host_for_pod;
use futures_util::FutureExt;
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;

use super::{
    API, Problem, Reply, RestRequest, header, image_key, legacy, network,
    retry::retry,
    sandboxes::{self, RECORD_ANNOTATION, Record},
    templates::{self, Template},
    volumes, warm,
};
use crate::compat::{
    Api, body,
    pods::{self, PodGuard},
};

const ID_PREFIX: &str = "i";
/// E2B's default timeout. The CPU and memory defaults below are E2B's too.
pub(super) const TIMEOUT_SECONDS: u32 = 300;
pub(super) const CPUS: u32 = 2;
pub(super) const MEMORY_MIB: u32 = 512;
/// How long a template's ready command has to succeed.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Request {
    #[serde(rename = "templateID")]
    template_id: String,
    timeout: Option<u32>,
    cpu_count: Option<u32>,
    #[serde(rename = "memoryMB")]
    memory_mb: Option<u32>,
    auto_pause: Option<bool>,
    auto_pause_memory: Option<bool>,
    auto_resume: Option<AutoResume>,
    /// Ignored, because every sandbox requires its token.
    #[serde(rename = "secure")]
    _secure: Option<bool>,
    #[serde(rename = "allow_internet_access")]
    allow_internet_access: Option<bool>,
    network: Option<network::Options>,
    metadata: Option<BTreeMap<String, String>>,
    env_vars: Option<BTreeMap<String, String>>,
    paused_retention_seconds: Value,
    /// Ignored, because the SDK starts the MCP gateway of the template itself.
    #[serde(rename = "mcp")]
    _mcp: Value,
    iam: Value,
    volume_mounts: Option<Vec<volumes::Mount>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AutoResume {
    enabled: bool,
}

impl Request {
    fn check(&self) -> Result<(), Problem> {
        let unsupported = [
            ("pausedRetentionSeconds", !self.paused_retention_seconds.is_null()),
            ("iam", !self.iam.is_null()),
        ];
        if let Some((field, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
            return Err(Problem::unsupported(field));
        }
        let mask = self.network.as_ref().and_then(|network| network.mask_request_host.as_ref());
        if mask.is_some_and(|mask| host_for_pod(mask, 80).is_none()) {
            return Err(Problem::invalid("network.maskRequestHost: must be HOST or HOST:PORT"));
        }
        match [("cpuCount", self.cpu_count), ("memoryMB", self.memory_mb)]
            .iter()
            .find(|size| size.1 == Some(0))
        {
            Some((field, _)) => Err(format!("{field}: must be at least 1").into()),
            None => Ok(()),
        }
    }

    /// Sets an expiry, or an idle policy for a sandbox that pauses and resumes automatically.
    fn lifetime(&self, spec: &mut v1::PodSpec) -> Result<(), Problem> {
        let after_seconds = lifetime_seconds(self.timeout)?;
        let auto_resumes = self.auto_resume.as_ref().is_some_and(|auto_resume| auto_resume.enabled);
        let action = match (self.auto_pause == Some(true), self.auto_pause_memory != Some(false)) {
            (true, true) if auto_resumes => {
                // Like any other pause, this one frees the memory where the node can do that.
                let (hibernate_after_seconds, cpu) = (1, String::new());
                spec.idle = Some(v1::IdlePolicy { after_seconds, hibernate_after_seconds, cpu });
                return Ok(());
            }
            _ if auto_resumes => {
                return Err(Problem::invalid("autoResume: needs autoPause with memory"));
            }
            (true, true) => ExpiryAction::Suspend,
            (true, false) => ExpiryAction::Stop,
            (false, _) => ExpiryAction::Delete,
        };
        spec.expiry =
            Some(v1::Expiry { after_seconds, action: action.to_string(), expires_at: None });
        Ok(())
    }
}

/// Validates the timeout of a sandbox that starts or resumes. E2B accepts 0, but then ends the
/// sandbox before its client can use it.
pub(super) fn lifetime_seconds(timeout: Option<u32>) -> Result<u32, Problem> {
    match timeout.unwrap_or(TIMEOUT_SECONDS) {
        seconds @ 1..=EXPIRY_SECONDS_MAX => Ok(seconds),
        _ => Err(Problem::invalid(format!(
            "timeout: must be 1 to {EXPIRY_SECONDS_MAX} seconds; the default is {TIMEOUT_SECONDS}"
        ))),
    }
}

pub(super) async fn create(call: &RestRequest, body: Body) -> Reply {
    let mut request: Request = body::json(body).await?;
    request.check()?;
    let metadata = request.metadata.get_or_insert_default();
    let (selected, warning) =
        image_key::select(call.api.settings(), &request.template_id, metadata)?;
    request.template_id = selected;
    call.caller.client.warn(warning.as_slice());
    let (image, mut template) = templates::resolve(call, &request.template_id).await?;
    template.cpus = request.cpu_count.or(template.cpus);
    template.memory_mib = request.memory_mb.or(template.memory_mib);
    template.env.extend(request.env_vars.clone().unwrap_or_default());
    let idempotency_key = header(&call.parts, "idempotency-key");
    let name = match idempotency_key {
        Some(key) => derived_name(ID_PREFIX, &format!("{}/{key}", call.caller.uid)),
        None => random_id(&call.api),
    };
    let mut pod = build_pod(call, &name, &image, &template, Vec::new());
    request.lifetime(pod.spec.get_or_insert_default())?;
    let mounts = request.volume_mounts.take().unwrap_or_default();
    volumes::mount(call, pod.spec.get_or_insert_default(), &mounts).boxed().await?;
    let mut options = request.network.take().unwrap_or_default();
    options.allow_internet_access = options.allow_internet_access.or(request.allow_internet_access);
    let (rules, network) = network::prepare(call, &options, None).boxed().await?;
    pod.spec.get_or_insert_default().network = Some(rules);
    let record = Record {
        template_id: request.template_id,
        metadata: request.metadata.unwrap_or_default(),
        // The variables are in the pod's spec.
        template: Template { env: BTreeMap::new(), ..template },
        network,
    };
    let metadata = pod.metadata.get_or_insert_default();
    metadata.labels.insert(API_LABEL.to_owned(), API.to_owned());
    metadata.labels.extend(call.api.0.config.reverse.label.clone());
    metadata.annotations.insert(
        RECORD_ANNOTATION.to_owned(),
        serde_json::to_string(&record).expect("the record is serializable"),
    );
    metadata.annotations.insert(annotations::USAGE_HISTORY.to_owned(), "true".to_owned());
    if let Some(mask) = options.mask_request_host {
        metadata.annotations.insert(annotations::PROXY_HOST.to_owned(), mask);
    }
    if options.allow_public_traffic != Some(false) {
        metadata
            .annotations
            .insert(annotations::PUBLIC_PORTS.to_owned(), PublicPorts::All.to_string());
    }

    // A retry finds its pod by name, so a request with a key cannot use another pod.
    let created = if idempotency_key.is_none()
        && let Some(guard) = warm::claim(call, &pod).boxed().await
    {
        Ok(guard)
    } else {
        pod.spec.get_or_insert_default().queue = Some(super::queue::request());
        pods::create(&call.api, &call.caller.client, pod).boxed().await
    };
    let owner = created.as_ref().ok().map(|guard| guard.sandbox.clone());
    record.network.change_owners(call, owner.as_slice(), None).await?;
    let start_failed = |error: Error| {
        let problem = Problem::from(error);
        let message = format!("template {:?}: {}", record.template_id, problem.message);
        Problem { message, ..problem }
    };
    let (guard, pod, access) = match created {
        Ok(guard) => {
            // The token needs only the pod's UID, so it is issued while the pod starts.
            let access = Box::pin(sandboxes::issue_access(call, &guard.sandbox, &record));
            let (pod, access) = tokio::join!(Box::pin(guard.wait_started()), access);
            (guard, pod.map_err(start_failed)?, access?)
        }
        // This is a retry with the same idempotency key.
        Err(Error::Api(ApiError::AlreadyExists(_))) => {
            let sandbox = sandboxes::find(call, &name).await?.sandbox;
            let pod = sandbox.wait_started().await?;
            let access = sandboxes::issue_access(call, &sandbox, &record).await?;
            (PodGuard::new(sandbox, call.api.tasks()), pod, access)
        }
        Err(error) => return Err(start_failed(error)),
    };
    legacy::add_user(&guard.sandbox, &pod).await?;
    start_template(&call.api, &guard.sandbox, &record.template).boxed().await?;
    guard.keep();
    Ok(body::reply(StatusCode::CREATED, &access))
}

/// Returns a sandbox ID that cannot be guessed, because it is all that protects a public port.
pub(super) fn random_id(api: &Api) -> String {
    derived_name(ID_PREFIX, &format!("{}/{}", api.clock().random_u64(), api.clock().random_u64()))
}

/// Builds a sandbox's pod, without a lifetime and without E2B's label and record.
pub(super) fn build_pod(
    call: &RestRequest,
    name: &str,
    image: &str,
    template: &Template,
    mut egress: Vec<String>,
) -> v1::Pod {
    // One namespace holds the sandboxes of many end users, who must not reach each other.
    egress.push(NO_CLUSTER.to_owned());
    let params = PodParams {
        namespace: &call.caller.namespace,
        name,
        image,
        cpu_millis: u64::from(template.cpus.unwrap_or(CPUS)) * 1_000,
        memory_mib: template.memory_mib.unwrap_or(MEMORY_MIB).into(),
        egress,
    };
    let mut pod = new_pod(call.api.settings(), &params);
    pod.spec.get_or_insert_default().exec_env = template.env.clone();
    let metadata = pod.metadata.get_or_insert_default();
    metadata.annotations.insert(DEFAULT_USER_ANNOTATION.to_owned(), "true".to_owned());
    pod
}

/// Runs the template's start command and waits for its ready command. A container snapshot has no
/// processes, so this happens in each sandbox.
pub(super) async fn start_template(
    api: &Api,
    sandbox: &Sandbox,
    template: &Template,
) -> Result<(), Problem> {
    let Template { defaults, start_command, ready_command, .. } = template;
    let mut defaults = defaults.clone();
    defaults.look_up_home(sandbox).await?;
    let shell = |text: &str| {
        defaults.command(["/bin/bash", "-l", "-c", text].map(str::to_owned).into(), "")
    };
    if !start_command.is_empty() {
        api.0.config.reverse.ready(&sandbox.key().name).await;
        let command = Command { background: true, ..shell(start_command) };
        let labels = [("e2b.template".to_owned(), "start".to_owned())].into();
        let records = retry(|| sandbox.commands()).await?;
        let is_running = |record: &v1::Command| record.state() == v1::command::State::Running;
        if !records
            .iter()
            .filter(|record| is_running(record))
            .flat_map(|record| &record.spec)
            .any(|spec| spec.labels == labels)
        {
            let options = CommandOptions { labels, allow_idle: true, ..CommandOptions::default() };
            sandbox.start_command(command, options).await?;
        }
    }
    let started_at = api.clock().monotonic();
    while !ready_command.is_empty() {
        let waited = api.clock().monotonic().saturating_sub(started_at);
        let Some(remaining) = READY_TIMEOUT.checked_sub(waited) else {
            let reason =
                format!("the ready command did not succeed within {} s", READY_TIMEOUT.as_secs());
            return Err(Problem::invalid(reason));
        };
        let options = CommandOptions { timeout: Some(remaining), ..CommandOptions::default() };
        let started = sandbox.start_command(shell(ready_command), options).await?;
        if started.wait().await?.exit_code == Some(0) {
            break;
        }
        tokio::time::sleep((waited / 4).max(Duration::from_millis(20))).await;
    }
    Ok(())
}
