//! The provider conformance suite, run against the real back end of each provider. Cases are
//! grouped, and a provider's declared capabilities decide which groups it must pass.

pub(crate) mod caller;
mod declarations;
mod exec;
mod exits;
mod file_operations;
mod files;
mod fixture;
mod init;
mod lifecycle;
mod limits;
mod output;
mod ownership;
mod ports;
mod processes;
mod survival;
mod terminals;
mod usage;

use self::fixture::{Fixture, GRACE, Setup, SpecFn, processes_of, wait_until};
use crate::support::{container_node, process_node};

/// Generates a test for each case, using the `fixture` function of the calling module.
macro_rules! cases {
    ($($module:ident: [$($case:ident),* $(,)?]),* $(,)?) => {
        $($(#[tokio::test]
        async fn $case() {
            if let Some(node) = fixture(concat!(module_path!(), "::", stringify!($case))).await {
                $module::$case(&node).await;
            }
        })*)*
    };
}

/// The cases of each group.
macro_rules! group {
    (lifecycle) => {
        cases!(lifecycle: [
            a_healthy_provider_reports_its_capabilities,
            a_sandbox_is_prepared_started_stopped_and_removed,
            the_exit_code_is_kept,
            every_call_may_be_repeated,
            a_program_that_ignores_the_signal_is_killed_after_the_grace_period,
            a_failed_start_reports_why_and_leaves_nothing_running,
            wait_returns_when_the_sandbox_is_stopped,
            calls_for_a_missing_sandbox_are_harmless,
            a_running_sandbox_is_not_removed,
            sandboxes_are_listed_with_their_specs,
        ]);
    };
    (ownership) => {
        cases!(
            ownership: [
                a_sandbox_records_its_provider_and_no_other_touches_it,
                a_sandbox_of_an_unknown_provider_is_neither_listed_nor_run_nor_removed,
            ],
            declarations: [an_operation_that_is_declared_unsupported_is_refused],
        );
    };
    (output) => {
        cases!(output: [
            none_of_a_hundred_thousand_lines_is_missing_or_out_of_order,
            both_streams_are_kept_apart_up_to_their_last_byte,
        ]);
    };
    (exits) => {
        cases!(init: [a_sandbox_without_a_program_needs_no_sleep_and_obeys_the_stop_signal]);
        cases!(exits: [
            every_exit_code_is_reported,
            death_by_a_signal_is_reported_with_its_number,
            the_stop_signal_comes_first_and_the_program_chooses_its_exit_code,
            a_program_that_traps_the_stop_signal_gets_all_of_the_grace_period,
        ]);
    };
    (limits) => {
        group!(pod_limits);
        cases!(limits: [a_task_limit_stops_forks]);
    };
    (pod_limits) => {
        cases!(limits: [
            exceeding_the_memory_limit_is_reported_as_an_oom_kill,
            rlimits_apply,
            a_sandbox_shares_cpu_and_memory_with_the_others_by_its_requests,
        ]);
    };
    (adoption) => {
        cases!(survival: [
            a_sandbox_is_adopted_after_its_agent_is_killed_and_loses_no_output,
            no_process_is_left_after_a_stop,
            no_process_is_left_after_the_monitor_is_killed,
        ]);
    };
    (stop) => {
        cases!(survival: [files_survive_a_stop_but_not_a_crash]);
    };
    (exec) => {
        cases!(exec: [
            a_command_gets_all_its_input_and_its_outputs_stay_apart,
            exec_distinguishes_a_signal_from_a_failed_start,
            a_command_has_the_environment_of_its_sandbox_and_its_own_options,
            a_command_is_killed_when_its_caller_disconnects,
            exec_fails_unless_the_sandbox_is_running,
        ]);
        cases!(processes: [
            an_exec_is_listed_attached_to_and_waited_for_by_other_callers,
            a_command_takes_streamed_input_and_its_record_outlives_the_sandbox,
            a_process_waits_for_its_starter_and_tells_other_readers_what_they_missed,
            a_probe_is_never_listed,
        ]);
    };
    (init) => {
        cases!(init: [
            the_program_and_commands_are_children_of_pid_1,
            concurrent_commands_get_their_own_exit_codes_among_orphans,
            a_sandbox_without_a_program_survives_the_kill_of_all_its_processes,
        ]);
    };
    (attach) => {
        cases!(exec: [an_attached_caller_reads_writes_and_signals_the_main_process]);
    };
    (terminals) => {
        cases!(terminals: [
            a_terminal_has_its_type_and_follows_the_callers_size,
            control_c_interrupts_a_command,
            a_command_keeps_running_after_its_caller_detaches,
        ]);
    };
    (sessions) => {
        cases!(terminals: [
            a_session_is_resumed_after_a_lost_connection_and_runs_once,
            a_hangup_ends_a_session,
        ]);
    };
    (files) => {
        cases!(files: [
            a_file_is_copied_in_and_out_unchanged,
            a_copy_follows_a_link_to_a_directory_in_its_destination,
            an_interrupted_copy_keeps_the_old_file,
            a_copy_names_a_missing_file_and_needs_a_started_sandbox,
        ]);
        cases!(file_operations: [a_file_is_written_while_its_directory_is_watched]);
    };
    (stopped_files) => {
        cases!(files: [files_are_copied_in_and_out_of_a_stopped_sandbox]);
    };
    (ports) => {
        cases!(ports: [
            a_loopback_port_answers_in_full_after_the_caller_has_half_closed,
            a_closed_port_is_distinguished_from_a_stopped_sandbox,
            a_listener_gets_the_connections_of_the_sandbox,
        ]);
    };
    (usage) => {
        cases!(usage: [usage_includes_processes_that_have_exited]);
    };
    (host_processes) => {
        cases!(processes: [a_slow_starter_gets_the_output_of_a_descendant_after_the_exit]);
        cases!(usage: [
            usage_is_known_without_cgroups,
            a_sandbox_without_limits_is_counted_by_cgroups_without_its_file_cache,
        ]);
    };
}

/// Runs these groups against a provider, and checks that they are those that its declarations require.
macro_rules! suite {
    ($name:literal; groups: [$($group:ident),* $(,)?]) => {
        $(group!($group);)*

        #[tokio::test]
        async fn the_suite_covers_what_the_provider_declares() {
            declarations::assert_covered($name, &[$(stringify!($group)),*]).await;
        }
    };
}

/// Like `suite!`, but the groups run only in `make test-long`. `make test` runs the `short` cases
/// sequentially on one fixture.
macro_rules! slow_suite {
    ($name:literal; short: [$($case:path),* $(,)?]; groups: [$($group:ident),* $(,)?]) => {
        #[tokio::test]
        async fn the_short_set_passes() {
            declarations::assert_covered($name, &[$(stringify!($group)),*]).await;
            if let Some(node) = fixture(concat!(module_path!(), "::the_short_set_passes")).await {
                $(         $case(&node) .await;)*
            }
        }

        mod long {
            use super::*;

            $(group!($group);)*
        }
    };
}

// Declared after the macros because it uses them.
mod providers;

/// The fake provider of the engine tests must have the same lifecycle as the real ones.
mod fake {
    use boss_node_runtime::fake::FakeRuntime;

    use super::*;

    fn fixture(test: &'static str) -> impl Future<Output = Option<Fixture<FakeRuntime>>> {
        std::future::ready(Some(Fixture::fake(test)))
    }

    group!(lifecycle);
}
