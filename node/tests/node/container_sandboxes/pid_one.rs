//! PID 1 of a container, which is either the Boss init or the program itself.

use boss_node_runtime::Status;

use boss_sandbox::control::{Connection, Request};

use super::*;

#[tokio::test]
async fn the_containers_user_can_write_to_the_log_through_pid_1() {
    let text =
        "echo out > /proc/1/fd/1 && echo err > /proc/1/fd/2 && grep -c COLOUR /proc/1/environ";
    let users = [0, 101].into_iter().filter(|user| *user == 0 || has_multiple_users());
    for (user, without_init) in users.flat_map(|user| [(user, false), (user, true)]) {
        let mut spec = with_container(script("output", text), |container| {
            container.security.user = Some(user);
            container.without_init = without_init;
            container.has_user_namespace = user != 0;
        });
        spec.env.push(("COLOUR".to_owned(), "green".to_owned()));
        let output = output_of(spec).await;
        let mut lines: Vec<_> = output.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines, ["1", "err", "out"], "user {user}, without init: {without_init}");
    }
}

/// The container can ptrace the init, so the init must offer no way around the container's
/// restrictions.
#[tokio::test]
async fn the_init_has_the_permissions_of_the_program_and_nothing_of_the_node() {
    let text = "for pid in 1 3; do echo $(grep -E '^(Uid|Groups|Cap|Seccomp:)' /proc/$pid/status); done; \
                grep -c -E 'boss-node|libc|heap' /proc/1/maps; true";
    let output = output_of(script("confined", text)).await;
    let lines: Vec<_> = output.lines().collect();
    assert_eq!((lines[0], lines[2]), (lines[1], "0"), "{output}");
}

#[tokio::test]
async fn a_terminal_has_a_name_with_and_without_the_init() {
    for without_init in [false, true] {
        let text = "busybox tty; echo one > /proc/1/fd/1; echo controlling > /dev/tty";
        let mut spec = with_container(script("terminal", text), |container| {
            container.without_init = without_init
        });
        spec.attachment.terminal = true;
        assert_eq!(output_of(spec).await.replace('\r', ""), "/dev/pts/0\none\ncontrolling\n");
    }
}

#[tokio::test]
async fn a_container_without_leftover_processes_exits_with_its_program() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    // Leftover processes are signaled after 200 ms. A busy host can make some runs slower than
    // that, so one fast run is enough.
    let mut durations = Vec::new();
    for number in 0..10 {
        let spec = spec(&format!("quick-{number}"), "true", &[]);
        run_to_end(&runtime, &spec).await;
        durations.push(runtime.exit(&spec.id).unwrap().run_time_us());
    }
    assert!(durations.iter().any(|micros| *micros < 150_000), "{durations:?}");
}

#[tokio::test]
async fn leftover_processes_get_time_to_shut_down() {
    let server = "trap 'sleep 0.3; echo saved; exit' TERM; touch /up; while :; do sleep 0.01; done";
    let text = format!("({server}) 2>/dev/null & until [ -e /up ]; do sleep 0.01; done");
    assert_eq!(output_of(script("saving", &text)).await, "saved\n");
}

#[tokio::test]
async fn exec_signals_and_stop_work_without_the_init() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let text =
        "trap 'echo hung up' HUP; trap 'exit 3' TERM; echo ready; while :; do sleep 0.01; done";
    let spec = with_container(script("alone", text), |container| container.without_init = true);
    start_until_ready(&runtime, &spec).await;
    assert_eq!(exec(&runtime, &spec.id, "cat /proc/1/comm").await, "sh\n");
    let mut monitor = Connection::open(&runtime.dir(&spec.id)).await.unwrap();
    monitor.send(&Request::Signal { number: 1 }).await.unwrap();
    while output(&runtime, &spec.id) != "ready\nhung up\n" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    runtime.stop(&spec.id, Duration::from_secs(20)).await.unwrap();
    let Status::Ended(exit) = runtime.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert_eq!(exit.kind, ExitKind::Code(3));
}

#[tokio::test]
async fn the_inits_reports_cannot_be_opened_through_proc() {
    let text = "ls /proc/1/fd; cat /proc/1/fd/0 && ! (: < /proc/1/fd/3) 2>/dev/null";
    assert_eq!(output_of(script("reports", text)).await, "0\n1\n2\n3\n");
}

#[tokio::test]
async fn a_container_whose_init_is_stuck_still_stops() {
    use rustix::process::{Pid, Signal, kill_process};

    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let spec = script("stuck", "echo ready; exec sleep 600");
    start_until_ready(&runtime, &spec).await;
    // The monitor has written its state file once it serves requests.
    assert_eq!(exec(&runtime, &spec.id, "echo $PPID").await, "1\n");
    let main = main_process(&runtime, &spec.id).unwrap().pid;
    let init = boss_sandbox::proc_stat::ProcStat::read(main).unwrap().unwrap().parent;
    kill_process(Pid::from_raw(init.cast_signed()).unwrap(), Signal::STOP).unwrap();
    runtime.stop(&spec.id, Duration::from_millis(100)).await.unwrap();
    let killed = ExitKind::Signal { number: 9, out_of_memory: false };
    assert_eq!(runtime.exit(&spec.id).unwrap().kind, killed);
}

#[tokio::test]
async fn an_init_without_a_program_ignores_its_container_and_lets_processes_shut_down() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let [program, argument] = boss_client::sandbox::IDLE_COMMAND;
    let spec = spec("only-init", program, &[argument]);
    runtime.prepare(&spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    let server = "trap 'echo saved; exit' TERM; touch /up; while :; do sleep 0.01; done";
    let text = format!(
        "for name in HUP INT STOP KILL; do kill -$name 1; done; \
         ({server}) >/proc/1/fd/1 2>/dev/null & until [ -e /up ]; do sleep 0.01; done; echo up"
    );
    assert_eq!(exec(&runtime, &spec.id, &text).await, "up\n");
    runtime.stop(&spec.id, Duration::from_secs(20)).await.unwrap();
    let terminated = ExitKind::Signal { number: 15, out_of_memory: false };
    assert_eq!(runtime.exit(&spec.id).unwrap().kind, terminated);
    assert_eq!(output(&runtime, &spec.id), "saved\n");
}
