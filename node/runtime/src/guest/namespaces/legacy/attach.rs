//! Attaches to the main process.

use boss_sandbox::{
    attach::AttachFrame,
    control::{Connection, Feature, Request},
};
use futures_util::{StreamExt, stream::BoxStream};
use tokio::net::unix::OwnedWriteHalf;

use super::{Monitor, Sink, send_with_socket, write_frame};
use crate::guest::{Error, Input, Open, Outcome, TerminalSize};

pub(super) async fn run(
    monitor: &Monitor,
    open: &Open,
    input: BoxStream<'_, Input>,
    sink: &mut Sink,
) -> Result<Outcome, Error> {
    let mut connection = monitor.connect().await?;
    let request = Request::Attach {
        after: open.offset,
        screen: open.screen,
        is_vital: open.linger.is_some(),
    };
    let (reader, mut writer) = send_with_socket(&mut connection, &request).await?;
    if let Some(size) = open.size {
        // If the monitor has exited or does not support attach, the feature check below fails.
        let _ = connection.send(&resize(size)).await;
    }
    monitor.require(&mut connection, Feature::Attach).await?;
    tokio::select! {
        () = sink.forward(reader) => {}
        true = forward_input(&mut writer, &mut connection, input) => return Ok(Outcome::Detached),
    };
    match monitor.exit() {
        _ if sink.offset.is_none() => Err(Error::NotRunning),
        Some(exit) => Ok(exit.into_process_exit().into()),
        None => Ok(Outcome::Lost("the monitor exited without reporting an exit status".to_owned())),
    }
}

/// Writes the caller's input until it ends. True if the caller detaches.
async fn forward_input(
    writer: &mut OwnedWriteHalf,
    connection: &mut Connection,
    mut input: BoxStream<'_, Input>,
) -> bool {
    while let Some(next) = input.next().await {
        let sent = match next {
            Input::Data(bytes) => write_frame(writer, &AttachFrame::Input(bytes.into())).await,
            Input::End => write_frame(writer, &AttachFrame::InputEnd).await,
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
