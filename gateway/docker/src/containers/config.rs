//! Merges a container's configuration with its image's, and translates it to a pod spec. Pure.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{intent::RunState, limits::GRACE_PERIOD_SECONDS_MAX, v1};
use serde::Deserialize;
use serde_json::{Value, json};

use super::host_config;
use crate::{
    error::{Error, Result},
    filters::Labels,
    request::{self, is_set},
};

/// Docker's default time between the stop signal and SIGKILL.
const STOP_SECONDS: i64 = 10;
/// Docker's default interval and timeout of health checks.
const HEALTH_SECONDS: u32 = 30;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    hostname: String,
    domainname: String,
    user: String,
    tty: bool,
    open_stdin: bool,
    stdin_once: bool,
    env: Vec<String>,
    entrypoint: Vec<String>,
    cmd: Vec<String>,
    working_dir: String,
    stop_signal: String,
    stop_timeout: Option<i64>,
    shell: Vec<String>,
    healthcheck: Healthcheck,
    host_config: host_config::HostConfig,
    // The remaining fields are only checked for their types.
    #[serde(rename = "Labels")]
    _labels: Labels,
    #[serde(rename = "ExposedPorts")]
    _exposed_ports: BTreeMap<String, Value>,
}

/// Times are in nanoseconds.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Healthcheck {
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

/// Checks the body of a create request, and drops the host options that are not set.
pub(super) fn normalize(config: &mut Value) -> Result<()> {
    for name in ["Cmd", "Entrypoint"] {
        if config[name].is_string() {
            config[name] = json!([config[name]]);
        }
    }
    if config["HostConfig"].is_null() {
        config["HostConfig"] = json!({});
    }
    let host = config["HostConfig"].as_object_mut();
    let host = host.ok_or_else(|| Error::invalid("HostConfig: expected an object"))?;
    host.retain(|name, value| is_set(value) || name == "MaskedPaths");
    request::parse::<Config>(config)?.host_config.check()
}

/// Fills in what the client has left to the image.
pub(super) fn merge(config: &mut Value, image: &Value) {
    // A new entrypoint also discards the image's command.
    if !is_set(&config["Entrypoint"]) {
        inherit(config, image, "Cmd");
    }
    if config["Entrypoint"].is_null() {
        inherit(config, image, "Entrypoint");
    }
    if config["Entrypoint"] == json!([""]) {
        config["Entrypoint"] = json!([]);
    }
    for name in ["User", "WorkingDir", "StopSignal", "Shell"] {
        inherit(config, image, name);
    }
    for name in ["Labels", "ExposedPorts", "Volumes", "Healthcheck"] {
        let Some(mut merged) = image[name].as_object().cloned() else { continue };
        let own = config[name].as_object().cloned().unwrap_or_default();
        merged.extend(own.into_iter().filter(|(_, value)| name != "Healthcheck" || is_set(value)));
        merged.retain(|_, value| !value.is_null());
        config[name] = merged.into();
    }
    let own: BTreeSet<_> = strings(&config["Env"]).map(variable_name).collect();
    let inherited = strings(&image["Env"]).filter(|entry| !own.contains(variable_name(entry)));
    let env: Value = strings(&config["Env"]).chain(inherited).collect();
    config["Env"] = env;
}

fn inherit(config: &mut Value, image: &Value, name: &str) {
    if !is_set(&config[name]) && is_set(&image[name]) {
        config[name] = image[name].clone();
    }
}

fn variable_name(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the program and its arguments.
pub(super) fn command(config: &Value) -> Vec<&str> {
    strings(&config["Entrypoint"]).chain(strings(&config["Cmd"])).collect()
}

/// Returns the spec of a stopped pod, without its image, and the warnings for the client.
pub(super) fn pod_spec(merged: &Value, image: &Value) -> Result<(v1::PodSpec, Vec<&'static str>)> {
    let config: Config = request::parse(merged)?;
    if config.entrypoint.is_empty() && config.cmd.is_empty() {
        return Err(Error::invalid("no command specified"));
    }
    if !config.domainname.is_empty() {
        return Err(Error::unsupported("Domainname", "use a network alias"));
    }
    // Each stop request carries the signal, because a pod's spec allows only the common ones.
    if !config.stop_signal.is_empty() {
        super::lifecycle::parse_signal(&config.stop_signal)?;
    }
    let mut main = v1::Container {
        name: "main".to_owned(),
        command: command(merged).into_iter().map(escape).collect(),
        env: variables(&config.env, image),
        readiness_probe: probe(&config.healthcheck, &config.shell)?,
        security_context: Some(user(&config.user)),
        working_dir: config.working_dir,
        stdin: config.open_stdin,
        stdin_once: config.open_stdin && config.stdin_once,
        tty: config.tty,
        ..Default::default()
    };
    let grace = grace_seconds(config.stop_timeout.unwrap_or(STOP_SECONDS));
    let mut spec = v1::PodSpec {
        run_state: RunState::Stopped.as_str().to_owned(),
        keep_files_on_restart: true,
        hostname: config.hostname,
        termination_grace_period_seconds: Some(grace),
        ..Default::default()
    };
    config.host_config.apply(&mut spec, &mut main)?;
    main.security_context.take_if(|context| *context == v1::SecurityContext::default());
    spec.containers.push(main);
    Ok((spec, config.host_config.warnings()))
}

/// A negative timeout asks to wait forever, and gets the longest grace period.
pub(super) fn grace_seconds(timeout: i64) -> u32 {
    u32::try_from(timeout).unwrap_or(u32::MAX).min(GRACE_PERIOD_SECONDS_MAX)
}

/// Escapes the text, so that the pod does not expand `$(NAME)` in it.
fn escape(text: &str) -> String {
    if text.contains("$(") || text.contains("$$") { text.replace('$', "$$") } else { text.into() }
}

/// Returns the variables that the node does not take from the image. The last value of a name wins.
fn variables(env: &[String], image: &Value) -> Vec<v1::EnvVar> {
    let inherited: BTreeSet<_> = strings(&image["Env"]).filter_map(|e| e.split_once('=')).collect();
    let all: BTreeMap<_, _> = env.iter().filter_map(|entry| entry.split_once('=')).collect();
    all.into_iter()
        .filter(|variable| !inherited.contains(variable))
        .map(|(name, value)| v1::EnvVar {
            name: name.into(),
            value: escape(value),
            value_from: None,
        })
        .collect()
}

fn user(text: &str) -> v1::SecurityContext {
    let ids = match text.split_once(':') {
        Some((user, group)) => (user.parse(), group.parse().map(Some)),
        None => (text.parse(), Ok(None)),
    };
    match ids {
        (Ok(user), Ok(run_as_group)) => {
            v1::SecurityContext { run_as_user: Some(user), run_as_group, ..Default::default() }
        }
        _ => v1::SecurityContext { run_as_user_name: text.to_owned(), ..Default::default() },
    }
}

fn probe(check: &Healthcheck, shell: &[String]) -> Result<Option<v1::Probe>> {
    let Some((kind, words)) = check.test.split_first() else { return Ok(None) };
    let prefix = match kind.as_str() {
        "NONE" => return Ok(None),
        "CMD" => Vec::new(),
        "CMD-SHELL" if shell.is_empty() => vec!["/bin/sh".to_owned(), "-c".to_owned()],
        "CMD-SHELL" => shell.to_vec(),
        _ => {
            return Err(Error::invalid("Healthcheck.Test: must start with NONE, CMD or CMD-SHELL"));
        }
    };
    let seconds = |nanos: u64| u32::try_from(nanos.div_ceil(1_000_000_000)).unwrap_or(u32::MAX);
    let or_default = |nanos| if nanos == 0 { HEALTH_SECONDS } else { seconds(nanos) };
    let command = prefix.iter().chain(words).map(|word| escape(word)).collect();
    let period_seconds = or_default(check.interval);
    // Docker's first check comes after one interval, so earlier failures must not count.
    let start_period = seconds(check.start_period.max(check.start_interval)).max(period_seconds);
    Ok(Some(v1::Probe {
        exec: Some(v1::ExecAction { command }),
        period_seconds,
        timeout_seconds: or_default(check.timeout),
        failure_threshold: check.retries,
        start_period_seconds: Some(start_period),
        ..Default::default()
    }))
}

#[cfg(test)]
mod tests;
