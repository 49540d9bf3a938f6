//! The provider `docker`, against a private Docker or podman daemon.

use std::{
    fs,
    os::unix::net::UnixStream,
    path::Path,
    process::{Child, Command},
    thread,
    time::Duration,
};

use boss_node_runtime::config::Docker;
use boss_sandbox::proc_stat;
use rustix::process::{Pid, Signal, kill_process};

use super::{super::*, oci::can_run};

struct Daemon {
    process: Child,
    dir: String,
}

impl Drop for Daemon {
    /// Also waits briefly for the daemon's helpers, which would otherwise recreate its directory.
    #[expect(
        clippy::disallowed_methods,
        reason = "drop cannot await, and the helpers are not child processes"
    )]
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
        let is_helper = |pid: u32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|cmdline| cmdline.contains(&self.dir))
        };
        for _ in 0..50 {
            if !proc_stat::all_pids().unwrap_or_default().into_iter().any(is_helper) {
                return;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
}

async fn open(kind: &str, program: &str, test: &'static str) -> Option<Fixture> {
    can_run(program).then_some(())?;
    let mut setup = Setup::new();
    let dir = setup.root.join("d");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/container-daemon");
    setup.start_backend(|_| Daemon {
        process: Command::new(script).arg(kind).arg(&dir).spawn().unwrap(),
        dir: dir.display().to_string(),
    });
    let socket = dir.join("socket");
    wait_until("the daemon listens", || UnixStream::connect(&socket).is_ok()).await;
    setup.options.providers.docker = Some(Docker { socket });
    Some(setup.open("docker", container_node::spec, test).await)
}

async fn fixture(test: &'static str) -> Option<Fixture> {
    open("docker", "dockerd", test).await
}

slow_suite!("docker"; short: [
    lifecycle::a_sandbox_is_prepared_started_stopped_and_removed,
    exec::a_command_gets_all_its_input_and_its_outputs_stay_apart,
    files::a_file_is_copied_in_and_out_unchanged,
    limits::a_sandbox_shares_cpu_and_memory_with_the_others_by_its_requests,
    limits::exceeding_the_memory_limit_is_reported_as_an_oom_kill,
    survival::no_process_is_left_after_the_monitor_is_killed,
]; groups: [
    lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals, sessions,
    files, ports, usage, init,
]);

mod podman {
    mod long {
        use super::super::*;

        async fn fixture(test: &'static str) -> Option<Fixture> {
            open("podman", "podman", test).await
        }

        suite!("docker"; groups: [
            lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals,
            sessions, files, ports, usage, init,
        ]);
    }
}
