//! Forwards local input to a remote program: standard input, the terminal size, and the detach key
//! sequence.

use std::{
    io::{self, IsTerminal, Read},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::sandbox::{CommandHandle, Error, Input};
use boss_proto::{limits::EXEC_MESSAGE_BYTES_MAX, v1};
use bossctl_args::DetachKeys;
use bossctl_runtime::{output::clean, terminal};
use bytes::Bytes;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

/// The number of input chunks buffered while the program is not reading, so that the detach keys
/// are still noticed.
const INPUT_MAX: usize = 64;
const EVENTS_MAX: usize = 8;
/// The timeout for sending a new terminal size to the program.
const RESIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// A receiver of input. The methods do not fail, because a program that has exited or does not read
/// may still have output to print.
pub(super) trait InputSink {
    async fn send_input(&self, bytes: Bytes);
    async fn send_eof(&self);
    async fn send_size(&self, size: v1::TerminalSize);
}

impl InputSink for Input {
    async fn send_input(&self, bytes: Bytes) {
        // Further input is kept for the next connection.
        if !self.write(bytes).await {
            std::future::pending().await
        }
    }

    async fn send_eof(&self) {
        self.close().await;
    }

    async fn send_size(&self, size: v1::TerminalSize) {
        self.resize(size.rows, size.columns).await;
    }
}

impl InputSink for CommandHandle {
    async fn send_input(&self, bytes: Bytes) {
        match self.write(bytes).await {
            Ok(()) | Err(Error::CommandFinished(_) | Error::InputClosed(_)) => {}
            Err(error) => terminal::note(&format!(
                "warning: input may be lost: {}",
                clean(&error.to_string())
            )),
        }
    }

    async fn send_eof(&self) {
        let _ = self.close_input().await;
    }

    async fn send_size(&self, size: v1::TerminalSize) {
        let _ = self.resize(size).await;
    }
}

/// Options that select the input to forward.
pub(super) struct Options {
    /// Whether to forward standard input.
    pub(super) stdin: bool,
    /// Whether to use raw mode, in which every key goes to the program, including Ctrl-C.
    pub(super) raw: bool,
    /// The key sequence that detaches from a program with a terminal.
    pub(super) detach_keys: DetachKeys,
}

/// Reads local input until it is dropped.
pub(super) struct Keyboard {
    input: mpsc::Receiver<Bytes>,
    events: mpsc::Receiver<Event>,
    tasks: Tasks,
    /// Restores the terminal's settings on drop.
    _raw: Option<RawMode>,
}

enum Event {
    Resized(v1::TerminalSize),
    Detached,
}

impl Keyboard {
    /// Starts reading input.
    pub(super) fn open(options: Options) -> Self {
        let (input_sender, input) = mpsc::channel(INPUT_MAX);
        let (event_sender, events) = mpsc::channel(EVENTS_MAX);
        let tasks = Tasks::new();
        let raw = options.raw.then(RawMode::enter).flatten();
        if options.raw {
            watch_size(&tasks, event_sender.clone());
        }
        if options.stdin {
            let keys = if options.raw { options.detach_keys } else { DetachKeys::none() };
            // Use a dedicated thread, because it may still be blocked in a read when the process
            // exits.
            std::thread::spawn(move || read_keys(keys, &input_sender, &event_sender));
        }
        Self { input, events, tasks, _raw: raw }
    }

    /// Resolves when the user detaches while the program is unreachable. Typed input stays buffered
    /// for the program.
    pub(super) async fn wait_for_detach(&mut self) {
        while let Some(event) = self.events.recv().await {
            if matches!(event, Event::Detached) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Forwards input and size changes until the user detaches. The future may be dropped and the
    /// method called again for another connection.
    pub(super) async fn forward(&mut self, program: impl InputSink) {
        let Self { input, events, .. } = self;
        let forward_input = async {
            while let Some(bytes) = input.recv().await {
                program.send_input(bytes).await;
            }
            program.send_eof().await;
            std::future::pending().await
        };
        let forward_events = async {
            while let Some(event) = events.recv().await {
                let Event::Resized(size) = event else { return };
                // A program that does not read must not keep the user from detaching.
                let _ = tokio::time::timeout(RESIZE_TIMEOUT, program.send_size(size)).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = forward_events => {}
            () = forward_input => {}
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

fn watch_size(tasks: &Tasks, events: mpsc::Sender<Event>) {
    let Ok(mut signals) = signal(SignalKind::window_change()) else { return };
    let token = tasks.token();
    tasks.spawn("terminal size", OnExit::Log, async move {
        let forward_sizes = async {
            while signals.recv().await.is_some() {
                if let Some(size) = size()
                    && events.send(Event::Resized(size)).await.is_err()
                {
                    return;
                }
            }
        };
        token.run_until_cancelled(forward_sizes).await;
    });
}

fn read_keys(
    mut keys: DetachKeys,
    input_sender: &mpsc::Sender<Bytes>,
    event_sender: &mpsc::Sender<Event>,
) {
    read_each(|bytes| {
        let (bytes, has_detached) = keys.scan(bytes);
        let is_sent = bytes.is_empty() || input_sender.blocking_send(bytes.into()).is_ok();
        if has_detached {
            let _ = event_sender.blocking_send(Event::Detached);
        }
        is_sent && !has_detached
    });
}

/// Forwards standard input until it ends or the receiver is dropped.
pub(super) fn read_input(sender: &mpsc::Sender<Bytes>) {
    read_each(|bytes| sender.blocking_send(Bytes::copy_from_slice(bytes)).is_ok());
}

fn read_each(mut consume: impl FnMut(&[u8]) -> bool) {
    let mut buffer = vec![0; EXEC_MESSAGE_BYTES_MAX];
    loop {
        match io::stdin().lock().read(&mut buffer) {
            Ok(0) => return,
            Ok(length) => {
                if !consume(&buffer[..length]) {
                    return;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

/// Returns the size of the local terminal, if there is one.
pub(super) fn size() -> Option<v1::TerminalSize> {
    let size = tcgetwinsize(io::stdin()).ok()?;
    Some(v1::TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

/// Returns whether standard input is a terminal.
pub(super) fn is_terminal() -> bool {
    io::stdin().is_terminal()
}

/// A guard that keeps the terminal in raw mode.
struct RawMode;

/// The terminal's settings before raw mode. They are global, because a signal can terminate the
/// process without unwinding.
static SETTINGS: Mutex<Option<Termios>> = Mutex::new(None);

/// Leaves raw mode, if the terminal is in it.
pub(super) fn restore_terminal() {
    if let Some(original) = SETTINGS.lock().unwrap_or_else(PoisonError::into_inner).take() {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &original);
    }
}

impl RawMode {
    fn enter() -> Option<Self> {
        let original = tcgetattr(io::stdin()).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        *SETTINGS.lock().unwrap_or_else(PoisonError::into_inner) = Some(original);
        Some(Self)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        restore_terminal();
    }
}
