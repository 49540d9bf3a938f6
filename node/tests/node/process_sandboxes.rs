//! Tests real processes under real monitors: output, signals, process trees, limits and crashes.
//! Runs with or without root. Tests that need cgroups are reported as skipped where there are none.

#![expect(clippy::print_stdout, reason = "tests print measurements")]

mod cgroups;
mod disk;
mod environment;
mod exec;
mod output;
mod survival;
mod termination;
mod users;

use std::{fs, time::Duration};

use boss_node_runtime::{Runtime, SandboxStore, Status};
use boss_sandbox::{
    SandboxId, Spec, Values,
    files::{self, ExitKind, Running, State},
    logs::reader::LogReader,
};

use crate::support::{
    harness::Harness,
    process_node::{provider, script, spec},
    sandboxes,
};

const GRACE: Duration = Duration::from_secs(20);

/// Returns all lines of the sandbox's log so far.
fn lines(provider: &Harness, id: &SandboxId) -> Vec<String> {
    let mut reader = LogReader::from_start(&provider.dir(id));
    let mut lines = Vec::new();
    loop {
        let records = reader.read().unwrap();
        if records.is_empty() {
            return lines;
        }
        lines.extend(
            records.iter().map(|record| String::from_utf8_lossy(&record.content).into_owned()),
        );
    }
}

async fn run(runtime: &Harness, spec: &Spec) -> Running {
    runtime.prepare(spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap()
}

async fn run_to_end(runtime: &Harness, spec: &Spec) -> (ExitKind, Vec<String>) {
    run(runtime, spec).await;
    let exit = runtime.wait(&spec.id).await.unwrap();
    (exit.kind, lines(runtime, &spec.id))
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..2_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out: {description}");
}

fn is_alive(pid: u32) -> bool {
    boss_sandbox::proc_stat::ProcStat::read(pid).unwrap().is_some_and(|stat| stat.is_alive())
}

fn state(runtime: &Harness, id: &SandboxId) -> Option<State> {
    files::read(&runtime.dir(id), files::STATE).unwrap()
}

fn kill(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    rustix::process::kill_process(pid, signal).unwrap();
}

fn monitor_of(pid: u32) -> u32 {
    boss_sandbox::proc_stat::ProcStat::read(pid).unwrap().unwrap().parent
}

/// Returns the live processes that have the sandbox's ID in their environment.
fn processes_of(id: &SandboxId) -> Vec<u32> {
    let mark = format!("BOSS_SANDBOX_ID={id}");
    let is_marked = |pid: &u32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes())
            && is_alive(*pid)
    };
    boss_sandbox::proc_stat::all_pids().unwrap().into_iter().filter(is_marked).collect()
}
