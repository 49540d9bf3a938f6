//! Saves the process table for a checkpoint, and continues it when the checkpoint is restored.

use std::{
    fs::File,
    io::{self, Read},
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
    time::Duration,
};

use nix::libc;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::{MAIN, Processes, process::Process, stdio::Stdio};
use crate::{
    checkpoint::{Checkpoint, KEEPS_EXECS, MAIN_OUTPUT},
    commands::record::Record,
    files::{self, Plan},
    logs::record::Stream,
    mark::ProcessMark,
    monitor::{
        child_stdio::{ParentStdio, SavedStdio, StreamOwner},
        programs::{Launched, Programs},
        time,
    },
};

/// How long a restored exec waits for its caller: enough for an election.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// Output, and the offset at which it starts.
type MainOutput = (u64, Vec<(Stream, Vec<u8>)>);

/// A running process of the table.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::monitor) struct SavedProcess {
    pub(in crate::monitor) record: Record,
    pub(in crate::monitor) stdio: SavedStdio,
    /// `None` for the main process.
    mark: Option<ProcessMark>,
    is_command: bool,
    is_internal: bool,
    #[serde(default)]
    is_ssh_session: bool,
    /// Whether a client may reconnect and ask for the output that it has missed.
    #[serde(default)]
    is_resumable: bool,
    /// Whether it is an exec whose caller returns after the restore.
    #[serde(default)]
    awaits_caller: bool,
    linger: Option<Duration>,
    /// The time that is left until its timeout.
    timeout: Option<Duration>,
    unread_input: Vec<u8>,
    is_input_complete: bool,
    /// The output in memory, which ends at `record.output_bytes`.
    recent_output: Vec<(Stream, Vec<u8>)>,
    screen: Option<Vec<u8>>,
}

/// A saved process that runs again.
pub(in crate::monitor) struct RestoredProcess {
    pub(in crate::monitor) saved: SavedProcess,
    pub(in crate::monitor) pid: Pid,
    pub(in crate::monitor) ends: ParentStdio,
}

impl Processes {
    /// Empties the streams of the frozen container, whose buffers CRIU does not save, and describes
    /// the running processes, starting with the main one.
    pub(in crate::monitor) fn save(
        &mut self,
        main_outputs: &[(Stream, &File)],
        programs: &mut Programs,
        container: StreamOwner<'_>,
        is_hibernation: bool,
        buffer: &mut [u8],
    ) -> io::Result<Vec<SavedProcess>> {
        let keeps_execs = is_hibernation && self.dir.with_file_name(KEEPS_EXECS).exists();
        let mut saved = Vec::new();
        for process in &mut self.table {
            process.stdio.read_buffered(buffer);
            process.finish_if_exited(buffer, programs);
            if process.record.end.is_some() {
                // The checkpoint will not have the exit.
                process.clients.send(&process.record, &mut process.stdio);
                continue;
            }
            take_back_input(&mut process.stdio)?;
            let ends = &process.stdio.ends;
            let outputs = ends.outputs.iter().map(|(stream, file)| (*stream, file));
            let outputs = outputs.chain(main_outputs.iter().copied().filter(|_| process.is_main()));
            let stdio = SavedStdio::describe(outputs, ends.input.as_ref(), container)?;
            saved.push(describe(process, stdio, keeps_execs));
        }
        Ok(saved)
    }

    /// Drops all clients and processes without recording their exits, because they continue when
    /// the checkpoint is restored.
    pub(in crate::monitor) fn forget_running(&mut self) {
        self.table.truncate(MAIN + 1);
        self.table[MAIN].clients = Default::default();
    }

    /// Continues the main process, whose streams the table already has.
    pub(in crate::monitor) fn continue_main(&mut self, saved: SavedProcess) {
        let main = &mut self.table[MAIN];
        main.clients.expected_starter = None;
        main.record.input_bytes = saved.record.input_bytes;
        main.record.counts_all_input = saved.record.counts_all_input;
        if saved.is_resumable {
            main.stdio.output.is_resumable = true;
            self.resumable_until = time::boottime() + super::AWAITED_TIMEOUT;
        }
        main.stdio.output.start_at(start_offset(&saved));
        restore_buffers(&mut main.stdio, saved);
    }

    /// Adds the recent output of the main process to the checkpoint of a VM, if there is one.
    pub(in crate::monitor) fn save_main_output(&self, dir: &Path) {
        let (checkpoint, output) = (Checkpoint::of_pod(dir), &self.table[MAIN].stdio.output);
        if checkpoint.is_usable() {
            let chunks = output.since(output.oldest()).map(|chunk| (chunk.stream, chunk.data));
            let saved: MainOutput = (output.oldest(), chunks.collect());
            // Without the file, an attached client gets an error.
            let _ = files::write_without_sync(checkpoint.dir(), MAIN_OUTPUT, &saved);
        }
    }

    /// Continues the output of a restored VM's main process, for the clients that were attached.
    pub(super) fn continue_main_output(&mut self, dir: &Path) {
        let Ok(Some((offset, chunks))) = files::read::<MainOutput>(dir, MAIN_OUTPUT) else {
            return;
        };
        let Process { clients, stdio: Stdio { output, .. }, .. } = &mut self.table[MAIN];
        output.start_at(offset);
        chunks.iter().for_each(|(stream, data)| output.push(*stream, data));
        (output.is_resumable, clients.expected_starter) = (true, None);
        self.resumable_until = time::boottime() + super::AWAITED_TIMEOUT;
    }

    /// Continues a process other than the main one.
    pub(in crate::monitor) fn continue_process(&mut self, restored: RestoredProcess, plan: &Plan) {
        let RestoredProcess { mut saved, pid, ends } = restored;
        let mut process = Process::default();
        process.record = saved.record.clone();
        process.is_internal = saved.is_internal;
        process.is_ssh_session = saved.is_ssh_session;
        process.clients.linger = saved.linger;
        process.timeout_at = saved.timeout.map(|timeout| time::boottime() + timeout);
        process.stdio.ends = ends;
        process.stdio.output.retains_recent = !saved.is_command;
        if saved.is_command {
            // Its output is on disk. A command that cannot be recorded runs on without a record.
            saved.recent_output.clear();
            let _ = self.create_record(&mut process, plan, Duration::ZERO);
            process.record_file.iter_mut().for_each(|file| file.started(saved.record.pid));
        }
        let sandbox_pid = saved.record.pid;
        process.child = saved.mark.map(|mark| Launched { pid, mark, sandbox_pid, relay: None });
        process.stdio.output.start_at(start_offset(&saved));
        if saved.awaits_caller {
            process.stdio.output.retains_in_flight = true;
            process.clients.await_owner(start_offset(&saved), time::boottime() + RESUME_TIMEOUT);
        }
        restore_buffers(&mut process.stdio, saved);
        self.table.push(process);
        self.update_lock();
    }
}

fn describe(process: &mut Process, stdio: SavedStdio, keeps_execs: bool) -> SavedProcess {
    let output = &process.stdio.output;
    let has_caller = process.clients.linger.is_some() && !process.clients.is_released;
    let awaits_caller = keeps_execs && output.retains_in_flight && has_caller;
    SavedProcess {
        record: Record { output_bytes: output.end(), ..process.record.clone() },
        stdio,
        mark: process.child.as_ref().map(|child| child.mark),
        is_command: process.is_command(),
        is_internal: process.is_internal,
        is_ssh_session: process.is_ssh_session,
        is_resumable: output.is_resumable,
        awaits_caller,
        linger: process.clients.linger,
        timeout: process.timeout_at.map(|deadline| deadline.saturating_sub(time::boottime())),
        unread_input: process.stdio.unread_input.iter().copied().collect(),
        is_input_complete: process.stdio.is_input_complete,
        recent_output: output
            .since(if awaits_caller || (keeps_execs && output.is_resumable) {
                output.oldest()
            } else {
                output.start()
            })
            .map(|chunk| (chunk.stream, chunk.data))
            .collect(),
        screen: process.stdio.screen.as_mut().map(|screen| screen.render().unwrap_or_default()),
    }
}

/// Moves the input that the process has not read from its pipe back into the monitor's queue.
fn take_back_input(stdio: &mut Stdio) -> io::Result<()> {
    let Some(input) = stdio.ends.input.as_ref().filter(|_| stdio.ends.terminal.is_none()) else {
        return Ok(());
    };
    let path = format!("/proc/self/fd/{}", input.as_raw_fd());
    let mut reader = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let mut unread = Vec::new();
    // This ends with `WouldBlock`, since the monitor holds the write end.
    let _ = reader.read_to_end(&mut unread);
    unread.extend(&stdio.unread_input);
    stdio.unread_input = unread.into();
    Ok(())
}

fn start_offset(saved: &SavedProcess) -> u64 {
    let recent: usize = saved.recent_output.iter().map(|(_, data)| data.len()).sum();
    saved.record.output_bytes.saturating_sub(recent as u64)
}

fn restore_buffers(stdio: &mut Stdio, saved: SavedProcess) {
    stdio.unread_input = saved.unread_input.into();
    stdio.is_input_complete = saved.is_input_complete;
    saved.recent_output.iter().for_each(|(stream, data)| stdio.output.push(*stream, data));
    if saved.screen.is_some() {
        stdio.emulate_screen();
    }
    if let Some(size) = saved.stdio.terminal_size() {
        stdio.resize(size);
    }
    if let Some((screen, contents)) = stdio.screen.as_mut().zip(saved.screen) {
        screen.process(&contents);
    }
}
