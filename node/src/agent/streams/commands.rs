//! Serves a command request in a tunnel. The monitor starts and controls commands; their records
//! and output are read from its files.

mod convert;
mod monitor;

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::bugs::{self, Bug};
use boss_client::tunnel::{Incoming, Socket, frame_message};
use boss_proto::{
    commands::{COMMAND_EXISTS, COMMAND_FINISHED, COMMAND_NOT_FOUND, NOT_RUNNING, SANDBOX_ERROR},
    v1::{
        self, NodeCommandRequest, NodeCommandResponse, SandboxFailure,
        command_response::Body as Response, node_command_request::Body as NodeRequest,
        node_command_response::Body as NodeResponse,
    },
};
use boss_sandbox::commands::{Request, Start, Store, output::Reader, record::Record};
use tokio::io::{AsyncWriteExt, BufWriter, WriteHalf};

use self::monitor::Monitor;
use super::{
    StreamContext,
    calls::{self, Call, Slots, failure},
};
use crate::agent::sandbox::Sandbox;

/// Each reader holds a connection to the monitor, which accepts a limited number.
static READERS: Slots = Slots::new("command readers", 256);
/// The polling interval for a running command whose monitor does not respond.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves `/commands/UID`.
pub(super) async fn serve(incoming: Incoming, context: &StreamContext) {
    let Some((call, mut from_server, to_server)) = calls::accept(incoming, context) else { return };
    let mut handler = CommandHandler { call, out: BufWriter::new(to_server) };
    let Ok(request) = from_server.next().await else { return };
    let result = tokio::select! {
        result = Box::pin(handler.run(request)) => result,
        // The server sends nothing more, until it closes the stream.
        () = from_server.closed() => return,
    };
    let last = match handler.call.check_not_deleted().and(result) {
        Ok(()) => NodeResponse::End(v1::CallEnd {}),
        Err(failure) => NodeResponse::Failure(failure),
    };
    let _ = handler.write(last).await;
    let _ = handler.out.flush().await;
    // A dropped socket does not linger long enough for a slow reader.
    from_server.closed().await;
}

struct CommandHandler<'a> {
    call: Call<'a>,
    out: BufWriter<WriteHalf<Socket>>,
}

/// A command's files.
struct StoredCommand {
    id: String,
    dir: PathBuf,
    record: Record,
    /// Keeps `dir` valid.
    _store: Store,
}

type CommandResult<T = ()> = Result<T, SandboxFailure>;

impl CommandHandler<'_> {
    async fn run(&mut self, request: NodeCommandRequest) -> CommandResult {
        match request.body {
            Some(NodeRequest::Start(start)) => {
                self.start(start, request.exec_env.into_iter().collect()).await
            }
            Some(NodeRequest::Follow(follow)) => {
                let _slot = READERS.try_acquire(&self.call.uid)?;
                let sandboxes = self.call.sandboxes(follow.target.as_ref())?;
                let command = find(&sandboxes, follow.id)?;
                let monitor = Monitor::connect(&sandboxes[0], None).await.ok();
                let offset =
                    if bugs::on(Bug::CommandOutputSkipped) { u64::MAX } else { follow.offset };
                self.follow(command, offset, monitor).await
            }
            Some(NodeRequest::Get(get)) => {
                let command = find(&self.call.sandboxes(get.target.as_ref())?, get.id)?;
                self.send(Response::Command(convert::command(&command.id, &command.record))).await
            }
            Some(NodeRequest::List(list)) => {
                self.list(&self.call.sandboxes(list.target.as_ref())?).await
            }
            Some(NodeRequest::Control(control)) => self.control(control).await,
            None => Err(failure(SANDBOX_ERROR, "the agent does not know this request; upgrade it")),
        }
    }

    async fn start(
        &mut self,
        request: v1::StartCommandRequest,
        base_env: Vec<(String, String)>,
    ) -> CommandResult {
        let v1::StartCommandRequest { target, id, spec, follow, retry_age_ms } = request;
        let _slot = follow.then(|| READERS.try_acquire(&self.call.uid)).transpose()?;
        let spec = convert::spec(spec.unwrap_or_default());
        let mut start =
            Start { id: id.clone(), spec: spec.clone(), base_env, follow, retry_age_ms };
        if bugs::on(Bug::CommandRunTwice)
            && find(&self.call.sandboxes(target.as_ref())?, id.clone()).is_ok()
        {
            start.id.push_str("-again");
        }
        let started = self.request_monitor(target.as_ref(), Request::Start(start)).await;
        let lookup = find(&self.call.sandboxes(target.as_ref())?, id.clone());
        let (command, monitor) = match (started, lookup) {
            (Ok(monitor), Ok(command)) => (command, Some(monitor)),
            (Ok(_), Err(error)) if error.reason == COMMAND_NOT_FOUND => {
                let message = format!(
                    "command {id:?} may have run, and its record was removed; use a new id"
                );
                return Err(failure(COMMAND_EXISTS, message));
            }
            // A retry finds the record even if the container has stopped since.
            (Err(_), Ok(command)) => (command, None),
            (Ok(_), Err(error)) | (Err(error), Err(_)) => return Err(error),
        };
        if command.record.spec != spec {
            let message = format!(
                "command {id:?} already exists with different arguments or options; use a new id"
            );
            return Err(failure(COMMAND_EXISTS, message));
        }
        if follow {
            self.follow(command, 0, monitor).await
        } else {
            self.send(Response::Command(convert::command(&id, &command.record))).await
        }
    }

    async fn control(&mut self, request: v1::ControlCommandRequest) -> CommandResult {
        let target = request.target.clone();
        let id = request.id.clone();
        match self
            .request_monitor(target.as_ref(), Request::Control(convert::control(request)))
            .await
        {
            Err(error) if error.reason == NOT_RUNNING => {
                let command = find(&self.call.sandboxes(target.as_ref())?, id.clone())?;
                let finished =
                    |_| failure(COMMAND_FINISHED, format!("command {id:?} has finished"));
                Err(command.record.end.map_or(error, finished))
            }
            result => result.map(drop),
        }
    }

    /// Wakes the pod and sends a request to its monitor.
    async fn request_monitor(
        &self,
        target: Option<&v1::ContainerRef>,
        request: Request,
    ) -> CommandResult<Monitor> {
        let _busy = self.call.wake().await?;
        Monitor::connect(&self.call.sandboxes(target)?[0], Some(request)).await
    }

    async fn list(&mut self, sandboxes: &[Sandbox]) -> CommandResult {
        let Some(store) = store(sandboxes) else { return Ok(()) };
        let (store, ids) = self.read(move || store.ids().map(|ids| (store, ids))).await?;
        for id in ids {
            let Some(dir) = store.command_dir(&id) else { continue };
            if let Some(record) = self.read(move || Record::read(&dir)).await? {
                self.send(Response::Command(convert::command(&id, &record))).await?;
            }
        }
        Ok(())
    }

    async fn follow(
        &mut self,
        command: StoredCommand,
        offset: u64,
        mut monitor: Option<Monitor>,
    ) -> CommandResult {
        let StoredCommand { id, dir, record, _store } = command;
        let keeps_awake = record.spec.allow_idle && record.end.is_none();
        let _busy = keeps_awake.then(|| self.call.context.index.busy(&self.call.uid));
        self.send(Response::Command(convert::command(&id, &record))).await?;
        let mut reader = Reader::new(dir.clone(), offset.min(record.output_bytes));
        let mut finished = record.end.is_some().then_some(record);
        // The output length that the monitor last reported. It exceeds what is on disk if the disk
        // was full.
        let mut length = 0;
        // A command that has just been started has nothing to read yet.
        let mut is_drained = finished.is_none();
        loop {
            let is_complete =
                |record: &mut Record| is_drained || reader.offset() >= record.output_bytes;
            if let Some(record) = finished.take_if(is_complete) {
                return self.send(Response::Finished(convert::command(&id, &record))).await;
            }
            self.out.flush().await.map_err(write_failure)?;
            let offset = if is_drained { reader.offset().max(length) } else { reader.offset() };
            match &mut monitor {
                Some(open) => match open.wait(&id, offset).await {
                    Some(reported) => length = reported,
                    None => monitor = None,
                },
                None if is_drained => tokio::time::sleep(POLL_INTERVAL).await,
                None => {}
            }
            // Read the record before the output, so that the output is then known to be complete.
            if finished.is_none() && !Record::is_running(&dir) {
                finished = Some(read_record(&dir, &id)?);
            }
            if finished.as_ref().is_some_and(|record| reader.offset() >= record.output_bytes) {
                continue;
            }
            let (chunks, returned) = self.read(move || Ok((reader.read()?, reader))).await?;
            reader = returned;
            is_drained = chunks.is_empty();
            for chunk in chunks {
                self.send(Response::Output(convert::output(chunk))).await?;
            }
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> CommandResult<T> {
        let read = self.call.context.tasks.run_blocking("read commands", work).await;
        read.unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into())).map_err(read_failure)
    }

    async fn send(&mut self, response: Response) -> CommandResult {
        self.write(NodeResponse::Response(v1::CommandResponse { body: Some(response) })).await
    }

    async fn write(&mut self, body: NodeResponse) -> CommandResult {
        self.out
            .write_all(&frame_message(&NodeCommandResponse { body: Some(body) }))
            .await
            .map_err(write_failure)
    }
}

fn find(sandboxes: &[Sandbox], id: String) -> CommandResult<StoredCommand> {
    let store = store(sandboxes).ok_or_else(|| not_found(&id))?;
    let dir = store.command_dir(&id).ok_or_else(|| not_found(&id))?;
    Ok(StoredCommand { record: read_record(&dir, &id)?, id, dir, _store: store })
}

/// Reads on the calling thread: one small file costs less than a handoff to another thread.
fn read_record(dir: &Path, id: &str) -> CommandResult<Record> {
    Record::read(dir).map_err(read_failure)?.ok_or_else(|| not_found(id))
}

/// Opens the command store. Searches the sandboxes twice, because a starting monitor may move the
/// store to its own sandbox during the first pass.
fn store(sandboxes: &[Sandbox]) -> Option<Store> {
    let open = |sandbox: &Sandbox| Store::open(&sandbox.dir()?);
    sandboxes.iter().chain(sandboxes).find_map(open)
}

fn not_found(id: &str) -> SandboxFailure {
    failure(COMMAND_NOT_FOUND, format!("command {id:?} not found"))
}

fn read_failure(error: io::Error) -> SandboxFailure {
    failure(SANDBOX_ERROR, format!("failed to read the command's files: {error}"))
}

fn write_failure(error: io::Error) -> SandboxFailure {
    failure(SANDBOX_ERROR, error)
}
