//! The process table of a sandbox: the main process, and every process that a request has started.

mod client;
mod clients;
mod history;
mod open;
mod output;
mod process;
mod saved;
mod stdio;

use std::{
    collections::VecDeque,
    fs::{self, File},
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_proto::commands::{COMMAND_FINISHED, MAIN_PROCESS_ID, SANDBOX_ERROR, is_process_id};
use rustix::{
    event::{PollFd, Timespec, poll},
    io::Errno,
    process::{Pid, Signal},
};

pub(super) use self::{
    client::Client,
    history::inherit,
    saved::{RestoredProcess, SavedProcess},
};
use self::{clients::AWAITED_TIMEOUT, history::History, process::Process};
use super::{child_stdio::ParentStdio, control::Server, programs::Programs, time};
use crate::{
    attach::{AttachFrame, AttachInfo},
    commands::{Control, DIRECTORY, Refusal},
    files::{self, Exit, ExitKind, Plan, Running},
    logs::record::Stream,
    process::{Query, Spec, TerminalSize},
};

/// How long a main process that was started in the background waits for a lost client. It is short,
/// because clients such as kubectl leave without notice.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the main process's output is kept for a lost client. `bossctl` retries for as long.
const RESUME_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long to wait for clients to read more output after the sandbox has exited.
const DRAIN_TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };
/// The number of exit records that are kept of processes without a stored record.
const RETIRED_MAX: usize = 32;
/// The number of control request IDs remembered for deduplication.
const REQUEST_IDS_MAX: usize = 4_096;
/// The index of the main process in the table.
const MAIN: usize = 0;

#[derive(Default)]
pub(super) struct Processes {
    table: Vec<Process>,
    /// The directory of the stored records.
    dir: PathBuf,
    /// The lock on `dir`, held while a command runs that keeps the pod from being idle.
    lock: Option<File>,
    /// Loaded when the first command starts.
    history: Option<History>,
    /// The peers that read a process, with its ID. Its files are not evicted meanwhile.
    pins: Vec<(u64, String)>,
    request_ids: VecDeque<u64>,
    last_generated_id: u64,
    /// The time until which a client may resume the output of the main process.
    resumable_until: Duration,
}

/// The parts of the monitor that the table needs.
pub(super) struct Context<'a> {
    pub(super) plan: &'a Plan,
    pub(super) programs: &'a mut Programs,
    pub(super) is_stopping: bool,
}

impl Processes {
    /// Creates the table with the main process. The event loop reads that process's output, because
    /// it also goes to the log.
    pub(super) fn new(
        dir: &Path,
        plan: &Plan,
        running: &Running,
        sandbox_pid: u32,
        ends: ParentStdio,
    ) -> Self {
        let attachment = plan.spec.attachment;
        let program = Some(&plan.spec.program).filter(|program| !program.is_empty());
        let mut main = Process::default();
        main.record.id = MAIN_PROCESS_ID.to_owned();
        main.record.started_at_us = running.started_at_us;
        main.record.pid = if plan.shim.is_some() { 0 } else { sandbox_pid };
        main.record.counts_all_input = true;
        main.record.input_bytes = RandomState::new().hash_one(sandbox_pid) / 2;
        main.record.spec = Spec {
            args: program.into_iter().chain(&plan.spec.args).cloned().collect(),
            stdin: attachment.input,
            terminal: attachment.terminal.then(|| TerminalSize::default().into()),
            ..Spec::default()
        };
        main.stdio.ends = ends;
        main.stdio.ignores_eof = attachment.terminal || !attachment.input_once;
        main.stdio.output.retains_recent = attachment.terminal || attachment.is_awaited;
        if attachment.terminal {
            main.stdio.emulate_screen();
        }
        main.clients.expected_starter =
            attachment.is_awaited.then(|| (0, time::boottime() + AWAITED_TIMEOUT));
        main.clients.reconnect_timeout =
            Some(if attachment.is_awaited { AWAITED_TIMEOUT } else { BACKGROUND_TIMEOUT });
        Self { table: vec![main], dir: dir.join(DIRECTORY), ..Self::default() }
    }

    pub(super) fn get(&mut self, id: &str) -> Option<&mut Process> {
        self.table.iter_mut().rfind(|process| process.record.id == id)
    }

    /// Returns whether a command with this ID has a record on disk.
    pub(super) fn is_stored(&self, id: &str) -> bool {
        is_process_id(id) && self.dir.join(id).exists()
    }

    /// Keeps the files of a command while the peer is connected.
    pub(super) fn pin(&mut self, peer_id: u64, id: &str) {
        self.pins.retain(|(other, _)| *other != peer_id);
        self.pins.push((peer_id, id.to_owned()));
    }

    /// Writes the matching records to the file that the request carried.
    pub(super) fn list(&self, query: &Query, file: Option<OwnedFd>) -> Result<(), Refusal> {
        let visible = self.table.iter().filter(|process| !process.is_internal);
        let records: Vec<_> =
            visible.map(|process| &process.record).filter(|record| query.matches(record)).collect();
        let write = || {
            File::from(file.ok_or(io::ErrorKind::InvalidInput)?)
                .write_all(&serde_json::to_vec(&records)?)
        };
        write().map_err(|error| {
            Refusal::new(SANDBOX_ERROR, format!("failed to list the processes: {error}"))
        })
    }

    /// Applies a control request. Returns false if it is a retry, which has no effect.
    pub(super) fn control(&mut self, control: Control) -> Result<bool, Refusal> {
        let request_id = control.request_id;
        if request_id != 0 && self.request_ids.contains(&request_id) {
            return Ok(false);
        }
        let id = &control.id;
        if self.get(id).is_none() && !self.is_stored(id) {
            return Err(self.not_found(id, false));
        }
        let Some(process) = self.get(id).filter(|process| process.record.end.is_none()) else {
            return Err(Refusal::new(COMMAND_FINISHED, format!("command {id:?} has finished")));
        };
        process.control(control)?;
        self.request_ids.truncate(REQUEST_IDS_MAX - 1);
        self.request_ids.push_front(request_id);
        Ok(true)
    }

    /// Lets the peer's process run on without it.
    pub(super) fn detach(&mut self, peer_id: u64) {
        self.table.iter_mut().for_each(|process| process.clients.detach(peer_id));
    }

    /// Handles a reaped child. `kind` is called only if the child is in the table.
    pub(super) fn handle_exit(
        &mut self,
        pid: Pid,
        kind: impl FnOnce() -> ExitKind,
        is_stopping: bool,
    ) {
        if let Some(process) = self.table.iter_mut().find(|process| process.pid() == Some(pid)) {
            process.handle_exit(kind(), is_stopping);
        }
    }

    /// Sends SIGHUP to all but the main process when the sandbox stops, because an interactive shell
    /// ignores SIGTERM.
    pub(super) fn hang_up_all(&self) {
        self.table.iter().for_each(|process| process.signal(Signal::HUP));
    }

    pub(super) fn push_main_output(&mut self, stream: Stream, bytes: &[u8]) {
        self.table[MAIN].stdio.push_output(stream, bytes);
    }

    pub(super) fn is_main_paused(&self) -> bool {
        self.table[MAIN].is_paused()
    }

    /// Returns whether the client that the main process depends on has disconnected.
    pub(super) fn is_main_abandoned(&self) -> bool {
        self.table[MAIN].clients.is_released
    }

    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.table.iter().flat_map(Process::poll_fds)
    }

    /// Returns the next time at which to wake up even without an event.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.table.iter().filter_map(Process::next_deadline).min()
    }

    /// Forwards input and output without blocking, and finishes the processes that have exited.
    pub(super) fn forward(
        &mut self,
        buffer: &mut [u8],
        programs: &mut Programs,
        server: &mut Server,
        has_sandbox_exited: bool,
    ) {
        let now = time::boottime();
        if self.table[MAIN].clients.starter_offset().is_some() {
            self.resumable_until = now + RESUME_TIMEOUT;
        }
        self.table[MAIN].stdio.output.is_resumable = now < self.resumable_until;
        for process in &mut self.table {
            if process.clients.receive(&mut process.record, &mut process.stdio, buffer, server, now)
            {
                process.abandon(programs);
            }
            process.advance(buffer, programs, has_sandbox_exited);
            process.log_exec(&self.dir);
            if !process.is_starting() {
                process.clients.send(&process.record, &mut process.stdio);
                process.clients.check_stalls(now);
                process.clients.remove_finished();
            }
            process.suspend_final_output_timeout(time::boottime());
        }
        self.pins.retain(|(peer_id, _)| server.is_connected(*peer_id));
        self.remove_retired();
        self.update_lock();
    }

    fn remove_retired(&mut self) {
        // The clients of a command read the rest of its output from the files.
        let commands =
            self.table.extract_if(.., |process| process.is_command() && process.is_retired());
        for process in commands {
            if let Some(history) = &mut self.history {
                history
                    .add(process.record.id, |id| self.pins.iter().any(|(_, pinned)| pinned == id));
            }
        }
        let is_unused = |process: &Process| process.is_retired() && process.clients.is_empty();
        self.table.retain(|process| !(process.is_internal && is_unused(process)));
        let mut retired = Vec::new();
        for process in self.table.iter_mut().filter(|process| is_unused(process)) {
            process.stdio.free();
            retired.extend(process.record.end.as_ref().map(|end| end.finished_at_us));
        }
        retired.sort_unstable();
        if let Some(newest_evicted) = retired.iter().nth_back(RETIRED_MAX) {
            let is_old = |process: &Process| {
                process.record.end.as_ref().is_some_and(|end| end.finished_at_us <= *newest_evicted)
            };
            self.table.retain(|process| !(is_unused(process) && is_old(process)));
        }
    }

    fn update_lock(&mut self) {
        if !self.table.iter().any(|process| process.is_command() && !process.record.spec.allow_idle)
        {
            self.lock = None;
        } else if self.lock.is_none() {
            self.lock = File::open(&self.dir).ok().filter(|dir| dir.lock().is_ok());
        }
    }

    /// Saves the recent output of the main process, for a client that attaches or reconnects too late.
    pub(super) fn save_final_output(&self, dir: &Path, plan: &Plan) {
        let stdio = &self.table[MAIN].stdio;
        if !plan.spec.attachment.is_awaited && !stdio.output.is_resumable {
            return;
        }
        let info = AttachInfo {
            offset: stdio.output.oldest(),
            terminal: stdio.ends.terminal.is_some(),
            input: stdio.is_input_open(),
            screen: Vec::new(),
        };
        let mut frames = Vec::new();
        AttachFrame::Attached(info).write(&mut frames);
        for chunk in stdio.output.since(0) {
            AttachFrame::Output(chunk.stream, chunk.data).write(&mut frames);
        }
        // Without the file, the client can still read the log.
        let _ = fs::write(dir.join(files::FINAL_OUTPUT), frames);
    }

    /// Records the exit of the main process, and waits until all clients have read their output.
    pub(super) fn drain(mut self, exit: Exit) {
        let main = &mut self.table[MAIN];
        main.record.output_bytes = main.stdio.output.end();
        main.record.end = Some(main.outcome(exit, false));
        loop {
            for process in &mut self.table {
                process.clients.send(&process.record, &mut process.stdio);
                process.clients.remove_finished();
            }
            let mut poll_fds: Vec<_> =
                self.table.iter().flat_map(|process| process.clients.poll_fds(false)).collect();
            if poll_fds.is_empty()
                || !matches!(poll(&mut poll_fds, Some(&DRAIN_TIMEOUT)), Ok(1..) | Err(Errno::INTR))
            {
                return;
            }
        }
    }
}
