//! Exec instances. A started instance is a command of the sandbox, so it outlives its client.

use std::{
    collections::{HashMap, VecDeque},
    future::pending,
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    body::Body,
    extract::{Path, Request, State},
    response::{IntoResponse, Response},
};
use boss_client::sandbox::{
    Command, CommandEvent, CommandHandle, CommandOptions, CommandStream, Terminal,
};
use boss_proto::{annotations::AWAITS_ATTACH, v1};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::{
    attach::{console_size, requested_size},
    detach_keys::DetachKeys,
    hijack::{self, Channel, Format, Input, Output},
    to_completion,
};
use crate::{
    binds::{self, Changes},
    container::Container,
    engine::Engine,
    error::{Error, Result},
    events, ids,
    request::{self, Params},
    response,
};

/// The number of instances that can still be inspected while they are not running.
const IDLE_INSTANCES_MAX: usize = 4_096;
/// The exit code of a command that could not be started.
const NOT_STARTED: i32 = 126;
/// The exit code of a command that ended with its container.
const KILLED: i32 = 137;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExecConfig {
    attach_stdin: bool,
    attach_stdout: bool,
    attach_stderr: bool,
    tty: bool,
    console_size: Value,
    // The spelling of docker-py.
    #[serde(alias = "detachKeys")]
    detach_keys: String,
    cmd: Vec<String>,
    env: Vec<String>,
    user: String,
    working_dir: String,
    privileged: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct StartConfig {
    detach: bool,
    tty: bool,
    console_size: Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Created,
    Starting,
    Started { pid: u32, exit_code: Option<i32> },
}

struct Instance {
    id: String,
    container: Container,
    config: ExecConfig,
    keys: DetachKeys,
    phase: watch::Sender<Phase>,
}

#[derive(Default)]
pub(super) struct Instances(Mutex<Table>);

#[derive(Default)]
struct Table {
    by_id: HashMap<String, Arc<Instance>>,
    /// Instances that were just created or have finished, oldest first.
    idle: VecDeque<Arc<Instance>>,
}

impl Instances {
    /// Keeps the instance for a while, and forgets the oldest one unless it is still in use.
    fn keep(&self, instance: Arc<Instance>) {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.by_id.insert(instance.id.clone(), Arc::clone(&instance));
        table.idle.push_back(instance);
        if table.idle.len() > IDLE_INSTANCES_MAX
            && let Some(oldest) = table.idle.pop_front()
            && Arc::strong_count(&oldest) <= 2
        {
            table.by_id.remove(&oldest.id);
        }
    }

    fn get(&self, id: &str) -> Result<Arc<Instance>> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let instance = table.by_id.get(id).cloned();
        instance.ok_or_else(|| Error::not_found(format!("No such exec instance: {id}")))
    }
}

pub(super) async fn create(
    State(engine): State<Engine>,
    container: Result<Container>,
    body: Body,
) -> Result<Response> {
    // An error before the body is read would reach the client as a broken connection.
    let config: ExecConfig = request::json(body).await?;
    let container = container?;
    container.require_running()?;
    if config.cmd.is_empty() {
        return Err(Error::invalid("No exec command specified"));
    }
    if config.privileged && container.config["HostConfig"]["Privileged"] != true {
        return Err(Error::unsupported("Privileged", "create the container with --privileged"));
    }
    let keys = DetachKeys::parse(&config.detach_keys, config.tty)?;
    let id = ids::random(&*engine.clock);
    let response = response::json(StatusCode::CREATED, &json!({ "Id": id }));
    let phase = watch::Sender::new(Phase::Created);
    let instance = Instance { id, container, config, keys, phase };
    instance.report(&engine, "exec_create");
    engine.containers.execs.keep(Arc::new(instance));
    Ok(response)
}

pub(super) async fn start(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    mut request: Request,
) -> Result<Response> {
    let upgrade = request.extensions_mut().remove();
    let start: StartConfig = request::json(request.into_body()).await?;
    let instance = engine.containers.execs.get(&id)?;
    let is_first = instance.claim();
    let conflict = Error::conflict(format!("exec instance {id} has already been started"));
    if start.detach && !is_first {
        return Err(conflict);
    }
    if start.detach {
        return to_completion(
            engine.clone(),
            Box::pin(async move {
                instance.launch(&engine, &start).await?;
                engine.spawn("docker exec", instance.finish(engine.clone()));
                Ok(StatusCode::OK.into_response())
            }),
        )
        .await;
    }
    let ExecConfig { attach_stdout: stdout, attach_stderr: stderr, .. } = instance.config;
    let format = Format { stdout, stderr, is_raw: start.tty };
    let (response, input, output) = hijack::open(&engine, upgrade, format);
    engine.clone().spawn("docker exec", async move {
        // Docker reports this in the stream, and Compose starts each exec twice.
        if !is_first {
            return output.send(Channel::Stdout, format!("{conflict}\r\n").into()).await;
        }
        match instance.launch(&engine, &start).await {
            Ok(stream) => instance.relay(&engine, stream, input, output).await,
            Err(error) => output.send(Channel::Stdout, format!("{error}\r\n").into()).await,
        }
        instance.finish(engine).await;
    });
    Ok(response)
}

impl Instance {
    /// Returns whether this is the first request to start the instance.
    fn claim(&self) -> bool {
        self.phase.send_if_modified(|phase| {
            let is_first = *phase == Phase::Created;
            if is_first {
                *phase = Phase::Starting;
            }
            is_first
        })
    }

    fn handle(&self, engine: &Engine) -> CommandHandle {
        self.container.sandbox(engine).command(ids::short(&self.id))
    }

    fn report(&self, engine: &Engine, action: &str) {
        // Events are kept in memory, and a command can be a whole script.
        let action = format!("{action}: {:.1024}", self.config.cmd.join(" "));
        events::container(engine, &self.container, &action, &[("execID", &self.id)]);
    }

    async fn launch(&self, engine: &Engine, start: &StartConfig) -> Result<CommandStream> {
        let config = &self.config;
        let size = console_size(&start.console_size).or(console_size(&config.console_size));
        let command = Command {
            args: config.cmd.clone(),
            env: variables(&config.env),
            working_dir: config.working_dir.clone(),
            user: config.user.clone(),
            terminal: config.tty.then(|| Terminal { size, ..Default::default() }),
            background: start.detach,
        };
        let awaited = (!start.detach).then(|| (AWAITS_ATTACH.to_owned(), "true".to_owned()));
        let options = CommandOptions {
            id: ids::short(&self.id).to_owned(),
            stdin: config.attach_stdin && !start.detach,
            labels: awaited.into_iter().collect(),
            ..Default::default()
        };
        self.report(engine, "exec_start");
        self.synchronize(engine).await;
        let sandbox = self.container.sandbox(engine);
        let stream = sandbox.start_command(command, options).await.inspect_err(|_| {
            self.phase.send_replace(Phase::Started { pid: 0, exit_code: Some(NOT_STARTED) });
        })?;
        self.update(stream.record());
        if stream.record().state() == v1::command::State::NotStarted {
            // Clients recognize this prefix.
            let message = &stream.record().message;
            return Err(Error::invalid(format!("OCI runtime exec failed: {message}")));
        }
        Ok(stream)
    }

    /// A command must run even if a mounted directory is gone, so a failure is only logged.
    async fn synchronize(&self, engine: &Engine) {
        if let Err(error) = binds::flush(engine, &self.container, Changes::Reported).await {
            engine.warn_about(&self.container, error);
        }
    }

    fn update(&self, record: &v1::Command) {
        let has_ended = record.state() != v1::command::State::Running;
        let has_run = record.state() != v1::command::State::NotStarted;
        let unknown = if has_run { KILLED } else { NOT_STARTED };
        let exit_code = has_ended.then_some(record.exit_code.unwrap_or(unknown));
        self.phase.send_replace(Phase::Started { pid: record.pid, exit_code });
    }

    /// Records an exit code when the command's own is unknown: clients take a missing one for 0.
    fn mark_lost(&self) {
        self.phase.send_modify(|phase| {
            if let Phase::Started { exit_code, .. } = phase {
                exit_code.get_or_insert(KILLED);
            }
        });
    }

    async fn relay(&self, engine: &Engine, stream: CommandStream, input: Input, output: Output) {
        let handle = stream.handle().clone();
        let input = self.config.attach_stdin.then_some(input);
        // Input continues after a hangup, so that the command gets all that the client has sent.
        let mut copying = Box::pin(self.copy_input(input, &handle));
        let mut has_input = true;
        let until_detached = async {
            let is_detached = copying.as_mut().await;
            has_input = false;
            if !is_detached {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = output.run(Box::pin(self.copy_output(engine, stream, &output))) => {}
            () = until_detached => {}
        }
        drop(output);
        if has_input && self.exit_code().is_none() {
            copying.await;
        }
    }

    async fn copy_output(
        &self,
        engine: &Engine,
        mut stream: CommandStream,
        output: &Output,
    ) -> Result<()> {
        loop {
            match stream.next().await.inspect_err(|_| self.mark_lost())? {
                CommandEvent::Stdout(bytes) => output.send(Channel::Stdout, bytes).await,
                CommandEvent::Stderr(bytes) => output.send(Channel::Stderr, bytes).await,
                CommandEvent::Skipped(bytes) => {
                    return Err(Error::internal(format!("{bytes} bytes of output were lost")));
                }
                CommandEvent::Finished(record) => {
                    self.synchronize(engine).await;
                    self.update(&record);
                    return Ok(());
                }
            }
        }
    }

    /// Returns whether the client has detached.
    async fn copy_input(&self, input: Option<Input>, handle: &CommandHandle) -> bool {
        let Some(mut input) = input else { return false };
        let mut keys = self.keys.clone();
        while let Some(chunk) = input.recv().await {
            let (bytes, is_detached) = keys.scan(chunk);
            if handle.write(bytes).await.is_err() || is_detached {
                return is_detached;
            }
        }
        let _ = handle.close_input().await;
        false
    }

    fn exit_code(&self) -> Option<i32> {
        match *self.phase.borrow() {
            Phase::Started { exit_code, .. } => exit_code,
            Phase::Created | Phase::Starting => None,
        }
    }

    /// Waits for a command that no client reads any longer, and reports its end.
    async fn finish(self: Arc<Self>, engine: Engine) {
        if self.exit_code().is_none() {
            match self.handle(&engine).wait().await {
                Ok(record) => self.update(&record),
                Err(_) => self.mark_lost(),
            }
        }
        let code = self.exit_code().unwrap_or(KILLED).to_string();
        let attributes = [("execID", self.id.as_str()), ("exitCode", code.as_str())];
        events::container(&engine, &self.container, "exec_die", &attributes);
        engine.containers.execs.keep(self);
    }

    /// Waits out a start that is in progress.
    async fn settled_phase(&self) -> Phase {
        let mut phases = self.phase.subscribe();
        phases.wait_for(|phase| *phase != Phase::Starting).await.map_or(Phase::Created, |p| *p)
    }
}

fn variables(env: &[String]) -> Vec<(String, String)> {
    let pairs = env.iter().filter_map(|entry| entry.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(super) async fn resize(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    params: Params,
) -> Result<StatusCode> {
    let size = requested_size(&params)?;
    let instance = engine.containers.execs.get(&id)?;
    if instance.settled_phase().await == Phase::Created {
        return Err(Error::conflict(format!("exec instance {id} has not been started")));
    }
    if instance.config.tty && instance.exit_code().is_none() {
        instance.handle(&engine).resize(size).await?;
    }
    Ok(StatusCode::OK)
}

pub(super) async fn inspect(
    State(engine): State<Engine>,
    Path(id): Path<String>,
) -> Result<Response> {
    let instance = engine.containers.execs.get(&id)?;
    let (is_running, pid, exit_code) = match instance.settled_phase().await {
        Phase::Started { pid, exit_code } => (exit_code.is_none(), pid, exit_code),
        Phase::Created | Phase::Starting => (false, 0, None),
    };
    let config = &instance.config;
    Ok(response::ok(&json!({
        "ID": id,
        "ContainerID": instance.container.id,
        "Running": is_running,
        "ExitCode": exit_code,
        "Pid": pid,
        "OpenStdin": config.attach_stdin,
        "OpenStdout": config.attach_stdout,
        "OpenStderr": config.attach_stderr,
        "ProcessConfig": {
            "entrypoint": config.cmd.first(),
            "arguments": config.cmd.get(1..),
            "tty": config.tty,
            "user": config.user,
            "privileged": config.privileged,
        },
    })))
}
