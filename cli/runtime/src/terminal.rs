//! Terminal output for commands: stdout, diagnostics, spinners and progress bars.

use std::{
    future::poll_fn,
    io::{self, IsTerminal, Write},
    os::fd::AsFd,
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
};

use crate::Exit;

/// How long an operation may take before a spinner appears.
const SPINNER_DELAY: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);

/// Set when the command must finish its work even if stdout is closed.
static CONTINUE_ON_CLOSED_STDOUT: AtomicBool = AtomicBool::new(false);
/// Set when a write to stdout has failed.
static IS_TRUNCATED: AtomicBool = AtomicBool::new(false);

/// Keeps the process running when stdout is closed, so that a command that makes several changes
/// does not stop halfway.
pub fn continue_on_closed_stdout() {
    CONTINUE_ON_CLOSED_STDOUT.store(true, Ordering::Relaxed);
}

/// Returns the final exit status. Lost output overrides success, and the status of a remote program.
#[must_use]
pub fn exit(status: Exit) -> Exit {
    match status {
        Exit::Ok | Exit::Program(_) if IS_TRUNCATED.load(Ordering::Relaxed) => Exit::OutputFailed,
        status => status,
    }
}

/// Writes to standard output. On a broken pipe (`bossctl get pods | head -1`) the process exits
/// silently. Any other failure is reported with its own exit code, so that truncated output is not
/// mistaken for complete output.
pub fn print(text: &str) {
    print_bytes(text.as_bytes());
}

/// Writes raw bytes to standard output.
pub fn print_bytes(bytes: &[u8]) {
    if !try_print(bytes) && !CONTINUE_ON_CLOSED_STDOUT.load(Ordering::Relaxed) {
        std::process::exit(exit(Exit::Ok).code().into());
    }
}

/// Like `print_bytes`, but returns false on a failure instead of exiting, for callers that need
/// to clean up.
pub fn try_print(bytes: &[u8]) -> bool {
    let mut stdout = io::stdout().lock();
    match write_all(&mut stdout, bytes) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => false,
        Err(_) if IS_TRUNCATED.load(Ordering::Relaxed) => false,
        Err(error) => {
            note(&format!("error: cannot write standard output: {error}"));
            IS_TRUNCATED.store(true, Ordering::Relaxed);
            false
        }
    }
}

/// Writes all bytes, even if another process has made the shared descriptor non-blocking.
fn write_all(stdout: &mut io::StdoutLock<'_>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match stdout.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) => wait_until_writable(error, stdout)?,
        }
    }
    while let Err(error) = stdout.flush() {
        wait_until_writable(error, stdout)?;
    }
    Ok(())
}

/// Waits until a write can be retried, or returns the error if it is permanent.
fn wait_until_writable(error: io::Error, stdout: &impl AsFd) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::Interrupted => Ok(()),
        io::ErrorKind::WouldBlock => {
            let mut fds = [PollFd::new(stdout, PollFlags::OUT)];
            match poll(&mut fds, None) {
                Ok(_) | Err(Errno::INTR) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }
        _ => Err(error),
    }
}

/// Writes raw bytes to standard error.
pub fn note_bytes(bytes: &[u8]) {
    let mut stderr = io::stderr().lock();
    let _ = stderr.write_all(bytes).and_then(|()| stderr.flush());
}

/// Writes a diagnostic line to standard error.
pub fn note(text: &str) {
    // There is nowhere to report a failure to write to stderr.
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Awaits `work`, and shows a spinner with a label if it takes over a second and stderr is a
/// terminal.
pub async fn with_spinner<T>(label: &str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut output = None;
    let finish = poll_fn(|context| work.as_mut().poll(context).map(|value| output = Some(value)));
    show_spinner_during(label, pin!(finish)).await;
    output.expect("the work has finished")
}

/// Not generic, because most commands show a spinner, and each would get its own copy.
async fn show_spinner_during(label: &str, mut work: Pin<&mut dyn Future<Output = ()>>) {
    if !io::stderr().is_terminal() {
        return work.await;
    }
    if tokio::time::timeout(SPINNER_DELAY, &mut work).await.is_ok() {
        return;
    }
    let spinner = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
        spinner.set_style(style);
    }
    spinner.set_message(label.to_owned());
    spinner.enable_steady_tick(TICK);
    work.await;
    spinner.finish_and_clear();
}

/// A progress bar on standard error, shown only on a terminal.
pub struct Bar(ProgressBar);

impl Default for Bar {
    fn default() -> Self {
        let bar =
            if io::stderr().is_terminal() { ProgressBar::new(0) } else { ProgressBar::hidden() };
        let template = "{bar:30} {bytes} of {total_bytes}, {msg} ({elapsed})";
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        Self(bar)
    }
}

impl Bar {
    /// Updates the message, the position and the total.
    pub fn show(&self, message: &str, bytes_done: u64, bytes: u64) {
        self.0.set_length(bytes);
        self.0.set_position(bytes_done);
        self.0.set_message(message.to_owned());
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.0.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_returns_the_result_of_the_future() {
        assert_eq!(with_spinner("x", async { 5 }).await, 5);
    }
}
