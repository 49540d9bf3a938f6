//! The monitor's event loop, which runs from the start of the sandbox until its exit.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    time::Duration,
};

use boss_base::process_tree::{
    KILL_INTERVAL, TerminationSchedule, TerminationStep, Terminator, reads_from_pipe,
};
use boss_proto::intent::Reason;
use nix::sys::signalfd::SignalFd;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    pipe::fcntl_getpipe_size,
    process::{Pid, Signal},
};

use crate::{
    control::{Request, SANDBOX_STOPPING},
    files::{Exit, ExitKind, Plan},
    logs::{record::Stream, writer::LogWriter},
    monitor::{
        attached::{AttachRequest, AttachedClients},
        commands::{Commands, Context},
        control::Server,
        memory::OomTracker,
        pid_one::PidOne,
        programs::{self, Programs},
        sessions::{OpenRequest, Sessions},
        spawn::Child,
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
    attached: AttachedClients,
    server: &'a mut Server,
    signals: &'a SignalFd,
    programs: Programs,
    sessions: Sessions,
    commands: Commands,
    memory: OomTracker,
    shutdown: TerminationSchedule,
    terminator: Terminator,
    main_exit: Option<ExitKind>,
}

struct Pipe {
    stream: Stream,
    file: File,
}

impl<'a> EventLoop<'a> {
    pub(super) fn new(
        dir: &Path,
        plan: &'a Plan,
        child: Child,
        log: LogWriter,
        server: &'a mut Server,
        signals: &'a SignalFd,
    ) -> Self {
        let (attached, outputs) =
            AttachedClients::new(&plan.spec.attachment, child.stdio, time::boottime());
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
            attached,
            server,
            signals,
            programs: Programs::new(plan, child.pid, child.environment, child.namespaces),
            sessions: Sessions::default(),
            commands: Commands::new(dir),
            memory: OomTracker::new(&plan.cgroups),
            shutdown: TerminationSchedule::default(),
            terminator: Terminator::default(),
            main_exit: None,
        }
    }

    /// Runs until no process is left and all output is in the log. Attached clients may still have
    /// output to read.
    pub(super) fn run(mut self, dir: &Path) -> io::Result<(Exit, AttachedClients)> {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let ready = self.wait()?;
            self.read_pipes(&ready, &mut buffer);
            self.flush_overdue_lines();
            self.memory.poll(time::boottime());
            self.handle_signals();
            self.handle_requests();
            self.attached.forward(time::boottime(), self.server);
            if self.attached.is_abandoned() {
                self.stop(SHUTDOWN_GRACE_PERIOD);
            }
            let has_exited = self.reap()?;
            let now = time::boottime();
            self.sessions.forward(&mut buffer, &mut self.programs, self.server, now);
            self.commands.forward(&mut buffer, &mut self.programs, self.server, has_exited);
            if has_exited {
                self.drain(&mut buffer);
                self.log.finish(time::unix_micros());
                self.server.notify_log_followers();
                self.attached.save_final_output(dir);
                return Ok((self.exit(), self.attached));
            }
            self.programs.drain_released(&mut buffer);
            self.programs.stop_abandoned(time::boottime(), self.server);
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
        self.programs.handle_exits(&reaped.others, &mut self.memory, now, self.server);
        self.sessions.handle_exits(&reaped.others, &mut self.memory, now);
        let is_stopping = self.shutdown.has_begun() || reaped.main.is_some();
        self.commands.handle_exits(&reaped.others, &mut self.memory, is_stopping);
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
                self.programs.hang_up_all();
                self.sessions.hang_up_all();
                self.commands.hang_up_all();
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
        let should_read = self.shutdown.has_begun() || !self.attached.has_backlog(time::boottime());
        let polled_pipes: &[Pipe] = if should_read { &self.pipes } else { &[] };
        let pipes = polled_pipes.iter().map(|pipe| PollFd::new(&pipe.file, PollFlags::IN));
        let signals = std::iter::once(PollFd::new(self.signals, PollFlags::IN));
        let mut poll_fds: Vec<PollFd<'_>> = pipes
            .chain(signals)
            .chain(self.pid_one.poll_fd())
            .chain(self.server.poll_fds())
            .chain(self.attached.poll_fds())
            .chain(self.programs.poll_fds())
            .chain(self.sessions.poll_fds(time::boottime()))
            .chain(self.commands.poll_fds())
            .collect();
        match poll(&mut poll_fds, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(poll_fds.iter().take(polled_pipes.len()).map(|fd| !fd.revents().is_empty()).collect())
    }

    fn timeout(&self) -> Option<Duration> {
        let now = time::boottime();
        let main_deadlines = [self.shutdown.next(), self.attached.next_deadline()];
        let other_deadlines = [
            self.programs.next_deadline(),
            self.sessions.next_deadline(),
            self.commands.next_deadline(),
        ];
        let next = main_deadlines.into_iter().chain(other_deadlines).flatten().min();
        // Killed processes may take a while to exit, so poll for them instead of spinning.
        let next = next.map(|next| if next <= now { KILL_INTERVAL } else { next - now });
        [next, self.line_due, self.awaits_orphans.then_some(KILL_INTERVAL)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Reads the remaining output once no process is left. Reads at most the capacity of each pipe,
    /// because a process outside the sandbox may have been passed the write end.
    fn drain(&mut self, buffer: &mut [u8]) {
        for mut pipe in std::mem::take(&mut self.pipes) {
            let mut remaining = fcntl_getpipe_size(&pipe.file).unwrap_or(READ_BYTES);
            while remaining > 0 {
                match pipe.file.read(buffer) {
                    Ok(0) => break,
                    Ok(length) => {
                        self.log.append(pipe.stream, &buffer[..length], time::unix_micros());
                        self.attached.push_output(pipe.stream, &buffer[..length]);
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
        let attached = &mut self.attached;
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
                    attached.push_output(pipe.stream, &buffer[..length]);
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
            match received.request {
                Request::Stop { grace_ms } => self.stop(Duration::from_millis(grace_ms)),
                // The server handles this request itself.
                Request::Follow => {}
                Request::Release => {
                    if !self.attached.release(received.peer_id)
                        && !self.sessions.release(received.peer_id)
                    {
                        self.programs.release(received.peer_id, received.descriptors);
                    }
                }
                Request::Attach { after, screen, is_vital } => {
                    let request = AttachRequest {
                        peer_id: received.peer_id,
                        offset: after,
                        screen,
                        stops_on_disconnect: is_vital,
                    };
                    self.attached.join(&request, received.descriptors);
                }
                Request::Resize { rows, columns } => self.attached.resize(rows, columns),
                Request::ResizeSession { session, size } => self.sessions.resize(&session, size),
                Request::HangUp { session } => {
                    self.sessions.hang_up(&session, &mut self.programs, time::boottime());
                }
                Request::Run(_)
                | Request::RunWithOptions(_)
                | Request::Open(_)
                | Request::OpenWithOptions(_)
                    if self.shutdown.has_begun() =>
                {
                    let message = SANDBOX_STOPPING.to_owned();
                    let reason = Reason::CreateFailed.as_str();
                    programs::report_start_failure(received.peer_id, reason, message, self.server);
                }
                Request::Open(session) | Request::OpenWithOptions(session) => {
                    let open = OpenRequest {
                        peer_id: received.peer_id,
                        session,
                        socket: received.descriptors,
                    };
                    self.sessions.open(open, self.plan, &mut self.programs, self.server);
                }
                Request::Command(request) => {
                    let context = Context {
                        plan: self.plan,
                        programs: &mut self.programs,
                        server: self.server,
                        is_stopping: self.shutdown.has_begun(),
                    };
                    self.commands.handle(received.peer_id, request, context);
                }
                Request::Signal { number } => self.signal(number),
                Request::Run(program) | Request::RunWithOptions(program) => {
                    self.programs.start(
                        self.plan,
                        received.peer_id,
                        program,
                        received.descriptors,
                        self.server,
                    );
                }
            }
        }
    }

    fn signal(&self, number: i32) {
        // A process that has exited needs no signal. For an invalid signal number, the caller has
        // already received an error.
        if self.main_exit.is_none()
            && let Some(signal) = Signal::from_named_raw(number)
            && let Some(main) = self.pid_one.find_main(self.main)
        {
            main.signal(signal);
        }
    }

    fn stop(&mut self, grace: Duration) {
        self.shutdown.stop(time::boottime(), grace);
    }

    fn exit(&self) -> Exit {
        let lost =
            || ExitKind::Lost { message: "another process collected the exit status".to_owned() };
        Exit {
            kind: self.main_exit.clone().unwrap_or_else(lost),
            started_at_us: self.started_at_us,
            finished_at_us: time::unix_micros(),
            memory_kills: self.memory.total(),
            program: None,
        }
    }
}

const SIGTERM: u32 = nix::libc::SIGTERM as u32;
