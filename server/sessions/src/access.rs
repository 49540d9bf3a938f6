//! Authorizes access to a pod's log and sandbox for the lifetime of a stream. The permissions are
//! checked again when the RBAC rules change, and lapse when this server could no longer learn of
//! such a change.

use std::{pin::pin, sync::Arc};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::key::Key;
use boss_raft_state::{Record, View, rbac::Attributes};
use boss_server_access::{
    auth::{AccessChanges, Identity},
    error::{Error, Refusal},
};
use boss_server_admission::{authorize, check_exec};
use boss_server_registry::reads::Reads;
use futures_util::{StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// An operation on a pod.
#[derive(Clone)]
pub(super) enum PodOperation {
    /// Reads the pod's log.
    Log,
    /// Interacts with programs in the pod's sandbox.
    Interact {
        /// The subresource: `exec` or `attach`.
        subresource: &'static str,
        /// The pod as it was when the stream opened, including its secrets and privileges. `None`
        /// if it does not exist.
        pod: Option<Arc<Record>>,
    },
}

/// A caller's access to one pod.
#[derive(Clone)]
pub(super) struct PodAccess {
    identity: Arc<Identity>,
    key: Key,
    operation: PodOperation,
    /// The admission epoch at which the permissions were last checked.
    checked_epoch: Option<u64>,
}

impl PodAccess {
    pub(super) fn new(identity: Arc<Identity>, key: Key, operation: PodOperation) -> Self {
        Self { identity, key, operation, checked_epoch: None }
    }

    /// Returns the caller's identity.
    pub(super) fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identity)
    }

    /// Checks the permissions at this view. Does nothing if the rules have not changed since the
    /// last check.
    pub(super) fn check(&mut self, view: &View) -> Result<(), Refusal> {
        let epoch = Some(view.admission_epoch(&self.key.namespace));
        if epoch != self.checked_epoch {
            self.check_rules(view)?;
            self.checked_epoch = epoch;
        }
        Ok(())
    }

    fn check_rules(&self, view: &View) -> Result<(), Refusal> {
        let Self { identity, key, operation, .. } = self;
        if identity.scope.as_ref().is_some_and(|scope| !scope.covers(key)) {
            let reason = "the sandbox token is for another pod".to_owned();
            return Err(Refusal::Forbidden { reason });
        }
        match operation {
            PodOperation::Log => authorize(
                view,
                identity,
                &Attributes::for_object("get", key).with_subresource("log"),
            ),
            PodOperation::Interact { subresource, pod } => {
                authorize(
                    view,
                    identity,
                    &Attributes::for_object("create", key).with_subresource(subresource),
                )?;
                pod.as_ref().map_or(Ok(()), |pod| check_exec(view, identity, &pod.object))
            }
        }
    }

    /// Resolves with the error when a permission is revoked, or when this server loses contact with
    /// the leader.
    pub(super) async fn until_revoked(
        mut self,
        reads: Reads,
        access_changes: AccessChanges,
    ) -> Error {
        let mut rules = access_changes.rules();
        let mut lost_contact = pin!(reads.lost_contact());
        loop {
            if let Err(refusal) = self.check(&reads.view()) {
                return refusal.into();
            }
            tokio::select! {
                // This cannot fail, because `access_changes` holds the sender.
                _ = rules.changed() => {}
                error = &mut lost_contact => return error.into(),
            }
        }
    }
}

/// Relays `responses` until `revoked` resolves, and then ends with its error. A task does the
/// relaying, so that the source is dropped immediately even if the reader is stalled and HTTP/2 is
/// not polling.
pub(super) fn relay_until_revoked<T: Send + 'static>(
    tasks: &Tasks,
    revoked: BoxFuture<'static, Error>,
    responses: BoxStream<'static, Result<T, Status>>,
) -> BoxStream<'static, Result<T, Status>> {
    let (sender, receiver) = mpsc::channel(1);
    tasks.spawn("stream", OnExit::Log, async move {
        let refusal = tokio::select! {
            biased;
            refusal = revoked => refusal,
            () = sender.closed() => return,
            () = relay(responses, &sender) => return,
        };
        let _ = sender.send(Err(refusal.into())).await;
    });
    ReceiverStream::new(receiver).boxed()
}

async fn relay<T>(
    mut responses: BoxStream<'static, Result<T, Status>>,
    sender: &mpsc::Sender<Result<T, Status>>,
) {
    while let Some(response) = responses.next().await {
        if sender.send(response).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tokio::sync::oneshot;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn a_revocation_ends_the_stream_and_drops_its_source() {
        let (revoke, revoked) = oneshot::channel::<()>();
        let revoked = Box::pin(async move {
            revoked.await.unwrap();
            Error::Forbidden("the role is gone".to_owned())
        });
        let source = Arc::new(());
        let source_handle = source.clone();
        let endless =
            stream::repeat_with(move || Ok::<_, Status>(Arc::strong_count(&source_handle))).boxed();
        let mut responses = relay_until_revoked(&Tasks::new(), revoked, endless);
        assert!(responses.next().await.unwrap().is_ok());
        revoke.send(()).unwrap();
        // The source is dropped although the stream is not being read.
        while Arc::strong_count(&source) > 1 {
            tokio::task::yield_now().await;
        }
        let refusal = loop {
            if let Err(refusal) = responses.next().await.unwrap() {
                break refusal;
            }
        };
        assert_eq!(refusal.code(), Code::PermissionDenied);
    }
}
