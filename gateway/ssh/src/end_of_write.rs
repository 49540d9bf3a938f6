//! Detects OpenSSH's "end of write" request, which says that the client's standard output is closed.
//!
//! russh has no callback for the request. It only logs the name, without the channel, so the request
//! is honored only on a connection that has had a single session.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

/// OpenSSH's client sends the request only to servers whose version starts with `OpenSSH`.
pub(crate) const SERVER_ID: &str = "SSH-2.0-OpenSSH_compatible Boss";
const WARNING: &str = "unknown channel request eow@openssh.com";

tokio::task_local! {
    /// The state of the connection that is being polled, which a logger cannot be passed.
    static CURRENT: Arc<EndOfWrite>;
}

/// The state of one connection.
#[derive(Default)]
pub(crate) struct EndOfWrite {
    received: AtomicBool,
    sessions: AtomicUsize,
}

impl EndOfWrite {
    /// Runs russh's future of a connection, and records the request.
    pub(crate) async fn observe<F: Future>(self: Arc<Self>, connection: F) -> F::Output {
        if log::set_logger(&Logger).is_ok() {
            log::set_max_level(log::LevelFilter::Warn);
        }
        CURRENT.scope(self, connection).await
    }

    /// Counts a session. Closed ones still count, because their request may arrive late.
    pub(crate) fn add_session(&self) {
        self.sessions.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether the client discards the standard output of the only session.
    pub(crate) fn is_output_closed(&self) -> bool {
        self.received.load(Ordering::SeqCst) && self.sessions.load(Ordering::SeqCst) == 1
    }
}

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target().starts_with("russh::")
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) && record.args().to_string() == WARNING {
            let _ = CURRENT.try_with(|state| state.received.store(true, Ordering::SeqCst));
        }
    }

    fn flush(&self) {}
}
