//! Lets this process act as a proxy for another: bridges its standard streams, signals and terminal
//! size to an [`Io`].

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::AsFd,
    task::Poll,
    thread,
};

use bytes::Bytes;
use nix::libc;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
};

use crate::{
    process::{self, Caller, Control, Input, Io, Output},
    protocol::{CHUNK_BYTES, Size},
};

/// The signals that are forwarded in addition to the real-time signals. The others cannot be caught
/// or concern only this process.
const FORWARDED_SIGNALS: [i32; 12] = [
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGABRT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGTERM,
    libc::SIGCONT,
    libc::SIGTSTP,
    libc::SIGWINCH,
    libc::SIGPWR,
];

/// Returns an `Io` for this process, and a future that must be polled to forward signals. The
/// future completes when the [`Io`]'s output is dropped and fully written. Needs a tokio runtime.
/// The monitor has already put the terminal, if any, into raw mode.
pub fn bridge(is_terminal: bool) -> io::Result<(Io, impl Future<Output = ()> + Send)> {
    let (Caller { input, control, output }, io) = process::channel();
    let numbers = FORWARDED_SIGNALS.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    let mut signals = numbers
        .map(|number| Ok((number, signal(SignalKind::from_raw(number))?)))
        .collect::<io::Result<Vec<_>>>()?;
    // Use threads, because a terminal is shared with other processes that do not expect O_NONBLOCK.
    let stdin = duplicate(io::stdin())?;
    let stdout = duplicate(io::stdout())?;
    let stderr = duplicate(io::stderr())?;
    let (written, all_written) = oneshot::channel::<()>();
    let resizes = is_terminal.then(|| control.downgrade());
    thread::Builder::new().spawn(move || read(stdin, &input, resizes.as_ref()))?;
    thread::Builder::new().spawn(move || {
        write(output, stdout, stderr);
        drop(written);
    })?;
    let forward = async move {
        // The size may have changed before the handler was installed.
        let mut next = is_terminal.then_some(libc::SIGWINCH);
        loop {
            let event = match next {
                Some(libc::SIGWINCH) if is_terminal => size().map(Control::Resize),
                other => other.map(Control::Signal),
            };
            if let Some(event) = event {
                let _ = control.send(event).await;
            }
            next = std::future::poll_fn(|context| {
                let received = signals.iter_mut().find_map(|(number, signal)| {
                    signal.poll_recv(context).is_ready().then_some(*number)
                });
                received.map_or(Poll::Pending, |number| Poll::Ready(Some(number)))
            })
            .await;
        }
    };
    Ok((io, async {
        tokio::select! {
            _ = all_written => {}
            () = forward => {}
        }
    }))
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

fn size() -> Option<Size> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    Some(Size { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

fn read(mut stdin: File, input: &mpsc::Sender<Input>, resizes: Option<&mpsc::WeakSender<Control>>) {
    let mut last_size = None;
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let data = match stdin.read(&mut buffer) {
            Ok(length @ 1..) => Bytes::copy_from_slice(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(_) | Err(_) => break,
        };
        // Input must not overtake an earlier resize whose SIGWINCH is still pending.
        if let Some(control) = resizes.and_then(mpsc::WeakSender::upgrade)
            && let Some(size) = size()
            && last_size.replace(size) != Some(size)
        {
            let _ = control.blocking_send(Control::Resize(size));
        }
        if input.blocking_send(Input::Data(data)).is_err() {
            return;
        }
    }
    let _ = input.blocking_send(Input::End);
}

fn write(mut output: mpsc::Receiver<Output>, mut stdout: File, mut stderr: File) {
    while let Some(next) = output.blocking_recv() {
        // Ignore write errors: the exit status matters even if nothing reads the output.
        let _ = match next {
            Output::Stdout(bytes) => stdout.write_all(&bytes),
            Output::Stderr(bytes) => stderr.write_all(&bytes),
        };
    }
}
