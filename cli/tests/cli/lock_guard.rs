//! The guard of `bossctl lock`: nothing of a program is left when the guard has ended, or its starter. Needs no cluster.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    time::Duration,
};

use boss_base::{
    clock::{Clock as _, SystemClock},
    proc_stat::is_over,
};

/// Starts a script under a guard and waits for the number of the process that it leaves behind.
fn start(script: &str) -> (Child, u32) {
    let mut guard = Command::new(env!("CARGO_BIN_EXE_bossctl"))
        .args(["lock-guard", "--grace-ms=300", "--", "/bin/sh", "-c", script])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(guard.stdout.take().unwrap()).read_line(&mut line).unwrap();
    (guard, line.trim().parse().unwrap())
}

fn kill(pid: u32, signal: rustix::process::Signal) {
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(pid.cast_signed()).unwrap(),
        signal,
    )
    .unwrap();
}

#[test]
fn what_a_program_leaves_behind_has_ended_before_its_guard() {
    let (mut guard, left) = start("setsid sleep 1021 >/dev/null & echo $!; exit 7");
    assert_eq!(guard.wait().unwrap().code(), Some(7));
    assert!(is_over(left));
}

#[test]
fn a_guard_that_is_told_to_ends_everything_in_time() {
    let began = SystemClock.monotonic();
    let stubborn = "trap '' TERM; setsid sh -c 'trap \"\" TERM; while :; do sleep 1; done' >/dev/null & echo $!; \
                    while :; do sleep 1; done";
    let (mut guard, left) = start(stubborn);
    kill(guard.id(), rustix::process::Signal::USR1);
    assert_eq!(guard.wait().unwrap().code(), Some(128 + 9));
    assert!(is_over(left));
    let took = SystemClock.monotonic().saturating_sub(began);
    assert!(took < Duration::from_secs(20), "{took:?}");
}
