//! Records a Node event for each image that garbage collection removes.

use boss_base::tasks::{OnExit, Tasks};
use boss_node_images::{Images, Removed};
use boss_node_services::events::{Events, Severity};
use tokio::sync::broadcast::error::RecvError;

/// An image may have any number of names, and a message has a limit.
const NAMES_MAX: usize = 5;

/// Spawns the task that records the events.
pub fn start(images: &Images, events: &Events, tasks: &Tasks) {
    let mut collected = images.collected();
    let events = events.clone();
    let record = async move {
        loop {
            let removed = match collected.recv().await {
                Ok(removed) => removed,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            };
            events.emit_for_node(Severity::Normal, "ImageRemoved", message(&removed));
        }
    };
    let token = tasks.token();
    tasks.spawn("image-events", OnExit::Log, async move {
        token.run_until_cancelled(record).await;
    });
}

fn message(removed: &Removed) -> String {
    let mut names = removed.names.clone();
    names.sort_by_key(|name| name.contains('@'));
    names.truncate(NAMES_MAX);
    if names.is_empty() {
        names.extend(removed.images.iter().map(ToString::to_string));
    }
    let freed = super::size(removed.bytes);
    format!("removed the unused image {} to free disk space: {freed}", names.join(", "))
}
