//! Describes the pipes and terminals that lead out of a container, and creates their replacements
//! when it is restored.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{MetadataExt, fchown},
    },
};

use nix::libc;
use rustix::{
    fs::{AtFlags, statat},
    io::ioctl_fionbio,
    termios::{isatty, tcgetwinsize},
};
use serde::{Deserialize, Serialize};

use super::{ParentStdio, open_terminal};
use crate::{logs::record::Stream, process::TerminalSize};

/// The streams of one process, of which the monitor holds the other ends.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::monitor) struct SavedStdio {
    stdout: Option<SavedEnd>,
    stderr: Option<SavedEnd>,
    stdin: Option<SavedEnd>,
    terminal: Option<SavedTerminal>,
}

/// The container's end of a pipe or terminal.
#[derive(Debug, Serialize, Deserialize)]
struct SavedEnd {
    /// CRIU's name for it.
    key: String,
    /// The user in the container who may reopen it.
    owner: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedTerminal {
    slave: SavedEnd,
    /// Its name in `/dev/pts`.
    index: u32,
    size: TerminalSize,
    has_input: bool,
}

/// The container whose streams are described or created.
#[derive(Clone, Copy)]
pub(in crate::monitor) struct StreamOwner<'a> {
    /// Its `/dev/pts`.
    pub(in crate::monitor) terminals: &'a OwnedFd,
    /// The host ID of its root.
    pub(in crate::monitor) first_host_id: u32,
}

impl SavedStdio {
    pub(in crate::monitor) fn describe<'a>(
        outputs: impl IntoIterator<Item = (Stream, &'a File)>,
        input: Option<&File>,
        container: StreamOwner<'_>,
    ) -> io::Result<Self> {
        let pipe = |end: &File| {
            let metadata = end.metadata()?;
            let owner = metadata.uid().saturating_sub(container.first_host_id);
            io::Result::Ok(SavedEnd { key: format!("pipe:[{}]", metadata.ino()), owner })
        };
        let mut saved = Self::default();
        for (stream, output) in outputs {
            match stream {
                _ if isatty(output) => {
                    saved.terminal = Some(describe_terminal(output, input.is_some(), container)?);
                }
                Stream::Stdout => saved.stdout = Some(pipe(output)?),
                Stream::Stderr => saved.stderr = Some(pipe(output)?),
            }
        }
        saved.stdin = input.filter(|input| !isatty(input)).map(pipe).transpose()?;
        Ok(saved)
    }

    /// Returns the key of the terminal, which CRIU must not save.
    pub(in crate::monitor) fn terminal_key(&self) -> Option<&str> {
        Some(&self.terminal.as_ref()?.slave.key)
    }

    pub(in crate::monitor) fn terminal_size(&self) -> Option<TerminalSize> {
        Some(self.terminal.as_ref()?.size)
    }
}

fn describe_terminal(
    master: &File,
    has_input: bool,
    container: StreamOwner<'_>,
) -> io::Result<SavedTerminal> {
    let index = terminal_index(master)?;
    let slave = statat(container.terminals, index.to_string(), AtFlags::SYMLINK_NOFOLLOW)?;
    let key = format!("tty[{:x}:{:x}]", slave.st_rdev, slave.st_dev);
    let owner = slave.st_uid.saturating_sub(container.first_host_id);
    let size = tcgetwinsize(master)?;
    let size = TerminalSize { rows: size.ws_row, columns: size.ws_col };
    Ok(SavedTerminal { slave: SavedEnd { key, owner }, index, size, has_input })
}

#[expect(unsafe_code, reason = "neither rustix nor nix offers TIOCGPTN with the enabled features")]
fn terminal_index(master: &File) -> io::Result<u32> {
    let mut index: libc::c_uint = 0;
    // SAFETY: the kernel writes one integer.
    nix::Error::result(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTN, &raw mut index) })?;
    Ok(index)
}

/// Creates new streams in place of saved ones.
pub(in crate::monitor) struct Replacements<'a> {
    container: StreamOwner<'a>,
    /// The terminals that were opened to reach a higher index.
    spare_terminals: BTreeMap<u32, (ParentStdio, OwnedFd)>,
    child_ends: Vec<(String, OwnedFd)>,
}

impl<'a> Replacements<'a> {
    pub(in crate::monitor) fn new(container: StreamOwner<'a>) -> Self {
        Self { container, spare_terminals: BTreeMap::new(), child_ends: Vec::new() }
    }

    /// Creates the streams of one process, and returns the monitor's ends.
    pub(in crate::monitor) fn create(&mut self, saved: &SavedStdio) -> io::Result<ParentStdio> {
        if let Some(terminal) = &saved.terminal {
            let (mut ends, slave) = self.open_terminal(terminal.index)?;
            ends.input.take_if(|_| !terminal.has_input);
            self.replace(&terminal.slave, slave)?;
            return Ok(ends);
        }
        let mut ends = ParentStdio::default();
        for (stream, saved) in [(Stream::Stdout, &saved.stdout), (Stream::Stderr, &saved.stderr)] {
            let Some(saved) = saved else { continue };
            let (reader, writer) = io::pipe()?;
            ioctl_fionbio(&reader, true)?;
            self.replace(saved, writer.into())?;
            ends.outputs.push((stream, OwnedFd::from(reader).into()));
        }
        if let Some(saved) = &saved.stdin {
            let (reader, writer) = io::pipe()?;
            ioctl_fionbio(&writer, true)?;
            self.replace(saved, reader.into())?;
            ends.input = Some(OwnedFd::from(writer).into());
        }
        Ok(ends)
    }

    /// Returns the container's ends, with the keys of those that they replace.
    pub(in crate::monitor) fn into_child_ends(self) -> Vec<(String, OwnedFd)> {
        self.child_ends
    }

    fn replace(&mut self, saved: &SavedEnd, end: OwnedFd) -> io::Result<()> {
        let first = self.container.first_host_id;
        // In a user namespace, CRIU can restore a terminal only if its group is mapped.
        fchown(&end, Some(first.saturating_add(saved.owner)), (first > 0).then_some(first))?;
        self.child_ends.push((saved.key.clone(), end));
        Ok(())
    }

    /// Opens the terminal with its old name. The kernel always assigns the lowest free index.
    fn open_terminal(&mut self, index: u32) -> io::Result<(ParentStdio, OwnedFd)> {
        for _ in 0..=index {
            if self.spare_terminals.contains_key(&index) {
                break;
            }
            let (ends, slave) = open_terminal(true, Some(self.container.terminals))?;
            let opened = terminal_index(&ends.outputs[0].1)?;
            self.spare_terminals.insert(opened, (ends, slave));
        }
        let missing = || io::Error::other(format!("cannot open the terminal /dev/pts/{index}"));
        self.spare_terminals.remove(&index).ok_or_else(missing)
    }
}
