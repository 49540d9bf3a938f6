//! Serves the process requests of a 0.3.0 agent, so that a node can be rolled back while its
//! sandboxes keep running.

use std::{fs::File, os::fd::OwnedFd, time::Duration};

use boss_proto::{
    commands::{COMMAND_NOT_FOUND, MAIN_PROCESS_ID, NOT_RUNNING},
    intent::Reason,
};
use rustix::process::Pid;

use super::{
    control::{PeerRequest, Server},
    processes::{Client, Context, Processes, RECONNECT_TIMEOUT},
    programs::{Launched, Programs},
    spawn::{self, ExecStdio, StartError},
    time, tree,
};
use crate::{
    commands::{self, Control, Refusal},
    control::{
        Report, Request, SANDBOX_STOPPING,
        legacy::{Options, Program, SESSION_NOT_FOUND, Session, StartCommand},
    },
    files::ExitKind,
    process::{Open, Spec, Start, TerminalSize},
};

/// How long a command waits for a starter that reads nothing, as in release 0.3.0.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LegacyPeers {
    /// Programs whose pipes the agent holds, so they are not in the process table. Each has its
    /// peer, until that detaches.
    programs: Vec<(Launched, Option<u64>)>,
    readers: Vec<Reader>,
}

/// A peer that reads a command's files itself.
struct Reader {
    peer_id: u64,
    id: String,
    is_starter: bool,
    /// The output length at which the peer is owed a response.
    awaited_length: Option<u64>,
}

impl LegacyPeers {
    pub(super) fn handle(
        &mut self,
        received: PeerRequest,
        processes: &mut Processes,
        context: &mut Context<'_>,
    ) {
        let PeerRequest { peer_id, request, descriptors } = received;
        let open = match request {
            Request::Run(program) | Request::RunWithOptions(program) => {
                if let Err(StartError { reason, message, program }) =
                    self.run(peer_id, program, descriptors, context)
                {
                    let reason = program.unwrap_or_else(|| reason.to_string());
                    context
                        .server
                        .send(peer_id, &Report::Ran(ExitKind::NotStarted { reason, message }));
                }
                return;
            }
            Request::Command(request) => return self.command(peer_id, request, processes, context),
            Request::ResizeSession { session, size } => return resize(processes, &session, size),
            Request::Resize { rows, columns } => {
                return resize(processes, MAIN_PROCESS_ID, TerminalSize { rows, columns });
            }
            Request::Open(session) | Request::OpenWithOptions(session) => {
                let Session { name, program, size, keep_ms, after } = session;
                Open {
                    start: program.map(|program| start(program, size)),
                    screen: true,
                    size: Some(size),
                    linger: Some(Duration::from_millis(keep_ms)),
                    ..Open::attach(&name, after)
                }
            }
            Request::Attach { after, screen, is_vital } => Open {
                screen,
                linger: is_vital.then_some(Duration::ZERO),
                ..Open::attach(MAIN_PROCESS_ID, after)
            },
            _ => return,
        };
        if let Err(Refusal { reason, message }) =
            attach(open, Client::new(peer_id, descriptors), processes, context)
        {
            let message = if reason == NOT_RUNNING { SANDBOX_STOPPING.to_owned() } else { message };
            let reason =
                if reason == COMMAND_NOT_FOUND { SESSION_NOT_FOUND.to_owned() } else { reason };
            context.server.send(peer_id, &Report::Ran(ExitKind::NotStarted { reason, message }));
        }
    }

    fn run(
        &mut self,
        peer_id: u64,
        program: Program,
        mut descriptors: Vec<OwnedFd>,
        context: &mut Context<'_>,
    ) -> Result<(), StartError> {
        let failure = |message: &str| StartError::new(Reason::CreateFailed, message.to_owned());
        if context.is_stopping {
            return Err(failure(SANDBOX_STOPPING));
        }
        let is_background = program.options.background;
        let stdio = if is_background {
            Some(background_stdio(context.programs).map_err(spawn::stdio_failed)?)
        } else if program.terminal {
            descriptors.pop().map(ExecStdio::Terminal)
        } else {
            descriptors.try_into().ok().map(ExecStdio::Separate)
        };
        let stdio =
            stdio.ok_or_else(|| failure("the request did not carry the program's descriptors"))?;
        let child = context.programs.launch(
            context.plan,
            &start(program, TerminalSize::default()),
            "",
            stdio,
        )?;
        self.programs.push((child, (!is_background).then_some(peer_id)));
        if is_background {
            context.server.send(peer_id, &Report::Ran(ExitKind::Code(0)));
        }
        Ok(())
    }

    fn command(
        &mut self,
        peer_id: u64,
        request: commands::Request,
        processes: &mut Processes,
        context: &mut Context<'_>,
    ) {
        let (id, offset, awaited_length, follow) = match request {
            commands::Request::Start(StartCommand { id, spec, base_env, follow, retry_age_ms }) => {
                let start =
                    Start { spec, base_env, keep_output: true, retry_age_ms, ..Start::default() };
                let open = Open { start: Some(start), ..Open::attach(&id, None) };
                if let Err(refusal) = processes.find_or_start(&open, context) {
                    return context.server.send(peer_id, &Report::Command(Err(refusal)));
                }
                (id, 0, 0, follow)
            }
            commands::Request::Wait { id, offset } => (id, offset, offset.saturating_add(1), false),
            commands::Request::Control(_) => return,
        };
        let previous = self.readers.extract_if(.., |reader| reader.peer_id == peer_id).next();
        let is_starter = previous.map_or(follow, |reader| reader.is_starter);
        if let Some(process) = processes.get(&id).filter(|_| is_starter) {
            process.clients.expected_starter = Some((offset, time::boottime() + STUCK_TIMEOUT));
        }
        processes.pin(peer_id, &id);
        self.readers.push(Reader { peer_id, id, is_starter, awaited_length: Some(awaited_length) });
    }

    /// Lets the peer's program run on without it. The request carries the terminal.
    pub(super) fn detach(&mut self, request: PeerRequest, programs: &mut Programs) {
        for (_, peer_id) in &mut self.programs {
            peer_id.take_if(|peer_id| *peer_id == request.peer_id);
        }
        programs.discard_output(request.descriptors.into_iter().map(File::from));
    }

    /// Handles a reaped child. `kind` is called only for a program of these peers.
    pub(super) fn handle_exit(
        &mut self,
        pid: Pid,
        kind: impl FnOnce() -> ExitKind,
        server: &mut Server,
    ) {
        if let Some((_, Some(peer_id))) =
            self.programs.extract_if(.., |(child, _)| child.pid == pid).next()
        {
            server.send(peer_id, &Report::Ran(kind()));
        }
    }

    pub(super) fn hang_up_all(&self) {
        self.programs.iter().for_each(|(child, _)| tree::hang_up(child.pid));
    }

    /// Responds to waiting readers, and hangs up the programs whose peer has disconnected.
    pub(super) fn respond(
        &mut self,
        processes: &mut Processes,
        programs: &mut Programs,
        server: &mut Server,
    ) {
        let now = time::boottime();
        self.readers.retain_mut(|reader| {
            let process = processes.get(&reader.id).filter(|process| process.record.end.is_none());
            let length = process.as_ref().map(|process| process.record.output_bytes);
            if !process.as_ref().is_some_and(|process| process.is_starting())
                && reader
                    .awaited_length
                    .take_if(|awaited| length.is_none_or(|length| length >= *awaited))
                    .is_some()
            {
                server.send(reader.peer_id, &Report::Command(Ok(length.unwrap_or(0))));
            }
            let is_connected = server.is_connected(reader.peer_id);
            if let Some(process) = process.filter(|_| reader.is_starter && !is_connected)
                && let Some((_, deadline)) = &mut process.clients.expected_starter
            {
                *deadline = now + RECONNECT_TIMEOUT;
            }
            is_connected
        });
        let is_gone = |peer_id| !server.is_connected(peer_id);
        for (child, _) in self.programs.extract_if(.., |(_, peer_id)| peer_id.is_some_and(is_gone))
        {
            programs.hang_up(child.pid, child.mark, now);
        }
    }
}

fn attach(
    open: Open,
    mut client: Client,
    processes: &mut Processes,
    context: &mut Context<'_>,
) -> Result<(), Refusal> {
    // The agent would not read the end of a command from its files.
    if processes.is_stored(&open.id) {
        return Err(Refusal::new(
            COMMAND_NOT_FOUND,
            format!("{:?} is a command, not a session", open.id),
        ));
    }
    client.is_legacy = true;
    // The agent cannot report skipped output, so the process waits for each of its clients.
    processes.open(Open { is_starter: true, ..open }, client, context)
}

fn resize(processes: &mut Processes, id: &str, size: TerminalSize) {
    let _ =
        processes.control(Control { id: id.to_owned(), resize: Some(size), ..Control::default() });
}

fn start(program: Program, size: TerminalSize) -> Start {
    let Program { program, args, terminal, terminal_type, options } = program;
    let Options { env, working_dir, user, .. } = options;
    let term = (terminal && !terminal_type.is_empty()).then(|| ("TERM".to_owned(), terminal_type));
    let args = std::iter::once(program).chain(args).collect();
    let terminal = terminal.then(|| size.into());
    let spec = Spec { args, working_dir, user, terminal, ..Spec::default() };
    Start { spec, base_env: term.into_iter().chain(env).collect(), ..Start::default() }
}

/// Returns an input at EOF and an output that is discarded.
fn background_stdio(programs: &mut Programs) -> std::io::Result<ExecStdio> {
    let (input, _closed) = std::io::pipe()?;
    let (reader, output) = std::io::pipe()?;
    rustix::io::ioctl_fionbio(&reader, true)?;
    programs.discard_output([File::from(OwnedFd::from(reader))]);
    Ok(ExecStdio::Separate([input.into(), output.try_clone()?.into(), output.into()]))
}
