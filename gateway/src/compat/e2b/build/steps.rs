//! Runs the steps of a template in a pod, and takes its snapshot.

use std::sync::{Mutex, MutexGuard};

use boss_client::{
    Sandbox,
    sandbox::{Command, CommandEvent, CommandOptions},
};
use boss_proto::{lifetime, v1::command::State as CommandState};
use futures_util::{StreamExt, TryStreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{BuildState, HEARTBEAT, STAGING_LIFETIME, Staging, expiry, upload_path};
use crate::compat::{
    e2b::{
        Problem, RestRequest, create, legacy,
        templates::{self, Template, TemplateMetadata},
        transfer,
    },
    pods::{self, PodGuard},
};

/// The limit on log entries from step output. The start of each step and the reason of a failure
/// are always logged.
const LOG_ENTRIES_MAX: usize = 2_000;
const LINE_BYTES_MAX: usize = 256;
const STEPS_MAX: usize = 500;
/// The directory in which the files of a COPY step are unpacked first.
const UNPACK_DIR: &str = "/.e2b-copy";

/// A script that implements a Dockerfile's COPY. Its arguments are the directory with the files, a
/// pattern, the target, an owner and a mode.
const COPY_SCRIPT: &str = r#"set -e
from=$1 pattern=$2 target=$3 owner=$4 mode=$5
trap 'rm -rf "$from"' EXIT
cd "$from"
chown -hR "$owner" .
[ -z "$mode" ] || chmod -R "$mode" .
make() { [ -d "$1" ] || { make "$(dirname "$1")"; mkdir "$1"; chown "$owner" "$1"; }; }
shopt -s dotglob globstar nullglob
IFS=
if [ -e "$pattern" ]; then set -- "$pattern"; else set -- $pattern; fi
for item; do
    if [ -d "$item" ] && [ ! -L "$item" ]; then
        make "$target"
        for entry in "$item"/*; do cp -a -- "$entry" "$target/"; done
    elif [ $# -gt 1 ] || [ "${target%/}" != "$target" ]; then
        make "$target"
        cp -a -- "$item" "$target/"
    else
        make "$(dirname "$target")"
        cp -a -- "$item" "$target"
    fi
done"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Plan {
    from_image: Option<String>,
    from_template: Option<String>,
    from_image_registry: Value,
    /// Ignored, because no step is cached.
    #[serde(rename = "force")]
    _force: Option<bool>,
    steps: Vec<Step>,
    start_cmd: Option<String>,
    ready_cmd: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Step {
    r#type: String,
    args: Vec<String>,
    files_hash: Option<String>,
}

impl Plan {
    pub(super) fn check(&self) -> Result<(), Problem> {
        if !self.from_image_registry.is_null() {
            return Err(Problem::unsupported("fromImageRegistry"));
        }
        if self.steps.len() > STEPS_MAX {
            return Err(format!("steps: must have at most {STEPS_MAX} entries").into());
        }
        let is_known =
            |step: &Step| ["COPY", "RUN", "ENV", "WORKDIR", "USER"].contains(&&*step.r#type);
        match self.steps.iter().position(|step| !is_known(step)) {
            Some(index) => {
                Err(format!("steps[{index}].type: must be COPY, RUN, ENV, WORKDIR or USER").into())
            }
            None => Ok(()),
        }
    }
}

/// A running build.
pub(super) struct Builder<'a> {
    call: &'a RestRequest,
    staging: &'a Staging,
    state: Mutex<BuildState>,
    /// Notified when the log grows.
    changed: Notify,
}

impl<'a> Builder<'a> {
    pub(super) fn new(call: &'a RestRequest, staging: &'a Staging, state: BuildState) -> Self {
        Self { call, staging, state: Mutex::new(state), changed: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, BuildState> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    pub(super) async fn run(&self, name: &str, plan: &Plan) {
        let mut step = "base".to_owned();
        let built = tokio::select! {
            built = Box::pin(self.build(name, plan, &mut step)) => built,
            never = Box::pin(self.heartbeat_loop(name)) => never,
        };
        let mut state = self.state().clone();
        state.status = if built.is_ok() { "ready" } else { "error" }.to_owned();
        state.reason =
            built.err().map(|problem| json!({ "message": problem.message, "step": step }));
        if let Err(problem) = self.staging.write(self.call, state).await {
            tracing::warn!(
                build = name,
                error = problem.message,
                "failed to record the build result"
            );
        }
    }

    /// Writes the state when it changes, and keeps both pods from expiring. Failures are retried in
    /// the next round.
    async fn heartbeat_loop(&self, name: &str) -> Result<(), Problem> {
        let builder = Sandbox::named(&self.call.caller.client, &self.call.caller.namespace, name);
        let clock = self.call.api.clock();
        let mut extended_at = self.call.api.clock().monotonic();
        loop {
            let _ = tokio::time::timeout(HEARTBEAT, self.changed.notified()).await;
            let state = self.state().clone();
            let _ = self.staging.write(self.call, state).await;
            if clock.monotonic().saturating_sub(extended_at) > STAGING_LIFETIME / 8 {
                extended_at = clock.monotonic();
                let _ = self.staging.sandbox.extend(STAGING_LIFETIME).await;
                let _ = builder.extend(STAGING_LIFETIME).await;
            }
            tokio::time::sleep(HEARTBEAT / 50).await;
        }
    }

    fn log(&self, text: &[u8]) {
        let message = String::from_utf8_lossy(&text[..text.len().min(LINE_BYTES_MAX)]);
        let timestamp = pods::rfc3339(&lifetime::timestamp(self.call.api.clock().unix_millis()));
        self.state()
            .log
            .push(json!({ "timestamp": timestamp, "message": message, "level": "info" }));
        self.changed.notify_one();
    }

    async fn build(
        &self,
        name: &str,
        plan: &Plan,
        current_step: &mut String,
    ) -> Result<(), Problem> {
        let call = self.call;
        let TemplateMetadata { names, template: requested } = self.state().published.clone();
        let (image, mut template) = match (&plan.from_image, &plan.from_template) {
            (Some(image), _) if image != "e2bdev/base" => (image.clone(), Template::default()),
            (_, base) => {
                Box::pin(templates::resolve(call, base.as_deref().unwrap_or_default())).await?
            }
        };
        (template.cpus, template.memory_mib) = (requested.cpus, requested.memory_mib);
        self.log(format!("FROM {image}").as_bytes());
        let mut pod = create::build_pod(call, name, &image, &template, vec!["internet".to_owned()]);
        pod.spec.get_or_insert_default().expiry = Some(expiry());
        let (sandbox, pod) = Box::pin(pods::launch(&call.api, &call.caller.client, pod)).await?;
        let builder = PodGuard::new(sandbox, call.api.tasks());
        Box::pin(legacy::add_user(&builder.sandbox, &pod)).await?;
        for (index, step) in plan.steps.iter().enumerate() {
            *current_step = (index + 1).to_string();
            self.log(format!("{} {}", step.r#type, step.args.join(" ")).as_bytes());
            Box::pin(self.step(&builder.sandbox, step, &mut template)).await?;
        }
        "finalize".clone_into(current_step);
        if let Some(command) = &plan.start_cmd {
            template.start_command.clone_from(command);
        }
        if let Some(command) = &plan.ready_cmd {
            template.ready_command.clone_from(command);
        }
        Box::pin(templates::publish(call, &builder.sandbox, &TemplateMetadata { names, template }))
            .await?;
        Ok(())
    }

    async fn step(
        &self,
        sandbox: &Sandbox,
        step: &Step,
        template: &mut Template,
    ) -> Result<(), Problem> {
        let arg = |index: usize| step.args.get(index).map_or("", String::as_str);
        let shell = |template: &Template, user: &str, args: &[&str]| {
            let mut defaults = template.defaults.clone();
            defaults.workdir = defaults.resolve("");
            if !user.is_empty() {
                user.clone_into(&mut defaults.user);
            }
            let args = ["/bin/bash"].iter().chain(args).map(|argument| (*argument).to_owned());
            let mut command = defaults.command(args.collect(), "");
            command.env.extend(template.env.clone());
            command
        };
        let owner = format!("{}:", template.defaults.user());
        match &*step.r#type {
            "RUN" => self.execute(sandbox, shell(template, arg(1), &["-l", "-c", arg(0)])).await,
            "ENV" => {
                for [name, value] in step.args.as_chunks::<2>().0 {
                    // As in a Dockerfile, $NAME is expanded but no command is run.
                    let quoted =
                        value.replace('\\', "\\\\").replace('"', "\\\"").replace('`', "\\`");
                    let script = format!("printf %s \"{}\"", quoted.replace("$(", "\\$("));
                    let command = shell(template, "", &["-c", &script]);
                    let output =
                        sandbox.run_command(command, CommandOptions::default(), 1 << 17).await?;
                    if !output.success() {
                        return Err(format!(
                            "ENV {name}: {}",
                            String::from_utf8_lossy(&output.stderr)
                        )
                        .into());
                    }
                    template
                        .env
                        .insert(name.clone(), String::from_utf8_lossy(&output.stdout).into_owned());
                }
                Ok(())
            }
            "WORKDIR" => {
                let directory = template.defaults.resolve(arg(0));
                let script = r#"[ -d "$1" ] || { mkdir -p "$1" && chown "$2" "$1"; }"#;
                self.execute(
                    sandbox,
                    shell(template, "root", &["-c", script, "-", &directory, &owner]),
                )
                .await?;
                template.defaults.workdir = directory;
                Ok(())
            }
            "USER" => {
                let script = r#"id -u "$1" >/dev/null 2>&1 || useradd -m "$1" || adduser -D "$1""#;
                self.execute(sandbox, shell(template, "root", &["-c", script, "-", arg(0)]))
                    .await?;
                // Keep the working directory, even if it was the previous user's home.
                template.defaults.workdir = template.defaults.resolve("");
                arg(0).clone_into(&mut template.defaults.user);
                Ok(())
            }
            _ => {
                Box::pin(self.unpack(sandbox, step.files_hash.as_deref().unwrap_or_default()))
                    .await?;
                let slash = if arg(1).ends_with(['/', '.']) { "/" } else { "" };
                let target = format!("{}{slash}", template.defaults.resolve(arg(1)));
                let owner = if arg(2).is_empty() { &owner } else { arg(2) };
                let args = ["-c", COPY_SCRIPT, "-", UNPACK_DIR, arg(0), &target, owner, arg(3)];
                self.execute(sandbox, shell(template, "root", &args)).await
            }
        }
    }

    /// Copies an uploaded archive from the staging pod into the builder, and unpacks it.
    async fn unpack(&self, sandbox: &Sandbox, hash: &str) -> Result<(), Problem> {
        let files = self.staging.sandbox.files().user("0");
        let path = upload_path(hash)?;
        let magic = files.open(&path, 0, Some(2)).await?.next().await?;
        let reader = files.open(&path, 0, None).await?;
        let mut archive = transfer::contents(reader).map_err(Problem::from).boxed();
        if magic.as_deref() == Some(&[0x1f, 0x8b][..]) {
            archive = transfer::gunzip(archive);
        }
        let upload = sandbox.files().user("0");
        Box::pin(transfer::write(&upload, &format!("{UNPACK_DIR}.tar"), archive)).await?;
        let script = format!(
            "mkdir -p {UNPACK_DIR} && tar -xf {UNPACK_DIR}.tar -C {UNPACK_DIR} && rm {UNPACK_DIR}.tar"
        );
        let command = Command { user: "0".to_owned(), ..Command::new(["sh", "-c", &script]) };
        self.execute(sandbox, command).await
    }

    /// Runs a command and logs its output. An error includes the last line.
    async fn execute(&self, sandbox: &Sandbox, command: Command) -> Result<(), Problem> {
        let mut output = sandbox.start_command(command, CommandOptions::default()).await?;
        let mut last = String::new();
        let record = loop {
            let bytes = match output.next().await? {
                CommandEvent::Stdout(bytes) | CommandEvent::Stderr(bytes) => bytes,
                CommandEvent::Skipped(bytes) => boss_proto::commands::skipped_notice(bytes).into(),
                CommandEvent::Finished(record) => break record,
            };
            for line in bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                last =
                    String::from_utf8_lossy(&line[..line.len().min(LINE_BYTES_MAX)]).into_owned();
                if self.state().log.len() < LOG_ENTRIES_MAX {
                    self.log(line);
                }
            }
        };
        match (record.state(), record.exit_code) {
            (CommandState::Exited, Some(0)) => Ok(()),
            (CommandState::Exited, Some(code)) => Err(format!("exit status {code}: {last}").into()),
            (CommandState::OutOfMemory, _) => {
                Err(Problem::invalid("out of memory: raise memoryMB"))
            }
            _ => Err(Problem::invalid(record.message)),
        }
    }
}
