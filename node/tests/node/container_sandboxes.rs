//! Tests real containers under real monitors: their environment, users and privileges, and their
//! isolation from the host. As root they use the host's user namespace; otherwise they get their
//! own.

#![expect(clippy::print_stdout, reason = "tests print measurements")]

mod copies;
mod environment;
mod guards;
mod lifecycle;
mod pid_one;
mod pods;
mod privileges;
mod rootless;
mod volumes;

use std::{path::Path, time::Duration};

use boss_node_runtime::{Runtime, SandboxStore};
use boss_sandbox::{
    SandboxId, Spec, Values, Workload,
    container::Container,
    files::{self, ExitKind, Running, State},
    logs::reader::LogReader,
};

use crate::{
    conformance::caller::{run as run_command, shell},
    support::{
        container_node::{self, provider, script, spec},
        harness::Harness,
        sandboxes,
    },
};

/// Runs a container to completion and returns its exit and output.
async fn run_to_end(runtime: &Harness, spec: &Spec) -> (ExitKind, String) {
    runtime.prepare(spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    let exit = runtime.wait(&spec.id).await.unwrap();
    (exit.kind, output(runtime, &spec.id))
}

/// Runs a container that must succeed, and returns its output.
async fn output_of(spec: Spec) -> String {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let (exit_kind, output) = run_to_end(&runtime, &spec).await;
    assert_eq!(exit_kind, ExitKind::Code(0), "{output}");
    output
}

/// Starts a container and waits until it has written `ready`.
async fn start_until_ready(runtime: &Harness, spec: &Spec) {
    runtime.prepare(spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    loop {
        let exit = runtime.exit(&spec.id);
        let log_text = output(runtime, &spec.id);
        if log_text.contains("ready\n") {
            return;
        }
        assert_eq!(exit, None, "{log_text}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a script in a running container, as `exec` does, and returns its output.
async fn exec(runtime: &Harness, id: &SandboxId, text: &str) -> String {
    let (_, caller) = run_command(&*runtime.guest(id), shell(&format!("exec 2>&1; {text}"))).await;
    caller.text()
}

/// Returns the container's main process, or `None` if it has exited.
fn main_process(runtime: &Harness, id: &SandboxId) -> Option<Running> {
    let dir = runtime.dir(id);
    let state: State = files::read(&dir, files::STATE).unwrap()?;
    (!dir.join(files::EXIT).exists()).then_some(state.running)
}

fn output(runtime: &Harness, id: &SandboxId) -> String {
    let mut reader = LogReader::from_start(&runtime.dir(id));
    let mut text = String::new();
    loop {
        let records = reader.read().unwrap();
        if records.is_empty() {
            return text;
        }
        for record in records {
            text.push_str(&String::from_utf8_lossy(&record.content));
            text.push('\n');
        }
    }
}

/// Applies `change` to the container settings of `spec`.
fn with_container(mut spec: Spec, change: impl FnOnce(&mut Container)) -> Spec {
    let Workload::Container(container) = &mut spec.workload else {
        panic!("expected a container workload")
    };
    change(container);
    spec
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns whether containers on this host can run as users other than root.
fn has_multiple_users() -> bool {
    is_root() || boss_sandbox::container::has_subordinate_ids()
}

/// Returns the mounts at or below `dir` in this process's mount namespace.
fn mounts_below(dir: &Path) -> Vec<String> {
    let mountinfo = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let is_below = |line: &&str| {
        line.split(' ').nth(4).is_some_and(|mount_point| Path::new(mount_point).starts_with(dir))
    };
    mountinfo.lines().filter(is_below).map(str::to_owned).collect()
}
