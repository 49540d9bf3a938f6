//! Answers one request to be attached to a pod's main program: its monitor passes on what the program reads and writes, and it
//! goes through here. Knows no rights.

use std::{
    io,
    os::{fd::AsFd, unix::net::UnixStream as StdUnixStream},
};

use boss_proto::{
    streams::{Attach, Purpose},
    v1::{self, attach_request::Body as Said, attach_response::Body as Answer},
};
use boss_sandbox::{
    attach::{Decoder, Piece},
    control::{Connection, Request},
    files::{Exit, ExitKind},
    logs::record::Stream,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
};

use crate::agent::{
    sandbox::Sandbox,
    streams::{
        ends::{Input, Output},
        exec::{shell_code, size_of},
    },
};

const READ_BYTES: usize = 32 * 1024;

/// One who is attached.
pub(crate) struct AttachStream {
    /// What is wanted.
    pub(crate) start: v1::AttachStart,
    /// Whose program it is.
    pub(crate) sandbox: Sandbox,
    /// What the caller says.
    pub(crate) input: Input<Attach>,
    /// What the program writes, and last how it ended.
    pub(crate) output: Output<Attach>,
}

/// Why nobody can be attached, or nobody knows how the program ended.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the program has ended: `bossctl logs` shows what it has written")]
    NothingRuns,
    #[error("the sandbox was started by an older agent, which lets nobody attach: start it anew")]
    TooOld,
    #[error("the sandbox's monitor cannot be used: {0}")]
    Monitor(#[from] io::Error),
}

impl AttachStream {
    /// Passes on both ways until the program has ended. Dropped half-way, the program goes on.
    pub(crate) async fn run(self) -> Result<(), String> {
        self.attach().await.map_err(|error| error.to_string())
    }

    async fn attach(self) -> Result<(), Error> {
        let Self { start, sandbox, input, output } = self;
        let Some(mut monitor) = sandbox.connect().await? else {
            return show_last_words(&sandbox, start.after, &output).await;
        };
        if start.signal > 0 {
            monitor.send(&signal(start.signal)).await?;
            send(&output, Answer::End(v1::AttachEnd::default())).await;
            return Ok(());
        }
        let (ours, theirs) = StdUnixStream::pair()?;
        let v1::AttachStart { after, screen, end_when_lost: is_vital, .. } = start;
        let request = Request::Attach { after, screen, is_vital };
        monitor.send_with(&request, &[theirs.as_fd()]).await?;
        drop(theirs);
        if let Some(size) = &start.size {
            monitor.send(&resize(size)).await?;
        }
        ours.set_nonblocking(true)?;
        let (reader, mut writer) = UnixStream::from_std(ours)?.into_split();
        let has_begun = {
            let mut feeding = std::pin::pin!(feed(&mut writer, &mut monitor, input));
            let mut passing = std::pin::pin!(pass_on(reader, &output, answer));
            let mut has_fed = false;
            loop {
                tokio::select! {
                    has_begun = &mut passing => break has_begun,
                    has_left = &mut feeding, if !has_fed => {
                        // The caller may still want to read.
                        has_fed = true;
                        if has_left {
                            send(&output, Answer::End(v1::AttachEnd::default())).await;
                            return Ok(());
                        }
                    }
                }
            }
        };
        match sandbox.runtime.exit(&sandbox.id) {
            Some(_) if !has_begun => return show_last_words(&sandbox, start.after, &output).await,
            Some(exit) => send(&output, Answer::End(end(exit))).await,
            None if !has_begun => return Err(Error::TooOld),
            None => {
                let message = "its monitor ended without a word".to_owned();
                send(&output, Answer::End(end(Exit::new(ExitKind::Lost { message }, 0, 0)))).await;
            }
        }
        Ok(())
    }
}

/// For whoever has a program run that was over before anybody could be attached.
async fn show_last_words(
    sandbox: &Sandbox,
    after: Option<u64>,
    output: &Output<Attach>,
) -> Result<(), Error> {
    let Sandbox { runtime, id, .. } = sandbox;
    let exit = runtime.exit(id).ok_or(Error::NothingRuns)?;
    let words = match runtime.last_words(id) {
        Some(words) => words,
        // It never ran, so there is nothing to show but why.
        None if matches!(exit.how, ExitKind::NotStarted { .. }) => Vec::new(),
        None => return Err(Error::NothingRuns),
    };
    let mut decoder = Decoder::default();
    decoder.push(&words);
    let mut at = 0;
    while let Some(piece) = decoder.decode()? {
        let (piece, end) = unseen(piece, at, after.unwrap_or_default());
        at = end;
        if let Some(answer) = piece.and_then(answer) {
            let _ = output.send(&answer).await;
        }
    }
    send(output, Answer::End(end(exit))).await;
    Ok(())
}

/// What of a piece stands behind the first `after` bytes of output, and where it ends.
fn unseen(piece: Piece, at: u64, after: u64) -> (Option<Piece>, u64) {
    match piece {
        Piece::Begun(begun) => {
            let offset = begun.offset.max(after);
            let at = begun.offset;
            (Some(Piece::Begun(boss_sandbox::attach::Begun { offset, ..begun })), at)
        }
        Piece::Output(stream, bytes) => {
            let end = at + bytes.len() as u64;
            let seen = usize::try_from(after.saturating_sub(at)).unwrap_or(usize::MAX);
            let rest = bytes.get(seen..).filter(|rest| !rest.is_empty());
            (rest.map(|rest| Piece::Output(stream, rest.to_vec())), end)
        }
        _ => (None, at),
    }
}

fn end(exit: Exit) -> v1::AttachEnd {
    let of_program = exit.program.as_deref().and_then(shell_code);
    let (exit_code, signal, message) = match exit.how {
        ExitKind::Code(code) => (code, 0, String::new()),
        ExitKind::Signal { number, .. } => (0, u32::try_from(number).unwrap_or(0), String::new()),
        ExitKind::NotStarted { message, .. } | ExitKind::Lost { message } => {
            (of_program.unwrap_or(-1), 0, message)
        }
    };
    v1::AttachEnd { exit_code, signal, message }
}

fn signal(number: u32) -> Request {
    Request::Signal { number: i32::try_from(number).unwrap_or_default() }
}

fn resize(size: &v1::TerminalSize) -> Request {
    let (rows, columns) = size_of(Some(size));
    Request::Resize { rows, columns }
}

/// Gives the program what the caller says, until there is no more. True if the caller leaves.
async fn feed(
    writer: &mut OwnedWriteHalf,
    monitor: &mut Connection,
    mut input: Input<Attach>,
) -> bool {
    while let Some(request) = input.next().await {
        let mut bytes = Vec::new();
        let said = match request.body {
            Some(Said::Input(input)) => {
                Piece::Input(input.into()).write(&mut bytes);
                writer.write_all(&bytes).await
            }
            Some(Said::InputEnd(_)) => {
                Piece::InputEnd.write(&mut bytes);
                writer.write_all(&bytes).await
            }
            Some(Said::Resize(size)) => monitor.send(&resize(&size)).await,
            Some(Said::Signal(number)) => monitor.send(&signal(number)).await,
            Some(Said::Detach(_)) => return monitor.send(&Request::Release).await.is_ok(),
            Some(Said::Start(_)) | None => Ok(()),
        };
        if said.is_err() {
            return false;
        }
    }
    false
}

/// Everything that comes from the monitor. Says whether anything did.
pub(crate) async fn pass_on<P: Purpose>(
    mut reader: OwnedReadHalf,
    output: &Output<P>,
    answer: fn(Piece) -> Option<P::FromNode>,
) -> bool {
    let mut decoder = Decoder::default();
    let mut has_begun = false;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        while let Ok(Some(piece)) = decoder.decode() {
            has_begun = true;
            if let Some(answer) = answer(piece) {
                // If nobody listens any more, this stream is dropped anyway.
                let _ = output.send(&answer).await;
            }
        }
        match reader.read(&mut buffer).await {
            // A monitor that leaves with input that nobody took resets the socket.
            Ok(0) | Err(_) => return has_begun,
            Ok(length) => decoder.push(&buffer[..length]),
        }
    }
}

fn answer(piece: Piece) -> Option<v1::AttachResponse> {
    let body = match piece {
        Piece::Begun(begun) => Answer::Begun(v1::AttachBegun {
            offset: begun.offset,
            terminal: begun.terminal,
            input: begun.input,
            screen: begun.screen.into(),
        }),
        Piece::Output(Stream::Stdout, bytes) => Answer::Output(bytes.into()),
        Piece::Output(Stream::Stderr, bytes) => Answer::ErrorOutput(bytes.into()),
        Piece::Input(_) | Piece::InputEnd => return None,
    };
    Some(v1::AttachResponse { body: Some(body) })
}

/// Waits until there is room. If nobody listens any more, this stream is dropped anyway.
async fn send(output: &Output<Attach>, body: Answer) {
    let _ = output.send(&v1::AttachResponse { body: Some(body) }).await;
}

#[cfg(test)]
mod tests {
    use boss_sandbox::{attach::Begun, control};

    use super::*;

    #[test]
    fn last_words_are_shown_from_where_the_caller_had_come_to() {
        let pieces = [
            Piece::Begun(Begun { offset: 10, ..Begun::default() }),
            Piece::Output(Stream::Stdout, b"abc".to_vec()),
            Piece::Output(Stream::Stderr, b"def".to_vec()),
        ];
        let shown = |after| {
            let mut at = 0;
            let mut text = String::new();
            for piece in pieces.clone() {
                let (piece, end) = unseen(piece, at, after);
                at = end;
                match piece {
                    Some(Piece::Output(_, bytes)) => text += &String::from_utf8_lossy(&bytes),
                    Some(Piece::Begun(begun)) => text += &format!("{}:", begun.offset),
                    _ => {}
                }
            }
            text
        };
        assert_eq!(
            [0, 11, 14, 16].map(shown),
            ["10:abcdef", "11:bcdef", "14:ef", "16:"].map(str::to_owned)
        );
    }

    #[test]
    fn a_program_that_is_not_there_ends_as_a_shell_says_it() {
        let how = ExitKind::NotStarted { reason: "StartFailed".into(), message: "no".into() };
        let exit = |program: Option<&str>| Exit {
            program: program.map(str::to_owned),
            ..Exit::new(how.clone(), 0, 0)
        };
        for (program, code) in [
            (Some(control::PROGRAM_NOT_FOUND), 127),
            (Some(control::PROGRAM_NOT_RUNNABLE), 126),
            (None, -1),
        ] {
            assert_eq!(end(exit(program)).exit_code, code);
        }
    }
}
