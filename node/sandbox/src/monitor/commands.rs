//! Runs the durable commands of [`crate::commands`]: starts each at most once, records its output
//! and outcome, and serves its readers.

mod history;
mod readers;
mod running;

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use boss_proto::{
    commands::{
        COMMAND_EXISTS, COMMAND_FINISHED, COMMAND_NOT_FOUND, NO_SPACE, NOT_RUNNING, SANDBOX_ERROR,
        TOO_MANY_COMMANDS,
    },
    limits::COMMANDS_RUNNING_MAX,
};
use rustix::{event::PollFd, process::Pid};

use self::{history::History, readers::Readers, running::RunningCommand};
use super::{control::Server, memory::OomTracker, programs::Programs, time, tree};
use crate::{
    commands::{Control, DIRECTORY, Refusal, Request, Start, is_id, record},
    control::Report,
    files::{self, Plan},
};

/// The number of control request IDs remembered for deduplication.
const REQUEST_IDS_MAX: usize = 4_096;

/// All commands of a sandbox.
pub(super) struct Commands {
    dir: PathBuf,
    running: Vec<RunningCommand>,
    /// The lock on `dir`, held while a command runs that keeps the pod from being idle.
    lock: Option<File>,
    readers: Readers,
    /// The peer and command IDs of start requests that get their response once the PID is recorded.
    pending_starts: Vec<(u64, String)>,
    /// Loaded when the first command starts.
    history: Option<History>,
    request_ids: VecDeque<u64>,
}

/// The parts of the monitor that a request needs.
pub(super) struct Context<'a> {
    pub(super) plan: &'a Plan,
    pub(super) programs: &'a mut Programs,
    pub(super) server: &'a mut Server,
    pub(super) is_stopping: bool,
}

/// Moves the commands of the container's earlier sandbox into `dir`.
pub(super) fn inherit(dir: &Path, plan: &Plan) {
    let Some(siblings) = dir.parent().and_then(|pod| fs::read_dir(pod).ok()) else { return };
    for sibling in siblings.flatten().map(|entry| entry.path()) {
        let is_earlier = |other: Plan| {
            other.spec.container == plan.spec.container
                && other.spec.id.attempt < plan.spec.id.attempt
        };
        if sibling.join(DIRECTORY).exists()
            && files::read(&sibling, files::PLAN).ok().flatten().is_some_and(is_earlier)
        {
            let _ = fs::rename(sibling.join(DIRECTORY), dir.join(DIRECTORY));
        }
    }
}

impl Commands {
    /// Creates an empty set for the sandbox in `dir`.
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.join(DIRECTORY),
            running: Vec::new(),
            lock: None,
            readers: Readers::default(),
            pending_starts: Vec::new(),
            history: None,
            request_ids: VecDeque::new(),
        }
    }

    pub(super) fn handle(&mut self, peer_id: u64, request: Request, mut context: Context<'_>) {
        let response = match request {
            Request::Start(start) => {
                let id = start.id.clone();
                let started = self.start(peer_id, start, &mut context);
                if started.is_ok() && is_starting(&self.running, &id) {
                    return self.pending_starts.push((peer_id, id));
                }
                started
            }
            Request::Control(control) => self.control(&control),
            Request::Wait { id, offset } => {
                // The response is sent once there is output.
                return self.readers.update(peer_id, id, offset, true, time::boottime());
            }
        };
        context.server.send(peer_id, &Report::Command(response.map(|()| 0)));
    }

    fn start(
        &mut self,
        peer_id: u64,
        start: Start,
        context: &mut Context<'_>,
    ) -> Result<(), Refusal> {
        let id = start.id.clone();
        if !is_id(&id) {
            return Err(Refusal::new(SANDBOX_ERROR, format!("{id:?} is not a valid command id")));
        }
        let dir = self.dir.join(&id);
        let disk_limit = context.plan.spec.limits.disk_bytes_max;
        let history = match &mut self.history {
            Some(history) => history,
            none => {
                none.insert(History::open(self.dir.clone(), disk_limit).map_err(record_failed)?)
            }
        };
        if start.follow {
            self.readers.update(peer_id, id.clone(), 0, false, time::boottime());
        }
        if dir.exists() {
            return Ok(());
        }
        if history.has_removed(&id) {
            let message =
                format!("command {id:?} already ran, and its record was removed; use a new id");
            return Err(Refusal::new(COMMAND_EXISTS, message));
        }
        // Records are not synced, so the record of an earlier attempt may have been lost in a
        // reboot.
        if Duration::from_millis(start.retry_age_ms) > time::boottime() {
            let message = format!(
                "command {id:?} may have run before the node restarted, and has no record; use a new id"
            );
            return Err(Refusal::new(COMMAND_EXISTS, message));
        }
        let stopping = || Refusal::new(NOT_RUNNING, "the container is stopping");
        if context.is_stopping {
            return Err(stopping());
        }
        if self.running.len() >= COMMANDS_RUNNING_MAX {
            let message = format!(
                "the container has reached the limit of {COMMANDS_RUNNING_MAX} running commands; wait for one or kill it"
            );
            return Err(Refusal::new(TOO_MANY_COMMANDS, message));
        }
        // Write the record first, so that a retry finds it whatever happens next.
        let record = fs::create_dir(&dir)
            .and_then(|()| record::Writer::create(&dir, start.spec.clone(), time::unix_micros()))
            .inspect_err(|_| drop(fs::remove_dir_all(&dir)))
            .map_err(record_failed)?;
        match RunningCommand::start(start, dir, record, context) {
            Some(running) => self.running.push(running),
            // The command has not run, so its ID stays free.
            None if context.programs.is_main_exiting() => {
                let _ = fs::remove_dir_all(self.dir.join(&id));
                return Err(stopping());
            }
            None => history.add(id, |id| self.readers.has_reader(id)),
        }
        if self.lock.is_none() && self.is_busy() {
            self.lock = File::open(&self.dir).ok().filter(|dir| dir.lock().is_ok());
        }
        Ok(())
    }

    fn is_busy(&self) -> bool {
        self.running.iter().any(|running| !running.allows_idle)
    }

    fn control(&mut self, control: &Control) -> Result<(), Refusal> {
        let Control { id, request_id, .. } = control;
        if *request_id != 0 && self.request_ids.contains(request_id) {
            return Ok(());
        }
        let Some(running) = self.running.iter_mut().find(|running| running.id == *id) else {
            return Err(if is_id(id) && self.dir.join(id).exists() {
                Refusal::new(COMMAND_FINISHED, format!("command {id:?} has finished"))
            } else {
                Refusal::new(COMMAND_NOT_FOUND, format!("command {id:?} not found"))
            });
        };
        running.control(control)?;
        self.request_ids.truncate(REQUEST_IDS_MAX - 1);
        self.request_ids.push_front(*request_id);
        Ok(())
    }

    /// Handles reaped children. Most of them are not commands.
    pub(super) fn handle_exits(
        &mut self,
        exited: &[(Pid, ExitStatus)],
        memory: &mut OomTracker,
        is_stopping: bool,
    ) {
        let now = time::boottime();
        for (pid, status) in exited {
            if let Some(running) =
                self.running.iter_mut().find(|command| command.process() == Some(*pid))
            {
                running.handle_exit(
                    tree::exit_kind(*status, memory.was_oom_killed(now)),
                    is_stopping,
                    now,
                );
            }
        }
    }

    /// Sends SIGHUP to all commands when the sandbox stops, because an interactive shell ignores
    /// SIGTERM.
    pub(super) fn hang_up_all(&self) {
        self.running.iter().filter_map(RunningCommand::process).for_each(tree::hang_up);
    }

    /// Returns the descriptors to poll.
    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.running.iter().flat_map(RunningCommand::poll_fds)
    }

    /// Returns the next time at which to wake up even without an event.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.running.iter().filter_map(RunningCommand::next_deadline).min()
    }

    /// Forwards input and output, finishes the commands that have exited, and responds to readers.
    /// If the whole sandbox has exited, finishes all commands without waiting.
    pub(super) fn forward(
        &mut self,
        buffer: &mut [u8],
        programs: &mut Programs,
        server: &mut Server,
        has_sandbox_exited: bool,
    ) {
        let now = time::boottime();
        for running in &mut self.running {
            running.forward(buffer, now);
        }
        let completed =
            self.running.extract_if(.., |running| has_sandbox_exited || running.is_finished(now));
        let finished: Vec<String> =
            completed.map(|command| command.finish(buffer, programs)).collect();
        if !self.is_busy() {
            self.lock = None;
        }
        let started = self.pending_starts.extract_if(.., |(_, id)| !is_starting(&self.running, id));
        for (peer_id, _) in started {
            server.send(peer_id, &Report::Command(Ok(0)));
        }
        let length = |id: &str| {
            self.running.iter().find(|command| command.id == id).map(RunningCommand::length)
        };
        for (peer_id, length) in
            self.readers.wake(length, |peer_id| server.is_connected(peer_id), now)
        {
            server.send(peer_id, &Report::Command(Ok(length)));
        }
        for running in &mut self.running {
            running.paused_until = self.readers.pause_until(&running.id, running.length(), now);
        }
        if let Some(history) = &mut self.history {
            for id in finished {
                history.add(id, |id| self.readers.has_reader(id));
            }
        }
    }
}

fn is_starting(running: &[RunningCommand], id: &str) -> bool {
    running.iter().any(|command| command.id == id && command.is_starting())
}

fn record_failed(error: io::Error) -> Refusal {
    let reason = if error.kind() == io::ErrorKind::StorageFull { NO_SPACE } else { SANDBOX_ERROR };
    Refusal::new(reason, format!("failed to record the command, so it was not started: {error}"))
}
