//! The Leases that `bossctl run` renews: one owns the pod with `--lease`, and one keeps it in the
//! queue with `--queue`.

use std::time::Duration;

use boss_base::tasks::Tasks;
use boss_client::{HeldLease, LeaseOptions, sandbox::QueueLease};
use boss_proto::v1;
use bossctl_runtime::{Failure, Session, holder_identity, terminal};

/// How long to wait for the lease to be released. If that fails, the lease expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The lease of one `run`.
pub(super) struct Lease {
    held: HeldLease,
    _renewals: Tasks,
}

impl Lease {
    pub(super) async fn acquire(
        seconds: u32,
        random: u64,
        session: &Session,
    ) -> Result<Self, Failure> {
        let options = LeaseOptions {
            namespace: session.namespace.clone(),
            name: format!("run-{random:016x}"),
            holder: holder_identity(),
            duration: Duration::from_secs(seconds.into()),
        };
        let tasks = Tasks::new();
        let held =
            terminal::with_spinner("writing", Box::pin(session.client.hold(&options, &tasks)))
                .await;
        let held = held.map_err(|error| Failure::from_client("cannot use --lease", &error))?;
        Ok(Self { held, _renewals: tasks })
    }

    pub(super) fn owner(&self) -> v1::OwnerReference {
        self.held.owner_reference()
    }

    /// Releases the lease, after which the garbage collector deletes the pod.
    pub(super) async fn release(self) {
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, self.held.release()).await;
    }
}

/// Makes the request of a pod that asks to be queued end with this process.
pub(super) async fn for_queue(
    pod: &mut v1::Pod,
    session: &Session,
) -> Result<Option<QueueLease>, Failure> {
    let Some(request) = pod.spec.as_mut().and_then(|spec| spec.queue.as_mut()) else {
        return Ok(None);
    };
    let lease = QueueLease::acquire(&session.client, &session.namespace).await;
    let lease = lease.map_err(|error| Failure::from_client("cannot use --queue", &error))?;
    request.lease_name = lease.request(None).lease_name;
    Ok(Some(lease))
}

pub(super) async fn release_queue(lease: Option<QueueLease>) {
    if let Some(lease) = lease {
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, Box::pin(lease.release())).await;
    }
}
