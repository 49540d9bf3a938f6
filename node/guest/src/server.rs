//! The server side of the guest protocol: turns each connection into one call of a [`Backend`].

use std::{convert::Infallible, future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use boss_base::archive::{Place, Totals};
use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy_buf, split},
    net::{UnixListener, UnixStream},
    sync::mpsc,
    task::JoinSet,
};

use crate::{
    listener::{self, Listener},
    process::{self, Caller, Control, Input, Io, Output},
    protocol::{
        self, CALL_BYTES_MAX, CHUNK_BYTES, Exec, Exit, FEATURES, Failure, FailureKind, Frame,
        Hello, Usage, VERSION, WINDOW, machine,
    },
};

/// The delay after a failed `accept`, which is usually due to a lack of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A bidirectional byte stream. A shutdown closes only the sending half.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection that a backend has opened.
pub type Connection = Box<dyn ByteStream>;

/// Implements the calls for one sandbox. By default, each call is rejected as unsupported. Calls
/// are never cancelled: each must detect a disconnected caller through its [`Io`].
pub trait Backend: Send + Sync + 'static {
    /// Runs a command next to the main process.
    fn exec(&self, _exec: Exec, _io: Io, _started: Started) -> impl Future<Output = Exit> + Send {
        async { Exit::Failed(Failure::unsupported("exec")) }
    }

    /// Starts the main process or attaches to it. Only a VM's agent implements this; shims
    /// start their own.
    fn main(&self, _exec: Exec, _io: Io, _started: Started) -> impl Future<Output = Exit> + Send {
        async { Exit::Failed(Failure::unsupported("a second main process")) }
    }

    /// Sends a signal to the main process. If this is unsupported, the node signals the shim.
    fn signal(&self, _number: i32) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Err(Failure::unsupported("signals")) }
    }

    /// Opens a TCP connection as a process in the sandbox would.
    fn dial(
        &self,
        _address: SocketAddr,
    ) -> impl Future<Output = Result<Connection, Failure>> + Send {
        async { Err(Failure::unsupported("port forwarding")) }
    }

    /// Listens on a port of the sandbox's loopback interface.
    fn listen(&self, _port: u16) -> impl Future<Output = Result<Listener, Failure>> + Send {
        async { Err(Failure::unsupported("reverse port forwarding")) }
    }

    /// Sends a tar archive of a path as standard output.
    fn pack(&self, _path: String, _io: Io) -> impl Future<Output = Result<Totals, Failure>> + Send {
        async { Err(Failure::unsupported("copying files")) }
    }

    /// Extracts the input, a tar archive.
    fn unpack(
        &self,
        _path: String,
        _place: Place,
        _io: Io,
    ) -> impl Future<Output = Result<Totals, Failure>> + Send {
        async { Err(Failure::unsupported("copying files")) }
    }

    /// Opens the connection for one file operation: `request` is an encoded `boss_files::Start`.
    fn files(&self, _request: Bytes) -> impl Future<Output = Result<Connection, Failure>> + Send {
        async { Err(Failure::unsupported("file operations")) }
    }

    /// Returns the sandbox's resource usage. If this is unsupported, the node reads the shim's
    /// cgroups.
    fn usage(&self) -> impl Future<Output = Result<Usage, Failure>> + Send {
        async { Err(Failure::unsupported("usage")) }
    }

    /// Acts on the VM itself. Only a VM's agent implements this.
    fn machine(
        &self,
        _request: machine::Request,
    ) -> impl Future<Output = Result<machine::Response, Failure>> + Send {
        async { Err(Failure::unsupported("requests to a VM")) }
    }
}

/// Notifies the caller of [`Backend::exec`] or [`Backend::main`] that the process is running.
#[derive(Debug)]
pub struct Started(mpsc::Sender<Frame>);

impl Started {
    /// Sends the report, with the PID in the sandbox or 0.
    pub async fn report(self, pid: u32) {
        let _ = self.0.send(Frame::Started(pid)).await;
    }
}

/// Serves every call on `listener`. Dropping the future cancels them all.
pub async fn serve<B: Backend>(listener: UnixListener, backend: Arc<B>) -> Infallible {
    accept(&listener, |stream| {
        let backend = Arc::clone(&backend);
        async move { serve_call(stream, &*backend).await }
    })
    .await
}

/// Runs `handle` for each connection, in a task of its own.
pub(crate) async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: &UnixListener,
    handle: impl Fn(UnixStream) -> F,
) -> Infallible {
    let mut calls = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => drop(calls.spawn(handle(stream))),
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
            },
            Some(_) = calls.join_next() => {}
        }
    }
}

/// Serves the call on one connection.
pub async fn serve_call(stream: impl ByteStream, backend: &impl Backend) {
    // Only the connection can fail, and the caller sees that too.
    let _ = dispatch(stream, backend).await;
}

async fn dispatch(mut stream: impl ByteStream, backend: &impl Backend) -> io::Result<()> {
    let hello = Hello { version: VERSION, features: FEATURES.map(str::to_owned).into() };
    Frame::Hello(hello).write(&mut stream).await?;
    let result = match Frame::read(&mut stream, CALL_BYTES_MAX).await? {
        Some(Frame::Exec(exec)) => {
            exchange(&mut stream, |io, started| backend.exec(exec, io, started)).await.into()
        }
        Some(Frame::Main(exec)) => {
            exchange(&mut stream, |io, started| backend.main(exec, io, started)).await.into()
        }
        Some(Frame::Pack(path)) => {
            totals(exchange(&mut stream, |io, _| backend.pack(path, io)).await)
        }
        Some(Frame::Unpack(unpack)) => {
            let place = if unpack.inside { Place::Inside } else { Place::Named };
            totals(exchange(&mut stream, |io, _| backend.unpack(unpack.path, place, io)).await)
        }
        Some(Frame::Signal(number)) => {
            backend.signal(number).await.map_or_else(Frame::Failure, Frame::Done)
        }
        Some(Frame::ReadUsage(())) => {
            backend.usage().await.map_or_else(Frame::Failure, Frame::Usage)
        }
        Some(Frame::Dial(address)) => match address.parse() {
            Ok(address) => return splice(stream, backend.dial(address).await).await,
            Err(_) => Frame::Failure(Failure::new(FailureKind::Other, "invalid address")),
        },
        Some(Frame::Listen(port @ 1..=0xffff)) => match backend.listen(port as u16).await {
            Ok(listener) => return listener::announce(stream, listener).await,
            Err(failure) => Frame::Failure(failure),
        },
        Some(Frame::Accept(number)) => return splice(stream, listener::take(number)).await,
        Some(Frame::Files(request)) => return splice(stream, backend.files(request).await).await,
        Some(Frame::Machine(request)) => {
            backend.machine(*request).await.map_or_else(Frame::Failure, Frame::MachineDone)
        }
        Some(_) | None => Frame::Failure(Failure::unsupported("this call")),
    };
    result.write(&mut stream).await
}

fn totals(result: Result<Totals, Failure>) -> Frame {
    result.map_or_else(Frame::Failure, |Totals { entries, bytes, skipped }| {
        Frame::Totals(protocol::Totals { entries, bytes, skipped })
    })
}

async fn splice(
    mut stream: impl ByteStream,
    opened: Result<Connection, Failure>,
) -> io::Result<()> {
    match opened {
        Ok(mut connection) => {
            Frame::Done(()).write(&mut stream).await?;
            copy_both_ways(&mut stream, &mut connection).await;
            Ok(())
        }
        Err(failure) => Frame::Failure(failure).write(&mut stream).await,
    }
}

/// Copies in both directions until both are finished. The response is still delivered if the callee
/// stops reading, for example to reject an upload.
pub(crate) async fn copy_both_ways(caller: impl ByteStream, callee: impl ByteStream) {
    let (from_caller, mut to_caller) = split(caller);
    let (from_callee, mut to_callee) = split(callee);
    let request = async {
        let _ =
            copy_buf(&mut BufReader::with_capacity(CHUNK_BYTES, from_caller), &mut to_callee).await;
        let _ = to_callee.shutdown().await;
        Ok(())
    };
    let response = async {
        copy_buf(&mut BufReader::with_capacity(CHUNK_BYTES, from_callee), &mut to_caller).await?;
        to_caller.shutdown().await
    };
    let _: io::Result<_> = tokio::try_join!(request, response);
}

/// Forwards the input and output of a call while it runs.
async fn exchange<F: Future>(
    stream: &mut impl ByteStream,
    call: impl FnOnce(Io, Started) -> F,
) -> F::Output {
    let (reader, writer) = split(stream);
    let (Caller { input, control, output }, io) = process::channel();
    let (reports, report_receiver) = mpsc::channel(WINDOW + 2);
    let (queue, mut queued) = mpsc::channel(WINDOW + 1);
    let (running, has_returned) = mpsc::channel::<Infallible>(1);
    let run = async {
        let result = call(io, Started(reports.clone())).await;
        drop(running);
        result
    };
    let forward_input = async {
        // Move the sender into this block, so that it closes after the last input.
        let input = input;
        while let Some(next) = queued.recv().await {
            let is_data = matches!(next, Input::Data(_));
            // A process that does not read its input may still write.
            let _ = input.send(next).await;
            if is_data {
                let _ = reports.send(Frame::Ack(())).await;
            }
        }
    };
    let incoming = async {
        tokio::join!(receive(reader, queue, control, &reports), forward_input);
        pending().await
    };
    tokio::select! {
        (result, _) = async { tokio::join!(run, send(writer, output, report_receiver, has_returned)) } => result,
        never = incoming => never,
    }
}

/// Reads the caller's frames. Returns when the caller disconnects or exceeds its window, which
/// hangs up the process.
async fn receive(
    mut reader: impl AsyncRead + Unpin,
    queue: mpsc::Sender<Input>,
    control: mpsc::Sender<Control>,
    reports: &mpsc::Sender<Frame>,
) {
    while let Ok(frame) = Frame::read(&mut reader, 2 * CHUNK_BYTES).await {
        let queued = match frame {
            Some(Frame::Stdin(bytes)) => queue.try_send(Input::Data(bytes)),
            Some(Frame::StdinEnd(())) => queue.try_send(Input::End),
            Some(Frame::Resize(size)) => control.try_send(Control::Resize(size)).or(Ok(())),
            Some(Frame::Signal(number)) => control.try_send(Control::Signal(number)).or(Ok(())),
            Some(Frame::Detach(())) => {
                let _ = control.send(Control::Detach).await;
                let _ = reports.send(Frame::Exited(0)).await;
                return;
            }
            Some(_) | None => Ok(()),
        };
        if queued.is_err() {
            return;
        }
    }
}

/// Writes output and reports. Returns when the call has returned and all its output is sent.
async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut output: mpsc::Receiver<Output>,
    mut report_receiver: mpsc::Receiver<Frame>,
    mut has_returned: mpsc::Receiver<Infallible>,
) -> io::Result<()> {
    let mut is_running = true;
    let mut has_output = true;
    while is_running || has_output {
        tokio::select! {
            biased;
            Some(report) = report_receiver.recv() => report.write(&mut writer).await?,
            // A task of the backend may still hold a sender.
            _ = has_returned.recv(), if is_running => {
                is_running = false;
                output.close();
            }
            next = output.recv(), if has_output => {
                let (mut bytes, frame): (_, fn(_) -> Frame) = match next {
                    Some(Output::Stdout(bytes)) => (bytes, Frame::Stdout),
                    Some(Output::Stderr(bytes)) => (bytes, Frame::Stderr),
                    None => {
                        has_output = false;
                        continue;
                    }
                };
                while !bytes.is_empty() {
                    frame(bytes.split_to(bytes.len().min(CHUNK_BYTES))).write(&mut writer).await?;
                }
            }
        }
    }
    Ok(())
}
