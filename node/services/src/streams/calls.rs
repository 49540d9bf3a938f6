//! Shared handling of command and file requests: accepts one in a tunnel, finds its sandbox, and
//! counts it against the pod's limits.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use boss_client::tunnel::{FRAME_BYTES_MAX, Frames, Incoming, Socket};
use boss_node_runtime::guest;
use boss_proto::{
    commands::{NOT_RUNNING, SANDBOX_ERROR, TOO_MANY_COMMANDS},
    ids::Uid,
    v1::{ContainerRef, SandboxFailure, file_start::Operation},
};
use tokio::{
    io::{ReadHalf, WriteHalf},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::{StreamContext, guest::shorten};
use crate::{
    activity::{BusyGuard, UninterruptibleGuard, WakeError},
    file_access::FileAccess,
    sandbox::Sandbox,
};

/// How long a short operation waits for a slot.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// One request about one pod. The server has authorized it.
pub(super) struct Call<'a> {
    pub(super) context: &'a StreamContext,
    pub(super) uid: Uid,
}

/// Accepts a stream to `/KIND/UID`.
pub(super) fn accept(
    incoming: Incoming,
    context: &StreamContext,
) -> Option<(Call<'_>, Frames<ReadHalf<Socket>>, WriteHalf<Socket>)> {
    let uid = Uid::from(incoming.path().split('/').nth(2).unwrap_or_default());
    let socket = Socket::start(&context.tasks, incoming.accept().ok()?, ());
    let (reader, writer) = tokio::io::split(socket);
    Some((Call { context, uid }, Frames::new(reader, FRAME_BYTES_MAX), writer))
}

impl Call<'_> {
    /// The container's kept sandboxes, latest first. Never empty.
    pub(super) fn sandboxes(
        &self,
        target: Option<&ContainerRef>,
    ) -> Result<Vec<Sandbox>, SandboxFailure> {
        let container = target.map_or("", |target| &target.container);
        let sandboxes: Vec<Sandbox> = match self.context.index.follow(&self.uid) {
            Some(entry) => entry.borrow().executions(container).rev().cloned().collect(),
            None => Vec::new(),
        };
        if sandboxes.is_empty() {
            Err(guest_failure(guest::Error::NotStarted))
        } else {
            Ok(sandboxes)
        }
    }

    /// Gives access to the container's files, if it has any.
    pub(super) async fn files(
        &self,
        target: Option<&ContainerRef>,
        is_watch: bool,
    ) -> Result<Option<FileAccess>, SandboxFailure> {
        let container = target.map_or("", |target| &target.container);
        let access = self.context.index.files(&self.uid, container, is_watch).await;
        access.map_err(|error| failure(SANDBOX_ERROR, error))
    }

    /// Fails if the pod's files may have been removed during the request, whatever its result was.
    pub(super) fn check_not_deleted(&self) -> Result<(), SandboxFailure> {
        match self.context.index.follow(&self.uid).map(|entry| entry.borrow().is_deleted) {
            Some(false) => Ok(()),
            Some(true) => Err(failure(NOT_RUNNING, "the pod is being deleted")),
            None => Err(guest_failure(guest::Error::NotRunning)),
        }
    }

    /// Delays a hibernation for an operation that changes files. The server can repeat the others.
    pub(super) fn protect(&self, operation: Operation) -> Option<UninterruptibleGuard> {
        use Operation::{MakeDirectory, Move, Remove, Unpack, Write};
        matches!(operation, Write | Unpack | MakeDirectory | Move | Remove)
            .then(|| self.context.index.activity(&self.uid).uninterruptible())
    }

    /// Wakes the pod if it is idle.
    pub(super) async fn wake(&self) -> Result<BusyGuard, SandboxFailure> {
        self.context.index.wake(&self.uid).await.map_err(|error| match error {
            WakeError::Suspended => failure(NOT_RUNNING, error),
            WakeError::Failed(_) => failure(SANDBOX_ERROR, error),
        })
    }
}

pub(super) fn failure(reason: &str, message: impl ToString) -> SandboxFailure {
    SandboxFailure { reason: reason.to_owned(), message: shorten(&message.to_string()) }
}

pub(super) fn guest_failure(error: guest::Error) -> SandboxFailure {
    match error {
        guest::Error::Refused(refusal) => failure(&refusal.reason, refusal.message),
        error => failure(if error.is_not_running() { NOT_RUNNING } else { SANDBOX_ERROR }, error),
    }
}

/// A per-pod concurrency limit, shared by all tunnels.
pub(super) struct Slots {
    /// The plural noun for the counted items, for the error message.
    noun: &'static str,
    max: usize,
    pods: Mutex<BTreeMap<Uid, Weak<Semaphore>>>,
}

impl Slots {
    pub(super) const fn new(noun: &'static str, max: usize) -> Self {
        Self { noun, max, pods: Mutex::new(BTreeMap::new()) }
    }

    /// Takes a slot without waiting, for long-lived operations.
    pub(super) fn try_acquire(&self, uid: &Uid) -> Result<OwnedSemaphorePermit, SandboxFailure> {
        self.semaphore(uid).try_acquire_owned().map_err(|_| self.limit_error())
    }

    /// Waits for a slot, for short operations.
    pub(super) async fn acquire(&self, uid: &Uid) -> Result<OwnedSemaphorePermit, SandboxFailure> {
        let acquired =
            tokio::time::timeout(QUEUE_TIMEOUT, self.semaphore(uid).acquire_owned()).await;
        acquired.ok().and_then(Result::ok).ok_or_else(|| self.limit_error())
    }

    fn semaphore(&self, uid: &Uid) -> Arc<Semaphore> {
        let mut pods = self.pods.lock().unwrap_or_else(PoisonError::into_inner);
        pods.get(uid).and_then(Weak::upgrade).unwrap_or_else(|| {
            // A sweep for every new pod would take quadratic time.
            if pods.len().is_power_of_two() {
                pods.retain(|_, slots| slots.strong_count() > 0);
            }
            let slots = Arc::new(Semaphore::new(self.max));
            pods.insert(uid.clone(), Arc::downgrade(&slots));
            slots
        })
    }

    fn limit_error(&self) -> SandboxFailure {
        let Self { noun, max, .. } = self;
        failure(
            TOO_MANY_COMMANDS,
            format!("the pod has reached its limit of {max} {noun}; close some"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pod_at_its_limit_is_refused_and_another_is_not() {
        let slots = Slots::new("watches", 1);
        let a = Uid::from("a");
        let b = Uid::from("b");
        let permit = slots.try_acquire(&a).unwrap();
        assert_eq!(slots.try_acquire(&a).unwrap_err().reason, TOO_MANY_COMMANDS);
        assert!(slots.try_acquire(&b).is_ok());
        drop(permit);
        assert!(slots.try_acquire(&a).is_ok());
        assert_eq!(slots.pods.lock().unwrap().len(), 1);
    }
}
