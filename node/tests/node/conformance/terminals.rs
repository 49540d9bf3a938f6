//! Commands with a terminal, and sessions.

use std::time::Duration;

use boss_node_runtime::guest::{Error, Input, Open, Outcome, Spec, Start, TerminalSize};

use super::{
    Fixture, GRACE,
    caller::{Caller, output_of, shell, start_idle_sandbox},
};

const SIZE: TerminalSize = TerminalSize { rows: 30, columns: 100 };

fn with_terminal(script: &str) -> Spec {
    Spec { terminal: Some(SIZE.into()), env: vec!["TERM=vt100".to_owned()], ..shell(script) }
}

fn session(command: Option<Spec>, offset: Option<u64>) -> Open {
    Open {
        start: command.map(|spec| Start { spec, ..Start::default() }),
        screen: true,
        size: Some(SIZE),
        linger: Some(Duration::from_secs(600)),
        ..Open::attach("one", offset)
    }
}

pub(super) async fn a_terminal_has_its_type_and_follows_the_callers_size(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "terminal").await;
    let script = "echo $TERM $(busybox stty size) >&2; read line; busybox stty size; exit 3";
    let (mut caller, io) = Caller::new();
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(with_terminal(script)), io), async {
        caller.read_until("vt100 30 100\r\n").await;
        caller.send(Input::Resize(TerminalSize { rows: 40, columns: 120 }));
        caller.write("\n");
        caller.read_until("40 120\r\n").await;
        caller.read_to_end().await;
    });
    assert_eq!((outcome.unwrap(), caller.stderr.len()), (Outcome::Exited(3), 0));
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn control_c_interrupts_a_command(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "terminal-interrupt").await;
    let (mut caller, io) = Caller::new();
    let command = with_terminal("trap 'exit 5' INT; echo ready; while :; do sleep 0.1; done");
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(command), io), async {
        caller.read_until("ready").await;
        caller.write("\x03");
        caller.read_to_end().await;
    });
    assert_eq!(outcome.unwrap(), Outcome::Exited(5));
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_command_keeps_running_after_its_caller_detaches(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "terminal-detach").await;
    let dir = node.root().join("work").display().to_string();
    let wait = |name| {
        format!("for _ in $(busybox seq 300); do [ -e {dir}/{name} ] && break; sleep 0.1; done")
    };
    let script = format!("mkdir -p {dir}; echo ready; {}; echo unread; : >{dir}/done", wait("go"));
    let (mut caller, io) = Caller::new();
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(with_terminal(&script)), io), async {
        caller.read_until("ready").await;
        caller.send(Input::Detach);
        caller.read_to_end().await;
    });
    assert_eq!(outcome.unwrap(), Outcome::Detached);
    output_of(&*guest, &format!(": >{dir}/go; {}; [ -e {dir}/done ]", wait("done"))).await;
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_session_is_resumed_after_a_lost_connection_and_runs_once(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "session").await;
    let command = Some(with_terminal("echo ready; read line; echo got $line; exit 4"));
    let (mut first, io) = Caller::new();
    tokio::select! {
        outcome = guest.open(session(command.clone(), None), io) => panic!("{outcome:?}"),
        () = first.read_until("ready\r\n") => {}
    }
    let after = first.attached.unwrap().offset + first.stdout.len() as u64;
    let (mut second, io) = Caller::new();
    second.write("this\n");
    let resumed = guest.open(session(command, Some(after)), io);
    let (outcome, ()) = tokio::join!(resumed, second.read_to_end());
    assert_eq!((outcome.unwrap(), &*second.text()), (Outcome::Exited(4), "this\r\ngot this\r\n"));
    let reopened = guest.open(session(None, None), Caller::new().1).await;
    assert!(matches!(reopened, Err(Error::Refused(_))), "{reopened:?}");
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_hangup_ends_a_session(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "session-hang-up").await;
    let (mut caller, io) = Caller::new();
    let opened = guest.open(session(Some(with_terminal("echo ready; exec sleep 600")), None), io);
    let (outcome, ()) = tokio::join!(opened, async {
        caller.read_until("ready").await;
        guest.hang_up("one").await.unwrap();
        caller.read_to_end().await;
    });
    assert_eq!(outcome.unwrap(), Outcome::Signaled(1));
    node.stop(&id, GRACE).await.unwrap();
}
