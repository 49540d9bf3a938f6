//! The monitor's side of a process's pipes or terminal: queued input, output and the screen.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read, Write},
    os::fd::OwnedFd,
};

use rustix::{
    event::{PollFd, PollFlags},
    pipe::fcntl_getpipe_size,
    termios::tcsetwinsize,
};

use super::output::Output;
use crate::{
    attach::AttachFrame,
    logs::record::Stream,
    monitor::{
        child_stdio::{self, COLUMNS, ParentStdio, ROWS, winsize},
        screen::Screen,
        spawn::ExecStdio,
    },
    process::{Spec, TerminalSize},
    spec::Attachment,
};

/// The terminal's EOF character, Ctrl-D.
const END_OF_INPUT: u8 = 4;
/// An upper bound of the output that a terminal buffers.
const TERMINAL_BYTES_MAX: usize = 128 * 1024;

#[derive(Default)]
pub(super) struct Stdio {
    pub(super) ends: ParentStdio,
    pub(super) output: Output,
    pub(super) screen: Option<Screen>,
    /// Whether the input stays open for the next client after a client's EOF.
    pub(super) ignores_eof: bool,
    pub(super) unread_input: VecDeque<u8>,
    /// Whether to close the input once it is all written.
    pub(super) is_input_complete: bool,
}

impl Stdio {
    /// Creates the streams of a new process, and returns the process's ends.
    pub(super) fn open(
        &mut self,
        spec: &Spec,
        terminals: Option<&OwnedFd>,
    ) -> io::Result<ExecStdio> {
        if let Some(size) = spec.terminal {
            let (ends, slave) = child_stdio::open_terminal(true, terminals)?;
            self.ends = ends;
            // Resize before the start, because some programs read the size only once.
            self.resize(size.into());
            return Ok(ExecStdio::Terminal(slave));
        }
        // /dev/null cannot be the input, because the descriptors are chowned to the process's user.
        let (ends, child) =
            child_stdio::create(&Attachment { input: true, ..Attachment::default() }, None)?;
        self.ends = ends;
        self.ends.input.take_if(|_| !spec.stdin);
        let stdin = child.stdin.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(ExecStdio::Separate([stdin, child.stdout, child.stderr]))
    }

    pub(super) fn emulate_screen(&mut self) {
        self.screen = Some(Screen::new(ROWS, COLUMNS));
    }

    /// Returns the screen, if a client that has the output up to `offset` needs a redraw.
    pub(super) fn redraw(&mut self, offset: Option<u64>) -> Option<Vec<u8>> {
        let screen = self.screen.as_mut()?;
        let retained = self.output.oldest()..=self.output.end();
        let has_seen_all =
            self.output.end() == 0 || offset.is_some_and(|offset| retained.contains(&offset));
        // A reconnecting client printed a notice about the lost connection over the full-screen
        // program.
        let is_overwritten = offset > Some(0) && screen.is_alternate();
        if has_seen_all && !is_overwritten { None } else { screen.render() }
    }

    /// Resizes the terminal. A size of zero means that the client does not know it, and is ignored.
    pub(super) fn resize(&mut self, TerminalSize { rows, columns }: TerminalSize) {
        let Some(terminal) = self.ends.terminal.as_ref().filter(|_| rows > 0 && columns > 0) else {
            return;
        };
        // A missed resize only affects how the program draws.
        let _ = tcsetwinsize(terminal, winsize(rows, columns));
        if let Some(screen) = &mut self.screen {
            screen.resize(rows, columns);
        }
    }

    pub(super) fn is_input_open(&self) -> bool {
        self.ends.input.is_some() && !self.is_input_complete
    }

    pub(super) fn unread_input_bytes(&self) -> usize {
        self.unread_input.len()
    }

    /// Applies a client's frame. Input for a process that takes none is discarded.
    pub(super) fn apply(&mut self, frame: AttachFrame) {
        match frame {
            AttachFrame::Input(bytes) if self.is_input_open() => self.unread_input.extend(bytes),
            AttachFrame::InputEnd if self.ignores_eof => {}
            AttachFrame::InputEnd if self.ends.terminal.is_some() => {
                self.unread_input.push_back(END_OF_INPUT)
            }
            AttachFrame::InputEnd => self.is_input_complete = true,
            AttachFrame::Resize(size) => self.resize(size),
            _ => {}
        }
        self.write_input();
    }

    pub(super) fn write_input(&mut self) {
        while let Some(input) = &mut self.ends.input
            && !self.unread_input.is_empty()
        {
            match input.write(self.unread_input.as_slices().0) {
                Ok(length @ 1..) => drop(self.unread_input.drain(..length)),
                Err(error) if is_temporary(&error) => return,
                Ok(_) | Err(_) => self.ends.input = None,
            }
        }
        self.unread_input = VecDeque::new();
        self.ends.input.take_if(|_| self.is_input_complete);
    }

    pub(super) fn push_output(&mut self, stream: Stream, bytes: &[u8]) {
        self.output.push(stream, bytes);
        if let Some(screen) = &mut self.screen {
            screen.process(bytes);
        }
    }

    /// Reads each output once.
    pub(super) fn read_output(&mut self, buffer: &mut [u8]) {
        self.read_at_least(|_| 1, buffer);
    }

    /// Reads all output that the pipes or the terminal hold.
    pub(super) fn read_buffered(&mut self, buffer: &mut [u8]) {
        self.read_at_least(|pipe| fcntl_getpipe_size(pipe).unwrap_or(TERMINAL_BYTES_MAX), buffer);
    }

    /// Reads the buffered output of a process that has exited, and returns the outputs that its
    /// descendants still hold open.
    pub(super) fn close(&mut self, buffer: &mut [u8]) -> Vec<File> {
        self.read_buffered(buffer);
        self.unread_input = VecDeque::new();
        std::mem::take(&mut self.ends).outputs.into_iter().map(|(_, pipe)| pipe).collect()
    }

    /// Discards the output and the screen of a finished process.
    pub(super) fn free(&mut self) {
        self.screen = None;
        self.output.retains_recent = false;
        self.output.trim(None, None);
    }

    /// Reads this many bytes from each output, as far as they are available.
    fn read_at_least(&mut self, bytes: fn(&File) -> usize, buffer: &mut [u8]) {
        let mut outputs = std::mem::take(&mut self.ends.outputs);
        outputs.retain_mut(|(stream, pipe)| {
            let mut remaining = bytes(pipe);
            while remaining > 0 {
                match pipe.read(buffer) {
                    Ok(length @ 1..) => {
                        self.push_output(*stream, &buffer[..length]);
                        remaining = remaining.saturating_sub(length);
                    }
                    Err(error) if is_temporary(&error) => break,
                    Ok(_) | Err(_) => {
                        // A terminal that no process has open accepts no input either.
                        self.ends.input.take_if(|_| self.ends.terminal.is_some());
                        return false;
                    }
                }
            }
            true
        });
        self.ends.outputs = outputs;
    }

    pub(super) fn poll_fds(&self, is_paused: bool) -> impl Iterator<Item = PollFd<'_>> {
        let outputs = self.ends.outputs.iter().filter(move |_| !is_paused);
        let input = self.ends.input.iter().filter(|_| !self.unread_input.is_empty());
        outputs
            .map(|(_, pipe)| PollFd::new(pipe, PollFlags::IN))
            .chain(input.map(|pipe| PollFd::new(pipe, PollFlags::OUT)))
    }
}

pub(super) fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the screen that is sent to a client that has already received all output.
    fn screen_after(written: &[u8]) -> Option<Vec<u8>> {
        let mut stdio = Stdio::default();
        stdio.emulate_screen();
        stdio.push_output(Stream::Stdout, written);
        stdio.redraw(Some(written.len() as u64))
    }

    #[test]
    fn a_reconnect_redraws_a_full_screen_program_but_not_a_shell() {
        let drawn = screen_after(b"\x1b[?1049hin an editor").unwrap();
        assert!(String::from_utf8_lossy(&drawn).contains("in an editor"), "{drawn:?}");
        assert_eq!(screen_after(b"$ ls\r\n"), None);
    }
}
