//! Waits until the snapshots and image indexes of drained nodes are copied to other nodes.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{Client, Error};
use bossctl_runtime::{Exit, Failure, Session, terminal};

/// The delay between polls. Polling is expensive, because it lists all snapshots and nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for the copies, and warns about what cannot be copied. `deadline` is on the monotonic
/// clock; a dry run has none, and does not wait.
pub(super) async fn wait(
    nodes: &[String],
    deadline: Option<Duration>,
    session: &Session,
) -> Result<(), Failure> {
    loop {
        let remaining = match list_remaining(&session.client, nodes).await {
            Ok(remaining) => remaining,
            Err(error) => {
                terminal::note(&format!("warning: not waiting for snapshots: {error}"));
                return Ok(());
            }
        };
        let moving = remaining.iter().find(|(_, can_move)| *can_move);
        let (Some((moving, _)), Some(deadline)) = (moving, deadline) else {
            remaining.iter().for_each(|(text, _)| terminal::note(&format!("warning: {text}")));
            return Ok(());
        };
        if SystemClock.monotonic() >= deadline {
            let action = "the pods are evicted, but the snapshots or images have not moved";
            let hint = "bossctl get snapshots,imageindexes -A -o wide shows their copies; then drain again";
            return Err(Failure::new(Exit::Unavailable, action, moving).with_hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes what is still needed on the nodes, each with whether it can be copied now.
async fn list_remaining(client: &Client, nodes: &[String]) -> Result<Vec<(String, bool)>, Error> {
    let snapshots = client.remaining_snapshots(nodes).await?;
    let indexes = client.remaining_image_indexes(nodes).await?;
    let snapshots = snapshots.iter().map(|snapshot| (snapshot.to_string(), snapshot.can_move));
    Ok(snapshots.chain(indexes.iter().map(|index| (index.to_string(), index.can_move))).collect())
}
