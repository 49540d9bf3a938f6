//! The console methods that the REST API lacks. Each wraps an SDK call and returns a JSON object.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_client::{
    Client, Sandbox, WriteOptions,
    rollout::history,
    sandbox::{Command, CommandOptions, StartOptions, Terminal},
};
use boss_proto::{manifest, v1};
use futures_util::future::{BoxFuture, try_join_all};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Console, apply, audit, drain, edit, images, params::Params, problem::Problem, records, run,
    secrets, tokens, usage,
};

/// The same field manager as `bossctl`, so that a manifest can be applied with either.
pub(super) const FIELD_MANAGER: &str = "bossctl";
const CHECKS_MAX: usize = 64;
const QUEUE_ENTRIES: u32 = 5;
const LINK_LIFETIME: Duration = Duration::from_secs(3_600);

pub(super) type MethodResult = Result<Value, Problem>;

pub(super) fn call<'a>(
    console: &'a Console,
    client: &'a Client,
    method: &'a str,
    params: Params,
) -> BoxFuture<'a, MethodResult> {
    match method {
        "rights" => Box::pin(permissions(client, params)),
        "can" => Box::pin(check_permissions(client, params)),
        "cluster" => Box::pin(async move { Ok(json!(client.cluster_status().await?)) }),
        "classes" => Box::pin(async move { Ok(json!(client.sandbox_classes().await?)) }),
        "definitions" => Box::pin(async move {
            Ok(client
                .custom_resources()
                .await?
                .iter()
                .map(|definition| json!(**definition))
                .collect())
        }),
        "why" => Box::pin(async move {
            Ok(json!(client.explain_placement(&params.namespace, &params.name).await?))
        }),
        "queue" => Box::pin(async move {
            let Params { namespace, name, .. } = params;
            let request =
                boss_proto::v1::ListQueueRequest { namespace, name, limit: QUEUE_ENTRIES };
            Ok(json!(client.list_queue(request).await?))
        }),
        "manifest" => Box::pin(yaml(client, params)),
        "run" => Box::pin(run::run(client, params, console.config().clock.random_u64())),
        "apply" => Box::pin(apply::apply(client, params)),
        "history" => Box::pin(revisions(client, params)),
        "rollback" => Box::pin(roll_back(client, params)),
        "restart" => Box::pin(restart(client, params, console.config().clock.unix_millis())),
        "edit.open" => Box::pin(edit::open(client, params)),
        "edit.save" => Box::pin(edit::save(client, params)),
        "secret.reveal" => Box::pin(secrets::reveal(client, params)),
        "images" => Box::pin(images::list(client, params)),
        "image.pull" => Box::pin(images::pull(client, params)),
        "image.remove" => Box::pin(images::remove(client, params)),
        "image.prune" => Box::pin(images::prune(client, params)),
        "tokens" => Box::pin(tokens::list_join_tokens(client)),
        "token.create" => Box::pin(tokens::create(client, params)),
        "token.revoke" => Box::pin(tokens::revoke(client, params)),
        "usage.disk" => Box::pin(usage::disk(client, params)),
        "usage.history" => Box::pin(usage::history(client, params)),
        "usage.report" => Box::pin(usage::report(client, params)),
        "records" => Box::pin(records::list(client, params)),
        "record" => Box::pin(records::get(client, params)),
        "drain" => Box::pin(drain::drain(client, params)),
        "audit" => Box::pin(audit::records(client, params)),
        _ => Box::pin(call_pod_method(params.sandbox(client), method, params)),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fork {
    count: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Link {
    port: u16,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    path: String,
    #[serde(default)]
    recursive: bool,
}

async fn call_pod_method(sandbox: Sandbox, method: &str, mut params: Params) -> MethodResult {
    let files = sandbox.files();
    match method {
        "stop" => sandbox.stop(None).await?,
        "start" => sandbox.start(StartOptions::default()).await.map(drop)?,
        "suspend" => sandbox.suspend().await?,
        "resume" => sandbox.resume().await.map(drop)?,
        "fork" => {
            let count = params.take_args::<Fork>()?.count.unwrap_or(1);
            let forks = sandbox.fork(count).await?;
            let names: Vec<&str> = forks.iter().map(|fork| fork.key().name.as_str()).collect();
            return Ok(json!({ "names": names }));
        }
        "egress" => {
            let entries = sandbox.egress_log().await?;
            return Ok(json!({ "entries": entries }));
        }
        "link" => return link(&sandbox, params.take_args()?).await,
        "commands" => {
            let mut commands = sandbox.processes().await?;
            // The main process has the Logs tab.
            commands.retain(|record| record.id != boss_proto::commands::MAIN_PROCESS_ID);
            return Ok(json!({ "commands": commands }));
        }
        "command.start" => return start_command(&sandbox, params.take_args()?).await,
        "command.control" => control(&sandbox, params.take_args()?).await?,
        "files" => {
            let File { path, .. } = params.take_args()?;
            let entries = files.list(&path, 1).await?;
            return Ok(json!({ "files": entries }));
        }
        "file.mkdir" => {
            let File { path, .. } = params.take_args()?;
            files.make_dir(&path, None).await?;
        }
        "file.remove" => {
            let File { path, recursive } = params.take_args()?;
            files.remove(&path, recursive).await?;
        }
        _ => return Err(unknown_method(method)),
    }
    Ok(json!({}))
}

pub(super) fn unknown_method(method: &str) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, format!("unknown method {method:?}"))
        .with_hint("reload the page")
}

async fn permissions(client: &Client, params: Params) -> MethodResult {
    let grants = client.list_rights(&params.namespace).await?.grants;
    let rules: Vec<_> = grants.into_iter().filter_map(|grant| grant.rule).collect();
    Ok(json!({ "rules": rules }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Checks {
    checks: Vec<v1::CanIRequest>,
}

async fn check_permissions(client: &Client, mut params: Params) -> MethodResult {
    let Checks { checks } = params.take_args()?;
    if checks.len() > CHECKS_MAX {
        return Err(Problem::invalid(format!("checks: the limit is {CHECKS_MAX}")));
    }
    let requests: Vec<_> = checks.into_iter().map(|check| client.can_i(check)).collect();
    let responses = try_join_all(requests).await?;
    let allowed: Vec<bool> = responses.iter().map(|response| response.allowed).collect();
    Ok(json!({ "allowed": allowed }))
}

async fn yaml(client: &Client, params: Params) -> MethodResult {
    let (key, _) = params.resolve(client).await?;
    let mut object = client.get(&key).await?;
    hide_managed_fields(&mut object);
    Ok(json!({ "yaml": manifest::value_to_yaml(&secrets::redacted(&object)) }))
}

pub(super) fn hide_managed_fields(object: &mut v1::Object) {
    if let Some(metadata) = object.metadata_mut() {
        metadata.managed_fields.clear();
    }
}

async fn revisions(client: &Client, params: Params) -> MethodResult {
    let entries = client.rollout_history(&params.key()?).await?;
    let revision = |row: Vec<String>| -> BTreeMap<&str, String> {
        ["revision", "pods", "containers", "cause"].into_iter().zip(row).collect()
    };
    let revisions: Vec<_> = history::rows(&entries).into_iter().map(revision).collect();
    Ok(json!({ "revisions": revisions }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rollback {
    #[serde(default)]
    revision: u64,
}

async fn roll_back(client: &Client, mut params: Params) -> MethodResult {
    let Rollback { revision } = params.take_args()?;
    let revision = client.roll_back(&params.key()?, revision, &rollout_options()).await?;
    Ok(json!({ "revision": revision }))
}

async fn restart(client: &Client, params: Params, now_unix_millis: u64) -> MethodResult {
    client.restart_rollout(&params.key()?, now_unix_millis, &rollout_options()).await?;
    Ok(json!({}))
}

fn rollout_options() -> WriteOptions {
    WriteOptions { dry_run: false, field_manager: "bossctl-rollout".to_owned() }
}

async fn link(sandbox: &Sandbox, Link { port }: Link) -> MethodResult {
    let link = sandbox.url(port, LINK_LIFETIME).await?;
    if !link.address.is_host_name() {
        let message = "the pod name and port together are too long for DNS";
        return Err(Problem::new(StatusCode::CONFLICT, message).with_hint("bossctl port-forward"));
    }
    Ok(json!({ "url": link.url() }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    #[serde(default)]
    id: String,
    spec: v1::CommandSpec,
}

async fn start_command(sandbox: &Sandbox, Start { id, spec }: Start) -> MethodResult {
    let mut env = Vec::new();
    for variable in &spec.env {
        let invalid = || Problem::invalid("spec.env: each must be NAME=VALUE");
        let (name, value) = variable.split_once('=').ok_or_else(invalid)?;
        env.push((name.to_owned(), value.to_owned()));
    }
    let command = Command {
        args: spec.args,
        env,
        working_dir: spec.working_dir,
        user: spec.user,
        terminal: spec.terminal.map(|size| Terminal { size: Some(size), ..Terminal::default() }),
        background: true,
    };
    let timeout = (spec.timeout_ms > 0).then_some(Duration::from_millis(spec.timeout_ms.into()));
    let labels = spec.labels.into_iter().collect();
    let options =
        CommandOptions { id, stdin: spec.stdin, timeout, labels, allow_idle: spec.allow_idle };
    let started = sandbox.start_command(command, options).await?;
    Ok(json!(started.record()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Control {
    id: String,
    #[serde(default)]
    input: String,
    resize: Option<v1::TerminalSize>,
    signal: Option<u32>,
}

async fn control(sandbox: &Sandbox, control: Control) -> Result<(), Problem> {
    let input = STANDARD.decode(&control.input);
    let input = input.map_err(|_| Problem::invalid("input: must be base64"))?;
    let command = sandbox.command(control.id);
    if let Some(size) = control.resize {
        command.resize(size).await?;
    }
    command.write(input).await?;
    if let Some(signal) = control.signal {
        command.signal(signal).await?;
    }
    Ok(())
}
