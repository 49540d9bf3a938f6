//! Tests requests that race with stopping or deleting their sandbox.

use boss_client::{
    Client, Sandbox,
    sandbox::{Command, CommandOptions, Error, SnapshotOptions},
};
use boss_proto::v1::command::State;
use futures_util::future::join_all;

use super::{LIMIT, start_sandbox, stdout};

const CALLS: [&str; 8] = ["stat", "list", "copy", "exec", "command", "records", "dial", "snapshot"];

/// Repeats each kind of request while the pod is stopped and then deleted, or deleted while
/// running.
pub(super) async fn requests_fail_with_not_running_or_not_found(client: &Client) {
    for (name, stops_first) in [("stopped", true), ("deleted", false)] {
        let sandbox = start_sandbox(client, name, "", "").await;
        // Removing this many directories takes long enough to overlap with requests.
        let script = "busybox mkdir /many; cd /many; busybox seq 500 | busybox xargs busybox mkdir";
        stdout(&sandbox, script).await;
        let callers = CALLS.map(|kind| Box::pin(repeat_until_deleted(&sandbox, kind)));
        let end = async {
            if stops_first {
                sandbox.stop(Some(0)).await.expect("the sandbox stops");
            }
            sandbox.remove(Some(0)).await.expect("the sandbox is removed");
        };
        tokio::join!(join_all(callers), Box::pin(end));
        let forked = sandbox.fork(1).await.map(drop);
        assert!(matches!(forked, Err(Error::NotFound(_))), "{forked:?}");
    }
}

async fn repeat_until_deleted(sandbox: &Sandbox, kind: &str) {
    for round in 0_u32.. {
        match call(sandbox, kind, round).await {
            Ok(()) | Err(Error::NotRunning(_) | Error::PortClosed(_)) => {}
            Err(Error::NotFound(_)) => return,
            Err(error) => panic!("{kind} of {}: {error:?}", sandbox.key()),
        }
    }
}

async fn call(sandbox: &Sandbox, kind: &str, round: u32) -> Result<(), Error> {
    let command = Command::new(["busybox", "true"]);
    match kind {
        "stat" => drop(sandbox.files().stat("/many/500").await?),
        "list" => assert_eq!(sandbox.files().list("/many", 1).await?.len(), 500),
        "copy" => {
            let mut archive = sandbox.read_archive("/many/1").await?;
            while archive.next().await?.is_some() {}
        }
        "exec" => drop(sandbox.run(command, LIMIT).await?),
        "command" => {
            let output = sandbox.run_command(command, CommandOptions::default(), LIMIT).await?;
            assert_ne!(output.record.state(), State::NotStarted, "{output:?}");
        }
        "records" => drop(sandbox.commands().await?),
        "dial" => drop(sandbox.dial(1).await?),
        _ => {
            let options = SnapshotOptions { no_wait: true, ..SnapshotOptions::default() };
            let name = format!("{}-{round}", sandbox.key().name);
            sandbox.snapshot(&name, options).await?;
        }
    }
    Ok(())
}
