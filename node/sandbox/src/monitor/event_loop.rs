//! The monitor's event loop, which runs from the start of the sandbox until its exit.

mod checkpoints;

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    time::Duration,
};

use boss_base::process_tree::{
    KILL_INTERVAL, TerminationSchedule, TerminationStep, Terminator, reads_from_pipe,
};
use boss_proto::commands::{MAIN_PROCESS_ID, SANDBOX_ERROR};
use nix::sys::signalfd::SignalFd;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    pipe::fcntl_getpipe_size,
    process::Pid,
};

use crate::{
    commands::{self, Refusal},
    container::Template,
    control::{Report, Request},
    files::{Exit, ExitKind, Plan},
    logs::{record::Stream, writer::LogWriter},
    meter::Meter,
    monitor::{
        control::{PeerRequest, Server},
        memory::OomTracker,
        pid_one::PidOne,
        processes::{Client, Context, Processes},
        programs::Programs,
        spawn::{self, Child},
        time, tree,
    },
    stop_signal,
};

/// The sandbox's grace period when the monitor itself gets SIGTERM, which means that the host is
/// shutting down.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The size of one read, which is the default capacity of a pipe.
const READ_BYTES: usize = 64 * 1024;

pub(super) struct EventLoop<'a> {
    plan: &'a Plan,
    main: Pid,
    pid_one: PidOne,
    /// Whether killed orphans have yet to exit. The monitor gets no SIGCHLD for them.
    awaits_orphans: bool,
    started_at_us: u64,
    pipes: Vec<Pipe>,
    log: LogWriter,
    /// The time until an unterminated log line is due to be written.
    line_due: Option<Duration>,
    processes: Processes,
    server: &'a mut Server,
    signals: &'a SignalFd,
    programs: Programs,
    memory: OomTracker,
    meter: Meter,
    shutdown: TerminationSchedule,
    terminator: Terminator,
    main_exit: Option<ExitKind>,
    /// Whether the sandbox was killed after its checkpoint was written.
    is_hibernated: bool,
    _template: Option<Template>,
}

struct Pipe {
    stream: Stream,
    file: File,
}

impl<'a> EventLoop<'a> {
    pub(super) fn new(
        dir: &Path,
        plan: &'a Plan,
        mut child: Child,
        log: LogWriter,
        server: &'a mut Server,
        signals: &'a SignalFd,
    ) -> Self {
        let outputs = std::mem::take(&mut child.stdio.outputs);
        let sandbox_pid = spawn::sandbox_pid(child.namespaces.as_ref(), child.pid);
        let processes = Processes::new(dir, plan, &child.running, sandbox_pid, child.stdio);
        let pipes = outputs.into_iter().map(|(stream, file)| Pipe { stream, file }).collect();
        Self {
            plan,
            main: child.pid,
            pid_one: child.pid_one,
            awaits_orphans: false,
            started_at_us: child.running.started_at_us,
            pipes,
            log,
            line_due: None,
            processes,
            server,
            signals,
            programs: Programs::new(plan, child.pid, child.environment, child.namespaces),
            memory: OomTracker::new(&plan.cgroups),
            meter: Meter::new(dir, plan, child.running.started_at_us, time::boottime()),
            shutdown: TerminationSchedule::default(),
            terminator: Terminator::default(),
            main_exit: None,
            is_hibernated: false,
            _template: None,
        }
    }

    /// Runs until no process is left and all output is in the log. Attached clients may still have
    /// output to read.
    pub(super) fn run(mut self, dir: &Path) -> io::Result<(Exit, Processes)> {
        let mut buffer = vec![0; READ_BYTES];
        if self.plan.shim.is_some() {
            let programs = &mut self.programs;
            let mut context = Context { plan: self.plan, programs, is_stopping: false };
            self.processes.restore(dir, &mut context);
        }
        loop {
            let ready = self.wait()?;
            self.read_pipes(&ready, &mut buffer);
            self.flush_overdue_lines();
            self.memory.poll(time::boottime());
            self.handle_signals();
            self.handle_requests();
            let has_exited = self.reap()?;
            self.processes.forward(&mut buffer, &mut self.programs, self.server, has_exited);
            if self.processes.is_main_abandoned() {
                self.stop(SHUTDOWN_GRACE_PERIOD);
            }
            if has_exited {
                self.meter.finish(time::boottime(), time::unix_micros());
                self.drain(&mut buffer);
                self.log.finish(time::unix_micros());
                self.server.notify_log_followers();
                self.processes.save_final_output(dir, self.plan);
                if self.plan.shim.is_some() {
                    self.processes.save_main_output(dir);
                }
                return Ok((self.exit(), self.processes));
            }
            self.meter.poll(time::boottime(), time::unix_micros());
            self.programs.drain_released(&mut buffer);
            self.programs.kill_overdue(time::boottime());
            for step in self.shutdown.due(time::boottime()) {
                self.run_step(step);
            }
        }
    }

    fn flush_overdue_lines(&mut self) {
        let previous_position = self.log.position();
        self.line_due = self.log.flush_overdue_lines(time::unix_micros());
        if self.log.position() != previous_position {
            self.server.notify_log_followers();
        }
    }

    /// Reaps children. Returns true once no process of the sandbox is left.
    fn reap(&mut self) -> io::Result<bool> {
        let reaped = tree::reap(self.main, &self.pid_one)?;
        let now = time::boottime();
        let is_stopping = self.shutdown.has_begun() || reaped.main.is_some();
        for (pid, status) in &reaped.others {
            let mut kind = || tree::exit_kind(*status, self.memory.was_oom_killed(now));
            self.processes.handle_exit(*pid, &mut kind, is_stopping);
        }
        if let Some(status) = reaped.main {
            self.main_exit = Some(tree::exit_kind(status, self.memory.was_oom_killed(now)));
            self.shutdown.main_exited(now);
        }
        self.awaits_orphans = reaped.is_tree_empty && self.pid_one.kill_orphans();
        Ok(reaped.is_tree_empty && !self.awaits_orphans)
    }

    fn run_step(&mut self, step: TerminationStep) {
        // A running shim's children belong to a runtime such as gVisor, and signaling them
        // could end the sandbox early.
        let may_signal = self.plan.shim.is_none() || self.main_exit.is_some();
        match step {
            TerminationStep::Main => {
                let signal = stop_signal::parse_or_default(&self.plan.spec.stop_signal);
                if let Some(main) = self.pid_one.find_main(self.main) {
                    self.terminator.terminate_with(main, signal);
                }
            }
            TerminationStep::Others => {
                self.processes.hang_up_all();
                self.terminator.terminate_all(|pid| may_signal && !reads_from_pipe(pid));
            }
            TerminationStep::Readers => {
                self.terminator.terminate_all(|pid| may_signal && reads_from_pipe(pid))
            }
            TerminationStep::Kill => tree::kill_all(&self.plan.cgroups),
        }
    }

    fn wait(&mut self) -> io::Result<Vec<bool>> {
        let timeout = self.timeout().map(|remaining| Timespec {
            tv_sec: i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(remaining.subsec_nanos()),
        });
        // Not reading the pipes blocks the program. That backpressure is lifted once the sandbox is
        // stopping.
        let should_read = self.shutdown.has_begun() || !self.processes.is_main_paused();
        let polled_pipes: &[Pipe] = if should_read { &self.pipes } else { &[] };
        let pipes = polled_pipes.iter().map(|pipe| PollFd::new(&pipe.file, PollFlags::IN));
        let signals = std::iter::once(PollFd::new(self.signals, PollFlags::IN));
        let mut poll_fds: Vec<PollFd<'_>> = pipes
            .chain(signals)
            .chain(self.pid_one.poll_fd())
            .chain(self.server.poll_fds())
            .chain(self.processes.poll_fds())
            .chain(self.programs.poll_fds())
            .collect();
        match poll(&mut poll_fds, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(poll_fds.iter().take(polled_pipes.len()).map(|fd| !fd.revents().is_empty()).collect())
    }

    fn timeout(&self) -> Option<Duration> {
        let now = time::boottime();
        let deadlines =
            [self.shutdown.next(), self.programs.next_deadline(), self.processes.next_deadline()];
        let next = deadlines.into_iter().flatten().min();
        // Killed processes may take a while to exit, so poll for them instead of spinning.
        let next = next.map(|next| if next <= now { KILL_INTERVAL } else { next - now });
        let sample_due = Some(self.meter.deadline().saturating_sub(now));
        [next, sample_due, self.line_due, self.awaits_orphans.then_some(KILL_INTERVAL)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Reads the remaining output once no process runs. Reads at most the capacity of each pipe,
    /// because a process outside the sandbox may have been passed the write end.
    fn drain(&mut self, buffer: &mut [u8]) {
        for pipe in &mut self.pipes {
            let mut remaining = fcntl_getpipe_size(&pipe.file).unwrap_or(READ_BYTES);
            while remaining > 0 {
                match pipe.file.read(buffer) {
                    Ok(0) => break,
                    Ok(length) => {
                        self.log.append(pipe.stream, &buffer[..length], time::unix_micros());
                        self.processes.push_main_output(pipe.stream, &buffer[..length]);
                        remaining = remaining.saturating_sub(length);
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(_) => break,
                }
            }
        }
    }

    fn read_pipes(&mut self, ready: &[bool], buffer: &mut [u8]) {
        let now = time::unix_micros();
        let log = &mut self.log;
        let processes = &mut self.processes;
        let mut index = 0;
        let mut has_log_grown = false;
        self.pipes.retain_mut(|pipe| {
            let is_ready = ready.get(index).copied().unwrap_or(false);
            index += 1;
            if !is_ready {
                return true;
            }
            match pipe.file.read(buffer) {
                Ok(0) => false,
                Ok(length) => {
                    log.append(pipe.stream, &buffer[..length], now);
                    processes.push_main_output(pipe.stream, &buffer[..length]);
                    has_log_grown = true;
                    true
                }
                Err(error) => {
                    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
                }
            }
        });
        if has_log_grown {
            self.server.notify_log_followers();
        }
    }

    fn handle_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            if signal.ssi_signo == SIGTERM {
                self.stop(SHUTDOWN_GRACE_PERIOD);
            }
        }
    }

    fn handle_requests(&mut self) {
        for received in self.server.receive() {
            let peer_id = received.peer_id;
            if let Some(response) = self.handle_request(received) {
                self.server.send(peer_id, &Report::Command(response.map(|()| 0)));
            }
        }
    }

    /// Returns the response, if the request has one.
    fn handle_request(&mut self, mut received: PeerRequest) -> Option<Result<(), Refusal>> {
        let mut context = Context {
            plan: self.plan,
            programs: &mut self.programs,
            is_stopping: self.shutdown.has_begun(),
        };
        match received.request {
            Request::OpenProcess(open) => {
                let client = Client::new(received.peer_id, received.descriptors);
                return Some(self.processes.open(*open, client, &mut context));
            }
            Request::ListProcesses(query) => {
                return Some(self.processes.list(&query, received.descriptors.pop()));
            }
            Request::Command(commands::Request::Control(mut control))
            | Request::ControlWithInput(mut control) => {
                if let Some(file) = received.descriptors.pop()
                    && let Err(error) = File::from(file).read_to_end(&mut control.input)
                {
                    return Some(Err(Refusal::new(
                        SANDBOX_ERROR,
                        format!("failed to read the input: {error}"),
                    )));
                }
                let main_signal = (control.id == MAIN_PROCESS_ID).then_some(control.signal);
                let is_applied = self.processes.control(control);
                if let (Ok(true), Some(number @ 1..)) = (&is_applied, main_signal) {
                    self.signal(number);
                }
                return Some(is_applied.map(drop));
            }
            Request::Checkpoint(request) => {
                let saved = self.checkpoint(&request, received.peer_id);
                return Some(saved.map_err(|error| Refusal::new(SANDBOX_ERROR, error.to_string())));
            }
            Request::Stop { grace_ms } => self.stop(Duration::from_millis(grace_ms)),
            Request::Signal { number } => self.signal(number),
            Request::HangUp { session } => {
                self.processes.get(&session)?.hang_up(&mut self.programs)
            }
            Request::Release => self.processes.detach(received.peer_id),
            _ => {
                let message = "the agent is too old for this sandbox: upgrade it";
                return Some(Err(Refusal::new(SANDBOX_ERROR, message)));
            }
        }
        None
    }

    fn signal(&self, number: i32) {
        // A process that has exited needs no signal. For an invalid signal number, the caller has
        // already received an error.
        if self.main_exit.is_none()
            && let Some(signal) = crate::stop_signal::from_raw(number)
            && let Some(main) = self.pid_one.find_main(self.main)
        {
            main.signal(signal);
        }
    }

    fn stop(&mut self, grace: Duration) {
        self.shutdown.stop(time::boottime(), grace);
    }

    fn exit(&self) -> Exit {
        let lost = |message: &str| ExitKind::Lost { message: message.to_owned() };
        let kind = match &self.main_exit {
            // This is only reported if the checkpoint is lost.
            _ if self.is_hibernated => lost("the sandbox was hibernated, and its memory is lost"),
            Some(kind) => kind.clone(),
            None => lost("another process collected the exit status"),
        };
        Exit {
            kind,
            started_at_us: self.started_at_us,
            finished_at_us: time::unix_micros(),
            memory_kills: self.memory.total(),
            program: None,
        }
    }
}

const SIGTERM: u32 = nix::libc::SIGTERM as u32;
