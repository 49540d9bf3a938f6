//! Checks the cluster against the model after each step.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use boss_proto::{hibernation, intent::RunState, v1};

use super::{
    compare::{self, Report},
    fault::{Fault, Guarantee},
    model::{CLAIM, Files, Key, State, TMPFS, tenant},
    operations::Scope,
    step::Step,
    surroundings::{image, webhooks::SIDECAR},
    world::{World, meta, unexplained},
};
use crate::{proc, wait};

/// The seconds that the cluster has for what it does in the background.
static TIMEOUT_SECONDS: AtomicU64 = AtomicU64::new(TIMEOUT_SECONDS_DEFAULT);
/// The default of [`set_timeout`].
pub const TIMEOUT_SECONDS_DEFAULT: u64 = 45;
/// The command that runs the probe.
pub(super) const PROBE: &str = "python3 -S /probe.py";

/// Sets how long all later runs wait for a condition. Emulation needs more than the default.
pub fn set_timeout(seconds: u64) {
    TIMEOUT_SECONDS.store(seconds, Ordering::Relaxed);
}

pub(super) fn timeout() -> Duration {
    Duration::from_secs(TIMEOUT_SECONDS.load(Ordering::Relaxed))
}

/// Checks all pods, and the contents of the running sandboxes that the step may have changed.
pub(super) async fn after_step(world: &mut World, step: Step) -> Result<(), Fault> {
    for slot in world.model.sandboxes.keys().copied().collect::<Vec<_>>() {
        let is_concerned = slot == step.slot || step.operation.scope == Scope::Cluster;
        check_pod(world, slot, is_concerned).await.map_err(|fault| {
            let is_other_tenant = !is_concerned && tenant(slot) != tenant(step.slot);
            if is_other_tenant {
                Fault { guarantee: Guarantee::TenantsAreIsolated, ..fault }
            } else {
                fault
            }
        })?;
        if is_concerned && world.model.is_running(slot) {
            verify(world, slot).await?;
            super::operations::reverse::check(world, slot).await?;
            eventually(async || super::operations::resizes::check_size(world, slot).await).await?;
        }
    }
    eventually(async || check_single_instances()).await?;
    world
        .cluster
        .panics()
        .first()
        .map_or(Ok(()), |panic| Err(Guarantee::ClusterRecovers.violated("a panic", panic)))
}

/// Repeats a check until it passes. Returns its last fault if it never does.
pub(super) async fn eventually<T>(
    mut check: impl AsyncFnMut() -> Result<T, Fault>,
) -> Result<T, Fault> {
    let mut last = None;
    let attempt = async || check().await.map_err(|fault| last.insert(fault).to_string());
    let result = wait::until("the check passes", timeout(), attempt).await;
    result.map_err(|timed_out| {
        last.unwrap_or_else(|| {
            Guarantee::DoesWhatItSays.violated("a request does not return", timed_out)
        })
    })
}

/// The sandbox ID of a pod.
pub(super) fn sandbox_id(pod: &v1::Pod) -> String {
    let inherited = pod.status.iter().map(|status| &status.sandbox_uid).find(|id| !id.is_empty());
    inherited.unwrap_or(&meta(pod).uid).clone()
}

/// The state that a pod is meant to have, or `Stopped` if it has ended.
pub(super) fn state_of(pod: &v1::Pod) -> State {
    let has_ended =
        pod.status.iter().any(|status| ["Failed", "Succeeded"].contains(&&*status.phase));
    match hibernation::lasting_run_state(pod) {
        _ if has_ended => State::Stopped,
        Some(RunState::Stopped) => State::Stopped,
        Some(RunState::Suspended) => State::Suspended,
        Some(RunState::Hibernated) => State::Hibernated,
        Some(RunState::Running) | None => State::Running,
    }
}

/// Checks a sandbox's ID and state. It may be on another node only if the step concerned it.
async fn check_pod(world: &mut World, slot: usize, is_concerned: bool) -> Result<(), Fault> {
    let pod = world.pod(slot).await;
    let sandbox = world.model.sandboxes.get_mut(&slot).expect("the sandbox exists");
    let changed =
        |summary: String| Err(Guarantee::NoUnrequestedChange.violated(summary, &sandbox.name));
    let Some(pod) = pod else { return changed("a sandbox is gone".to_owned()) };
    let node = pod.spec.as_ref().map(|spec| spec.node_name.clone()).unwrap_or_default();
    let reason = pod.status.as_ref().map(|status| status.reason.clone()).unwrap_or_default();
    if !sandbox.id.is_empty() && sandbox.id != sandbox_id(&pod) {
        return changed("a sandbox was replaced".to_owned());
    }
    if state_of(&pod) != sandbox.state {
        return changed(format!(
            "a sandbox is {:?} ({reason}), not {:?}",
            state_of(&pod),
            sandbox.state
        ));
    }
    let is_new = sandbox.id.is_empty();
    if !is_concerned && !is_new && sandbox.state == State::Running && node != sandbox.node {
        return changed("a sandbox has moved".to_owned());
    }
    sandbox.id = sandbox_id(&pod);
    sandbox.node = node;
    Ok(())
}

/// The options of `exec` and `command run` that select the sandbox's own container.
pub(super) async fn target(world: &World, slot: usize) -> String {
    let containers = world.pod(slot).await.and_then(|pod| pod.spec).unwrap_or_default().containers;
    let own = containers.iter().find(|container| container.name != SIDECAR);
    match own.filter(|_| containers.len() > 1) {
        Some(container) => format!("-c {} {}", container.name, world.name(slot)),
        None => world.name(slot),
    }
}

/// Asks a sandbox for its report, which wakes it. The commands get only the last request.
pub(super) async fn read_report(world: &mut World, slot: usize) -> Result<Report, Fault> {
    let line = format!("exec {} -- {PROBE} report", target(world, slot).await);
    let count = world.commands.len();
    let output = world.run(tenant(slot), &line).await?;
    if world.commands[..count].ends_with(&world.commands[count..]) {
        world.commands.truncate(count);
    }
    serde_json::from_str(&output.stdout).map_err(|_| unexplained(&output))
}

/// Checks the files and programs of a running sandbox, and records the programs' answers.
pub(super) async fn verify(world: &mut World, slot: usize) -> Result<(), Fault> {
    let files = world.model.files_of(slot);
    let sandbox = world.model.sandboxes[&slot].clone();
    let mut contents = sandbox.contents;
    contents.has_inherited_memory |=
        contents.programs.is_none() && files.keys().any(|path| path.starts_with(TMPFS));
    let report = eventually(async || {
        let report = read_report(world, slot).await?;
        if contents.programs.is_none() {
            // After a failure, the container may be recreated later with its files.
            if contents.is_partial {
                compare::check(&contents, &files, &report)?;
            }
            if sandbox.origin.runs_counter() && !report.programs.contains_key("counter") {
                return Err(Guarantee::DoesWhatItSays
                    .violated("a new container does not run its command", ""));
            }
        }
        Ok(report)
    })
    .await?;
    if let Err(fault) = compare::check(&contents, &files, &report) {
        if !fault.summary.contains("sqlite") {
            return Err(fault);
        }
        eventually(async || {
            let warnings = world.warnings(tenant(slot), &sandbox.name).await;
            let is_warned = warnings.iter().any(|event| event.message.contains("inode"));
            if is_warned { Ok(()) } else { Err(fault.clone()) }
        })
        .await?;
        contents.was_warned_of_inodes = true;
        compare::check(&contents, &files, &report)?;
    }
    contents.files =
        report.files.into_iter().filter(|(path, _)| !path.starts_with(CLAIM)).collect();
    contents.is_partial = false;
    contents.programs = Some(report.programs);
    world.model.sandboxes.get_mut(&slot).expect("the sandbox exists").contents = contents;
    Ok(())
}

/// Reads the files of a claim with a temporary pod.
pub(super) async fn read_claim(world: &mut World, (tenant, name): &Key) -> Result<Files, Fault> {
    let line = format!("run --rm --pull never -v {name}:{CLAIM} {} {PROBE} report", image::NAME);
    let output = world.run(tenant, &line).await?;
    let report: Report = serde_json::from_str(&output.stdout).map_err(|_| unexplained(&output))?;
    Ok(report.files)
}

/// Checks that a claim that no sandbox mounts has exactly the files of the model.
pub(super) async fn verify_claim(world: &mut World, claim: &Key) -> Result<(), Fault> {
    let files = read_claim(world, claim).await?;
    compare::check_files(&world.model.claims[claim].files, &files, |_| false)
}

/// The host names of this run's containers whose main program runs, each with its PID namespaces.
pub(super) fn running_containers() -> BTreeMap<String, BTreeSet<String>> {
    let mut containers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for process in proc::descendants(&[std::process::id().cast_signed()]) {
        let pid = process.id.pid;
        if proc::command_line(pid) == format!("{PROBE} serve counter")
            && let Ok(host) = fs::read_to_string(format!("/proc/{pid}/root/etc/hostname"))
            && let Ok(namespace) = fs::read_link(format!("/proc/{pid}/ns/pid"))
        {
            containers
                .entry(host.trim().to_owned())
                .or_default()
                .insert(namespace.display().to_string());
        }
    }
    containers
}

fn check_single_instances() -> Result<(), Fault> {
    let containers = running_containers();
    containers.iter().find(|(_, namespaces)| namespaces.len() > 1).map_or(Ok(()), |(host, _)| {
        Err(Guarantee::NothingRunsTwice.violated("a sandbox runs in two places", host))
    })
}
