//! Commands that outlive their client: each has an id and a record on the pod's node, and can be found again through any server.

use std::{collections::BTreeMap, time::Duration};

use boss_base::backoff::Backoff;
use boss_proto::{
    commands::{INPUT_FULL, MAIN_PROCESS_ID},
    limits::{COMMAND_INPUT_BYTES_MAX, MESSAGE_BYTES_MAX},
    v1::{self, commands_client::CommandsClient},
};
use bytes::Bytes;

use super::{
    AttachOptions, Command, CommandOutput, CommandStream, Error, Process, Sandbox,
    command_stream::OutageRetry,
};
use crate::{Connection, Detail, Error as ApiError};

const SIGKILL: u32 = 9;
/// The minimum and maximum backoff while a command's input buffer is full.
const INPUT_BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// Options for starting and recording a [`Command`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandOptions {
    /// The command's id: at most 63 letters, digits, dashes and underscores, or random if empty. A
    /// second start with the same id and arguments runs nothing, and returns the first command.
    pub id: String,
    /// Keeps standard input open for [`CommandHandle::write`]. Otherwise it is empty. A terminal always takes input.
    pub stdin: bool,
    /// After this long the node kills the command's process group. At most 49 days.
    pub timeout: Option<Duration>,
    /// Labels that are returned with the record, at most 4 KiB in total.
    pub labels: BTreeMap<String, String>,
    /// Lets the pod count as idle while no client follows the command's output. Meant for servers
    /// and interpreters.
    pub allow_idle: bool,
}

/// A handle to one command of a sandbox. Clones are cheap, and dropping one leaves the command
/// running. Retries of its requests are idempotent.
#[derive(Clone)]
pub struct CommandHandle {
    pub(super) sandbox: Sandbox,
    pub(super) id: String,
}

impl Sandbox {
    /// Starts a command and follows its output, in one round trip. With [`Command::background`],
    /// the output is requested only when the stream is first read. A program that cannot be started
    /// is not an error: its record says `NOT_STARTED`.
    ///
    /// The command is paused while it is 24 MiB ahead of the stream, so read the stream or drop it.
    ///
    /// # Errors
    /// [`Error::CommandExists`] if the id has been used with other arguments, or if the node has restarted during the call and
    /// cannot tell whether the command has run.
    pub async fn start_command(
        &self,
        command: Command,
        options: CommandOptions,
    ) -> Result<CommandStream, Error> {
        let id = if options.id.is_empty() {
            format!("{:016x}", self.client.clock().random_u64())
        } else {
            options.id.clone()
        };
        let target = Some(self.target());
        let follow = !command.background;
        let spec = Some(spec(command, options)?);
        let request =
            v1::StartCommandRequest { target, id: id.clone(), spec, follow, retry_age_ms: 0 };
        CommandStream::start(self.command(id), request).await
    }

    /// Runs a command to completion. Unlike [`Sandbox::run`], this survives the loss of a server or
    /// a restart of the agent, and dropping the future leaves the command running.
    ///
    /// # Errors
    /// The same as for [`CommandStream::output`].
    pub async fn run_command(
        &self,
        command: Command,
        options: CommandOptions,
        limit: usize,
    ) -> Result<CommandOutput, Error> {
        self.start_command(command, options).await?.output(limit).await
    }

    /// Returns a handle to the command with this id, without checking that it exists.
    #[must_use]
    pub fn command(&self, id: impl Into<String>) -> CommandHandle {
        CommandHandle { sandbox: self.clone(), id: id.into() }
    }

    /// Lists the records of the container's running and finished commands, oldest first.
    pub async fn commands(&self) -> Result<Vec<v1::Command>, Error> {
        self.list_processes(false, 0).await
    }

    /// Like [`Sandbox::commands`], but also lists the main process and the processes of
    /// [`Sandbox::spawn`]. [`Sandbox::command`] accepts all of their ids.
    pub async fn processes(&self) -> Result<Vec<v1::Command>, Error> {
        self.list_processes(true, 0).await
    }

    /// Returns the record of the running process with this PID in the container.
    pub async fn process_by_pid(&self, pid: u32) -> Result<Option<v1::Command>, Error> {
        // Older servers and agents ignore the filter.
        let is_match = |record: &v1::Command| {
            record.pid == pid && record.state() == v1::command::State::Running
        };
        Ok(self.list_processes(false, pid).await?.into_iter().find(is_match))
    }

    async fn list_processes(&self, all: bool, pid: u32) -> Result<Vec<v1::Command>, Error> {
        let request = v1::ListCommandsRequest { target: Some(self.target()), all, pid };
        let send = |connection, request| async move { client(connection).list(request).await };
        let mut records = Box::new(self.client.open_stream(request, send).await?);
        let mut commands = Vec::new();
        while let Some(record) =
            records.message().await.map_err(|status| ApiError::from_status(&status))?
        {
            commands.push(record);
        }
        Ok(commands)
    }

    pub(super) fn target(&self) -> v1::ContainerRef {
        v1::ContainerRef {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            container: self.container.clone(),
        }
    }
}

impl CommandHandle {
    /// Returns the command's id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Fetches the command's current record.
    ///
    /// # Errors
    /// [`Error::CommandNotFound`].
    pub async fn get(&self) -> Result<v1::Command, Error> {
        let request =
            v1::GetCommandRequest { target: Some(self.sandbox.target()), id: self.id.clone() };
        let send = |connection, request| async move { client(connection).get(request).await };
        Ok(self.sandbox.client.unary(request, send).await?)
    }

    /// Follows the output from a byte offset; `u64::MAX` means from now on. Output that is no
    /// longer retained is reported as [`CommandEvent::Skipped`](super::CommandEvent::Skipped).
    pub async fn follow(&self, offset: u64) -> Result<CommandStream, Error> {
        CommandStream::follow(self.clone(), offset).await
    }

    /// Attaches with streamed input, from a byte offset of the output. If that output is no longer
    /// retained, [`Process::offset`] starts higher or [`Process::skipped_bytes`] rises. Unlike
    /// [`CommandHandle::follow`], this does not reconnect. Dropping the process leaves it running.
    pub async fn attach(&self, offset: u64) -> Result<Process, Error> {
        let sandbox = &self.sandbox;
        let after = Some(offset);
        if self.id == MAIN_PROCESS_ID {
            let mut process =
                sandbox.attach(AttachOptions { after, ..AttachOptions::default() }).await?;
            process.attach_info().await?;
            return Ok(process);
        }
        let v1::ContainerRef { namespace, name, container } = sandbox.target();
        let session = self.id.clone();
        let start =
            v1::ExecStart { namespace, name, container, session, after, ..Default::default() };
        let mut exec = sandbox.client.exec(start).await?;
        if exec.begun().await?.is_none() {
            let message = "the agent is too old to attach to a command: upgrade it";
            return Err(ApiError::Precondition(Detail::new(message)).into());
        }
        Ok(Process::from_exec(sandbox, exec, false))
    }

    /// Waits for the command to finish, and returns its record.
    pub async fn wait(&self) -> Result<v1::Command, Error> {
        self.follow(u64::MAX).await?.wait().await
    }

    /// Writes to the command's standard input or terminal. Waits while the command has 1 MiB of
    /// unread input.
    ///
    /// # Errors
    /// [`Error::InputClosed`], [`Error::CommandFinished`].
    pub async fn write(&self, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let mut bytes = bytes.into();
        while !bytes.is_empty() {
            let input = bytes.split_to(bytes.len().min(COMMAND_INPUT_BYTES_MAX));
            self.control(v1::ControlCommandRequest { input, ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Closes the command's standard input. A terminal gets Ctrl-D instead.
    pub async fn close_input(&self) -> Result<(), Error> {
        self.control(v1::ControlCommandRequest { close_input: true, ..Default::default() }).await
    }

    /// Resizes the command's terminal.
    pub async fn resize(&self, size: v1::TerminalSize) -> Result<(), Error> {
        self.control(v1::ControlCommandRequest { resize: Some(size), ..Default::default() }).await
    }

    /// Sends a signal to the command's process group.
    ///
    /// # Errors
    /// [`Error::CommandFinished`].
    pub async fn signal(&self, signal: u32) -> Result<(), Error> {
        self.control(v1::ControlCommandRequest { signal, ..Default::default() }).await
    }

    /// Sends SIGKILL to the command's process group.
    pub async fn kill(&self) -> Result<(), Error> {
        self.signal(SIGKILL).await
    }

    async fn control(&self, mut request: v1::ControlCommandRequest) -> Result<(), Error> {
        let api = &self.sandbox.client;
        request.target = Some(self.sandbox.target());
        request.id.clone_from(&self.id);
        request.request_id = api.clock().random_u64();
        let send = |connection, request| async move { client(connection).control(request).await };
        let mut backoff = Backoff::new(INPUT_BACKOFF.0, INPUT_BACKOFF.1);
        let mut outage = OutageRetry::new(&self.sandbox);
        loop {
            match api.unary(request.clone(), send).await {
                Ok(_) => return Ok(()),
                Err(error) if error.detail().reason == INPUT_FULL => {
                    let pause = backoff.next_delay(&**api.clock());
                    tokio::time::sleep(pause).await;
                    outage = OutageRetry::new(&self.sandbox);
                }
                Err(error) => outage.wait_or_fail(error).await?,
            }
        }
    }
}

pub(super) fn client(connection: Connection) -> CommandsClient<Connection> {
    CommandsClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn spec(command: Command, options: CommandOptions) -> Result<v1::CommandSpec, Error> {
    let mut env = command.variables()?;
    let Command { args, working_dir, user, terminal, .. } = command;
    if let Some(terminal) = &terminal {
        if terminal.session.is_some() {
            return Err(Error::invalid("terminal.session: a command is resumed by its id instead"));
        }
        if !terminal.term.is_empty() {
            env.insert(0, format!("TERM={}", terminal.term));
        }
    }
    let timeout_ms = options.timeout.map_or(0, |timeout| timeout.as_millis().max(1));
    Ok(v1::CommandSpec {
        args,
        env,
        working_dir,
        user,
        stdin: options.stdin,
        terminal: terminal.map(|terminal| terminal.size.unwrap_or_default()),
        timeout_ms: u32::try_from(timeout_ms).map_err(|_| {
            Error::invalid("timeout: must be at most 49 days; omit it for no limit")
        })?,
        labels: options.labels,
        allow_idle: options.allow_idle,
    })
}
