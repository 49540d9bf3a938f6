//! The streams of attach, exec and logs: a hijacked connection, or else the body of the response.

use std::{convert::Infallible, future::pending, io, os::fd::AsRawFd, time::Duration};

use axum::{body::Body, response::Response};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{
    HeaderValue, StatusCode,
    header::{CONNECTION, UPGRADE},
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use nix::libc;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{
        UnixStream,
        unix::{ReadHalf, WriteHalf},
    },
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{engine::Engine, response};

/// The number of chunks that are buffered in each direction.
const CHUNKS_MAX: usize = 16;
const READ_BYTES: usize = 128 * 1024;
/// How long to wait for the client to read the headers, and to close its side at the end.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check whether a client that has closed its input is still reading.
const HANGUP_INTERVAL: Duration = Duration::from_secs(1);

/// The input from the client, which ends when the client closes its side.
pub(super) type Input = mpsc::Receiver<Bytes>;

/// Which output a client receives, and how.
#[derive(Clone, Copy)]
pub(super) struct Format {
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    /// The output of a terminal is sent without frame headers.
    pub(super) is_raw: bool,
}

/// The stream numbers in frame headers.
#[derive(Clone, Copy)]
pub(super) enum Channel {
    Stdout = 1,
    Stderr = 2,
    /// An error of the daemon.
    System = 3,
}

/// The output to the client. Dropping it ends the stream.
pub(super) struct Output {
    sender: mpsc::Sender<Bytes>,
    format: Format,
}

impl Output {
    pub(super) async fn send(&self, channel: Channel, mut data: Bytes) {
        let is_wanted = match channel {
            Channel::Stdout => self.format.stdout,
            Channel::Stderr => self.format.stderr,
            Channel::System => true,
        };
        if !is_wanted || data.is_empty() {
            return;
        }
        if !self.format.is_raw {
            let header = ((channel as u64) << 56) | data.len() as u64;
            data = [&header.to_be_bytes()[..], &data[..]].concat().into();
        }
        let _ = self.sender.send(data).await;
    }

    /// Runs `work` until it ends or the client disconnects, and reports its error to the client.
    pub(super) async fn run(&self, work: impl Future<Output = crate::error::Result<()>>) {
        let result = tokio::select! {
            result = work => result,
            () = self.sender.closed() => return,
        };
        if let Err(error) = result {
            self.send(Channel::System, format!("{error}\r\n").into()).await;
        }
    }
}

/// Opens a stream. A client that has not asked for an upgrade has no input.
pub(super) fn open(
    engine: &Engine,
    upgrade: Option<OnUpgrade>,
    format: Format,
) -> (Response, Input, Output) {
    let (input_sender, input) = mpsc::channel(CHUNKS_MAX);
    let (sender, mut frames) = mpsc::channel::<Bytes>(CHUNKS_MAX);
    let content_type = if format.is_raw {
        "application/vnd.docker.raw-stream"
    } else {
        "application/vnd.docker.multiplexed-stream"
    };
    let mut response = response::with_type(content_type, Body::empty());
    if let Some(upgrade) = upgrade {
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static("tcp"));
        engine.spawn("docker stream", relay(upgrade, input_sender, frames));
    } else {
        let frames = stream::poll_fn(move |context| frames.poll_recv(context));
        *response.body_mut() = Body::from_stream(frames.map(Ok::<_, Infallible>));
    }
    (response, input, Output { sender, format })
}

async fn relay(upgrade: OnUpgrade, input: mpsc::Sender<Bytes>, frames: mpsc::Receiver<Bytes>) {
    let Ok(upgraded) = upgrade.await else { return };
    let Ok(parts) = upgraded.downcast::<TokioIo<UnixStream>>() else { return };
    let mut socket = parts.io.into_inner();
    let (mut reader, writer) = socket.split();
    let reading = async {
        read_input(&mut reader, parts.read_buf, input).await;
        pending::<()>().await;
    };
    tokio::select! {
        () = reading => {}
        _ = write_output(writer, frames) => {}
    }
    // Closing a socket that has unread input would reset the connection.
    let _ = timeout(CLIENT_TIMEOUT, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
}

async fn read_input(reader: &mut ReadHalf<'_>, mut chunk: Bytes, input: mpsc::Sender<Bytes>) {
    loop {
        // Input that nothing reads is discarded, so that the client does not block.
        let _ = input.send(chunk).await;
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        match reader.read_buf(&mut buffer).await {
            Ok(1..) => chunk = buffer.freeze(),
            _ => return,
        }
    }
}

async fn write_output(
    mut writer: WriteHalf<'_>,
    mut frames: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut is_first = true;
    loop {
        match timeout(HANGUP_INTERVAL, frames.recv()).await {
            Ok(Some(frame)) => {
                if std::mem::take(&mut is_first) {
                    let _ = timeout(CLIENT_TIMEOUT, wait_until_read(writer.as_ref())).await;
                }
                writer.write_all(&frame).await?;
            }
            Ok(None) => return writer.shutdown().await,
            Err(_) => {
                if writer.ready(Interest::WRITABLE).await?.is_write_closed() {
                    return Ok(());
                }
            }
        }
    }
}

/// docker-py reads the headers through a buffer and the stream from the bare socket, so it loses
/// any output that arrives before it has read the headers.
async fn wait_until_read(socket: &UnixStream) {
    if cfg!(target_os = "macos") {
        // Its sockets do not report what the peer has read.
        return sleep(Duration::from_millis(20)).await;
    }
    while has_unread_output(socket) {
        sleep(Duration::from_millis(1)).await;
    }
}

#[expect(unsafe_code, reason = "neither rustix nor nix wraps SIOCOUTQ")]
fn has_unread_output(socket: &UnixStream) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the request writes one int to the pointer.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    result == 0 && bytes > 0
}
