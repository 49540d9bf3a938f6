//! The input of a process, whether it was reached by exec or by attach.

mod history;

use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    v1::{self, attach_request::Body as Attach, exec_request::Body as Exec},
};
use bytes::Bytes;
use tokio::sync::mpsc;

pub use self::history::InputHistory;
use crate::{Detail, Error};

/// The input of a process. Clones write to the same process.
#[derive(Clone)]
pub struct Input(pub(crate) Sender);

#[derive(Clone)]
pub(crate) enum Sender {
    Exec(mpsc::Sender<v1::ExecRequest>),
    Attach(mpsc::Sender<v1::AttachRequest>, Option<InputHistory>),
}

impl Input {
    /// Writes the bytes, waiting until the process can accept them. Returns false once the
    /// connection has closed.
    pub async fn write(&self, bytes: impl Into<Bytes>) -> bool {
        let bytes = bytes.into();
        if let Sender::Attach(_, Some(history)) = &self.0 {
            history.record(&bytes);
        }
        self.send_bytes(bytes).await
    }

    /// Writes again what the earlier connections of an [`InputHistory`] have lost. Call it after
    /// [`Process::attach_info`](crate::sandbox::Process::attach_info), and before any other write.
    ///
    /// # Errors
    /// [`Error::Precondition`] if input may be missing that cannot be repeated.
    pub async fn repeat_lost(&self) -> Result<(), Error> {
        let Sender::Attach(_, Some(history)) = &self.0 else { return Ok(()) };
        let problem = "the connection was interrupted, and the program may have missed some input";
        let lost = history.lost().ok_or_else(|| Error::Precondition(Detail::new(problem)))?;
        self.send_bytes(lost).await;
        Ok(())
    }

    async fn send_bytes(&self, mut bytes: Bytes) -> bool {
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(EXEC_MESSAGE_BYTES_MAX));
            if !self.send(chunk, Exec::Input, Attach::Input).await {
                return false;
            }
        }
        true
    }

    /// Closes the input. A main process sees end-of-file only with `stdinOnce` and without a
    /// terminal.
    pub async fn close(&self) {
        self.send(v1::ExecInputEnd {}, Exec::InputEnd, Attach::InputEnd).await;
    }

    /// The same as [`Self::close`].
    pub async fn finish(&self) {
        self.close().await;
    }

    /// Resizes the terminal.
    pub async fn resize(&self, rows: u32, columns: u32) {
        self.send(v1::TerminalSize { rows, columns }, Exec::Resize, Attach::Resize).await;
    }

    /// Detaches and leaves the process running; it is then reported as exited with 0. A command
    /// needs a terminal for this.
    pub async fn detach(&self) {
        self.send(v1::ExecDetach {}, Exec::Detach, Attach::Detach).await;
    }

    /// Hangs up on a command that has a session, as if its terminal were closed. Other processes
    /// are not affected.
    pub async fn hang_up(&self) {
        if let Sender::Exec(sender) = &self.0 {
            let body = Some(Exec::HangUp(v1::ExecHangUp {}));
            let _ = sender.send(v1::ExecRequest { body }).await;
        }
    }

    /// Sends a signal to a main process, queued behind earlier input and unacknowledged; prefer
    /// [`Sandbox::signal`](crate::Sandbox::signal). Has no effect on commands.
    pub async fn signal(&self, number: u32) {
        if let Sender::Attach(sender, _) = &self.0 {
            let _ = sender.send(v1::AttachRequest { body: Some(Attach::Signal(number)) }).await;
        }
    }

    async fn send<T>(&self, value: T, exec: fn(T) -> Exec, attach: fn(T) -> Attach) -> bool {
        match &self.0 {
            Sender::Exec(sender) => {
                sender.send(v1::ExecRequest { body: Some(exec(value)) }).await.is_ok()
            }
            Sender::Attach(sender, _) => {
                sender.send(v1::AttachRequest { body: Some(attach(value)) }).await.is_ok()
            }
        }
    }
}
