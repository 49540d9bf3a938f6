//! Resumable sessions: programs with a terminal that outlive their client. A client that loses its
//! connection can resume by name and gets the current screen. A session is hung up after too long
//! without a client.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::OwnedFd,
    process::ExitStatus,
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags},
    process::Pid,
};

use crate::{
    control::{self, Report, SESSION_NOT_FOUND},
    files::{ExitKind, Plan},
    logs::record::Stream,
    mark::ProcessMark,
    monitor::{
        attached::{AttachRequest, AttachedClients},
        child_stdio,
        control::Server,
        memory::OomTracker,
        programs::{Launched, Programs, report_start_failure},
        spawn::{self, ExecStdio, StartError},
        time, tree,
    },
    spec::Attachment,
    stdio::TerminalSize,
};

/// The maximum number of sessions in one sandbox.
const SESSIONS_MAX: usize = 32;
const TOO_MANY_SESSIONS: &str = "TooManySessions";
/// How long to wait for the final output, since leftover processes may hold the terminal open.
const FINAL_OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// The sessions of one sandbox.
#[derive(Default)]
pub(super) struct Sessions(Vec<Session>);

/// A peer's request to start or resume a session.
pub(super) struct OpenRequest {
    pub(super) peer_id: u64,
    pub(super) session: control::Session,
    /// The socket for the session's input and output.
    pub(super) socket: Vec<OwnedFd>,
}

/// The program of a new session, and the context that starts it.
struct Launch<'a> {
    plan: &'a Plan,
    programs: &'a mut Programs,
    program: control::Program,
}

struct Session {
    name: String,
    pid: Pid,
    mark: ProcessMark,
    attached: AttachedClients,
    /// The terminal's output, or `None` after EOF.
    output: Option<File>,
    /// How long to keep the session without clients. `None` once a client has detached on purpose.
    idle_timeout: Option<Duration>,
    unattached_since: Option<Duration>,
    exit: Option<SessionExit>,
}

struct SessionExit {
    kind: ExitKind,
    /// The deadline for the final output.
    output_deadline: Duration,
}

impl Sessions {
    /// Attaches a client to a session, and starts the session if it is new.
    pub(super) fn open(
        &mut self,
        OpenRequest { peer_id, session, socket }: OpenRequest,
        plan: &Plan,
        programs: &mut Programs,
        server: &mut Server,
    ) {
        let control::Session { name, program, size, keep_ms, after } = session;
        let index = match (self.0.iter().position(|session| session.name == name), program) {
            (Some(index), _) => index,
            (None, Some(_)) if self.0.len() >= SESSIONS_MAX => {
                let message = format!(
                    "the sandbox has reached its limit of {SESSIONS_MAX} sessions: close one"
                );
                return report_start_failure(peer_id, TOO_MANY_SESSIONS, message, server);
            }
            // A client with an offset has already seen output, so its program must not run again.
            (None, Some(program)) if after.is_none() => {
                match Session::start(name, size, Launch { plan, programs, program }) {
                    Ok(session) => self.0.push(session),
                    Err(StartError { reason, message, program }) => {
                        let reason = program.unwrap_or_else(|| reason.to_string());
                        return report_start_failure(peer_id, &reason, message, server);
                    }
                }
                self.0.len() - 1
            }
            (None, _) => {
                return report_start_failure(
                    peer_id,
                    SESSION_NOT_FOUND,
                    self.not_found_message(&name),
                    server,
                );
            }
        };
        let session = &mut self.0[index];
        session.idle_timeout = Some(Duration::from_millis(keep_ms));
        session.attached.resize(size.rows, size.columns);
        let request =
            AttachRequest { peer_id, offset: after, screen: true, stops_on_disconnect: false };
        session.attached.join(&request, socket);
    }

    fn not_found_message(&self, name: &str) -> String {
        let names: Vec<&str> = self.0.iter().map(|session| session.name.as_str()).collect();
        if names.is_empty() {
            format!("session {name:?} not found: its program has ended")
        } else {
            format!("session {name:?} not found; existing sessions: {}", names.join(", "))
        }
    }

    /// Resizes the terminal of a session.
    pub(super) fn resize(&mut self, name: &str, TerminalSize { rows, columns }: TerminalSize) {
        if let Some(session) = self.0.iter_mut().find(|session| session.name == name) {
            session.attached.resize(rows, columns);
        }
    }

    /// Detaches a peer and lets its program run indefinitely. Returns false if the peer is in no
    /// session.
    pub(super) fn release(&mut self, peer_id: u64) -> bool {
        let has_peer = |session: &&mut Session| session.attached.peer_ids().any(|id| id == peer_id);
        self.0.iter_mut().find(has_peer).map(|session| session.idle_timeout = None).is_some()
    }

    /// Hangs up a session's program, as closing its terminal would.
    pub(super) fn hang_up(&mut self, name: &str, programs: &mut Programs, now: Duration) {
        for session in
            self.0.iter_mut().filter(|session| session.name == name && session.exit.is_none())
        {
            programs.hang_up(session.pid, session.mark, now);
        }
    }

    /// Sends SIGHUP to all sessions when the sandbox stops.
    pub(super) fn hang_up_all(&self) {
        self.0.iter().for_each(|session| tree::hang_up(session.pid));
    }

    /// Handles reaped children. Most of them are not sessions.
    pub(super) fn handle_exits(
        &mut self,
        exited: &[(Pid, ExitStatus)],
        memory: &mut OomTracker,
        now: Duration,
    ) {
        for (pid, status) in exited {
            if let Some(session) = self.0.iter_mut().find(|session| session.pid == *pid) {
                let kind = tree::exit_kind(*status, memory.was_oom_killed(now));
                session.exit =
                    Some(SessionExit { kind, output_deadline: now + FINAL_OUTPUT_TIMEOUT });
            }
        }
    }

    /// Returns the descriptors to poll.
    pub(super) fn poll_fds(&self, now: Duration) -> impl Iterator<Item = PollFd<'_>> {
        self.0.iter().flat_map(move |session| {
            let output = session.output.iter().filter(move |_| !session.attached.has_backlog(now));
            output
                .map(|output| PollFd::new(output, PollFlags::IN))
                .chain(session.attached.poll_fds())
        })
    }

    /// Returns the next time at which to wake up even without an event.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.0.iter().filter_map(Session::next_deadline).min()
    }

    /// Forwards data in both directions, and removes the sessions that have finished or expired.
    pub(super) fn forward(
        &mut self,
        buffer: &mut [u8],
        programs: &mut Programs,
        server: &mut Server,
        now: Duration,
    ) {
        for session in &mut self.0 {
            session.forward(buffer, server, now);
        }
        for Session { pid, mark, exit, attached, .. } in
            self.0.extract_if(.., |session| session.is_finished(now))
        {
            match exit {
                Some(SessionExit { kind, .. }) => {
                    let report = Report::Ran(kind);
                    attached.peer_ids().for_each(|peer_id| server.send(peer_id, &report));
                }
                None => programs.hang_up(pid, mark, now),
            }
        }
    }
}

impl Session {
    fn start(
        name: String,
        TerminalSize { rows, columns }: TerminalSize,
        Launch { plan, programs, program }: Launch<'_>,
    ) -> Result<Self, StartError> {
        let attachment = Attachment { terminal: true, input: true, ..Attachment::default() };
        let (parent_ends, terminal) =
            child_stdio::open_terminal(true, programs.terminals()).map_err(spawn::stdio_failed)?;
        let (mut attached, outputs) =
            AttachedClients::new(&attachment, parent_ends, time::boottime());
        // Resize before the start, because some programs read the size only once.
        attached.resize(rows, columns);
        let Launched { pid, mark, .. } =
            programs.launch(plan, program, ExecStdio::Terminal(terminal))?;
        let output = outputs.into_iter().next().map(|(_, output)| output);
        Ok(Self {
            name,
            pid,
            mark,
            attached,
            output,
            idle_timeout: None,
            unattached_since: None,
            exit: None,
        })
    }

    fn forward(&mut self, buffer: &mut [u8], server: &Server, now: Duration) {
        if !self.attached.has_backlog(now) {
            self.read(buffer);
        }
        self.attached.forward(now, server);
        match self.attached.peer_ids().next() {
            Some(_) => self.unattached_since = None,
            None => drop(self.unattached_since.get_or_insert(now)),
        }
    }

    fn read(&mut self, buffer: &mut [u8]) {
        let Some(output) = &mut self.output else { return };
        match output.read(buffer) {
            Ok(length) if length > 0 => {
                self.attached.push_output(Stream::Stdout, &buffer[..length]);
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            // No process has the terminal open any more.
            _ => self.output = None,
        }
    }

    /// Returns whether the session can be removed. A session without a client keeps its exit status
    /// until the session expires.
    fn is_finished(&self, now: Duration) -> bool {
        if self.unattached_since.is_some() {
            return self.expires_at().is_some_and(|at| at <= now);
        }
        let has_all_output =
            |exit: &SessionExit| self.output.is_none() || exit.output_deadline <= now;
        self.exit.as_ref().is_some_and(has_all_output) && !self.attached.has_backlog(now)
    }

    fn expires_at(&self) -> Option<Duration> {
        Some(self.unattached_since? + self.idle_timeout?)
    }

    fn next_deadline(&self) -> Option<Duration> {
        let final_output = self.exit.as_ref().map(|exit| exit.output_deadline);
        [self.expires_at(), final_output.filter(|_| self.unattached_since.is_none())]
            .into_iter()
            .flatten()
            .min()
    }
}
