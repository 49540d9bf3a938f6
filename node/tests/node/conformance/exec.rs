//! Exec without a terminal, and `attach` to the main process.

use std::time::Duration;

use boss_node_runtime::{
    Runtime, SandboxStore,
    guest::{Error, Input, Open, Outcome, Spec, StartError},
    registry,
};
use boss_proto::{commands::MAIN_PROCESS_ID, intent::SandboxClass};

use super::{
    Fixture, GRACE,
    caller::{Caller, output_of, run, run_in_background, shell, start_idle_sandbox},
    processes_of, wait_until,
};

pub(super) async fn a_command_gets_all_its_input_and_its_outputs_stay_apart(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "exec-streams").await;
    let input: Vec<u8> = (0..251).cycle().take(1 << 20).collect();
    let (mut caller, io) = Caller::new();
    input.chunks(50_000).for_each(|chunk| caller.send(Input::Data(chunk.to_vec().into())));
    caller.send(Input::End);
    let command = shell("cat; echo done >&2; [ -t 0 ] || exit 7");
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(command), io), caller.read_to_end());
    assert_eq!((outcome.unwrap(), &*caller.stderr), (Outcome::Exited(7), &b"done\n"[..]));
    assert!(caller.stdout == input, "{} bytes came back", caller.stdout.len());
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn exec_distinguishes_a_signal_from_a_failed_start(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "exec-outcomes").await;
    assert_eq!(run(&*guest, shell("kill -9 $$")).await.0, Outcome::Signaled(9));
    for (program, expected) in
        [("no-such-program", StartError::NotFound), ("/dev/null", StartError::NotExecutable)]
    {
        let command = Spec { args: vec![program.to_owned()], ..Spec::default() };
        let (outcome, caller) = run(&*guest, command).await;
        if node.description().class() == SandboxClass::Remote {
            // The API reports a failed start with a shell's exit code.
            assert_eq!(Some(outcome), expected.shell_code().map(Outcome::Exited));
            assert!(String::from_utf8_lossy(&caller.stderr).contains(program));
            continue;
        }
        let Outcome::NotStarted(error, message) = outcome else {
            panic!("{program} was run");
        };
        assert!(error == expected && message.contains(program), "{error:?}: {message}");
    }
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_command_has_the_environment_of_its_sandbox_and_its_own_options(
    node: &Fixture,
) {
    let (id, guest) = start_idle_sandbox(node, "exec-options").await;
    let output = output_of(&*guest, "echo $BOSS_SANDBOX_ID").await;
    // A remote sandbox has the ID that the remote cluster assigned.
    let is_remote = node.description().class() == SandboxClass::Remote;
    assert!(output == format!("{id}\n") || (is_remote && output.ends_with("-1\n")), "{output}");
    let env = vec!["COLOR=light blue".to_owned()];
    let command = Spec { env, working_dir: "/dev".to_owned(), ..shell("echo $COLOR; pwd") };
    assert_eq!(run(&*guest, command).await.1.text(), "light blue\n/dev\n");
    run_in_background(&*guest, shell("exec sleep 600")).await;
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_command_is_killed_when_its_caller_disconnects(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "exec-dropped").await;
    let before = processes_of(&id);
    let (mut caller, io) = Caller::new();
    tokio::select! {
        outcome = guest.open(Open::exec(shell("trap '' HUP; sleep 600 & echo $! ready; wait")), io) => panic!("{outcome:?}"),
        () = caller.read_until("ready") => {}
    }
    let pid = caller.text().split(' ').next().unwrap().to_owned();
    let wait = format!("for _ in $(seq 300); do kill -0 {pid} || exit 0; sleep 0.1; done; exit 1");
    output_of(&*guest, &wait).await;
    // gVisor keeps the host processes of exited guest processes for reuse.
    if registry::is_built_in(node.description().name()) {
        let are_commands_gone = || processes_of(&id).len() <= before.len();
        wait_until("only the sandbox's own processes are left", are_commands_gone).await;
    }
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn exec_fails_unless_the_sandbox_is_running(node: &Fixture) {
    let spec = node.spec("exec-ended", "sleep", &["600"]);
    let guest = node.guest(&spec.id);
    let assert_not_running = async || {
        let outcome = guest.open(Open::exec(shell("true")), Caller::new().1).await;
        assert!(matches!(outcome, Err(Error::NotRunning)), "{outcome:?}");
    };
    assert_not_running().await;
    node.prepare(&spec).await.unwrap();
    assert_not_running().await;
    node.run(&spec).await;
    let (mut caller, io) = Caller::new();
    let (outcome, ()) =
        tokio::join!(guest.open(Open::exec(shell("echo ready; exec sleep 600")), io), async {
            caller.read_until("ready").await;
            node.stop(&spec.id, Duration::ZERO).await.unwrap();
        });
    assert!(matches!(outcome, Ok(Outcome::Signaled(_)) | Err(Error::Ended)), "{outcome:?}");
    assert_not_running().await;
}

pub(super) async fn an_attached_caller_reads_writes_and_signals_the_main_process(node: &Fixture) {
    let mut spec = node.script("attach", "echo ready; read line; echo got $line; exec sleep 600");
    spec.attachment.input = true;
    // Earlier output is buffered only if an attach is expected or there is a terminal.
    spec.attachment.is_awaited = true;
    node.run_until_ready(&spec).await;
    let guest = node.guest(&spec.id);
    let (mut caller, io) = Caller::new();
    let options = Open { is_starter: true, ..Open::attach(MAIN_PROCESS_ID, Some(2)) };
    let (outcome, ()) = tokio::join!(guest.open(options, io), async {
        caller.write("this\n");
        caller.read_until("got this\n").await;
        guest.signal(9).await.unwrap();
        caller.read_to_end().await;
    });
    assert_eq!((outcome.unwrap(), &*caller.text()), (Outcome::Signaled(9), "ady\ngot this\n"));
    assert_eq!(caller.attached.map(|attached| (attached.offset, attached.input)), Some((2, true)));
}
