//! The client side of the guest protocol. Each call uses its own connection and treats everything
//! that it reads as untrusted.

use std::{future::pending, io, net::SocketAddr, time::Duration};

use boss_base::archive::{Place, Totals};
use bytes::Bytes;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::{Semaphore, mpsc},
};

use crate::{
    process::{Control, Input, Io, Output},
    protocol::{
        CHUNK_BYTES, Exec, Exit, Failure, FailureKind, Frame, RESPONSE_BYTES_MAX, Unpack, Usage,
        WINDOW, machine,
    },
    server::ByteStream,
};

/// How long to wait for the server's first frame. Calls wait while a VM boots, possibly under
/// emulation.
const HELLO_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command next to the main process. Dropping the future hangs up the command.
pub async fn exec(stream: impl ByteStream, exec: Exec, io: Io) -> Exit {
    exec_and_report(stream, exec, io, |_| ()).await
}

/// Like `exec`, and calls `started` with the command's PID in the sandbox, or 0 if it is unknown.
pub async fn exec_and_report(
    stream: impl ByteStream,
    exec: Exec,
    io: Io,
    started: impl FnOnce(u32),
) -> Exit {
    let result = exchange(stream, "exec", Frame::Exec(exec), io, started).await;
    result.map_or_else(Exit::Failed, Exit::from)
}

/// Starts the main process or attaches to it, and calls `started` once it runs. Dropping the future leaves it running.
pub async fn main(stream: impl ByteStream, exec: Exec, io: Io, started: impl FnOnce()) -> Exit {
    let result = exchange(stream, "main", Frame::Main(exec), io, |_| started()).await;
    result.map_or_else(Exit::Failed, Exit::from)
}

/// Sends a signal to the main process.
pub async fn signal(stream: impl ByteStream, number: i32) -> Result<(), Failure> {
    open(stream, "signal", Frame::Signal(number)).await.map(drop)
}

/// Turns `stream` into a TCP connection from inside the sandbox.
pub async fn dial<S: ByteStream>(stream: S, address: SocketAddr) -> Result<S, Failure> {
    open(stream, "dial", Frame::Dial(address.to_string())).await
}

/// Turns `stream` into the announcements of a [listener](crate::listener).
pub async fn listen<S: ByteStream>(stream: S, port: u16) -> Result<S, Failure> {
    open(stream, "listen", Frame::Listen(port.into())).await
}

/// Turns `stream` into a connection that a listener has announced.
pub async fn accept<S: ByteStream>(stream: S, number: u64) -> Result<S, Failure> {
    open(stream, "listen", Frame::Accept(number)).await
}

/// Turns `stream` into the connection for one file operation.
pub async fn files<S: ByteStream>(stream: S, request: Bytes) -> Result<S, Failure> {
    open(stream, "files", Frame::Files(request)).await
}

/// Receives a tar archive of `path` as standard output.
pub async fn pack(stream: impl ByteStream, path: &str, io: Io) -> Result<Totals, Failure> {
    totals(exchange(stream, "pack", Frame::Pack(path.to_owned()), io, |_| ()).await?)
}

/// Extracts the input, a tar archive, at `path`.
pub async fn unpack(
    stream: impl ByteStream,
    path: &str,
    place: Place,
    io: Io,
) -> Result<Totals, Failure> {
    let call = Frame::Unpack(Unpack { path: path.to_owned(), inside: place == Place::Inside });
    totals(exchange(stream, "unpack", call, io, |_| ()).await?)
}

/// Returns the CPU time and memory usage of the sandbox's processes.
pub async fn usage(mut stream: impl ByteStream) -> Result<Usage, Failure> {
    start_call(&mut stream, "usage", Frame::ReadUsage(())).await?;
    match next(&mut stream).await? {
        Frame::Usage(usage) => Ok(usage),
        other => Err(Failure::from_result(other)),
    }
}

/// Sends a machine request to a VM's agent.
pub async fn machine(
    mut stream: impl ByteStream,
    request: machine::Request,
) -> Result<machine::Response, Failure> {
    start_call(&mut stream, "machine", Frame::Machine(Box::new(request))).await?;
    match next(&mut stream).await? {
        Frame::MachineDone(response) => Ok(response),
        other => Err(Failure::from_result(other)),
    }
}

fn totals(result: Frame) -> Result<Totals, Failure> {
    match result {
        Frame::Totals(totals) => {
            Ok(Totals { entries: totals.entries, bytes: totals.bytes, skipped: totals.skipped })
        }
        other => Err(Failure::from_result(other)),
    }
}

async fn open<S: ByteStream>(mut stream: S, feature: &str, call: Frame) -> Result<S, Failure> {
    start_call(&mut stream, feature, call).await?;
    match next(&mut stream).await? {
        Frame::Done(()) => Ok(stream),
        other => Err(Failure::from_result(other)),
    }
}

async fn start_call(
    stream: &mut impl ByteStream,
    feature: &str,
    call: Frame,
) -> Result<(), Failure> {
    let greeting = async {
        call.write(stream).await.map_err(connection_failure)?;
        next(stream).await
    };
    match tokio::time::timeout(HELLO_TIMEOUT, greeting).await {
        Ok(Ok(Frame::Hello(hello))) if hello.features.iter().any(|name| name == feature) => Ok(()),
        Ok(Ok(Frame::Hello(_))) => Err(Failure::unsupported(feature)),
        Ok(other) => Err(Failure::from_result(other?)),
        Err(_) => Err(Failure::new(FailureKind::TimedOut, "the guest did not respond")),
    }
}

async fn next(reader: &mut (impl tokio::io::AsyncRead + Unpin)) -> Result<Frame, Failure> {
    loop {
        if let Some(frame) =
            Frame::read(reader, RESPONSE_BYTES_MAX).await.map_err(connection_failure)?
        {
            return Ok(frame);
        }
    }
}

fn connection_failure(error: io::Error) -> Failure {
    let message = match error.kind() {
        io::ErrorKind::InvalidData => format!("the guest violated the protocol: {error}"),
        _ => "the connection to the guest was lost".to_owned(),
    };
    Failure::new(FailureKind::Lost, message)
}

/// Makes a call that has input and output, and returns its result.
async fn exchange(
    mut stream: impl ByteStream,
    feature: &str,
    call: Frame,
    io: Io,
    started: impl FnOnce(u32),
) -> Result<Frame, Failure> {
    start_call(&mut stream, feature, call).await?;
    let (mut reader, writer) = tokio::io::split(stream);
    let Io { input, control, output } = io;
    let window = Semaphore::new(WINDOW);
    let mut started = Some(started);
    let receive = async {
        loop {
            // Ignore send errors: a caller that has stopped reading may still want the result.
            match next(&mut reader).await? {
                Frame::Stdout(bytes) => drop(output.send(Output::Stdout(bytes)).await),
                Frame::Stderr(bytes) => drop(output.send(Output::Stderr(bytes)).await),
                Frame::Ack(()) => window.add_permits((window.available_permits() < WINDOW).into()),
                Frame::Started(pid) => started.take().map_or((), |started| started(pid)),
                result => return Ok(result),
            }
        }
    };
    let send = async {
        // A write error means that the server has stopped reading and has sent its result.
        let _ = send(writer, input, control, &window).await;
        pending().await
    };
    tokio::select! {
        result = receive => result,
        never = send => never,
    }
}

async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut input: mpsc::Receiver<Input>,
    mut control: mpsc::Receiver<Control>,
    window: &Semaphore,
) -> io::Result<()> {
    let mut unsent = Bytes::new();
    let mut has_input = true;
    loop {
        let frame = tokio::select! {
            biased;
            control = control.recv() => match control {
                Some(Control::Resize(size)) => Frame::Resize(size),
                Some(Control::Signal(number)) => Frame::Signal(number),
                Some(Control::Detach) => Frame::Detach(()),
                None => return writer.shutdown().await,
            },
            Ok(permit) = window.acquire(), if !unsent.is_empty() => {
                permit.forget();
                Frame::Stdin(unsent.split_to(unsent.len().min(CHUNK_BYTES)))
            }
            next = input.recv(), if has_input && unsent.is_empty() => {
                has_input = matches!(next, Some(Input::Data(_)));
                match next {
                    Some(Input::Data(bytes)) => {
                        unsent = bytes;
                        continue;
                    }
                    Some(Input::End) => Frame::StdinEnd(()),
                    None => continue,
                }
            }
        };
        frame.write(&mut writer).await?;
    }
}
