//! Creates the standard streams of a program, as pipes or as one terminal, and returns the
//! monitor's and the child's ends.

mod saved;

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use nix::{
    libc,
    pty::{OpenptyResult, openpty},
};
use rustix::{
    fs::{Mode, OFlags, openat},
    io::{FdFlags, fcntl_setfd, ioctl_fionbio},
    pipe::{PipeFlags, pipe_with},
    termios::{Winsize, tcsetwinsize},
};

pub(super) use self::saved::{Replacements, SavedStdio, StreamOwner};
use crate::{descriptors, logs::record::Stream, spec::Attachment};

/// The default number of terminal rows.
pub(super) const ROWS: u16 = 24;
/// The default number of terminal columns.
pub(super) const COLUMNS: u16 = 80;

/// The monitor's ends, which are all non-blocking.
#[derive(Default)]
pub(super) struct ParentStdio {
    /// The program's output streams.
    pub(super) outputs: Vec<(Stream, File)>,
    /// The program's input, if it has one.
    pub(super) input: Option<File>,
    /// The terminal master, for resizing.
    pub(super) terminal: Option<File>,
}

/// The child's ends.
pub(super) struct ChildStdio {
    /// Whether all three are one terminal, which becomes the controlling terminal.
    pub(super) is_terminal: bool,
    /// `None` if the program has no input.
    pub(super) stdin: Option<OwnedFd>,
    pub(super) stdout: OwnedFd,
    pub(super) stderr: OwnedFd,
}

impl ChildStdio {
    /// Returns stdout, stderr and stdin, in that order.
    pub(super) fn all(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        [&self.stdout, &self.stderr].into_iter().chain(&self.stdin).map(AsFd::as_fd)
    }

    /// Sends the descriptors to a process that was forked before they were created.
    pub(super) fn send(&self, socket: &UnixStream) -> io::Result<()> {
        let fds: Vec<_> = self.all().collect();
        descriptors::send_some(socket, &[u8::from(self.is_terminal)], &fds).map(drop)
    }

    /// Receives the descriptors, which [`Self::send`] must already have sent.
    pub(super) fn receive(socket: &UnixStream) -> io::Result<Self> {
        let mut is_terminal = [0];
        let mut fds = Vec::new();
        descriptors::receive(socket, &mut is_terminal, &mut fds)?;
        let mut fds = fds.into_iter();
        let (stdout, stderr) = fds.next().zip(fds.next()).ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Self { is_terminal: is_terminal != [0], stdin: fds.next(), stdout, stderr })
    }
}

/// Creates both sides of the requested streams. `terminals` is the container's `/dev/pts`.
pub(super) fn create(
    attachment: &Attachment,
    terminals: Option<&OwnedFd>,
) -> io::Result<(ParentStdio, ChildStdio)> {
    if attachment.terminal {
        terminal(attachment.input, terminals)
    } else {
        pipes(attachment.input)
    }
}

fn terminal(has_input: bool, terminals: Option<&OwnedFd>) -> io::Result<(ParentStdio, ChildStdio)> {
    let (parent_ends, slave) = open_terminal(has_input, terminals)?;
    let stdin = Some(slave.try_clone()?);
    let stdout = slave.try_clone()?;
    Ok((parent_ends, ChildStdio { is_terminal: true, stdin, stdout, stderr: slave }))
}

/// Opens a pseudoterminal and returns the monitor's ends and the slave.
pub(super) fn open_terminal(
    has_input: bool,
    terminals: Option<&OwnedFd>,
) -> io::Result<(ParentStdio, OwnedFd)> {
    let (master, slave) = match terminals.and_then(|terminals| open_in_devpts(terminals).ok()) {
        Some(pair) => pair,
        None => {
            let OpenptyResult { master, slave } = openpty(None, None)?;
            (master, slave)
        }
    };
    tcsetwinsize(&master, winsize(ROWS, COLUMNS))?;
    for end in [&master, &slave] {
        fcntl_setfd(end, FdFlags::CLOEXEC)?;
    }
    ioctl_fionbio(&master, true)?;
    let master = File::from(master);
    let input = has_input.then(|| master.try_clone()).transpose()?;
    let terminal = Some(master.try_clone()?);
    Ok((ParentStdio { outputs: vec![(Stream::Stdout, master)], input, terminal }, slave))
}

/// Opens a pseudoterminal in the given devpts directory, so that it has a name there.
#[expect(
    unsafe_code,
    reason = "neither rustix nor nix offers TIOCGPTPEER with the enabled features"
)]
fn open_in_devpts(terminals: &OwnedFd) -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let master = openat(terminals, "ptmx", flags, Mode::empty())?;
    let unlocked: libc::c_int = 0;
    // SAFETY: the kernel only reads one integer.
    if unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &unlocked) } < 0 {
        return Err(io::Error::last_os_error());
    }
    let slave_flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the argument is a plain integer.
    let slave = unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, slave_flags) };
    if slave < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    Ok((master, unsafe { OwnedFd::from_raw_fd(slave) }))
}

fn pipes(has_input: bool) -> io::Result<(ParentStdio, ChildStdio)> {
    let (output, stdout) = pipe_with(PipeFlags::CLOEXEC)?;
    let (error_output, stderr) = pipe_with(PipeFlags::CLOEXEC)?;
    for end in [&output, &error_output] {
        ioctl_fionbio(end.as_fd(), true)?;
    }
    let (input, stdin) = if has_input {
        let (stdin, input) = pipe_with(PipeFlags::CLOEXEC)?;
        ioctl_fionbio(&input, true)?;
        (Some(File::from(input)), Some(stdin))
    } else {
        (None, None)
    };
    let outputs = vec![(Stream::Stdout, output.into()), (Stream::Stderr, error_output.into())];
    Ok((
        ParentStdio { outputs, input, terminal: None },
        ChildStdio { is_terminal: false, stdin, stdout, stderr },
    ))
}

/// Builds the kernel's window size structure.
pub(super) fn winsize(rows: u16, columns: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}
