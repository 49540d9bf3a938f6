//! The REST endpoints for existing E2B sandboxes.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Body;
use boss_client::{
    PatchOptions, Query, Sandbox,
    sandbox::{Error, ForkOptions, StartOptions},
};
use boss_compat::pods::{API_LABEL, rfc3339};
use boss_proto::{
    annotations, hibernation, inodes,
    intent::{PodPhase, RunState},
    kind::Kind,
    lifetime::{self, ExpiryAction},
    v1,
};
use chrono::DateTime;
use futures_util::{FutureExt, future::join_all};
use http::{HeaderValue, Response, StatusCode};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    API, Problem, Reply, RestRequest,
    create::{self, TIMEOUT_SECONDS},
    network::NetworkRecord,
    number, query, queue,
    templates::Template,
    tokens, warm,
};
use crate::compat::{
    Access, body,
    pods::{self, PodGuard},
};

/// The annotation with a [`Record`].
pub(super) const RECORD_ANNOTATION: &str = annotations::E2B_SANDBOX;
/// The envd version to report. The SDKs enable features based on it.
pub(super) const ENVD_VERSION: &str = "0.6.13";
/// The lifetime of an access token: the maximum that the cluster allows. `connect` issues a new
/// token.
pub(super) const TOKEN_LIFETIME: Duration = Duration::from_secs(31 * 86_400);
const FORKS_MAX: usize = 100;
const PAGE_MAX: usize = 100;

/// The E2B attributes of a sandbox that have no pod field.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Record {
    pub(super) template_id: String,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) template: Template,
    pub(super) network: NetworkRecord,
}

/// A running or paused E2B sandbox.
pub(super) struct E2bSandbox {
    pub(super) sandbox: Sandbox,
    pub(super) pod: v1::Pod,
    pub(super) record: Record,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Options {
    timeout: Option<u32>,
    memory: Option<bool>,
    count: Option<usize>,
    /// Ignored. Older SDKs send it again with a resume.
    #[serde(rename = "autoPause")]
    _auto_pause: Option<bool>,
    /// Ignored, because a container has no guest to check.
    #[serde(rename = "requireHealthyGuest")]
    _require_healthy_guest: Option<bool>,
}

impl E2bSandbox {
    fn from_pod(call: &RestRequest, pod: v1::Pod) -> Option<Self> {
        let metadata = pod.metadata.as_ref()?;
        let record = serde_json::from_str(metadata.annotations.get(RECORD_ANNOTATION)?).ok()?;
        let is_alive = metadata.deletion_timestamp.is_none() && !PodPhase::of(&pod).is_terminal();
        is_alive.then(|| Self {
            sandbox: Sandbox::of(&call.caller.client, pod.clone()).with_queue(queue::request()),
            pod,
            record,
        })
    }

    fn run_state(&self) -> RunState {
        let state = hibernation::lasting_run_state(&self.pod).filter(|_| !self.awaits_room());
        state.unwrap_or(RunState::Running)
    }

    /// Whether Boss has hibernated the running sandbox to make room. Its user sees only a delay.
    pub(super) fn awaits_room(&self) -> bool {
        inodes::automatic_cause(&self.pod) == Some(inodes::Cause::Eviction)
            && hibernation::transition(&self.pod)
                .is_none_or(|(_, before)| before == RunState::Running)
    }

    fn state(&self) -> &'static str {
        let is_running =
            self.run_state() == RunState::Running && lifetime::suspension(&self.pod).is_none();
        if is_running { "running" } else { "paused" }
    }

    pub(super) fn created_ms(&self) -> u64 {
        let created =
            self.pod.metadata.as_ref().and_then(|metadata| metadata.creation_timestamp.as_ref());
        // The time in the queue is not part of a sandbox's life.
        let admitted = self.pod.status.as_ref().and_then(|status| status.scheduled_at.as_ref());
        // A fork inherits the time of the claim, but was created later.
        admitted.or(created).map_or(0, lifetime::unix_ms).max(warm::claimed_at_ms(&self.pod))
    }

    fn detail(&self, now_ms: u64) -> Value {
        let (cpu_millis, memory_mib) = pods::limits(&self.pod);
        let spec = self.pod.spec.clone().unwrap_or_default();
        let idle_ms = spec.idle.as_ref().map_or(0, |idle| u64::from(idle.after_seconds) * 1_000);
        let end_ms = lifetime::expires_at_ms(&spec).unwrap_or(now_ms + idle_ms);
        let pauses = spec.idle.is_some()
            || spec.expiry.as_ref().is_some_and(|expiry| {
                matches!(expiry.action.parse(), Ok(ExpiryAction::Suspend | ExpiryAction::Stop))
            });
        let on_timeout = if pauses { "pause" } else { "kill" };
        json!({
            "lifecycle": { "autoResume": spec.idle.is_some(), "onTimeout": on_timeout },
            "templateID": self.record.template_id,
            "alias": self.record.template_id,
            "sandboxID": self.sandbox.key().name,
            "clientID": spec.node_name,
            "envdVersion": ENVD_VERSION,
            "startedAt": rfc3339(&lifetime::timestamp(self.created_ms())),
            "endAt": rfc3339(&lifetime::timestamp(end_ms)),
            "cpuCount": cpu_millis.div_ceil(1_000),
            "memoryMB": memory_mib,
            "diskSizeMB": 0,
            "state": self.state(),
            "metadata": self.record.metadata,
            "pausedRetentionSeconds": null,
            "expiresAt": null,
        })
    }

    /// Sets the sandbox to expire or pause this many seconds from now.
    async fn set_timeout(&self, seconds: u32) -> Result<v1::Pod, Error> {
        let spec = self.pod.spec.clone().unwrap_or_default();
        let after_seconds = seconds.max(1);
        if let Some(idle) = spec.idle {
            return self.sandbox.set_idle(Some(v1::IdlePolicy { after_seconds, ..idle })).await;
        }
        let expiry =
            v1::Expiry { after_seconds, expires_at: None, ..spec.expiry.unwrap_or_default() };
        self.sandbox.set_expiry(Some(expiry)).await
    }

    /// Like `set_timeout`, but only if `is_needed` holds for the sandbox at the time of the write.
    async fn set_timeout_if(
        &self,
        call: &RestRequest,
        seconds: u32,
        is_needed: &(dyn Fn(&Self) -> bool + Sync),
    ) -> Result<(), Error> {
        loop {
            let current = Self::from_pod(call, self.sandbox.pod().await?);
            let Some(Self { pod, .. }) = current.filter(is_needed) else { return Ok(()) };
            let at_ms = call.api.clock().unix_millis() + u64::from(seconds) * 1_000;
            let spec = match pod.spec.and_then(|spec| spec.idle) {
                Some(_) => json!({ "idle": { "afterSeconds": seconds } }),
                None => json!({ "expiry": {
                    "afterSeconds": seconds,
                    "expiresAt": lifetime::timestamp(at_ms),
                } }),
            };
            let resource_version = pod.metadata.map(|metadata| metadata.resource_version);
            let preconditions = Some(v1::Preconditions { resource_version, uid: None });
            let options = PatchOptions { preconditions, ..PatchOptions::default() };
            let patch = json!({ "spec": spec });
            match call.caller.client.patch(self.sandbox.key(), &patch, &options).await {
                Err(boss_client::Error::Conflict { .. }) => {}
                written => return Ok(written.map(drop)?),
            }
        }
    }

    /// Gives a resumed sandbox its timeout. Of concurrent callers, the one with the longest wins.
    async fn restore_timeout(&self, call: &RestRequest, seconds: u32) -> Result<(), Error> {
        let paused_idle = self.pod.spec.as_ref().and_then(|spec| spec.idle.as_ref());
        let at_ms = call.api.clock().unix_millis() + u64::from(seconds) * 1_000;
        let is_needed = |current: &Self| {
            let Some(spec) = &current.pod.spec else { return false };
            current.run_state() == RunState::Running
                && match &spec.idle {
                    Some(idle) => Some(idle) == paused_idle || idle.after_seconds < seconds,
                    None => {
                        current.is_timeout_lifted() || lifetime::expires_at_ms(spec) < Some(at_ms)
                    }
                }
        };
        match self.set_timeout_if(call, seconds, &is_needed).boxed().await {
            // A policy that protects the sandbox from deletion must not lock its user out.
            Err(error) if is_denied(&error) => Ok(()),
            result => result,
        }
    }

    /// Whether a pause has extended the expiry, and no resume has set a timeout since.
    fn is_timeout_lifted(&self) -> bool {
        let expiry = self.pod.spec.as_ref().and_then(|spec| spec.expiry.as_ref());
        expiry.is_some_and(|expiry| expiry.after_seconds == lifetime::EXPIRY_SECONDS_MAX)
    }
}

pub(super) async fn find(call: &RestRequest, id: &str) -> Result<E2bSandbox, Problem> {
    E2bSandbox::from_pod(call, find_pod(call, id).await?).ok_or_else(|| not_found(id))
}

async fn find_pod(call: &RestRequest, id: &str) -> Result<v1::Pod, Problem> {
    boss_proto::labels::check_dns_name(id).map_err(|_| not_found(id))?;
    match Sandbox::named(&call.caller.client, &call.caller.namespace, id).pod().await {
        Err(Error::NotFound(_)) => Err(not_found(id)),
        found => Ok(found?),
    }
}

fn not_found(id: &str) -> Problem {
    Problem::not_found(format!("sandbox {id:?} was not found"))
}

/// Issues a token, and returns the details that the SDK needs for requests into the sandbox.
pub(super) async fn issue_access(
    call: &RestRequest,
    sandbox: &Sandbox,
    record: &Record,
) -> Result<Value, Problem> {
    let signed = sandbox.token(TOKEN_LIFETIME).await?;
    let token = tokens::join(&signed.token.unwrap_or_default().token, &record.template.defaults);
    call.api.0.e2b.tokens.add(&token);
    let url = match &call.api.0.config.access {
        Access::Owner { sandbox_url, .. } => sandbox_url,
        Access::Callers(_) => &signed.proxy_url,
    };
    // Without a domain, the SDK would send port requests to E2B's own domain.
    let domain = url.split_once("://").map_or("no-sandbox-proxy.invalid", |(_, domain)| domain);
    Ok(json!({
        "templateID": record.template_id,
        "sandboxID": sandbox.key().name,
        "clientID": "",
        "envdVersion": ENVD_VERSION,
        "envdAccessToken": token,
        "trafficAccessToken": token,
        "domain": format!("{}.{domain}", sandbox.key().namespace),
    }))
}

pub(super) async fn get(call: &RestRequest, id: &str) -> Reply {
    let found = find(call, id).await?;
    let network = found.record.network.detail(call).await;
    let mut detail = found.detail(call.api.clock().unix_millis());
    detail["network"] = network;
    Ok(body::reply(StatusCode::OK, &detail))
}

pub(super) async fn list(call: &RestRequest) -> Reply {
    let query = query(&call.parts);
    let text = |name: &str| query.get(name).map_or("", String::as_str);
    let known = ["metadata", "state", "order", "limit", "nextToken", "template", "startedAfter"];
    if let Some(other) = query.keys().find(|name| !known.contains(&name.as_str())) {
        return Err(Problem::unsupported(other));
    }
    let started_after = query.get("startedAfter").map(|time| DateTime::parse_from_rfc3339(time));
    let started_after_ms = started_after
        .transpose()
        .map_err(|_| Problem::invalid("startedAfter: must be an RFC 3339 time with a time zone"))?
        .map_or(0, |time| u64::try_from(time.timestamp_millis()).unwrap_or(0));
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let pairs = form_urlencoded::parse(text("metadata").as_bytes());
    let required: Vec<_> = pairs.map(|(name, value)| (decode(&name), decode(&value))).collect();
    let pod_query = Query::all(Kind::Pod)
        .in_namespace(&*call.caller.namespace)
        .labels(format!("{API_LABEL}={API}"));
    let pods =
        call.caller.client.api::<v1::Pod>(&*call.caller.namespace).list_by(&pod_query).await?;
    let found = pods.items.into_iter().filter_map(|pod| E2bSandbox::from_pod(call, pod)).filter(
        |sandbox| {
            required.iter().all(|(name, value)| sandbox.record.metadata.get(name) == Some(value))
                && !sandbox.pod.spec.iter().any(boss_proto::queue::is_unadmitted)
                && sandbox.created_ms() >= started_after_ms
                && (text("state").is_empty()
                    || text("state").split(',').any(|state| state == sandbox.state()))
                && (text("template").is_empty() || text("template") == sandbox.record.template_id)
        },
    );
    let now_ms = call.api.clock().unix_millis();
    page(
        &query,
        found.map(|item| (item.created_ms(), item.sandbox.key().name.clone(), item.detail(now_ms))),
    )
}

/// Returns one page, newest first by default. The page token is the time and name of the last item,
/// so it stays valid as items are added and removed.
pub(super) fn page(
    query: &BTreeMap<String, String>,
    items: impl Iterator<Item = (u64, String, Value)>,
) -> Reply {
    let mut items: Vec<_> =
        items.map(|(ms, name, item)| (format!("{ms:016}-{name}"), item)).collect();
    items.sort_by(|left, right| left.0.cmp(&right.0));
    let is_ascending = query.get("order").is_some_and(|order| order == "asc");
    if !is_ascending {
        items.reverse();
    }
    if let Some(last) = query.get("nextToken").filter(|token| !token.is_empty()) {
        items.retain(|(position, _)| if is_ascending { position > last } else { position < last });
    }
    let limit = number(query, "limit")?.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
    let next = (items.len() > limit).then(|| HeaderValue::try_from(&*items[limit - 1].0).ok());
    let items: Vec<Value> = items.into_iter().take(limit).map(|(_, item)| item).collect();
    let mut response: Response<Body> = body::reply(StatusCode::OK, &items);
    if let Some(token) = next.flatten() {
        response.headers_mut().insert("x-next-token", token);
    }
    Ok(response)
}

pub(super) async fn kill(call: &RestRequest, id: &str) -> Reply {
    let pod = find_pod(call, id).await?;
    let is_e2b = pod.metadata.iter().any(|meta| meta.annotations.contains_key(RECORD_ANNOTATION));
    if is_e2b && PodPhase::of(&pod).is_terminal() {
        // For E2B it is gone already, but a pod that has failed while paused would never expire.
        Sandbox::of(&call.caller.client, pod).remove(Some(0)).await?;
        return Err(not_found(id));
    }
    E2bSandbox::from_pod(call, pod).ok_or_else(|| not_found(id))?.sandbox.remove(Some(0)).await?;
    Ok(body::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn timeout(call: &RestRequest, id: &str, body: Body) -> Reply {
    let Options { timeout, .. } = body::json(body).await?;
    let seconds = timeout.ok_or_else(|| Problem::invalid("timeout: is missing"))?;
    let found = find(call, id).await?;
    if found.run_state() != RunState::Running {
        return Err(Problem::not_found(format!("sandbox {id:?} is paused")));
    }
    found.set_timeout(seconds).await?;
    Ok(body::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn pause(call: &RestRequest, id: &str, body: Body) -> Reply {
    let Options { memory, .. } = body::json(body).await?;
    let found = find(call, id).await?;
    if found.run_state() != RunState::Running {
        return Err(Problem::new(
            StatusCode::CONFLICT,
            format!("sandbox {id:?} is already paused"),
        ));
    }
    // A paused sandbox must not time out. Extend the expiry instead of removing it, so that the
    // expiry action still applies after a resume.
    let expiry = found.pod.spec.as_ref().and_then(|spec| spec.expiry.clone());
    let has_expiry = expiry.is_some();
    if has_expiry {
        found.set_timeout(lifetime::EXPIRY_SECONDS_MAX).await?;
    }
    let paused = match memory {
        Some(false) => found.sandbox.stop(None).await,
        _ => match found.sandbox.hibernate(None).await {
            // A suspended sandbox keeps its processes too, only not on disk.
            Err(error) if is_refused(&error) => found.sandbox.suspend().await,
            hibernated => hibernated.map(drop),
        },
    };
    if paused.is_err() && has_expiry {
        found.sandbox.set_expiry(expiry).await?;
    }
    paused?;
    if has_expiry {
        // A concurrent call may have set a timeout before the sandbox was paused.
        let is_needed = |current: &E2bSandbox| {
            current.run_state() != RunState::Running && !current.is_timeout_lifted()
        };
        found.set_timeout_if(call, lifetime::EXPIRY_SECONDS_MAX, &is_needed).boxed().await?;
    }
    Ok(body::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn connect(call: &RestRequest, id: &str, body: Body) -> Reply {
    let Options { timeout, memory, .. } = body::json(body).await?;
    let seconds = timeout.unwrap_or(TIMEOUT_SECONDS);
    let found = find(call, id).await?;
    let sandbox = &found.sandbox;
    let previous = found.run_state();
    // Validate the timeout before resuming. A timeout of 0 would delete the sandbox at once, and
    // rejecting the request after the resume would leave it running without a timeout.
    if previous != RunState::Running {
        create::lifetime_seconds(timeout)?;
        // The timeout that has paused the sandbox must not pause it again while it resumes.
        let expires_at_ms = found.pod.spec.as_ref().and_then(lifetime::expires_at_ms);
        if expires_at_ms.is_some_and(|at_ms| at_ms <= call.api.clock().unix_millis()) {
            found.set_timeout(lifetime::EXPIRY_SECONDS_MAX).await?;
        }
    }
    let has_memory = matches!(previous, RunState::Suspended | RunState::Hibernated);
    if has_memory && memory == Some(false) {
        // The stop discards the memory, so the sandbox first gets its resources back. That its
        // memory cannot be restored is a reason to reboot.
        let resumed = queue::cancel_on_drop(sandbox, call.api.tasks(), sandbox.resume().boxed());
        if let Err(error) = resumed.await
            && hibernation::lasting_run_state(&sandbox.pod().await?) != Some(RunState::Running)
        {
            return Err(error.into());
        }
        sandbox.stop(Some(0)).await?;
    }
    if previous == RunState::Running {
        // The idle policy may have paused it.
        if lifetime::suspension(&found.pod).is_some() {
            sandbox.resume().await?;
        }
        if found.is_timeout_lifted() && seconds > 0 {
            found.restore_timeout(call, seconds).await?;
        } else {
            sandbox.extend(Duration::from_secs(seconds.into())).await?;
        }
    } else if has_memory && memory != Some(false) {
        queue::cancel_on_drop(sandbox, call.api.tasks(), sandbox.resume().boxed()).await?;
        found.restore_timeout(call, seconds).await?;
    } else {
        let starting = sandbox.start(StartOptions::default()).boxed();
        queue::cancel_on_drop(sandbox, call.api.tasks(), starting).await?;
        found.restore_timeout(call, seconds).await?;
        create::start_template(&call.api, sandbox, &found.record.template).boxed().await?;
    }
    let status = if previous == RunState::Running { StatusCode::OK } else { StatusCode::CREATED };
    Ok(body::reply(status, &issue_access(call, sandbox, &found.record).await?))
}

pub(super) async fn fork(call: &RestRequest, id: &str, body: Body) -> Reply {
    let Options { timeout, count, .. } = body::json(body).await?;
    let count = count.unwrap_or(1);
    if !(1..=FORKS_MAX).contains(&count) {
        return Err(format!("count: must be 1 to {FORKS_MAX}").into());
    }
    let seconds = create::lifetime_seconds(timeout)?;
    let source = find(call, id).await?;
    let options = fork_options(&source.pod, seconds);
    let fork = async |memory| {
        let options = ForkOptions { memory, ..options.clone() };
        pods::overload_at_pod_count(source.sandbox.fork_with(count, &options).boxed()).await
    };
    let forks = match fork(true).await {
        Err(error) if lacks_memory_snapshots(&error) => fork(false).await?,
        forks => forks?,
    };
    let guards: Vec<_> =
        forks.iter().map(|fork| PodGuard::new(fork.clone(), call.api.tasks())).collect();
    source.record.network.change_owners(call, &forks, None).await?;
    let starts = guards.into_iter().map(|fork| start_fork(call, &source.record, fork).boxed());
    let results = join_all(starts.collect::<Vec<_>>()).await;
    // The SDKs retry only a request that has failed as a whole.
    if let Some(Err(problem)) = results.first()
        && problem.status == StatusCode::TOO_MANY_REQUESTS
        && results.iter().all(Result::is_err)
    {
        return Err(problem.clone());
    }
    let results = results.into_iter().map(|result| match result {
        Ok(access) => json!({ "sandbox": access }),
        Err(Problem { status, message }) => {
            json!({ "error": { "code": status.as_u16(), "message": message } })
        }
    });
    Ok(body::reply(StatusCode::CREATED, &results.collect::<Vec<_>>()))
}

fn is_denied(error: &Error) -> bool {
    let reasons = ["POLICY_DENIED", "VALIDATING_POLICY_DENIED", "WEBHOOK_DENIED"];
    error.api().is_some_and(|error| reasons.contains(&&*error.detail().reason))
}

fn is_refused(error: &Error) -> bool {
    matches!(
        error.api(),
        Some(boss_client::Error::Invalid { .. } | boss_client::Error::Precondition(_))
    )
}

/// Whether the sandbox's node or the cluster cannot save memory at all. A checkpoint that fails is
/// reported instead, because the copy would silently lack the processes.
pub(super) fn lacks_memory_snapshots(error: &Error) -> bool {
    error.api().is_some_and(|error| match error {
        boss_client::Error::Invalid { field, .. } => field == "spec.memory",
        other => other.detail().reason == "UPGRADE_PENDING",
    })
}

/// Gives forks their own timeout, and the public ports of their source.
fn fork_options(source: &v1::Pod, after_seconds: u32) -> ForkOptions {
    let mut annotations = source.metadata.clone().unwrap_or_default().annotations;
    annotations.retain(|name, _| name == annotations::PUBLIC_PORTS);
    let spec = source.spec.clone().unwrap_or_default();
    let idle = spec.idle.map(|idle| v1::IdlePolicy { after_seconds, ..idle });
    let expiry = v1::Expiry { after_seconds, expires_at: None, ..spec.expiry.unwrap_or_default() };
    let expiry = idle.is_none().then_some(expiry);
    ForkOptions { annotations, expiry, idle, ..ForkOptions::default() }
}

/// Waits for a fork to start, runs its template's start command, and issues its token.
async fn start_fork(call: &RestRequest, record: &Record, fork: PodGuard) -> Result<Value, Problem> {
    fork.sandbox.wait_started().await?;
    create::start_template(&call.api, &fork.sandbox, &record.template).boxed().await?;
    let access = issue_access(call, &fork.sandbox, record).await?;
    fork.keep();
    Ok(access)
}
