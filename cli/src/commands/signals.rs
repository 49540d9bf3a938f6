//! Signal handling for commands that follow a remote program. A signal is forwarded to the program, or it ends the command within
//! seconds, also while the command is blocked on the cluster or on its standard output.

use std::{sync::OnceLock, time::Duration};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Sandbox, sandbox::Input};
use bossctl_runtime::Exit;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::keyboard;

const SIGHUP: u32 = 1;
pub(super) const SIGINT: u32 = 2;
const SIGQUIT: u32 = 3;
const SIGUSR1: u32 = 10;
const SIGUSR2: u32 = 12;
pub(super) const SIGTERM: u32 = 15;

/// The signals that end a command.
pub(super) const TERMINATING: &[u32] = &[SIGHUP, SIGINT, SIGTERM];
/// The signals that a command can forward to its program.
pub(super) const FORWARDED: &[u32] = &[SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGTERM];

/// After this many Ctrl-C presses the command exits instead of forwarding the signal.
const INTERRUPTS_MAX: usize = 3;
/// How long to wait for the node to acknowledge a signal. Longer than a leader election.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// How long to wait for the program to exit after an unacknowledged signal.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the command has to notice a signal and clean up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The offset that shells add to a signal number to form an exit code.
const EXIT_BASE: u32 = 128;

static TEMPORARY_POD: OnceLock<Sandbox> = OnceLock::new();

/// Deletes the pod if a signal ends this process while the command is blocked on its output.
pub(super) fn delete_on_forced_exit(sandbox: &Sandbox) {
    TEMPORARY_POD.get_or_init(|| sandbox.clone());
}

/// The exit code that a shell reports for a signal.
pub(super) fn exit_status(number: u32) -> Exit {
    Exit::Program(u8::try_from(EXIT_BASE.saturating_add(number)).unwrap_or(u8::MAX))
}

/// The program that signals are forwarded to.
#[derive(Clone)]
pub(super) struct Recipient {
    pub(super) sandbox: Sandbox,
    /// The stream attached to the program, if any.
    pub(super) input: Option<Input>,
}

/// Handles signals on a separate thread. Keep this value alive until the command ends, because
/// dropping it does not restore the default signal dispositions.
pub(super) struct Signals {
    recipient: watch::Sender<Option<Recipient>>,
    events: mpsc::Receiver<Event>,
    tasks: Tasks,
}

enum Event {
    Forwarded,
    Terminate(u32),
}

impl Signals {
    /// Installs the handlers. Without a recipient, each of these signals ends the command.
    pub(super) fn listen(numbers: &[u32]) -> Self {
        let is_nohup = is_ignored(SIGHUP);
        let handled = numbers.iter().filter(|number| !(is_nohup && **number == SIGHUP));
        let received = stream::select_all(handled.filter_map(|number| received(*number))).boxed();
        let (recipient, current) = watch::channel(None);
        let (sender, events) = mpsc::channel(1);
        let tasks = Tasks::new();
        let token = tasks.token();
        tasks.spawn("signals", OnExit::Log, async move {
            token.run_until_cancelled(handle(received, current, sender)).await;
        });
        Self { recipient, events, tasks }
    }

    /// Returns the sender that sets the recipient of signals.
    pub(super) fn recipient(&self) -> watch::Sender<Option<Recipient>> {
        self.recipient.clone()
    }

    /// Resolves with a signal that ends the command. The process is forced to exit a few seconds
    /// later.
    pub(super) async fn termination(&mut self) -> u32 {
        while let Some(event) = self.events.recv().await {
            if let Event::Terminate(number) = event {
                return number;
            }
        }
        std::future::pending().await
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

fn received(number: u32) -> Option<BoxStream<'static, u32>> {
    // These two have other numbers on macOS than in a sandbox.
    let kind = match number {
        SIGUSR1 => SignalKind::user_defined1(),
        SIGUSR2 => SignalKind::user_defined2(),
        _ => SignalKind::from_raw(i32::try_from(number).ok()?),
    };
    let mut signal = signal(kind).ok()?;
    let received = stream::poll_fn(move |context| signal.poll_recv(context));
    Some(received.map(move |()| number).boxed())
}

/// Whether the signal was ignored by the parent process, as `nohup` does.
#[expect(
    unsafe_code,
    reason = "neither rustix nor nix reads a signal's action without changing it"
)]
fn is_ignored(number: u32) -> bool {
    // SAFETY: zeros are a valid action, and without a new one the call only writes the current one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(number.cast_signed(), std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

async fn handle(
    mut received: BoxStream<'static, u32>,
    recipient: watch::Receiver<Option<Recipient>>,
    events: mpsc::Sender<Event>,
) {
    let mut interrupts = 0;
    while let Some(number) = received.next().await {
        let recipient = recipient.borrow().clone();
        interrupts += usize::from(number == SIGINT && recipient.is_some());
        if let Some(recipient) = recipient.filter(|_| interrupts < INTERRUPTS_MAX) {
            let is_delivered = recipient.deliver(number).await;
            if matches!(number, SIGUSR1 | SIGUSR2) {
                continue;
            }
            if is_delivered && is_responsive(&events).await {
                continue;
            }
        }
        let _ = events.try_send(Event::Terminate(number));
        sleep(CLEANUP_TIMEOUT).await;
        keyboard::restore_terminal();
        if let Some(sandbox) = TEMPORARY_POD.get() {
            let _ = timeout(CLEANUP_TIMEOUT, Box::pin(sandbox.delete(Some(0)))).await;
        }
        std::process::exit(exit_status(number).code().into());
    }
}

/// Whether the command still consumes events. A command that is blocked on stdout would never see
/// its program exit.
async fn is_responsive(events: &mpsc::Sender<Event>) -> bool {
    let _ = events.try_send(Event::Forwarded);
    timeout(CLEANUP_TIMEOUT, events.reserve()).await.is_ok()
}

impl Recipient {
    /// Sends the signal in a separate RPC, and returns whether the node acknowledged it. On the
    /// attached stream, the signal would not be acknowledged and would queue behind unread input.
    async fn deliver(&self, number: u32) -> bool {
        let acknowledged = async {
            while self.sandbox.signal(number).await.is_err() {
                sleep(RETRY_BACKOFF).await;
            }
        };
        if timeout(DELIVERY_TIMEOUT, acknowledged).await.is_ok() {
            return true;
        }
        // A caller at its stream limit cannot open another stream, but can use the attached one.
        if let Some(input) = &self.input {
            let _ = tokio::join!(
                timeout(FALLBACK_TIMEOUT, input.signal(number)),
                sleep(FALLBACK_TIMEOUT)
            );
        }
        false
    }
}
