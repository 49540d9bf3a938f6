//! A process started by the agent: its pipes or terminal, signals and exit. It can outlive the
//! attached caller.

use std::{
    fs,
    future::pending,
    io,
    os::{fd::OwnedFd, unix::fs::fchown},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use nix::{
    libc,
    pty::{OpenptyResult, openpty},
};
use rustix::{
    io::{FdFlags, fcntl_setfd, ioctl_fionbio},
    pipe::{PipeFlags, pipe_with},
    process::{Pid, getpid, getuid},
    termios::{Winsize, tcsetwinsize},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::unix::pipe,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{
    history::{History, InputHistory, OutputHistory},
    reaper::{ExitWatch, Reaper},
    spawn::spawn,
    users::User,
};
use crate::{
    process::{Control, Input, Io, Output},
    protocol::{CHUNK_BYTES, Exec, Exit, Failure, Size},
};

/// The delay between SIGHUP and SIGKILL.
const HANG_UP_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// How long to keep reading output after the process exits, since its children may hold the pipes
/// open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum capacity of a pipe.
const DRAIN_BYTES_MAX: usize = 1024 * 1024;
/// The terminal's EOF character, Ctrl-D.
const END_OF_INPUT: u8 = 4;

pub(super) struct Child {
    signaller: Signaller,
    stdin: Option<pipe::Sender>,
    /// `None` in the copy of a finished process.
    stdout: Option<pipe::Receiver>,
    /// Also `None` with a terminal, which has only one output.
    stderr: Option<pipe::Receiver>,
    pub(super) history: History,
}

/// The reason that an attach ended.
pub(super) enum AttachEnd {
    Exited(Exit),
    HungUp,
    Detached,
}

/// The recipient of a signal.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Process,
    Group,
}

#[derive(Clone)]
pub(super) struct Signaller {
    pid: Pid,
    exit: ExitWatch,
    /// Sets the exit if there is no process, because the sandbox has no main program.
    idle: Option<watch::Sender<Option<Exit>>>,
}

impl Signaller {
    /// Sends a signal. Does nothing once the process has exited, because its PID may have been
    /// reused.
    #[expect(unsafe_code, reason = "nix and rustix have no real-time signals")]
    pub(super) fn send(&self, number: i32, target: Target) {
        let pid = self.pid.as_raw_pid();
        if self.exit.borrow().is_some() {
            return;
        }
        if let Some(exit) = &self.idle {
            // These signals do not terminate a process by default.
            if !matches!(number, 0 | libc::SIGCHLD..=libc::SIGURG | libc::SIGWINCH) {
                exit.send_replace(Some(Exit::Signal(number)));
            }
        } else {
            // SAFETY: both arguments are plain integers.
            unsafe { libc::kill(if let Target::Group = target { -pid } else { pid }, number) };
        }
    }

    async fn wait(&self) -> Exit {
        let exit =
            self.exit.clone().wait_for(Option::is_some).await.ok().and_then(|exit| exit.clone());
        exit.expect("the reaper sets the exit before it drops the sender")
    }
}

impl Child {
    /// Starts the main process. Without a main program, the agent takes its place until the host
    /// sends a signal.
    pub(super) fn spawn_main(exec: &Exec, reaper: &Reaper) -> Result<Self, Failure> {
        if exec.argv != crate::IDLE_COMMAND {
            return Self::spawn(exec, reaper);
        }
        // Commands inherit the user, so an invalid one must fail the start.
        User::for_exec(exec)?;
        let ((_, stdout, stderr), _) = pipes()?;
        let (sender, exit) = watch::channel(None);
        let signaller = Signaller { pid: getpid(), exit, idle: Some(sender) };
        Ok(Self {
            signaller,
            stdin: None,
            stdout: Some(stdout),
            stderr,
            history: History::default(),
        })
    }

    pub(super) fn spawn(exec: &Exec, reaper: &Reaper) -> Result<Self, Failure> {
        let user = User::for_exec(exec)?;
        let (agent_ends, child_ends) = exec.terminal.map_or_else(pipes, terminal)?;
        // Give the user ownership so that the program can reopen /dev/stdout or its terminal.
        if user.uid != getuid().as_raw() {
            child_ends.iter().for_each(|end| drop(fchown(end, Some(user.uid), None)));
        }
        let pid = spawn(exec, &user, &child_ends)?;
        let signaller = Signaller { pid, exit: reaper.watch(pid), idle: None };
        let has_stdin = exec.terminal.is_some() || (exec.has_input && !exec.background);
        Ok(Self {
            signaller,
            stdin: has_stdin.then_some(agent_ends.0),
            stdout: Some(agent_ends.1),
            stderr: agent_ends.2,
            history: History::default(),
        })
    }

    /// Moves the history of a finished process into a copy that has its exit, but no pipes.
    pub(super) fn take_finished(&mut self) -> Self {
        let history = std::mem::take(&mut self.history);
        Self { signaller: self.signaller(), stdin: None, stdout: None, stderr: None, history }
    }

    pub(super) fn pid(&self) -> u32 {
        self.signaller.pid.as_raw_pid().unsigned_abs()
    }

    pub(super) fn signaller(&self) -> Signaller {
        self.signaller.clone()
    }

    /// Forwards input, output and signals until the process exits or the caller leaves.
    pub(super) async fn attach(&mut self, io: Io, target: Target) -> AttachEnd {
        let Io { input, mut control, output } = io;
        let Self { signaller, stdin, stdout, stderr, history } = self;
        let is_terminal = stderr.is_none();
        let terminal = stdout.as_ref().filter(|_| is_terminal);
        let terminal = terminal.and_then(|master| rustix::io::fcntl_dupfd_cloexec(master, 0).ok());
        let run = async {
            tokio::join!(
                forward_output(
                    stdout.as_mut(),
                    &mut history.stdout,
                    &output,
                    Output::Stdout,
                    signaller
                ),
                forward_output(
                    stderr.as_mut(),
                    &mut history.stderr,
                    &output,
                    Output::Stderr,
                    signaller
                ),
            );
            signaller.wait().await
        };
        let controls = async {
            loop {
                match control.recv().await {
                    Some(Control::Resize(size)) => {
                        terminal.iter().for_each(|master| resize(master, size))
                    }
                    Some(Control::Signal(number)) => signaller.send(number, target),
                    Some(Control::Detach) => return AttachEnd::Detached,
                    None => return AttachEnd::HungUp,
                }
            }
        };
        tokio::select! {
            biased;
            end = controls => end,
            never = forward_input(stdin, &mut history.stdin, input, is_terminal) => never,
            exit = run => AttachEnd::Exited(exit),
        }
    }

    /// Sends SIGHUP to the process group and, after a grace period, SIGKILL to the rest of the
    /// session.
    pub(super) async fn hang_up(self) -> Exit {
        let signaller = self.signaller();
        signaller.send(libc::SIGHUP, Target::Group);
        let _ = tokio::join!(
            timeout(HANG_UP_GRACE_PERIOD, self.discard_output()),
            sleep(HANG_UP_GRACE_PERIOD)
        );
        signaller.send(libc::SIGKILL, Target::Group);
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids =
            processes.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        // The kernel does not reuse the ID of a session that has members.
        for pid in pids.filter(|pid| is_in_session(*pid, signaller.pid)) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        signaller.wait().await
    }

    /// Drains the output until all writers have closed it, so that none of them blocks.
    pub(super) async fn discard_output(mut self) {
        let discard = async |source: Option<&mut pipe::Receiver>| {
            if let Some(source) = source {
                let _ = tokio::io::copy(source, &mut tokio::io::sink()).await;
            }
        };
        self.stdin = None;
        tokio::join!(discard(self.stdout.as_mut()), discard(self.stderr.as_mut()));
    }
}

fn is_in_session(pid: Pid, session: Pid) -> bool {
    let stat = boss_base::proc_stat::ProcStat::read(pid.as_raw_pid().unsigned_abs());
    matches!(stat, Ok(Some(stat)) if stat.session == session.as_raw_pid().unsigned_abs())
}

async fn forward_input(
    stdin: &mut Option<pipe::Sender>,
    history: &mut InputHistory,
    mut input: mpsc::Receiver<Input>,
    is_terminal: bool,
) -> AttachEnd {
    while let Some(next) = input.recv().await {
        let mut bytes = match next {
            Input::Data(bytes) => history.new_part(bytes),
            Input::End if is_terminal => Bytes::from_static(&[END_OF_INPUT]),
            Input::End => {
                *stdin = None;
                continue;
            }
        };
        // The count must be exact whenever this future is dropped.
        while let Some(open) = stdin.as_mut().filter(|_| !bytes.is_empty()) {
            match open.write(&bytes).await {
                Ok(length @ 1..) => {
                    bytes.advance(length);
                    history.written += length as u64;
                }
                _ => *stdin = None,
            }
        }
        history.written += bytes.len() as u64;
    }
    pending().await
}

/// Forwards a pipe until it is closed. Shortly after the process exits, forwards only the data that
/// is already buffered.
async fn forward_output(
    source: Option<&mut pipe::Receiver>,
    history: &mut OutputHistory,
    sink: &mpsc::Sender<Output>,
    wrap: fn(Bytes) -> Output,
    process: &Signaller,
) {
    while let Some(bytes) = history.next_unsent() {
        let Ok(()) = sink.send(wrap(bytes)).await else { return pending().await };
    }
    let Some(source) = source else { return };
    let mut drain_deadline = std::pin::pin!(async {
        process.wait().await;
        sleep(DRAIN_TIMEOUT).await;
    });
    let mut buffer = BytesMut::new();
    let mut late_bytes = 0;
    while late_bytes <= DRAIN_BYTES_MAX {
        // Reserve channel capacity first, so that no output is consumed for a caller that has left.
        let Ok(permit) = sink.reserve().await else { return pending().await };
        buffer.reserve(CHUNK_BYTES);
        let length = tokio::select! {
            biased;
            length = source.read_buf(&mut buffer) => length.unwrap_or(0),
            () = &mut drain_deadline => 0,
        };
        if length == 0 {
            return;
        }
        history.push(&buffer);
        permit.send(wrap(buffer.split().freeze()));
        late_bytes += if process.exit.borrow().is_some() { length } else { 0 };
    }
}

type StdioEnds = ((pipe::Sender, pipe::Receiver, Option<pipe::Receiver>), [OwnedFd; 3]);

fn pipes() -> io::Result<StdioEnds> {
    let pipe = || pipe_with(PipeFlags::CLOEXEC);
    let (stdin, input) = pipe()?;
    let (output, stdout) = pipe()?;
    let (errors, stderr) = pipe()?;
    Ok(((sender(input)?, receiver(output)?, Some(receiver(errors)?)), [stdin, stdout, stderr]))
}

fn terminal(size: Size) -> io::Result<StdioEnds> {
    let OpenptyResult { master, slave } = openpty(None, None)?;
    [&master, &slave].into_iter().try_for_each(|end| fcntl_setfd(end, FdFlags::CLOEXEC))?;
    resize(&master, size);
    let agent_ends = (sender(master.try_clone()?)?, receiver(master)?, None);
    Ok((agent_ends, [slave.try_clone()?, slave.try_clone()?, slave]))
}

pub(super) fn sender(end: OwnedFd) -> io::Result<pipe::Sender> {
    ioctl_fionbio(&end, true)?;
    pipe::Sender::from_owned_fd_unchecked(end)
}

pub(super) fn receiver(end: OwnedFd) -> io::Result<pipe::Receiver> {
    ioctl_fionbio(&end, true)?;
    pipe::Receiver::from_owned_fd_unchecked(end)
}

fn resize(terminal: &OwnedFd, size: Size) {
    let to_u16 = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
    let ws_row = to_u16(size.rows);
    let ws_col = to_u16(size.columns);
    // A missed resize only affects how the program draws.
    let _ = tcsetwinsize(terminal, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 });
}
