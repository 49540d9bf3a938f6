//! Attaches to the main process through the monitor, or replays its final output if it has ended.

use std::fs;

use boss_sandbox::{
    attach::{Begun, Decoder, Piece},
    control::{Connection, Feature, Request},
    files::{self, ExitKind},
    stdio::TerminalSize,
};
use futures_util::{StreamExt, stream::BoxStream};
use tokio::{net::unix::OwnedWriteHalf, sync::mpsc};

use super::monitor::{self, Monitor};
use crate::runtime::guest::{AttachOptions, Error, Input, Io, Outcome, Output};

pub(super) async fn run(
    monitor: &Monitor,
    options: AttachOptions,
    io: Io<'_>,
) -> Result<Outcome, Error> {
    let (after, output) = (options.after.unwrap_or_default(), io.output.clone());
    match attach(monitor, options, io).await {
        Err(Error::NotRunning) => replay(monitor, after, &output).await,
        // The monitor exited between the connection and the request.
        Err(Error::Io(_)) if monitor.has_ended() => replay(monitor, after, &output).await,
        outcome => outcome,
    }
}

async fn attach(monitor: &Monitor, options: AttachOptions, io: Io<'_>) -> Result<Outcome, Error> {
    let AttachOptions { after, screen, end_when_lost: is_vital, size } = options;
    let mut connection = monitor.connect().await?;
    let request = Request::Attach { after, screen, is_vital };
    let (reader, mut writer) = monitor::send_with_socket(&mut connection, &request).await?;
    if let Some(size) = size {
        // A monitor that has exited, or cannot attach, is found out below.
        let _ = connection.send(&resize(size)).await;
    }
    monitor.require(&mut connection, Feature::Attach).await?;
    let has_begun = tokio::select! {
        has_begun = monitor::forward_pieces(reader, &io.output) => has_begun,
        true = feed(&mut writer, &mut connection, io.input) => return Ok(Outcome::Detached),
    };
    match monitor.exit() {
        _ if !has_begun => Err(Error::NotRunning),
        Some(exit) => Ok(monitor::outcome(exit.how, exit.program.as_deref())),
        None => Ok(Outcome::Lost("its monitor ended without a word".to_owned())),
    }
}

/// Writes the caller's input until it ends. True if the caller detaches.
async fn feed(
    writer: &mut OwnedWriteHalf,
    connection: &mut Connection,
    mut input: BoxStream<'_, Input>,
) -> bool {
    while let Some(next) = input.next().await {
        let sent = match next {
            Input::Data(bytes) => monitor::write_piece(writer, &Piece::Input(bytes.into())).await,
            Input::End => monitor::write_piece(writer, &Piece::InputEnd).await,
            Input::Resize(size) => connection.send(&resize(size)).await,
            Input::Detach => return connection.send(&Request::Release).await.is_ok(),
        };
        if sent.is_err() {
            break;
        }
    }
    false
}

fn resize(TerminalSize { rows, columns }: TerminalSize) -> Request {
    Request::Resize { rows, columns }
}

/// For a process that ended before its caller could attach.
async fn replay(
    monitor: &Monitor,
    after: u64,
    output: &mpsc::Sender<Output>,
) -> Result<Outcome, Error> {
    let exit = monitor.exit().ok_or(Error::NotRunning)?;
    let pieces = match exit.how {
        // It never ran, although its follower may have, so there is only the reason to show.
        ExitKind::NotStarted { .. } => Vec::new(),
        _ => fs::read(monitor.dir.join(files::FINAL_OUTPUT)).map_err(|_| Error::NotRunning)?,
    };
    let mut decoder = Decoder::default();
    decoder.push(&pieces);
    let mut at = 0;
    while let Some(piece) = decoder.decode()? {
        let (piece, end) = unseen(piece, at, after);
        at = end;
        if let Some(piece) = piece {
            monitor::forward_piece(piece, output).await;
        }
    }
    Ok(monitor::outcome(exit.how, exit.program.as_deref()))
}

/// The part of a piece at offset `at` that lies beyond offset `after`, and the offset of its end.
fn unseen(piece: Piece, at: u64, after: u64) -> (Option<Piece>, u64) {
    match piece {
        Piece::Begun(begun) => {
            let offset = begun.offset.max(after);
            let at = begun.offset;
            (Some(Piece::Begun(Begun { offset, ..begun })), at)
        }
        Piece::Output(stream, bytes) => {
            let end = at + bytes.len() as u64;
            let seen = usize::try_from(after.saturating_sub(at)).unwrap_or(usize::MAX);
            let rest = bytes.get(seen..).filter(|rest| !rest.is_empty());
            (rest.map(|rest| Piece::Output(stream, rest.to_vec())), end)
        }
        Piece::Input(_) | Piece::InputEnd => (None, at),
    }
}

#[cfg(test)]
mod tests {
    use boss_sandbox::logs::record::Stream;

    use super::*;

    #[test]
    fn final_output_is_replayed_from_the_callers_offset() {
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
}
