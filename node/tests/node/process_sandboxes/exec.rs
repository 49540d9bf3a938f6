//! Additional programs that run in a sandbox through exec, requested as by an agent that was rolled
//! back to 0.3.0.

use std::os::fd::{AsFd, OwnedFd};

use boss_sandbox::control::{
    Connection, PROGRAM_NOT_FOUND, PROGRAM_NOT_RUNNABLE, Report, Request,
    legacy::{Pipes, Program},
};
use tokio::io::AsyncReadExt;

use super::*;

/// Asks the monitor to run a program. Dropping the connection counts as a client disconnect.
async fn start_exec(runtime: &Harness, id: &SandboxId, program: Program) -> (Connection, Pipes) {
    let mut monitor = Connection::open(&runtime.dir(id)).await.unwrap();
    let (pipes, command_ends) = Pipes::new(program.terminal.then(Default::default)).unwrap();
    let descriptors: Vec<_> = command_ends.iter().map(OwnedFd::as_fd).collect();
    monitor.send_with(&Request::Run(program), &descriptors).await.unwrap();
    (monitor, pipes)
}

fn program(program: &str, args: &[&str]) -> Program {
    Program {
        program: program.to_owned(),
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        terminal: false,
        ..Program::default()
    }
}

/// Runs a program to completion and returns its exit and output.
async fn exec(runtime: &Harness, id: &SandboxId, program: Program) -> (ExitKind, String) {
    let (mut monitor, mut pipes) = start_exec(runtime, id, program).await;
    let mut written = Vec::new();
    // Reading from a terminal ends with an error instead of EOF.
    let _ = pipes.output.read_to_end(&mut written).await;
    loop {
        if let Report::Ran(exit_kind) =
            monitor.next().await.unwrap().expect("the monitor is still connected")
        {
            return (exit_kind, String::from_utf8(written).unwrap().trim().to_owned());
        }
    }
}

#[tokio::test]
async fn exec_gets_the_environment_even_if_the_main_process_has_overwritten_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    // Overwrite the process title, as nginx, redis and Python's setproctitle do.
    let title = "$| = 1; $0 = 'app: idle ' . ' ' x 2000; print \"ready\\n\"; sleep 1012";
    let mut spec = spec("title", "perl", &["-e", title]);
    spec.env.push(("PLAIN".to_owned(), "plain".to_owned()));
    let values: Values = [("SECRET".to_owned(), "given".to_owned())].into_iter().collect();
    spec.start_time_variables = values.names().cloned().collect();
    runtime.prepare(&spec).await.unwrap();
    runtime.start(&spec.id, &values).await.unwrap();
    wait_until("the program prints", || !lines(&runtime, &spec.id).is_empty()).await;
    let show = program("sh", &["-c", "echo $PLAIN $SECRET $BOSS_SANDBOX_ID [$TERM]"]);
    let (exit_kind, text) = exec(&runtime, &spec.id, show.clone()).await;
    assert_eq!((exit_kind, &*text), (ExitKind::Code(0), "plain given title-1 []"));
    for (requested, expected) in [("", "[xterm]"), ("vt100", "[vt100]")] {
        let show = Program { terminal: true, terminal_type: requested.to_owned(), ..show.clone() };
        let (_, text) = exec(&runtime, &spec.id, show).await;
        assert!(text.ends_with(expected), "{text}");
    }
    runtime.stop(&spec.id, GRACE).await.unwrap();
}

#[tokio::test]
async fn a_missing_program_is_distinguished_from_one_that_cannot_be_executed() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = spec("codes", "sleep", &["1013"]);
    run(&runtime, &spec).await;
    let text = dir.path().join("text");
    fs::write(&text, "hello").unwrap();
    for (name, expected) in [
        ("no-such-program", PROGRAM_NOT_FOUND),
        ("/no/such/program", PROGRAM_NOT_FOUND),
        (text.to_str().unwrap(), PROGRAM_NOT_RUNNABLE),
        ("/etc", PROGRAM_NOT_RUNNABLE),
    ] {
        let (exit_kind, _) = exec(&runtime, &spec.id, program(name, &[])).await;
        let ExitKind::NotStarted { reason, message } = exit_kind else {
            panic!("{name}: {exit_kind:?}")
        };
        assert_eq!(reason, expected, "{name}: {message}");
    }
    runtime.stop(&spec.id, GRACE).await.unwrap();
}

#[tokio::test]
async fn a_client_disconnect_kills_only_the_processes_of_its_exec() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = script("left", "setsid sleep 1014 & exec sleep 1015");
    run(&runtime, &spec).await;
    wait_until("the sandbox's own processes run", || processes_of(&spec.id).len() == 2).await;
    let sandbox_pids = processes_of(&spec.id);
    // One process drops its parent, session and environment. Another only ignores SIGHUP.
    let stubborn = "trap '' HUP; (env -i setsid /bin/sleep 1016 &); (sleep 1017 &); while :; do sleep 1018; done";
    let (monitor, pipes) = start_exec(&runtime, &spec.id, program("sh", &["-c", stubborn])).await;
    let marked = || {
        let mark = boss_sandbox::mark::ProcessMark::for_sandbox(&spec.id);
        let pids = boss_sandbox::proc_stat::all_pids().unwrap();
        let has_mark = |pid: &u32| {
            boss_sandbox::mark::ProcessMark::read(*pid)
                .is_some_and(|process_mark| process_mark.sandbox() == mark)
                && is_alive(*pid)
        };
        pids.into_iter().filter(has_mark).collect::<Vec<_>>()
    };
    wait_until("all exec processes run", || marked().len() == sandbox_pids.len() + 4).await;
    drop((monitor, pipes));
    wait_until("all exec processes have exited", || marked().len() == sandbox_pids.len()).await;
    assert_eq!(marked(), sandbox_pids);
    runtime.stop(&spec.id, GRACE).await.unwrap();
}
