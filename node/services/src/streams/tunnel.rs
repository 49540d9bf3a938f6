//! The agent's end of a server's tunnel: accepts its calls, and relays the messages of streams.

use std::{future::pending, io, sync::Arc, time::Duration};

use boss_base::tasks::OnExit;
use boss_client::tunnel::{FRAME_BYTES_MAX, Frames, Incoming, Listener, Socket, write_message};
use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::Tunnel,
    v1::{StreamEnd, StreamFrame, stream_frame::Body},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio_util::{
    io::{ReaderStream, StreamReader},
    sync::CancellationToken,
};

use super::{
    Error, StreamContext, StreamFuture, channels::StreamChannels, own_connection::DialRequest,
    router,
};

/// How long the reader of an evicted stream has to receive the reason.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until the server closes the tunnel. Its calls end with it.
pub(super) async fn run(context: StreamContext, channels: StreamChannels) {
    let (input, output) = channels.split::<Tunnel>();
    let received = stream::unfold(input, |mut input| async move {
        let bytes = input.next().await?;
        Some((Ok::<_, io::Error>(bytes), input))
    });
    let (writer, written) = tokio::io::duplex(EXEC_MESSAGE_BYTES_MAX);
    let transport = tokio::io::join(StreamReader::new(received.fuse().boxed()), writer);
    let sending = async {
        let mut written = ReaderStream::with_capacity(written, EXEC_MESSAGE_BYTES_MAX);
        while let Some(Ok(bytes)) = written.next().await
            && output.send(&bytes).await.is_ok()
        {}
    };
    tokio::select! {
        () = accept(transport, Arc::new(context)) => {}
        () = sending => {}
    }
}

async fn accept(transport: impl AsyncRead + AsyncWrite + Unpin, context: Arc<StreamContext>) {
    let tasks = &context.tasks;
    let Ok(mut listener) = Listener::handshake(transport).await else { return };
    let closed = tasks.token().child_token();
    let _close = closed.clone().drop_guard();
    while let Some(call) = listener.accept().await {
        let closed = closed.clone();
        let context = Arc::clone(&context);
        tasks.spawn("node call", OnExit::Log, async move {
            closed.run_until_cancelled(router::serve(call, &context)).await;
        });
    }
}

/// Serves a stream until the server resets it, which it does after the final frame or to cancel the
/// call. `start` creates the handler from the request.
pub(super) async fn serve_stream(
    call: Incoming,
    evicted: &CancellationToken,
    start: impl FnOnce(Bytes, StreamChannels) -> Result<StreamFuture, Error>,
) {
    let Ok(stream) = call.accept() else { return };
    let (socket, other_end) = tokio::io::duplex(EXEC_MESSAGE_BYTES_MAX);
    let abandoned = async {
        evicted.cancelled().await;
        tokio::time::sleep(EVICTION_TIMEOUT).await;
    };
    tokio::select! {
        // A request that was cancelled before it was read must not run.
        biased;
        _ = stream.bridge(other_end) => {}
        _ = relay(socket, evicted, start) => {}
        () = abandoned => {}
    }
}

async fn relay(
    socket: DuplexStream,
    evicted: &CancellationToken,
    start: impl FnOnce(Bytes, StreamChannels) -> Result<StreamFuture, Error>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(socket);
    let mut frames = Frames::new(reader, FRAME_BYTES_MAX);
    let request = frames.next_encoded().await?;
    let (channels, input, mut output) = StreamChannels::new();
    let receiving = async {
        while let Ok(message) = frames.next_encoded().await {
            // Input is discarded once the handler has finished.
            let _ = input.send(message).await;
        }
    };
    let responding = async {
        let work = evicted.run_until_cancelled(async { start(request, channels)?.await });
        let sending = async {
            while let Some(message) = output.recv().await {
                let frame = StreamFrame { body: Some(Body::Message(message)) };
                let _ = write_message(&mut writer, &frame).await;
            }
        };
        let end = match tokio::join!(work, sending).0 {
            Some(Ok(())) => StreamEnd::default(),
            Some(Err(error)) => StreamEnd { error: error.to_string(), ..StreamEnd::default() },
            None => StreamEnd { evicted: true, ..StreamEnd::default() },
        };
        write_message(&mut writer, &StreamFrame { body: Some(Body::End(end)) }).await?;
        pending::<io::Result<()>>().await
    };
    tokio::select! {
        () = receiving => Ok(()),
        result = responding => result,
    }
}

/// Opens a direct tunnel to a server whose current tunnel is relayed by another server. The direct
/// tunnel is served until the relayed tunnel ends.
pub(super) async fn serve_direct(call: Incoming, context: &StreamContext) {
    let Ok(stream) = call.accept() else { return };
    let socket = Socket::start(&context.tasks, stream, ());
    let Ok(open) = Frames::new(socket, FRAME_BYTES_MAX).next().await else { return };
    let request = DialRequest { context: context.clone(), open, redials: 0 };
    if let Err(problem) = request.run().await {
        tracing::info!(%problem, "cannot dial a server for a tunnel, which stays relayed");
    }
}
