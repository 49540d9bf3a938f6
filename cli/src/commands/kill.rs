//! `bossctl kill`: sends a signal to the programs of pods. The program decides how to react.

use std::time::Duration;

use boss_client::Sandbox;
use boss_proto::v1;
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, terminal};

use super::stop;

const KILL: u32 = 9;
/// The time that a node gets to report that a killed program has exited.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(args: &args::Kill, session: &Session) -> Result<Exit, Failure> {
    let signal = parse_signal(&args.signal)?;
    let send = async |pod: &str| {
        let key = stop::key(pod, session)?;
        let sandbox = session.sandbox(&key.name);
        // A user without permission to read pods can still signal them.
        let before = sandbox.pod().await.ok().filter(|_| signal == KILL);
        let sent = terminal::with_spinner("querying", sandbox.signal(signal)).await;
        sent.map_err(|error| Failure::from_sandbox(format!("cannot signal {key}"), &error))?;
        if let Some(before) = before {
            wait_for_exit_report(&sandbox, &before).await;
        }
        Ok(())
    };
    stop::for_each_pod(&args.pods, send).await
}

/// Waits until the pod's status shows that its program exited. Otherwise a following `rm` would
/// find it still running.
async fn wait_for_exit_report(sandbox: &Sandbox, before: &v1::Pod) {
    let running_before = running_containers(before);
    let has_exited = |pod: &v1::Pod| {
        (running_before.is_empty() || running_containers(pod) != running_before).then_some(())
    };
    let _ = tokio::time::timeout(REPORT_TIMEOUT, sandbox.watch_until(before, has_exited)).await;
}

/// Returns the state, with the start time, of each running container.
fn running_containers(pod: &v1::Pod) -> Vec<v1::ContainerRunning> {
    let all = pod.status.iter().flat_map(|status| &status.container_statuses);
    all.filter_map(|container| container.state.clone()?.running).collect()
}

pub(super) fn parse_signal(text: &str) -> Result<u32, Failure> {
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let by_name = boss_client::signal::number(name);
    let number = by_name.or_else(|| text.parse().ok().filter(|number| (1..=31).contains(number)));
    number.ok_or_else(|| {
        let reason = format!("{text:?} is not a signal");
        Failure::bad_input("cannot use --signal", reason)
            .with_hint("a number from 1 to 31, or a name such as HUP, INT, KILL or TERM")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for (text, expected) in [
            ("KILL", Some(9)),
            ("sigterm", Some(15)),
            ("1", Some(1)),
            ("0", None),
            ("32", None),
            ("NO", None),
        ] {
            assert_eq!(parse_signal(text).ok(), expected, "{text}");
        }
    }
}
