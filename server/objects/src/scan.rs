//! Keeps long scans of the registry from blocking the threads that serve requests.

use boss_base::tasks::hand_off_if;
use boss_raft_state::View;

/// In a registry with fewer objects, no scan takes long enough to justify a thread handoff.
const SCAN_OBJECTS_MIN: usize = 10_000;

/// Runs work that may visit all objects of a kind. Meanwhile another thread takes over this
/// worker's tasks, so that requests and heartbeats are not delayed.
pub fn scan<T>(view: &View, work: impl FnOnce() -> T) -> T {
    hand_off_if(view.len() >= SCAN_OBJECTS_MIN, work)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use boss_base::tasks::{OnExit, Tasks};
    use boss_proto::v1::{Node, ObjectMeta};
    use boss_server_fixtures::registry_with;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_the_only_worker_scans_a_large_registry() {
        let view = registry_with((0..SCAN_OBJECTS_MIN).map(|number| {
            let metadata = ObjectMeta { name: format!("n{number}"), ..ObjectMeta::default() };
            Node { metadata: Some(metadata), ..Node::default() }
        }));
        let tasks = Tasks::new();
        let others = tasks.clone();
        let (report, reported) = tokio::sync::oneshot::channel();
        tasks.spawn("scan", OnExit::Log, async move {
            let (sender, receiver) = mpsc::channel();
            let received = scan(&view, move || {
                others.spawn("other", OnExit::Log, async move { sender.send(()).unwrap() });
                receiver.recv_timeout(Duration::from_secs(60))
            });
            report.send(received).unwrap();
        });
        assert_eq!(reported.await.unwrap(), Ok(()));
    }
}
