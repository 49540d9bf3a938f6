//! Exec sessions: programs that outlive their caller's connection. While the caller is
//! disconnected, this server keeps checking its permissions and terminates the program if they are
//! revoked. If this server goes down, the node keeps the program until its keep time expires.

use std::time::Duration;

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::v1::{ExecAway, ExecHangUp, ExecRequest, ExecResponse, exec_request::Body};
use boss_server_access::error::Error;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// The keep time for callers that specify none.
const KEEP_TIME_DEFAULT: Duration = Duration::from_secs(60 * 60);
/// How long to wait for the node to terminate a program after a hang-up.
const HANG_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The server's side of one exec session.
pub(super) struct ExecSession {
    /// Resolves when the caller loses its permission, or when this server could no longer learn of
    /// that.
    pub(super) revoked: BoxFuture<'static, Error>,
    /// The channel for this server's own control messages to the node.
    pub(super) control: mpsc::Sender<ExecRequest>,
    /// How long the caller may stay disconnected.
    pub(super) keep_time: Duration,
}

type ExecResponses = BoxStream<'static, Result<ExecResponse, Status>>;

impl ExecSession {
    /// Relays the node's responses while the caller is connected and authorized.
    pub(super) fn relay(self, tasks: &Tasks, mut responses: ExecResponses) -> ExecResponses {
        let (sender, receiver) = mpsc::channel(1);
        tasks.spawn("kept-program", OnExit::Log, async move {
            let Self { mut revoked, control, keep_time } = self;
            let relay_responses = async {
                while let Some(response) = responses.next().await {
                    if sender.send(response).await.is_err() {
                        return true;
                    }
                }
                false
            };
            let refusal = tokio::select! {
                biased;
                refusal = &mut revoked => Some(refusal),
                () = sender.closed() => None,
                is_disconnected = relay_responses => if is_disconnected { None } else { return },
            };
            let refusal = match refusal {
                Some(refusal) => refusal,
                None => {
                    let _ = control.send(control_message(Body::Away(ExecAway {}))).await;
                    let keep_time = if keep_time.is_zero() { KEEP_TIME_DEFAULT } else { keep_time };
                    tokio::select! {
                        refusal = revoked => refusal,
                        () = drain(&mut responses) => return,
                        () = tokio::time::sleep(keep_time) => return,
                    }
                }
            };
            let refusal = Status::from(refusal);
            // A partitioned server cannot tell whether the permission is revoked. The caller can
            // reattach through another server.
            let is_revoked = refusal.code() != Code::Unavailable;
            let _ = sender.send(Err(refusal)).now_or_never();
            if is_revoked {
                let _ = control.send(control_message(Body::HangUp(ExecHangUp {}))).await;
                let _ = tokio::time::timeout(HANG_UP_TIMEOUT, drain(&mut responses)).await;
            }
        });
        ReceiverStream::new(receiver).boxed()
    }
}

fn control_message(body: Body) -> ExecRequest {
    ExecRequest { body: Some(body) }
}

async fn drain(responses: &mut ExecResponses) {
    while responses.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, stream};
    use tokio::sync::oneshot;

    use super::*;

    /// Starts a session with a silent node. The returned sender revokes the caller's permission.
    fn session() -> (ExecResponses, mpsc::Receiver<ExecRequest>, oneshot::Sender<Error>) {
        let (revoke, revoked) = oneshot::channel();
        let (control, sent) = mpsc::channel(2);
        let revoked = revoked.map(|refusal| refusal.unwrap()).boxed();
        let session = ExecSession { revoked, control, keep_time: Duration::ZERO };
        (session.relay(&Tasks::new(), stream::pending().boxed()), sent, revoke)
    }

    async fn next_message(sent: &mut mpsc::Receiver<ExecRequest>) -> Option<Body> {
        sent.recv().await.and_then(|message| message.body)
    }

    #[tokio::test]
    async fn a_detached_program_is_terminated_when_the_permission_is_revoked() {
        let (responses, mut sent, revoke) = session();
        drop(responses);
        assert_eq!(next_message(&mut sent).await, Some(Body::Away(ExecAway {})));
        assert!(revoke.send(Error::Forbidden("the role is gone".to_owned())).is_ok());
        assert_eq!(next_message(&mut sent).await, Some(Body::HangUp(ExecHangUp {})));
    }

    #[tokio::test]
    async fn a_partitioned_server_terminates_no_program() {
        let (mut responses, mut sent, revoke) = session();
        assert!(revoke.send(Error::Unavailable("no leader".to_owned())).is_ok());
        let refusal = responses.next().await.unwrap().unwrap_err();
        assert_eq!(refusal.code(), Code::Unavailable);
        assert_eq!(next_message(&mut sent).await, None);
    }
}
