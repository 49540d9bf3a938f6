//! The status and the log of a template build. Each request reads them from the beginning, so any
//! server can answer it.

use std::{collections::BTreeMap, time::Duration};

use boss_client::{
    Error as ApiError,
    build::{Build, BuildEvent},
};
use boss_compat::pods;
use boss_proto::{
    builds::{self, Phase, StepPhase},
    lifetime, v1,
};
use http::StatusCode;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{BUILDER_PREFIX, Staging, steps::step_at, validate_id};
use crate::compat::{
    body,
    e2b::{Reply, RestRequest, number, problem::Problem, query, templates::tags},
};

/// The limit on log entries from step output. The start of each step is always logged.
const LOG_ENTRIES_MAX: usize = 2_000;
const LINE_BYTES_MAX: usize = 256;
/// How long a request waits for a running build to finish.
const RUNNING_WAIT: Duration = Duration::from_millis(500);
/// How long a request waits for the output of a finished build.
const FINISHED_WAIT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct StepOutput {
    lines: Vec<String>,
    partial_line: Vec<u8>,
    last_line: String,
}

impl StepOutput {
    fn append(&mut self, data: &[u8], room: &mut usize) {
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend(part.iter().take(LINE_BYTES_MAX - self.partial_line.len()));
            if !part.ends_with(b"\n") {
                continue;
            }
            let line = std::mem::take(&mut self.partial_line);
            if !line.trim_ascii().is_empty() {
                self.last_line = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
                self.lines.extend((*room > 0).then(|| self.last_line.clone()));
                *room = room.saturating_sub(1);
            }
        }
    }
}

/// What is known about a build.
#[derive(Default)]
struct Report {
    dockerfile: String,
    status: v1::BuildStatus,
    output: BTreeMap<usize, StepOutput>,
}

impl Report {
    async fn follow(&mut self, mut build: Build) -> Result<(), ApiError> {
        let mut room = LOG_ENTRIES_MAX;
        while let Some(event) = build.next().await? {
            match event {
                BuildEvent::Status(status) if self.state() == "building" => self.status = status,
                BuildEvent::Status(_) => {}
                BuildEvent::Output(output) => {
                    self.output
                        .entry(output.step as usize)
                        .or_default()
                        .append(&output.data, &mut room);
                }
            }
        }
        Ok(())
    }

    fn state(&self) -> &'static str {
        match self.status.phase.parse() {
            Ok(Phase::Succeeded) => "ready",
            Ok(Phase::Failed) => "error",
            _ => "building",
        }
    }

    /// The log up to the first unfinished step, so that the log of a later request extends it.
    fn log(&self) -> Vec<&str> {
        let mut log = Vec::new();
        let mut previous = "";
        for (index, step) in self.status.steps.iter().enumerate() {
            let (number, text) = step_at(&self.dockerfile, step.line);
            log.extend((std::mem::replace(&mut previous, number) != number).then_some(text));
            log.extend(
                self.output
                    .get(&index)
                    .into_iter()
                    .flat_map(|output| &output.lines)
                    .map(String::as_str),
            );
            if !matches!(step.phase.parse(), Ok(StepPhase::Cached | StepPhase::Succeeded)) {
                break;
            }
        }
        log
    }

    /// The failure, with the last line of its step's output.
    fn reason(&self) -> Value {
        let v1::BuildStatus { steps, message, line, .. } = &self.status;
        let failed = steps.iter().position(|step| step.phase == StepPhase::Failed.as_str());
        let last =
            failed.and_then(|index| self.output.get(&index)).map_or("", |output| &output.last_line);
        let code = builds::exit_code(&self.status);
        let message =
            code.map_or_else(|| message.clone(), |code| format!("exit status {code}: {last}"));
        json!({ "message": message, "step": step_at(&self.dockerfile, *line).0 })
    }
}

/// The state of a build whose Build has expired, or does not exist yet.
async fn state_without_build(
    call: &RestRequest,
    template: &str,
    build: &str,
) -> Result<&'static str, Problem> {
    if let Ok(Some(_)) = tags::find(call, &format!("{template}:{build}")).await {
        return Ok("ready");
    }
    Staging::new(call, template, build)?.read().await.map(|_| "waiting")
}

pub(in crate::compat::e2b) async fn status(
    call: &RestRequest,
    template: &str,
    build: &str,
) -> Reply {
    let offset = number(&query(&call.parts), "logsOffset")?.unwrap_or_default();
    let name = format!("{BUILDER_PREFIX}{}", validate_id("buildID", build)?);
    let mut report = Report::default();
    let state = match call.caller.client.api::<v1::Build>(&*call.caller.namespace).get(&name).await
    {
        Err(ApiError::NotFound(_)) => state_without_build(call, template, build).await?,
        Err(error) => return Err(error.into()),
        Ok(object) => {
            let wait =
                if Phase::of(&object) == Phase::Running { RUNNING_WAIT } else { FINISHED_WAIT };
            report.dockerfile = object.spec.unwrap_or_default().dockerfile;
            report.status = object.status.unwrap_or_default();
            let handle = Build::named(&call.caller.client, &call.caller.namespace, &name);
            timeout(wait, Box::pin(report.follow(handle))).await.unwrap_or(Ok(()))?;
            report.state()
        }
    };
    if state == "ready" {
        // A caller who may only read still gets the status.
        let _ = tags::release_replaced(call, template).await;
    }
    let timestamp = pods::rfc3339(&lifetime::timestamp(call.api.clock().unix_millis()));
    let lines: Vec<&str> = report.log().into_iter().skip(offset).collect();
    let entry = |line| json!({ "timestamp": timestamp, "message": line, "level": "info" });
    let entries: Vec<Value> = lines.iter().map(entry).collect();
    let mut reply = json!({
        "templateID": template, "buildID": build, "status": state, "logs": lines, "logEntries": entries,
    });
    if state == "error" {
        reply["reason"] = report.reason();
    }
    Ok(body::reply(StatusCode::OK, &reply))
}
