//! What a person types or pipes here, for a program elsewhere: the bytes, the size of the terminal, and the keys with
//! which one leaves. Knows no program.

use std::{
    io::{self, IsTerminal, Read},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::sandbox::{CommandHandle, Error, Input};
use boss_proto::{limits::EXEC_MESSAGE_BYTES_MAX, v1};
use bytes::Bytes;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use crate::{output::clean, terminal};
pub use keys::DetachKeys;

mod keys;

/// Typed ahead, while the program reads something else: who wants to leave must be heard all the same.
const INPUT_MAX: usize = 64;
const EVENTS_MAX: usize = 8;
/// For a size to find the program.
const EVENT_WAIT_MAX: Duration = Duration::from_secs(5);

/// What takes the keys. One that has ended or does not read may still have output, so nothing fails here.
pub(super) trait Program {
    async fn take(&self, bytes: Bytes);
    async fn take_end(&self);
    async fn take_size(&self, size: v1::TerminalSize);
}

impl Program for Input {
    async fn take(&self, bytes: Bytes) {
        self.write(bytes).await;
    }

    async fn take_end(&self) {
        self.close().await;
    }

    async fn take_size(&self, size: v1::TerminalSize) {
        self.resize(size.rows, size.columns).await;
    }
}

impl Program for CommandHandle {
    async fn take(&self, bytes: Bytes) {
        match self.write(bytes).await {
            Ok(()) | Err(Error::CommandFinished(_) | Error::InputClosed(_)) => {}
            Err(error) => terminal::note(&format!(
                "warning: input may be lost: {}",
                clean(&error.to_string())
            )),
        }
    }

    async fn take_end(&self) {
        let _ = self.close_input().await;
    }

    async fn take_size(&self, size: v1::TerminalSize) {
        let _ = self.resize(size).await;
    }
}

/// What is listened to.
pub(super) struct Options {
    /// What is typed or piped.
    pub(super) stdin: bool,
    /// Every key goes to the program, also Ctrl-C.
    pub(super) raw: bool,
    /// With which one leaves a program that has a terminal.
    pub(super) detach_keys: DetachKeys,
}

/// Listens for as long as it lives.
pub(super) struct Keyboard {
    input: mpsc::Receiver<Bytes>,
    events: mpsc::Receiver<Event>,
    tasks: Tasks,
    /// Restored when this ends, however it does.
    _raw: Option<Raw>,
}

enum Event {
    Resized(v1::TerminalSize),
    Detached,
}

impl Keyboard {
    /// Begins to listen.
    pub(super) fn open(options: Options) -> Self {
        let (typed, input) = mpsc::channel(INPUT_MAX);
        let (happened, events) = mpsc::channel(EVENTS_MAX);
        let tasks = Tasks::new();
        let raw = options.raw.then(Raw::begin).flatten();
        if options.raw {
            watch_size(&tasks, happened.clone());
        }
        if options.stdin {
            let keys = if options.raw { options.detach_keys } else { DetachKeys::none() };
            // A thread of its own, which may be in a read when the process ends.
            std::thread::spawn(move || read_keys(keys, &typed, &happened));
        }
        Self { input, events, tasks, _raw: raw }
    }

    /// Resolves when the user detaches from a program that cannot be reached now. What is typed waits for it.
    pub(super) async fn detached(&mut self) {
        while let Some(event) = self.events.recv().await {
            if matches!(event, Event::Detached) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Passes everything on, until the user detaches. May be dropped and called again, for another connection.
    pub(super) async fn pass_on(&mut self, program: impl Program) {
        let Self { input, events, .. } = self;
        let typing = async {
            while let Some(bytes) = input.recv().await {
                program.take(bytes).await;
            }
            program.take_end().await;
            std::future::pending().await
        };
        let happening = async {
            while let Some(event) = events.recv().await {
                let Event::Resized(size) = event else { return };
                // A program that reads nothing must not keep the user from detaching.
                let _ = tokio::time::timeout(EVENT_WAIT_MAX, program.take_size(size)).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = happening => {}
            () = typing => {}
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

fn watch_size(tasks: &Tasks, to: mpsc::Sender<Event>) {
    let Ok(mut signals) = signal(SignalKind::window_change()) else { return };
    let token = tasks.token();
    tasks.spawn("terminal size", OnExit::Log, async move {
        let pass = async {
            while signals.recv().await.is_some() {
                if let Some(size) = size()
                    && to.send(Event::Resized(size)).await.is_err()
                {
                    return;
                }
            }
        };
        token.run_until_cancelled(pass).await;
    });
}

fn read_keys(mut keys: DetachKeys, typed: &mpsc::Sender<Bytes>, happened: &mpsc::Sender<Event>) {
    read_each(|bytes| {
        let (bytes, has_left) = keys.look(bytes);
        let is_taken = bytes.is_empty() || typed.blocking_send(bytes.into()).is_ok();
        if has_left {
            let _ = happened.blocking_send(Event::Detached);
        }
        is_taken && !has_left
    });
}

/// Passes on standard input until it ends, or nobody takes it.
pub(super) fn read_input(sender: &mpsc::Sender<Bytes>) {
    read_each(|bytes| sender.blocking_send(Bytes::copy_from_slice(bytes)).is_ok());
}

fn read_each(mut take: impl FnMut(&[u8]) -> bool) {
    let mut buffer = vec![0; EXEC_MESSAGE_BYTES_MAX];
    loop {
        match io::stdin().lock().read(&mut buffer) {
            Ok(0) => return,
            Ok(length) => {
                if !take(&buffer[..length]) {
                    return;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

/// Of the terminal here, if there is one.
pub(super) fn size() -> Option<v1::TerminalSize> {
    let size = tcgetwinsize(io::stdin()).ok()?;
    Some(v1::TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

/// Whether somebody types here.
pub(super) fn is_terminal() -> bool {
    io::stdin().is_terminal()
}

/// While it lives, every key goes to the program.
struct Raw;

/// The terminal's settings before raw mode. Global like the terminal: a signal can end the process without unwinding.
static SETTINGS: Mutex<Option<Termios>> = Mutex::new(None);

/// Leaves raw mode, if the terminal is in it.
pub(super) fn restore_terminal() {
    if let Some(before) = SETTINGS.lock().unwrap_or_else(PoisonError::into_inner).take() {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &before);
    }
}

impl Raw {
    fn begin() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        *SETTINGS.lock().unwrap_or_else(PoisonError::into_inner) = Some(before);
        Some(Self)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        restore_terminal();
    }
}
