//! Shared parts of the streams into a sandbox: their errors, and the forwarding of a guest's output
//! in size-limited messages.

use boss_node_runtime::guest;
use boss_proto::{commands, limits::EXEC_MESSAGE_BYTES_MAX, streams::Purpose};
use boss_trace::Span;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::channels::Output;
use crate::sandbox::Sandbox;

/// The maximum length of a guest's message that is shown to the caller.
const TEXT_CHARS_MAX: usize = 4_096;

/// Starts the span of the process that `request` starts, if any, and passes its context to it.
pub(super) fn trace_process(sandbox: &Sandbox, request: &mut guest::Open) -> Span {
    let Some(start) = request.start.as_mut().filter(|_| boss_trace::is_enabled()) else {
        return Span::default();
    };
    let mut span = Span::start("process.exec");
    span.set("k8s.pod.uid", &sandbox.id.uid);
    span.set("k8s.container.name", &sandbox.container);
    // The empty value hides the container's variable, which belongs to the request that created
    // the pod, or to the source of a forked microVM.
    let traceparent = span.context().map(|context| context.to_string()).unwrap_or_default();
    start.base_env.insert(0, (boss_trace::VARIABLE.to_owned(), traceparent));
    span
}

/// Ends the span of a process.
pub(super) fn record_outcome(mut span: Span, outcome: &Result<guest::Outcome, guest::Error>) {
    match outcome {
        Ok(guest::Outcome::Exited(code)) => span.set_number("process.exit.code", *code),
        Ok(guest::Outcome::Signaled(number)) => span.set_number("boss.process.signal", *number),
        Ok(guest::Outcome::Detached) => {}
        Ok(guest::Outcome::NotStarted(..)) => span.fail("NotStarted"),
        Ok(guest::Outcome::Lost(_)) | Err(_) => span.fail("SandboxError"),
    }
}

/// The errors that are sent to the caller. Released clients match on the wording of the first
/// three, so it must not change.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("nothing of container {0:?} runs")]
    NotRunning(String),
    #[error("container {0:?} has not started")]
    NotStarted(String),
    #[error("the program has ended: `bossctl logs` shows what it has written")]
    NothingToAttach,
    #[error("{}", shorten(.0))]
    Guest(String),
}

impl Error {
    /// Converts an error from the guest of this container.
    pub(super) fn from_guest(container: &str, error: guest::Error) -> Self {
        use guest::Error::{
            Copy, Ended, Io, NotRunning, NotStarted, Refused, Stopped, Unsupported,
        };
        match error {
            NotRunning => Self::NotRunning(container.to_owned()),
            NotStarted => Self::NotStarted(container.to_owned()),
            Io(_) if error.is_not_running() => Self::NotRunning(container.to_owned()),
            Ended | Stopped | Unsupported(_) | Refused(_) | Copy(_) | Io(_) => {
                Self::Guest(error.to_string())
            }
        }
    }
}

pub(super) fn shorten(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// Returns the notice about skipped output, which may be shown on a terminal in raw mode.
pub(super) fn skipped_notice(bytes: u64) -> Bytes {
    commands::skipped_notice(bytes).replace('\n', "\r\n").into()
}

/// Splits bytes into parts that fit a message.
pub(super) fn chunks(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(EXEC_MESSAGE_BYTES_MAX)))
    })
}

/// Forwards a guest's output to the caller until it ends. If the caller has gone, the whole stream
/// is dropped.
pub(super) async fn forward<P: Purpose>(
    mut receiver: mpsc::Receiver<guest::Output>,
    sender: &Output<P>,
    mut response: impl FnMut(guest::Output) -> Option<P::FromNode>,
) {
    while let Some(output) = receiver.recv().await {
        for output in split_to_fit(output) {
            if let Some(response) = response(output) {
                let _ = sender.send(&response).await;
            }
        }
    }
}

fn split_to_fit(output: guest::Output) -> Vec<guest::Output> {
    match output {
        guest::Output::Attached(mut attached) => {
            attached.screen.truncate(EXEC_MESSAGE_BYTES_MAX);
            vec![guest::Output::Attached(attached)]
        }
        guest::Output::Stdout(bytes) => chunks(bytes).map(guest::Output::Stdout).collect(),
        guest::Output::Stderr(bytes) => chunks(bytes).map(guest::Output::Stderr).collect(),
        other => vec![other],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_messages_are_limited_in_size_without_losing_output() {
        let bytes = Bytes::from_iter((0..=u8::MAX).cycle().take(2 * EXEC_MESSAGE_BYTES_MAX + 1));
        let parts: Vec<Bytes> = chunks(bytes.clone()).collect();
        assert_eq!((parts.len(), parts.concat()), (3, bytes.to_vec()));
        assert_eq!(split_to_fit(guest::Output::Stderr(bytes)).len(), 3);
        let error = Error::from_guest("main", guest::Error::Copy("é".repeat(2 * TEXT_CHARS_MAX)));
        assert_eq!(error.to_string().chars().count(), TEXT_CHARS_MAX);
    }
}
