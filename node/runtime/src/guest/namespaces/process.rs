//! Opens and lists the processes in a monitor's table.

use std::{
    fs::File,
    io::{self, BufReader, Seek},
    os::{fd::AsFd, unix::fs::FileExt},
};

use boss_sandbox::{
    attach::{AttachFrame, Decoder},
    commands::{self, Store},
    control::{Feature, Request},
    logs::record::Stream,
    wire,
};
use futures_util::{StreamExt, stream::BoxStream};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
};

use super::{
    legacy,
    monitor::Monitor,
    replay::replay,
    stored::{self, StoredCommand},
};
use crate::guest::{Control, Error, Input, Io, Open, Outcome, Output, Query, Record};

const READ_BYTES: usize = 64 * 1024;

pub(super) async fn open(monitor: &Monitor, request: Open, io: Io<'_>) -> Result<Outcome, Error> {
    let mut sink = Sink { output: io.output, offset: None, outcome: None, detach: request.detach };
    match attach(monitor, &request, io.input, &mut sink).await {
        // The caller has received nothing, so it can still be served from the files.
        Err(error)
            if error.is_not_running() && sink.offset.is_none() && request.start.is_none() =>
        {
            if request.is_main() {
                return replay(monitor, request.offset.unwrap_or(0), &mut sink).await;
            }
            StoredCommand::open(monitor, &request).ok_or(error)?.forward(&mut sink).await
        }
        // A relay loses its guest only when the sandbox ends.
        Ok(Outcome::Lost(_)) if request.linger.is_some() && !request.is_main() => Err(Error::Ended),
        outcome => outcome,
    }
}

async fn attach(
    monitor: &Monitor,
    request: &Open,
    input: BoxStream<'_, Input>,
    sink: &mut Sink,
) -> Result<Outcome, Error> {
    let (socket, monitor_end) = std::os::unix::net::UnixStream::pair()?;
    let open = Request::OpenProcess(Box::new(request.clone()));
    let opened = monitor.call(&open, &[monitor_end.as_fd()], Feature::Processes).await;
    drop(monitor_end);
    let mut connection = match opened {
        Err(Error::Unsupported(_)) => {
            return legacy::open(monitor, request, input, sink).await;
        }
        // An older monitor closes the connection when it reads the length.
        Err(error)
            if error.is_not_running()
                && !monitor.has_ended()
                && wire::encode(&open)?.len() > wire::LEGACY_FRAME_BYTES_MAX =>
        {
            let message = "the command is too long for a container that an older agent started: restart the container";
            return Err(Error::Io(io::Error::other(message)));
        }
        opened => opened?,
    };
    // Open the files now, because the container's next sandbox moves them.
    let stored = StoredCommand::open(monitor, request);
    socket.set_nonblocking(true)?;
    let (reader, mut writer) = UnixStream::from_std(socket)?.into_split();
    tokio::select! {
        () = sink.forward(reader) => {}
        true = forward_input(&mut writer, input) => {
            connection.send(&Request::Release).await?;
            return Ok(Outcome::Detached);
        }
    }
    match (sink.outcome.take(), stored) {
        (Some(outcome), _) => Ok(outcome),
        (None, Some(stored)) => stored.forward(sink).await,
        (None, None) if request.is_main() && sink.offset.is_some() => {
            // The monitor does not wait for ever for a caller that has stopped reading.
            let replayed = replay(monitor, sink.offset.unwrap_or(0), sink).await;
            let message = "the monitor exited without reporting an exit status";
            Ok(replayed.unwrap_or_else(|_| Outcome::Lost(message.to_owned())))
        }
        (None, None) => Err(Error::Ended),
    }
}

/// Writes the caller's input until it ends. Returns true if the caller detaches.
async fn forward_input(writer: &mut OwnedWriteHalf, mut input: BoxStream<'_, Input>) -> bool {
    while let Some(next) = input.next().await {
        let frame = match next {
            Input::Data(bytes) => AttachFrame::Input(bytes.into()),
            Input::End => AttachFrame::InputEnd,
            Input::Resize(size) => AttachFrame::Resize(size),
            Input::Detach => return true,
        };
        // If the process has ended, its exit follows.
        let _ = write_frame(writer, &frame).await;
    }
    false
}

pub(super) async fn write_frame(
    writer: &mut OwnedWriteHalf,
    frame: &AttachFrame,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    frame.write(&mut bytes);
    writer.write_all(&bytes).await
}

/// Passes frames to the caller, and tracks what it has received.
pub(super) struct Sink {
    pub(super) output: mpsc::Sender<Output>,
    /// The offset of the next output, once the caller is attached.
    pub(super) offset: Option<u64>,
    /// The result, once the caller needs no more frames.
    pub(super) outcome: Option<Outcome>,
    detach: bool,
}

impl Sink {
    /// Forwards frames until there is an outcome or the monitor closes the socket.
    pub(super) async fn forward(&mut self, mut reader: OwnedReadHalf) {
        let mut decoder = Decoder::default();
        let mut buffer = vec![0; READ_BYTES];
        while self.outcome.is_none()
            && let Ok(frame) = decoder.decode()
        {
            if let Some(frame) = frame {
                self.send(frame).await;
            } else {
                // A monitor that exits with unread input resets the socket.
                let Ok(length @ 1..) = reader.read(&mut buffer).await else { return };
                decoder.push(&buffer[..length]);
            }
        }
    }

    pub(super) async fn send(&mut self, frame: AttachFrame) {
        let outcome =
            |record: &Record| record.end.as_ref().map(|end| Outcome::from(end.kind.clone()));
        let (length, output) = match frame {
            AttachFrame::Record(record) => {
                let failure =
                    outcome(&record).filter(|outcome| matches!(outcome, Outcome::NotStarted(..)));
                self.outcome = self.detach.then(|| failure.unwrap_or(Outcome::Detached));
                (0, Output::Record(record))
            }
            AttachFrame::Attached(info) => {
                self.offset = Some(info.offset);
                (0, Output::Attached(info))
            }
            AttachFrame::Output(Stream::Stdout, bytes) => {
                (bytes.len() as u64, Output::Stdout(bytes.into()))
            }
            AttachFrame::Output(Stream::Stderr, bytes) => {
                (bytes.len() as u64, Output::Stderr(bytes.into()))
            }
            AttachFrame::Skipped(bytes) => (bytes, Output::Skipped(bytes)),
            AttachFrame::Finished(record) => {
                self.outcome = outcome(&record);
                (0, Output::Finished(record))
            }
            AttachFrame::Input(_) | AttachFrame::InputEnd | AttachFrame::Resize(_) => return,
        };
        self.offset = self.offset.map(|offset| offset + length);
        // A caller that has stopped reading may still want the exit status.
        let _ = self.output.send(output).await;
    }
}

pub(super) async fn control(monitor: &Monitor, control: Control) -> Result<(), Error> {
    if !control.input.is_empty() {
        let file =
            File::from(memfd_create(c"input", MemfdFlags::CLOEXEC).map_err(io::Error::from)?);
        file.write_all_at(&control.input, 0)?;
        let request = Request::ControlWithInput(Control {
            id: control.id.clone(),
            input: Vec::new(),
            ..control
        });
        match monitor.call(&request, &[file.as_fd()], Feature::InputFiles).await {
            Err(Error::Unsupported(_)) => {}
            result => return result.map(drop),
        }
    }
    let request = Request::Command(commands::Request::Control(control));
    monitor.call(&request, &[], Feature::Commands).await.map(drop)
}

pub(super) async fn list(monitor: &Monitor, query: Query) -> Result<Vec<Record>, Error> {
    let store = Store::open(&monitor.dir);
    let is_stored = match (&query, &store) {
        (Query::Id(id), Some(store)) => store.command_dir(id).is_some_and(|dir| dir.exists()),
        _ => query == Query::Commands,
    };
    let mut records = Vec::new();
    if !is_stored {
        match list_table(monitor, query.clone()).await {
            Ok(running) if matches!(query, Query::Pid(_)) => return Ok(running),
            Ok(listed) => records = listed,
            Err(error) if error.is_not_running() || matches!(error, Error::Unsupported(_)) => {}
            Err(error) => return Err(error),
        }
    }
    if let Some(store) = store {
        let commands = stored::read(move || store.records(&query)).await?;
        records.retain(|record| commands.iter().all(|command| command.id != record.id));
        records.extend(commands);
    }
    records.sort_by(|a, b| (a.started_at_us, &a.id).cmp(&(b.started_at_us, &b.id)));
    Ok(records)
}

async fn list_table(monitor: &Monitor, query: Query) -> Result<Vec<Record>, Error> {
    let mut file =
        File::from(memfd_create(c"processes", MemfdFlags::CLOEXEC).map_err(io::Error::from)?);
    monitor.call(&Request::ListProcesses(query), &[file.as_fd()], Feature::Processes).await?;
    file.rewind()?;
    Ok(serde_json::from_reader(BufReader::new(file)).map_err(io::Error::from)?)
}
