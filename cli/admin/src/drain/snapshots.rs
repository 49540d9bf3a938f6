//! Waits until the snapshots of drained nodes are copied to other nodes.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use bossctl_runtime::{Exit, Failure, Session, terminal};

/// The delay between polls. Polling is expensive, because it lists all snapshots and nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for the copies, and warns about snapshots that cannot be copied. `deadline` is on the
/// monotonic clock; a dry run has none, and does not wait.
pub(super) async fn wait(
    nodes: &[String],
    deadline: Option<Duration>,
    session: &Session,
) -> Result<(), Failure> {
    loop {
        let remaining = match session.client.remaining_snapshots(nodes).await {
            Ok(remaining) => remaining,
            Err(error) => {
                terminal::note(&format!("warning: not waiting for snapshots: {error}"));
                return Ok(());
            }
        };
        let moving = remaining.iter().find(|snapshot| snapshot.can_move);
        let (Some(moving), Some(deadline)) = (moving, deadline) else {
            remaining.iter().for_each(|snapshot| terminal::note(&format!("warning: {snapshot}")));
            return Ok(());
        };
        if SystemClock.monotonic() >= deadline {
            let action = "the pods are evicted, but the snapshots have not moved";
            let hint = "bossctl get snapshots -A -o wide shows their copies; then drain again";
            return Err(Failure::new(Exit::Unavailable, action, moving).with_hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
