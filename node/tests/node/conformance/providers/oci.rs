//! The OCI runtime providers: gVisor, and runc as a stand-in for all others.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use boss_node_runtime::config::OciRuntime;

use super::super::*;

/// Returns whether the tests can use `program`. If not, reports them as skipped.
pub(super) fn can_run(program: &str) -> bool {
    let is_installed = Command::new(program).arg("--version").output().is_ok();
    let can_run = is_installed && rustix::process::geteuid().is_root();
    if !can_run {
        boss_base::skip::missing(format!("requires root and {program}"));
    }
    can_run
}

/// On drop, deletes the containers that a case left behind, and their cgroups.
struct ContainerCleanup {
    program: &'static str,
    sandboxes: PathBuf,
}

impl Drop for ContainerCleanup {
    fn drop(&mut self) {
        let entries = |dir: PathBuf| {
            fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
        };
        let states =
            entries(self.sandboxes.clone()).flat_map(entries).map(|dir| dir.join("runtime"));
        for state in states.filter(|state| state.exists()) {
            let run = |args: &[&str]| {
                let mut command = Command::new(self.program);
                command.arg("--root").arg(&state).args(args).stderr(Stdio::null());
                command.output().map(|output| output.stdout).unwrap_or_default()
            };
            for name in String::from_utf8_lossy(&run(&["list", "--quiet"])).lines() {
                run(&["delete", "--force", name]);
            }
        }
    }
}

async fn open(program: &'static str, test: &'static str) -> Option<Fixture> {
    can_run(program).then_some(())?;
    let mut setup = Setup::new();
    setup.options.providers.oci = vec![OciRuntime::with_defaults(program)];
    setup.start_backend(|root| ContainerCleanup { program, sandboxes: root.join("sandboxes") });
    Some(setup.open(program, container_node::spec, test).await)
}

mod runc {
    use super::*;

    async fn fixture(test: &'static str) -> Option<Fixture> {
        open("runc", test).await
    }

    slow_suite!("runc"; short: [
        lifecycle::a_healthy_provider_reports_its_capabilities,
        init::a_sandbox_without_a_program_survives_the_kill_of_all_its_processes,
        exits::death_by_a_signal_is_reported_with_its_number,
        files::a_file_is_copied_in_and_out_unchanged,
        limits::a_sandbox_shares_cpu_and_memory_with_the_others_by_its_requests,
        limits::exceeding_the_memory_limit_is_reported_as_an_oom_kill,
        survival::no_process_is_left_after_the_monitor_is_killed,
    ]; groups: [
        lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals, sessions,
        files, ports, usage, init,
    ]);
}

mod runsc {
    use super::*;

    async fn fixture(test: &'static str) -> Option<Fixture> {
        open("runsc", test).await
    }

    slow_suite!("runsc"; short: [
        lifecycle::a_sandbox_is_prepared_started_stopped_and_removed,
        terminals::a_terminal_has_its_type_and_follows_the_callers_size,
        files::a_file_is_copied_in_and_out_unchanged,
        limits::a_sandbox_shares_cpu_and_memory_with_the_others_by_its_requests,
        limits::exceeding_the_memory_limit_is_reported_as_an_oom_kill,
    ]; groups: [
        lifecycle, ownership, output, exits, pod_limits, adoption, stop, exec, attach, terminals, sessions,
        files, ports, usage, init,
    ]);
}
