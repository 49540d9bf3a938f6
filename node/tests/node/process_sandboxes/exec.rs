//! Additional programs that run in a sandbox through exec.

use boss_node_runtime::guest::{self, Open, Outcome, StartError};

use super::*;
use crate::conformance::caller::{Caller, run as run_command, shell};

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
    let show = shell("echo $PLAIN $SECRET $BOSS_SANDBOX_ID [$TERM]");
    let (outcome, caller) = run_command(&*runtime.guest(&spec.id), show).await;
    assert_eq!((outcome, caller.text().trim()), (Outcome::Exited(0), "plain given title-1 []"));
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
        ("no-such-program", StartError::NotFound),
        ("/no/such/program", StartError::NotFound),
        (text.to_str().unwrap(), StartError::NotExecutable),
        ("/etc", StartError::NotExecutable),
    ] {
        let command = guest::Spec { args: vec![name.to_owned()], ..guest::Spec::default() };
        let (outcome, _) = run_command(&*runtime.guest(&spec.id), command).await;
        let Outcome::NotStarted(reason, message) = outcome else { panic!("{name}: {outcome:?}") };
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
    let guest = runtime.guest(&spec.id);
    let (caller, io) = Caller::new();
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
    tokio::select! {
        outcome = guest.open(Open::exec(shell(stubborn)), io) => panic!("it ended: {outcome:?}"),
        () = wait_until("all exec processes run", || marked().len() == sandbox_pids.len() + 4) => {}
    }
    drop(caller);
    wait_until("all exec processes have exited", || marked().len() == sandbox_pids.len()).await;
    assert_eq!(marked(), sandbox_pids);
    runtime.stop(&spec.id, GRACE).await.unwrap();
}
