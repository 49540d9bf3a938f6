//! Serves an [`Open`] request: finds or starts the process, and attaches the client.

use std::{fs, path::Path, time::Duration};

use boss_proto::{
    annotations::AWAITS_ATTACH,
    commands::{
        COMMAND_EXISTS, COMMAND_NOT_FOUND, NOT_RUNNING, SANDBOX_ERROR, TOO_MANY_COMMANDS,
        is_process_id,
    },
    limits::COMMANDS_RUNNING_MAX,
};

use super::{
    Client, Context, Processes,
    clients::AWAITED_TIMEOUT,
    history::{History, record_failed},
    process::Process,
};
use crate::{
    attach::AttachInfo,
    commands::{RESTORED, Refusal, record::Record},
    files::{self, Plan},
    monitor::time,
    process::{Open, Start},
};

/// The maximum number of sessions in one sandbox.
const SESSIONS_MAX: usize = 32;

impl Processes {
    /// Attaches a client. For a finished command it only closes the client's socket, and the agent
    /// reads the files.
    pub(in crate::monitor) fn open(
        &mut self,
        mut request: Open,
        client: Client,
        context: &mut Context<'_>,
    ) -> Result<(), Refusal> {
        if request.is_resume() {
            let can_resume = |process: &mut Process| {
                process.clients.is_awaiting_owner()
                    && request.offset >= Some(process.stdio.output.oldest())
            };
            if !self.get(&request.id).is_some_and(can_resume) {
                return Err(self.not_found(&request.id, false));
            }
        } else if !request.resume_id.is_empty() {
            request.id.clone_from(&request.resume_id);
        } else if request.id.is_empty() && request.start.is_some() {
            self.last_generated_id = time::unix_micros().max(self.last_generated_id + 1);
            request.id = format!("exec-{:x}", self.last_generated_id);
        }
        self.pin(client.peer_id, &request.id);
        self.find_or_start(&request, context)?;
        let Some(process) = self.get(&request.id) else { return Ok(()) };
        if process.record.spec.labels.contains_key(AWAITS_ATTACH) {
            process.clients.reconnect_timeout = Some(AWAITED_TIMEOUT);
        }
        attach(process, &request, client);
        Ok(())
    }

    /// Reattaches to the commands that were running in the snapshot of the sandbox in `dir`.
    pub(in crate::monitor) fn restore(&mut self, dir: &Path, context: &mut Context<'_>) {
        self.continue_main_output(dir);
        let Ok(Some(records)) = files::read::<Vec<Record>>(dir, RESTORED) else { return };
        let _ = fs::remove_file(dir.join(RESTORED));
        for Record { id, spec, output_bytes, .. } in records {
            let restored_offset = Some(output_bytes.min(u64::MAX / 2));
            let start = Start { spec, keep_output: true, restored_offset, ..Start::default() };
            // A command that cannot be recorded runs on without a record.
            let _ = self.start(&Open { id, ..Open::default() }, &start, context);
        }
    }

    /// Succeeds if the process is in the table or has a stored record.
    pub(in crate::monitor) fn find_or_start(
        &mut self,
        request: &Open,
        context: &mut Context<'_>,
    ) -> Result<(), Refusal> {
        let id = &request.id;
        let is_stored = self.is_stored(id);
        // The name of a session is free again once its caller has seen the exit.
        let needs_active = request.screen || request.start.is_some();
        let exists = is_stored
            || self.get(id).is_some_and(|process| !(needs_active && process.is_retired()));
        match &request.start {
            Some(start)
                if exists && (start.keep_output != is_stored || start.offsets.is_some()) =>
            {
                let message = format!("another process already has the id {id:?}; use a new id");
                Err(Refusal::new(COMMAND_EXISTS, message))
            }
            _ if exists => Ok(()),
            // A client with an offset has already seen output, so its program must not run again.
            Some(start) if request.offset.is_none() => self.start(request, start, context),
            _ => Err(self.not_found(id, request.screen)),
        }
    }

    fn start(
        &mut self,
        request: &Open,
        start: &Start,
        context: &mut Context<'_>,
    ) -> Result<(), Refusal> {
        let stopping = || Refusal::new(NOT_RUNNING, "the container is stopping");
        if context.is_stopping {
            return Err(stopping());
        }
        self.check_start(request, start)?;
        let mut process = Process::default();
        process.record.id.clone_from(&request.id);
        process.record.spec = start.spec.clone();
        process.record.started_at_us = time::unix_micros();
        process.record.input_bytes = start.offsets.map_or(0, |offsets| offsets.stdin);
        // A continued exec has no command to show.
        process.is_internal =
            start.is_internal || (start.offsets.is_some() && start.spec.args.is_empty());
        if request.screen {
            process.stdio.emulate_screen();
        }
        if start.keep_output {
            // Write the record first, so that a retry finds it whatever happens next.
            let retry_age = Duration::from_millis(start.retry_age_ms);
            self.create_record(&mut process, context.plan, retry_age)?;
        } else {
            // The variables may be secrets, and the caller did not ask for them to be recorded.
            process.record.spec.env.clear();
            process.stdio.output.retains_recent = true;
            process.stdio.output.retains_in_flight =
                !request.resume_id.is_empty() && start.offsets.is_none();
        }
        process.launch(start, context.plan, context.programs);
        if process.pid().is_none() && context.programs.is_main_exiting() {
            // The process has not run, so its ID stays free.
            let _ = fs::remove_dir_all(self.dir.join(&request.id));
            return Err(stopping());
        }
        self.table.retain(|old| old.record.id != request.id || !old.clients.is_empty());
        self.table.push(process);
        self.update_lock();
        Ok(())
    }

    /// Makes the process a command, with a record and output on disk.
    pub(super) fn create_record(
        &mut self,
        process: &mut Process,
        plan: &Plan,
        retry_age: Duration,
    ) -> Result<(), Refusal> {
        let disk_limit = plan.spec.limits.disk_bytes_max;
        let history = match &mut self.history {
            Some(history) => history,
            none => {
                none.insert(History::open(self.dir.clone(), disk_limit).map_err(record_failed)?)
            }
        };
        let (record, output) = history.create(&process.record, retry_age)?;
        process.record_file = Some(record);
        process.stdio.output.disk = Some(output);
        Ok(())
    }

    fn check_start(&self, Open { id, screen, .. }: &Open, start: &Start) -> Result<(), Refusal> {
        if !is_process_id(id) {
            return Err(Refusal::new(SANDBOX_ERROR, format!("{id:?} is not a valid command id")));
        }
        let commands = self.table.iter().filter(|process| process.is_command());
        let message = if start.keep_output && commands.count() >= COMMANDS_RUNNING_MAX {
            format!(
                "the container has reached the limit of {COMMANDS_RUNNING_MAX} running commands; wait for one or kill it"
            )
        } else if *screen && self.session_names().len() >= SESSIONS_MAX {
            format!("the sandbox has reached its limit of {SESSIONS_MAX} sessions: close one")
        } else {
            return Ok(());
        };
        Err(Refusal::new(TOO_MANY_COMMANDS, message))
    }

    fn session_names(&self) -> Vec<&str> {
        let sessions =
            self.table.iter().filter(|process| process.is_session() && !process.is_retired());
        sessions.map(|process| process.record.id.as_str()).collect()
    }

    pub(super) fn not_found(&self, id: &str, is_session: bool) -> Refusal {
        let message = match self.session_names().join(", ") {
            _ if !is_session => format!("command {id:?} not found"),
            names if names.is_empty() => format!("session {id:?} not found: its program has ended"),
            names => format!("session {id:?} not found; existing sessions: {names}"),
        };
        Refusal::new(COMMAND_NOT_FOUND, message)
    }
}

fn attach(process: &mut Process, request: &Open, mut client: Client) {
    client.is_starter = !request.detach && (request.is_starter || request.start.is_some());
    // Only a client that reconnects names an offset.
    let is_expected = process.clients.expected_starter.is_some() || request.offset.is_some();
    client.is_late = process.is_main() && !(process.clients.is_awaited() && is_expected);
    // Attaching to an exec or a command does not change its lifetime.
    client.is_owner = request.linger.is_some()
        && (request.start.is_some()
            || request.is_resume()
            || process.is_session()
            || process.is_main());
    if client.is_owner {
        process.clients.linger = request.linger;
    }
    if let Some(size) = request.size {
        process.stdio.resize(size);
    }
    let screen = request.screen.then(|| process.stdio.redraw(request.offset)).flatten();
    let end = process.stdio.output.end();
    let oldest = match request.offset {
        _ if process.is_command() => 0,
        Some(_) => process.stdio.output.oldest(),
        None => process.stdio.output.start(),
    };
    client.offset = match request.offset {
        _ if screen.is_some() || request.detach => end,
        // The offset is that of an earlier execution of the container.
        Some(offset) if process.is_main() && (end + 1..u64::MAX).contains(&offset) => oldest,
        offset => offset.unwrap_or(0).clamp(oldest, end),
    };
    client.info = Some(AttachInfo {
        offset: client.offset,
        terminal: process.record.spec.terminal.is_some(),
        input: process.stdio.is_input_open(),
        screen: screen.unwrap_or_default(),
    });
    if request.continues_input {
        process.clients.discard_further_input();
    }
    process.clients.add(client);
}
