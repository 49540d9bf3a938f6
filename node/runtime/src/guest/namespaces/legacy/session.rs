//! Starts or resumes a session. The monitor holds its terminal, screen and recent output.

use boss_sandbox::{
    attach::AttachFrame,
    control::{Connection, Feature, Request, legacy::Session},
};
use futures_util::{StreamExt, stream::BoxStream};
use tokio::net::unix::OwnedWriteHalf;

use super::{Monitor, Sink, program, send_with_socket, wait, write_frame};
use crate::guest::{Error, Input, Open, Outcome};

pub(super) async fn run(
    monitor: &Monitor,
    open: &Open,
    input: BoxStream<'_, Input>,
    sink: &mut Sink,
) -> Result<Outcome, Error> {
    let request = Request::open(Session {
        name: open.id.clone(),
        program: open.start.as_ref().map(|start| program(&start.spec, false)),
        size: open.size.unwrap_or_default(),
        keep_ms: u64::try_from(open.linger.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        after: open.offset,
    });
    let mut connection = monitor.connect().await?;
    let (reader, mut writer) = send_with_socket(&mut connection, &request).await?;
    monitor.require(&mut connection, Feature::Sessions).await?;
    // The first connection is busy waiting for the exit status.
    let mut resizes = monitor.connect().await?;
    {
        let ended = async {
            let forwarded = async {
                sink.forward(reader).await;
                Ok(())
            };
            tokio::try_join!(wait(&mut connection), forwarded)
        };
        let input_task = forward_input(&mut writer, &mut resizes, input, &open.id);
        tokio::select! {
            ended = ended => return ended.map(|(outcome, _)| outcome),
            true = input_task => {}
        }
    }
    connection.send(&Request::Release).await?;
    Ok(Outcome::Detached)
}

/// Writes the caller's input until it ends. True if the caller detaches.
async fn forward_input(
    writer: &mut OwnedWriteHalf,
    resizes: &mut Connection,
    mut input: BoxStream<'_, Input>,
    session: &str,
) -> bool {
    while let Some(next) = input.next().await {
        let sent = match next {
            Input::Data(bytes) => write_frame(writer, &AttachFrame::Input(bytes.into())).await,
            Input::Resize(size) => {
                resizes.send(&Request::ResizeSession { session: session.to_owned(), size }).await
            }
            Input::Detach => return true,
            // Keep the input open for the next caller.
            Input::End => Ok(()),
        };
        if sent.is_err() {
            break;
        }
    }
    false
}
