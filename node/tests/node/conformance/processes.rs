//! The process table: every caller reaches every process, and only its starter can slow it down.

use std::time::Duration;

use boss_node_runtime::guest::{Control, Guest, Input, Open, Outcome, Query, Start};
use boss_proto::commands::MAIN_PROCESS_ID;
use tokio::sync::Notify;

use super::{
    Fixture, GRACE,
    caller::{Caller, shell, start_idle_sandbox},
};

async fn ids(guest: &dyn Guest, query: Query) -> Vec<String> {
    guest.processes(query).await.unwrap().into_iter().map(|record| record.id).collect()
}

/// Opens a process, sends this input, and reads to the end.
async fn complete(guest: &dyn Guest, request: Open, input: &[Input]) -> (Outcome, Caller) {
    let (mut caller, io) = Caller::new();
    input.iter().for_each(|input| caller.send(input.clone()));
    let (outcome, ()) = tokio::join!(guest.open(request, io), caller.read_to_end());
    (outcome.unwrap(), caller)
}

pub(super) async fn an_exec_is_listed_attached_to_and_waited_for_by_other_callers(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "table-exec").await;
    let (mut starter, io) = Caller::new();
    let mut spec = shell("echo ready; read line; echo got $line; exit 3");
    spec.env.push("TOKEN=secret".to_owned());
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(spec), io), async {
        starter.read_until("ready\n").await;
        let name = &*starter.record.id;
        assert_eq!(ids(&*guest, Query::All).await, [MAIN_PROCESS_ID, name]);
        assert_eq!(ids(&*guest, Query::Pid(starter.record.pid)).await, [name]);
        assert!(ids(&*guest, Query::Commands).await.is_empty());
        let input = [Input::Data("this\n".into())];
        let (outcome, other) = complete(&*guest, Open::attach(name, Some(2)), &input).await;
        assert_eq!((outcome, &*other.text()), (Outcome::Exited(3), "ady\ngot this\n"));
        assert!(other.record.spec.env.is_empty());
        starter.read_to_end().await;
    });
    assert_eq!((outcome.unwrap(), &*starter.text()), (Outcome::Exited(3), "ready\ngot this\n"));
    let (outcome, late) = complete(&*guest, Open::attach(&starter.record.id, Some(0)), &[]).await;
    assert_eq!(
        (outcome, late.stdout.len(), late.attached.unwrap().offset),
        (Outcome::Exited(3), 0, 15)
    );
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_command_takes_streamed_input_and_its_record_outlives_the_sandbox(
    node: &Fixture,
) {
    let (id, guest) = start_idle_sandbox(node, "table-command").await;
    for name in ["copy", "killed"] {
        let start =
            Some(Start { spec: shell("cat; exit 4"), keep_output: true, ..Start::default() });
        let request = Open { start, detach: true, ..Open::attach(name, None) };
        assert_eq!(complete(&*guest, request, &[]).await.0, Outcome::Detached);
    }
    let input = [Input::Data("typed".into()), Input::End];
    let (outcome, caller) = complete(&*guest, Open::attach("copy", None), &input).await;
    assert_eq!((outcome, &*caller.text()), (Outcome::Exited(4), "typed"));
    guest
        .control(Control { id: "killed".to_owned(), signal: 9, ..Control::default() })
        .await
        .unwrap();
    let (_, killed) = complete(&*guest, Open::attach("killed", None), &[]).await;
    assert!(killed.record.end.unwrap().killed_by_request);

    node.stop(&id, GRACE).await.unwrap();
    assert_eq!(ids(&*guest, Query::All).await, ["copy", "killed"]);
    let (_, late) = complete(&*guest, Open::attach("copy", Some(1)), &[]).await;
    assert_eq!((&*late.text(), &late.record), ("yped", &caller.record));
}

pub(super) async fn a_process_waits_for_its_starter_and_tells_other_readers_what_they_missed(
    node: &Fixture,
) {
    const BYTES: usize = 6 << 20;
    let (id, guest) = start_idle_sandbox(node, "table-readers").await;
    let script = "echo ready; read go; busybox dd if=/dev/zero bs=1M count=6 2>/dev/null";
    let request = Open { id: "flood".to_owned(), ..Open::exec(shell(script)) };
    let (mut starter, starter_io) = Caller::new();
    let (mut stuck, stuck_io) = Caller::new();
    let started = Notify::new();
    let attached = async {
        started.notified().await;
        guest.open(Open::attach("flood", Some(0)), stuck_io).await
    };
    let (first, second, ()) = tokio::join!(guest.open(request, starter_io), attached, async {
        starter.read_until("ready\n").await;
        started.notify_one();
        stuck.read_until("ready\n").await;
        starter.write("\n");
        // Each query is a turn of the monitor's loop, in which it would read more output.
        let mut turns = 0;
        while turns < 200 {
            let written =
                guest.processes(Query::Id("flood".to_owned())).await.unwrap()[0].output_bytes;
            assert!(written < BYTES as u64 / 2, "the process is {written} bytes ahead");
            turns += u32::from(written > 100_000);
        }
        starter.read_to_end().await;
        stuck.read_to_end().await;
    });
    assert_eq!((first.unwrap(), second.unwrap()), (Outcome::Exited(0), Outcome::Exited(0)));
    let total = "ready\n".len() + BYTES;
    assert_eq!((starter.stdout.len(), starter.skipped_bytes), (total, 0));
    assert!(stuck.skipped_bytes > 0);
    assert_eq!(stuck.stdout.len() as u64 + stuck.skipped_bytes, total as u64);
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_probe_is_never_listed(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "table-probe").await;
    let mut request = Open::exec(shell("echo ready; exec sleep 600"));
    request.start.as_mut().unwrap().is_internal = true;
    let (mut caller, io) = Caller::new();
    let listed = async {
        caller.read_until("ready").await;
        ids(&*guest, Query::All).await
    };
    tokio::select! {
        outcome = guest.open(request, io) => panic!("{outcome:?}"),
        listed = listed => assert_eq!(listed, [MAIN_PROCESS_ID]),
    }
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_slow_starter_gets_the_output_of_a_descendant_after_the_exit(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "table-descendant").await;
    let script = "busybox dd if=/dev/zero bs=1M count=1 2>/dev/null & read go";
    let (mut starter, io) = Caller::new();
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(shell(script)), io), async {
        starter.read_until("\0").await;
        starter.write("\n");
        let finished = complete(&*guest, Open::attach(&starter.record.id, None), &[]);
        let waited = tokio::time::timeout(Duration::from_secs(1), finished).await;
        assert!(waited.is_err(), "the record was finished before the output was read");
        starter.read_to_end().await;
    });
    assert_eq!((outcome.unwrap(), starter.stdout.len()), (Outcome::Exited(0), 1 << 20));
    node.stop(&id, GRACE).await.unwrap();
}
