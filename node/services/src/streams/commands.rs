//! Serves a request of the `Commands` service with the processes of a guest.

pub(crate) mod convert;

use boss_base::bugs::{self, Bug};
use boss_client::tunnel::{Incoming, Socket, frame_message};
use boss_node_runtime::guest::{Io, Open, Output, Query, Record, Spec, Start};
use boss_proto::{
    commands::{
        COMMAND_EXISTS, COMMAND_FINISHED, COMMAND_NOT_FOUND, MAIN_PROCESS_ID, NOT_RUNNING,
        SANDBOX_ERROR,
    },
    v1::{
        self, NodeCommandRequest, NodeCommandResponse, SandboxFailure,
        command_response::Body as Response, node_command_request::Body as NodeRequest,
        node_command_response::Body as NodeResponse,
    },
};
use futures_util::{StreamExt, stream};
use tokio::{
    io::{AsyncWriteExt, BufWriter, WriteHalf},
    sync::mpsc,
};

use super::{
    StreamContext,
    calls::{self, Call, Slots, failure, guest_failure},
    guest::{record_outcome, trace_process},
};
use crate::sandbox::Sandbox;

/// Each reader holds a connection to the monitor, which accepts a limited number.
static READERS: Slots = Slots::new("command readers", 256);
/// A monitor rejects connections beyond its limit, including those that the agent uses to check
/// that it is alive. Older monitors accept 64.
static REQUESTS: Slots = Slots::new("requests waiting for its monitor", 16);

/// Serves `/commands/UID`.
pub(super) async fn serve(incoming: Incoming, context: &StreamContext) {
    let Some((call, mut from_server, to_server)) = calls::accept(incoming, context) else { return };
    let mut handler = CommandHandler { call, out: BufWriter::new(to_server), has_responded: false };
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
    has_responded: bool,
}

type CommandResult<T = ()> = Result<T, SandboxFailure>;

impl CommandHandler<'_> {
    async fn run(&mut self, request: NodeCommandRequest) -> CommandResult {
        match request.body {
            Some(NodeRequest::Start(start)) => {
                self.start(start, request.exec_env.into_iter().collect()).await
            }
            Some(NodeRequest::Follow(follow)) => {
                let offset =
                    if bugs::on(Bug::CommandOutputSkipped) { u64::MAX } else { follow.offset };
                let is_starter = follow.is_starter && follow.id != MAIN_PROCESS_ID;
                let request = Open { is_starter, ..Open::attach(&follow.id, Some(offset)) };
                self.follow(follow.target.as_ref(), request, None).await
            }
            Some(NodeRequest::Get(get)) => {
                let record = self.get(get.target.as_ref(), &get.id).await?;
                self.send(Response::Command(convert::command(record))).await
            }
            Some(NodeRequest::List(list)) => {
                let query = match list.pid {
                    0 if list.all => Query::All,
                    0 => Query::Commands,
                    pid => Query::Pid(pid),
                };
                for record in self.records(list.target.as_ref(), query).await? {
                    self.send(Response::Command(convert::command(record))).await?;
                }
                Ok(())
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
        let target = target.as_ref();
        let mut spec = spec.unwrap_or_default();
        spec.terminal = spec.terminal.map(|size| convert::size(size).into());
        let start = Start {
            spec: spec.clone(),
            base_env,
            keep_output: true,
            retry_age_ms,
            ..Start::default()
        };
        let attach = Open { detach: !follow, ..Open::attach(&id, None) };
        let mut request = Open { start: Some(start), ..attach.clone() };
        if bugs::on(Bug::CommandRunTwice) && self.get(target, &id).await.is_ok() {
            request.id.push_str("-again");
        }
        let started = async {
            let busy = self.call.wake().await?;
            let sandboxes = self.call.sandboxes(target)?;
            self.open(&sandboxes[0], request, Some(&spec), busy).await
        };
        match started.await {
            Err(error) if error.reason == COMMAND_NOT_FOUND => {
                let message = format!(
                    "command {id:?} may have run, and its record was removed; use a new id"
                );
                Err(failure(COMMAND_EXISTS, message))
            }
            // A retry finds the record even if the container has stopped since.
            Err(error) if error.reason != COMMAND_EXISTS && !self.has_responded => {
                let followed = self.follow(target, attach, Some(&spec)).await;
                followed
                    .map_err(|other| if other.reason == COMMAND_NOT_FOUND { error } else { other })
            }
            result => result,
        }
    }

    async fn control(&mut self, request: v1::ControlCommandRequest) -> CommandResult {
        let target = request.target.clone();
        let id = request.id.clone();
        let sent = async {
            let _busy = self.call.wake().await?;
            let _slot = REQUESTS.acquire(&self.call.uid).await?;
            let guest = self.call.sandboxes(target.as_ref())?[0].guest();
            guest.control(convert::control(request)).await.map_err(guest_failure)
        };
        match sent.await {
            Err(error) if error.reason == NOT_RUNNING => {
                let record = self.get(target.as_ref(), &id).await?;
                let finished =
                    |_| failure(COMMAND_FINISHED, format!("command {id:?} has finished"));
                Err(record.end.map_or(error, finished))
            }
            result => result,
        }
    }

    /// Returns the sandboxes to search for a record. The latest is searched again, because its
    /// monitor may take over the records of an earlier one meanwhile.
    fn search_order(&self, target: Option<&v1::ContainerRef>) -> CommandResult<Vec<Sandbox>> {
        let mut sandboxes = self.call.sandboxes(target)?;
        if sandboxes.len() > 1 {
            sandboxes.push(sandboxes[0].clone());
        }
        Ok(sandboxes)
    }

    async fn records(
        &self,
        target: Option<&v1::ContainerRef>,
        query: Query,
    ) -> CommandResult<Vec<Record>> {
        let _slot = REQUESTS.acquire(&self.call.uid).await?;
        for sandbox in self.search_order(target)? {
            let records = sandbox.guest().processes(query.clone()).await.map_err(guest_failure)?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Ok(Vec::new())
    }

    async fn get(&self, target: Option<&v1::ContainerRef>, id: &str) -> CommandResult<Record> {
        self.records(target, Query::Id(id.to_owned())).await?.pop().ok_or_else(|| not_found(id))
    }

    async fn follow(
        &mut self,
        target: Option<&v1::ContainerRef>,
        request: Open,
        expected: Option<&Spec>,
    ) -> CommandResult {
        for sandbox in self.search_order(target)? {
            match self.open(&sandbox, request.clone(), expected, ()).await {
                result if self.has_responded => return result,
                Err(error) if error.reason != NOT_RUNNING => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Err(not_found(&request.id))
    }

    /// Sends the record and the output of a process, which must have the `expected` spec. `guard`
    /// is held until the process has started.
    async fn open(
        &mut self,
        sandbox: &Sandbox,
        mut request: Open,
        expected: Option<&Spec>,
        guard: impl Send,
    ) -> CommandResult {
        let _reader = (!request.detach).then(|| READERS.try_acquire(&self.call.uid)).transpose()?;
        let guards = (guard, REQUESTS.acquire(&self.call.uid).await?);
        let guest = sandbox.guest();
        let (output, mut received) = mpsc::channel(4);
        let io = Io { input: stream::empty().boxed(), output };
        let span = trace_process(sandbox, &mut request);
        let running = async {
            let outcome = guest.open(request, io).await;
            record_outcome(span, &outcome);
            Ok(outcome)
        };
        let forwarding = async {
            let Some(Output::Record(record)) = received.recv().await else {
                drop(received);
                return Ok(());
            };
            if expected.is_some_and(|spec| *spec != record.spec) {
                let id = &record.id;
                let message = format!(
                    "command {id:?} already exists with different arguments or options; use a new id"
                );
                return Err(failure(COMMAND_EXISTS, message));
            }
            let keeps_awake = record.spec.allow_idle && record.end.is_none();
            let _busy = keeps_awake.then(|| self.call.context.index.busy(&self.call.uid));
            drop(guards);
            self.send(Response::Command(convert::command(*record))).await?;
            self.forward(received).await
        };
        tokio::try_join!(running, forwarding)?.0.map(drop).map_err(guest_failure)
    }

    async fn forward(&mut self, mut received: mpsc::Receiver<Output>) -> CommandResult {
        let mut offset = 0;
        loop {
            if received.is_empty() && !received.is_closed() {
                self.out.flush().await.map_err(write_failure)?;
            }
            let Some(output) = received.recv().await else { return Ok(()) };
            let is_stderr = matches!(output, Output::Stderr(_));
            match output {
                Output::Record(_) => {}
                Output::Attached(attached) => offset = attached.offset,
                Output::Skipped(bytes) => offset += bytes,
                Output::Stdout(data) | Output::Stderr(data) => {
                    let output = v1::CommandOutput { offset, is_stderr, data };
                    offset += output.data.len() as u64;
                    self.send(Response::Output(output)).await?;
                }
                Output::Finished(record) => {
                    self.send(Response::Finished(convert::command(*record))).await?
                }
            }
        }
    }

    async fn send(&mut self, response: Response) -> CommandResult {
        self.has_responded = true;
        self.write(NodeResponse::Response(v1::CommandResponse { body: Some(response) })).await
    }

    async fn write(&mut self, body: NodeResponse) -> CommandResult {
        self.out
            .write_all(&frame_message(&NodeCommandResponse { body: Some(body) }))
            .await
            .map_err(write_failure)
    }
}

fn not_found(id: &str) -> SandboxFailure {
    failure(COMMAND_NOT_FOUND, format!("command {id:?} not found"))
}

fn write_failure(error: std::io::Error) -> SandboxFailure {
    failure(SANDBOX_ERROR, error)
}
