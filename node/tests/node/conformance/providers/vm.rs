//! The providers `microvm` and `vm`, on QEMU.

use boss_node_runtime::config::Vm;
use boss_sandbox::Workload;
use boss_vm::{hardware::Accelerator, kernel::Kernel};

use super::super::*;

/// Opens the provider with the host's cache, so that all tests share one trial boot and one warm
/// guest for each size.
async fn open(provider: &str, test: &'static str) -> Option<Fixture> {
    if !rustix::process::geteuid().is_root() || Kernel::find(None).is_err() {
        boss_base::skip::missing(
            "requires root and the packages that `make deps` installs as root",
        );
        return None;
    }
    let mut setup = Setup::new();
    // Set when the tests run inside an emulated host that offers KVM.
    let has_kvm = std::env::var_os("BOSS_TEST_KVM").is_some();
    let accelerator = if has_kvm { Accelerator::Kvm } else { Accelerator::Emulation };
    let config = Some(Vm { accelerator: Some(accelerator), ..Vm::default() });
    (setup.options.providers.microvm, setup.options.providers.vm) = (config.clone(), config);
    Some(setup.open(provider, container_node::spec, test).await)
}

mod microvm {
    use super::*;

    async fn fixture(test: &'static str) -> Option<Fixture> {
        open("microvm", test).await
    }

    async fn the_guest_agent_adds_the_default_user(node: &Fixture) {
        let mut spec = node.script("default-user", "id -u user; stat -c %u /home/user");
        let Workload::Container(container) = &mut spec.workload else { unreachable!() };
        container.has_default_user = true;
        assert_eq!(node.run_to_end(&spec).await.1, ["1000", "1000"]);
    }

    slow_suite!("microvm"; short: [
        lifecycle::a_healthy_provider_reports_its_capabilities,
        lifecycle::a_failed_start_reports_why_and_leaves_nothing_running,
        init::a_sandbox_without_a_program_survives_the_kill_of_all_its_processes,
        the_guest_agent_adds_the_default_user,
        exits::death_by_a_signal_is_reported_with_its_number,
        limits::exceeding_the_memory_limit_is_reported_as_an_oom_kill,
        survival::no_process_is_left_after_the_monitor_is_killed,
        terminals::a_terminal_has_its_type_and_follows_the_callers_size,
    ]; groups: [
        lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals, sessions,
        files, ports, usage, init,
    ]);
}

mod q35 {
    use super::*;

    async fn fixture(test: &'static str) -> Option<Fixture> {
        open("vm", test).await
    }

    slow_suite!("vm"; short: [
        lifecycle::a_sandbox_is_prepared_started_stopped_and_removed,
        survival::files_survive_a_stop_but_not_a_crash,
    ]; groups: [
        lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals, sessions,
        files, ports, usage, init,
    ]);
}
