//! Makes create, resume and fork wait in the scheduler's queue.

use boss_base::tasks::{OnExit, Tasks};
use boss_client::Sandbox;
use boss_proto::v1::QueueRequest;

/// E2B's SDKs allow a request 60 s, including its retries. The rest is for the sandbox to start.
const WAIT_SECONDS: u32 = 50;
/// An SDK with the default timeout then reports the 429, and one with a longer timeout retries.
pub(super) const RETRY_AFTER_SECONDS: u32 = 10;

/// The timeout also removes the request if this process dies, so it needs no Lease.
pub(super) fn request() -> QueueRequest {
    QueueRequest { timeout_seconds: WAIT_SECONDS, ..QueueRequest::default() }
}

/// Runs `resume`, and withdraws its request from the queue if the client disconnects meanwhile.
pub(super) async fn cancel_on_drop<T>(
    sandbox: &Sandbox,
    tasks: &Tasks,
    resume: impl Future<Output = T>,
) -> T {
    let mut guard = ResumeGuard { sandbox: Some(sandbox), tasks };
    let result = resume.await;
    guard.sandbox.take();
    result
}

struct ResumeGuard<'a> {
    sandbox: Option<&'a Sandbox>,
    tasks: &'a Tasks,
}

impl Drop for ResumeGuard<'_> {
    fn drop(&mut self) {
        let Some(sandbox) = self.sandbox.cloned() else { return };
        self.tasks.spawn("cancel resume", OnExit::Log, async move {
            if let Err(error) = sandbox.cancel_resume().await {
                tracing::warn!(pod = %sandbox.key(), %error, "failed to cancel a queued resume");
            }
        });
    }
}
