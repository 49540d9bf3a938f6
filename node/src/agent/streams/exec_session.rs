//! Runs a program that outlives its caller's connection, or goes on with one: the monitor keeps terminal and program, and this
//! passes on what both sides say. Knows no rights.

use std::os::{fd::AsFd, unix::net::UnixStream as StdUnixStream};

use boss_proto::{
    streams::Exec,
    v1::{self, exec_request::Body as Said, exec_response::Body as Answer},
};
use boss_sandbox::{
    attach::Piece,
    control::{Connection, Report, Request, Session},
    files::ExitKind,
};
use tokio::{
    io::AsyncWriteExt,
    net::{UnixStream, unix::OwnedWriteHalf},
};

use crate::agent::{
    sandbox::Sandbox,
    streams::{
        attach::pass_on,
        ends::Input,
        exec::{Error, ExecStream, program_of, size_of, tell_end},
    },
};

/// For callers who do not say how long they may be away.
const KEEP_SECONDS: u32 = 60 * 60;

/// Until the program has ended, or the caller has left it. Gives the stream back if the sandbox was started by an agent that knew
/// no sessions: then nothing was run.
pub(crate) async fn run(stream: ExecStream) -> Result<Option<ExecStream>, Error> {
    let ExecStream { start, sandbox, mut input, output } = stream;
    let mut monitor = connect(&sandbox).await?;
    let (ours, theirs) = StdUnixStream::pair()?;
    monitor.send_with(&Request::open(session(&start)), &[theirs.as_fd()]).await?;
    drop(theirs);
    ours.set_nonblocking(true)?;
    let (reader, mut writer) = UnixStream::from_std(ours)?.into_split();
    // What the caller says must not wait for what the monitor says.
    let mut orders = connect(&sandbox).await?;
    let left = {
        let mut passing = std::pin::pin!(pass_on(reader, &output, answer));
        let mut feeding =
            std::pin::pin!(feed(&mut writer, &mut orders, &mut input, &start.session));
        let mut has_fed = false;
        let mut has_begun = None;
        let mut how = None;
        loop {
            if has_begun.is_some()
                && let Some(how) = how.take()
            {
                break Left::Program(how);
            }
            tokio::select! {
                begun = &mut passing, if has_begun.is_none() => has_begun = Some(begun),
                left = &mut feeding, if !has_fed => {
                    has_fed = true;
                    if let Some(left) = left {
                        break left;
                    }
                }
                report = monitor.next(), if how.is_none() => match report? {
                    Some(Report::Ran(end)) => how = Some(end),
                    Some(Report::Ended(_)) => return Err(Error::Ended),
                    Some(Report::Starting | Report::Running(_) | Report::LogGrew) => {}
                    None if has_begun.unwrap_or(false) => return Err(Error::Ended),
                    None => break Left::Unknown,
                },
            }
        }
    };
    match left {
        Left::Program(how) => tell_end(&output, how, true).await?,
        Left::Unknown => return Ok(Some(ExecStream { start, sandbox, input, output })),
        Left::Caller => {
            monitor.send(&Request::Release).await?;
            tell_end(&output, ExitKind::Code(0), true).await?;
        }
        Left::Connection => {
            drop((monitor, writer));
            while let Some(said) = input.next().await {
                if matches!(said.body, Some(Said::HangUp(_))) {
                    orders.send(&Request::HangUp { session: start.session }).await?;
                    break;
                }
            }
        }
    }
    Ok(None)
}

/// Who is no more.
enum Left {
    Program(ExitKind),
    /// And lets the program go on alone.
    Caller,
    /// The caller may come back. The server still tells when the right to it is gone.
    Connection,
    /// The monitor understood nothing.
    Unknown,
}

async fn connect(sandbox: &Sandbox) -> Result<Connection, Error> {
    sandbox.connect().await?.ok_or_else(|| Error::NothingRuns(sandbox.container.clone()))
}

fn session(start: &v1::ExecStart) -> Session {
    let keep = if start.keep_seconds == 0 { KEEP_SECONDS } else { start.keep_seconds };
    Session {
        name: start.session.clone(),
        program: (!start.command.is_empty()).then(|| program_of(start)),
        size: size_of(start.size.as_ref()),
        keep_ms: u64::from(keep) * 1_000,
        after: start.after,
    }
}

/// Gives the program what the caller says, until the caller has left or says no more.
async fn feed(
    writer: &mut OwnedWriteHalf,
    orders: &mut Connection,
    input: &mut Input<Exec>,
    session: &str,
) -> Option<Left> {
    while let Some(request) = input.next().await {
        let said = match request.body {
            Some(Said::Input(bytes)) => {
                let mut piece = Vec::new();
                Piece::Input(bytes.into()).write(&mut piece);
                writer.write_all(&piece).await
            }
            Some(Said::Resize(size)) => {
                let resize = Request::ResizeSession {
                    session: session.to_owned(),
                    size: size_of(Some(&size)),
                };
                orders.send(&resize).await
            }
            Some(Said::HangUp(_)) => {
                orders.send(&Request::HangUp { session: session.to_owned() }).await
            }
            Some(Said::Detach(_)) => return Some(Left::Caller),
            Some(Said::Away(_)) => return Some(Left::Connection),
            // A terminal never ends for one who has no more to say.
            Some(Said::InputEnd(_) | Said::Start(_) | Said::StartWithOptions(_)) | None => Ok(()),
        };
        if said.is_err() {
            return None;
        }
    }
    None
}

fn answer(piece: Piece) -> Option<v1::ExecResponse> {
    Some(match piece {
        Piece::Begun(begun) => {
            let begun = v1::ExecBegun { offset: begun.offset, screen: begun.screen.into() };
            v1::ExecResponse { body: None, begun: Some(begun) }
        }
        Piece::Output(_, bytes) => {
            v1::ExecResponse { body: Some(Answer::Output(bytes.into())), begun: None }
        }
        Piece::Input(_) | Piece::InputEnd => return None,
    })
}
