//! Finds the sandbox that has a container's files, and asks the engine for one if it is stopped.

use std::time::Duration;

use boss_node_runtime::Error;
use boss_proto::{ids::Uid, intent::SandboxClass};
use tokio::sync::oneshot;
use tokio_util::sync::DropGuard;

use crate::{sandbox::Sandbox, sandbox_index::SandboxIndex};

/// A request can overtake the watch event of a new pod, or the exit of a container. It is repeated
/// this often, at this interval.
const RETRIES_MAX: usize = 400;
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The sandbox through which a container's files can be reached while this value exists.
pub struct FileAccess {
    /// The sandbox that has the files.
    pub sandbox: Sandbox,
    /// Stops the temporary microVM, if there is one.
    pub _file_server: Option<DropGuard>,
}

/// A request to the engine, which drops it if the latest execution is all there is.
pub struct FileRequest {
    /// The pod.
    pub uid: Uid,
    /// Empty for the default container.
    pub container: String,
    /// A watch would keep a temporary microVM, and so the pod's lock, while nothing can change.
    pub is_watch: bool,
    /// Takes the result.
    pub response: FileResponder,
}

/// Answers a [`FileRequest`]. `None` asks for a retry.
pub type FileResponder = oneshot::Sender<Option<Result<FileAccess, Error>>>;

impl SandboxIndex {
    /// Gives access to a container's files. `None` if it has none on this node.
    pub(crate) async fn files(
        &self,
        uid: &Uid,
        container: &str,
        is_watch: bool,
    ) -> Result<Option<FileAccess>, Error> {
        let latest = || self.follow(uid)?.borrow().executions(container).next_back().cloned();
        for _ in 0..RETRIES_MAX {
            let needs_engine = latest().is_none_or(|sandbox| is_stopped_vm(&sandbox));
            let Some(engine) = self.file_requests.get().filter(|_| needs_engine) else { break };
            let (response, received) = oneshot::channel();
            let request = FileRequest {
                uid: uid.clone(),
                container: container.to_owned(),
                is_watch,
                response,
            };
            let _ = engine.send(request).await;
            match received.await {
                Ok(Some(result)) => return result.map(Some),
                Ok(None) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(_) => break,
            }
        }
        Ok(latest().map(|sandbox| FileAccess { sandbox, _file_server: None }))
    }
}

fn is_stopped_vm(Sandbox { runtime, id, .. }: &Sandbox) -> bool {
    runtime.description().class() == SandboxClass::Microvm
        && runtime.inspect(id).is_ok_and(|record| record.exit.is_some())
}
