//! A server that joins while faults are injected. It starts empty, installs a snapshot because the
//! log is already purged, and becomes a voter. Its host exists from the start but is powered off.

use std::time::Duration;

use boss_proto::v1;
use boss_raft::Member;
use boss_verify::{
    checkers::{Verdict, violation},
    run::Target,
};
use tokio::time::{Instant, sleep};

use super::{CheckResult, faults::FaultInjector};

/// The delay before the join, by which time a snapshot exists and the first faults have occurred.
const JOIN_DELAY: Duration = Duration::from_secs(4);
/// The timeout of the join, which is long after the last fault.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The request id of the membership change, which makes retries idempotent.
const REQUEST_ID: &str = "newcomer";

/// Joins the server, if there is one, and returns the verdict.
pub(super) async fn join(
    target: &Target,
    injector: &FaultInjector,
    joiner: Option<&Member>,
) -> Option<CheckResult> {
    let joiner = joiner?;
    sleep(JOIN_DELAY).await;
    injector.start(joiner.id.0);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut last_message = String::new();
    let verdict = loop {
        match change(target, joiner).await {
            Ok(change) if change.phase == "Done" => break check(&change, joiner),
            result if Instant::now() >= deadline => {
                break violation(format!("{joiner:?} has not joined: {result:?}, {last_message}"));
            }
            Ok(change) => last_message = change.message,
            Err(problem) => last_message = problem,
        }
        sleep(POLL_INTERVAL).await;
    };
    Some(CheckResult { guarantee: "a server joins", verdict })
}

async fn change(target: &Target, joiner: &Member) -> Result<v1::MembershipChange, String> {
    // Leave the member id unset, because the cluster assigns it.
    let server = v1::Member {
        name: joiner.name.clone(),
        peer_address: joiner.peer.clone(),
        api_address: joiner.api.clone(),
        ..v1::Member::default()
    };
    let request = v1::AddServerRequest {
        server: Some(server),
        request_id: REQUEST_ID.to_owned(),
        force: false,
    };
    target.clients[0].add_server(request).await.map_err(|error| error.to_string())
}

/// Checks that the assigned id matches the server's certificate, as it must for the first join.
fn check(change: &v1::MembershipChange, joiner: &Member) -> Verdict {
    match &change.add {
        Some(added) if added.id == joiner.id.0 => Verdict::Valid,
        other => violation(format!("{joiner:?} joined as {other:?}")),
    }
}
