//! BoxRun's execs, implemented as sandbox commands whose records are on the node.

mod legacy;

use std::{collections::BTreeMap, time::Duration};

use boss_client::{
    Sandbox,
    sandbox::{Command, CommandOptions},
};
use boss_compat::pods;
use boss_proto::{
    commands::is_process_id,
    v1::{self, command::State},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{pod::check_workdir, problem::Problem};

const PREFIX: &str = "exec_";
const SIGKILL: u32 = 9;
/// A command that finishes within this time is reported as finished, which saves the SDK half a
/// second of polling.
const QUICK_EXIT_WAIT: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExecRequest {
    pub(super) cmd: Vec<String>,
    pub(super) env: Option<BTreeMap<String, String>>,
    pub(super) workdir: Option<String>,
    pub(super) timeout_ms: Option<u32>,
}

impl ExecRequest {
    /// Validates the request and converts it to a command. Errors name the invalid field.
    pub(super) fn command(self, digits: &str) -> Result<(Command, CommandOptions), String> {
        if self.cmd.is_empty() {
            return Err("cmd: must not be empty".to_owned());
        }
        if self.timeout_ms == Some(0) {
            return Err("timeout_ms: must be greater than 0".to_owned());
        }
        self.workdir.as_deref().map_or(Ok(()), check_workdir)?;
        let command = Command {
            env: self.env.into_iter().flatten().collect(),
            working_dir: self.workdir.unwrap_or_default(),
            ..Command::new(self.cmd)
        };
        let timeout = self.timeout_ms.map(|ms| Duration::from_millis(ms.into()));
        Ok((
            command,
            CommandOptions { id: format!("{PREFIX}{digits}"), timeout, ..Default::default() },
        ))
    }
}

/// The execs of one box.
pub(super) struct Execs {
    pub(super) sandbox: Sandbox,
    pub(super) box_id: String,
}

/// The record of a command, and whether it was canceled or interrupted by the stop of its box.
pub(super) struct Exec {
    pub(super) record: v1::Command,
    pub(super) is_canceled: bool,
}

impl Execs {
    pub(super) async fn start(&self, start: ExecRequest, digits: &str) -> Result<Value, Problem> {
        let (command, options) = start.command(digits)?;
        let stream = self.sandbox.start_command(command, options).await?;
        let running = stream.record().clone();
        let finished = tokio::time::timeout(QUICK_EXIT_WAIT, Box::pin(stream.wait())).await;
        Ok(self.view(&self.to_exec(finished.ok().and_then(Result::ok).unwrap_or(running)).await))
    }

    pub(super) async fn get(&self, id: &str) -> Result<Value, Problem> {
        let record = self.sandbox.command(check_id(id)?).get().await?;
        Ok(self.view(&self.to_exec(record).await))
    }

    pub(super) async fn list(&self) -> Result<Value, Problem> {
        let all = self.sandbox.processes().await?;
        // The processes of other APIs are listed while they run.
        let is_listed = |record: &&v1::Command| {
            record.id.starts_with(PREFIX)
                || (record.state() == State::Running && is_process_id(&record.id))
        };
        let execs = all.iter().filter(is_listed).map(|record| {
            let marker = legacy::marker_id(&record.id);
            self.view(&Exec::new(record.clone(), all.iter().any(|other| other.id == marker)))
        });
        Ok(execs.collect())
    }

    pub(super) async fn cancel(&self, id: &str) -> Result<Value, Problem> {
        let command = self.sandbox.command(check_id(id)?);
        if command.get().await?.state() != State::Running {
            return Err(Problem::new("EXEC_ALREADY_FINISHED", format!("exec {id} has finished")));
        }
        command.kill().await?;
        let record = command.wait().await?;
        legacy::mark_canceled(&self.sandbox, &record).await;
        Ok(self.view(&Exec::new(record, true)))
    }

    pub(super) async fn to_exec(&self, record: v1::Command) -> Exec {
        let is_marked = legacy::is_marked(&self.sandbox, &record).await;
        Exec::new(record, is_marked)
    }

    /// Formats an exec with exactly the keys that older SDKs accept.
    fn view(&self, exec: &Exec) -> Value {
        let record = &exec.record;
        let spec = record.spec.clone().unwrap_or_default();
        let env: BTreeMap<_, _> =
            spec.env.iter().filter_map(|variable| variable.split_once('=')).collect();
        let status = match record.state() {
            State::Running => "running",
            _ if exec.is_canceled => "canceled",
            State::Exited if record.exit_code == Some(0) => "succeeded",
            _ => "failed",
        };
        json!({
            "id": record.id,
            "box_id": self.box_id,
            "status": status,
            "cmd": spec.args,
            "env": (!env.is_empty()).then_some(&env),
            "workdir": (!spec.working_dir.is_empty()).then_some(&spec.working_dir),
            "timeout_ms": (spec.timeout_ms > 0).then_some(spec.timeout_ms),
            "exit_code": exec.exit_code(),
            "error_message": exec.error(),
            "created_at": record.started_at.or(record.finished_at).as_ref().map(pods::rfc3339),
            "finished_at": record.finished_at.as_ref().map(pods::rfc3339),
        })
    }
}

impl Exec {
    pub(super) fn new(record: v1::Command, is_marked: bool) -> Self {
        let is_killed = record.state() == State::Exited && record.signal == SIGKILL;
        Self {
            is_canceled: ((is_marked || record.killed_by_request) && is_killed)
                || record.state() == State::Interrupted,
            record,
        }
    }

    pub(super) fn exit_code(&self) -> Option<i32> {
        self.record.exit_code.filter(|_| !self.is_canceled)
    }

    pub(super) fn error(&self) -> Option<String> {
        match self.record.state() {
            State::Interrupted => Some("the box has stopped".to_owned()),
            _ if self.is_canceled => Some("canceled".to_owned()),
            State::TimedOut => Some("timed out".to_owned()),
            State::OutOfMemory => Some("killed at the box's memory limit".to_owned()),
            State::NotStarted => Some(self.record.message.clone()),
            State::Unspecified | State::Running | State::Exited => None,
        }
    }
}

/// Checks that the id can be that of a process. The main process is not exposed.
pub(super) fn check_id(id: &str) -> Result<&str, Problem> {
    if is_process_id(id) {
        Ok(id)
    } else {
        Err(Problem::new("EXEC_NOT_FOUND", format!("exec {id} not found")))
    }
}
