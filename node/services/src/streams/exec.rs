//! The exec stream: runs a command in a container, or attaches to a process by its ID. The server has authorized it.

use std::time::Duration;

use boss_node_runtime::guest::{self, Feature, Guest, Io, Offsets, Open, Outcome, Start};
use boss_proto::{
    commands::exec_spec,
    intent::SandboxClass,
    streams::Exec,
    v1::{self, exec_request::Body as Request, exec_response::Body as Response},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    guest::{Error, forward, record_outcome, shorten, skipped_notice, trace_process},
    hibernation::until_awake,
    router::ContainerStream,
};

/// The default time for which a detached session is kept.
const KEEP_SECONDS: u32 = 60 * 60;

pub(super) type ExecStream = ContainerStream<Exec>;

impl ExecStream {
    /// Runs the command to completion. Dropping the future hangs up on a command that has no
    /// session.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let (guest, uid) = (self.sandbox.guest(), self.sandbox.id.uid.as_str().into());
        // Only a VM's agent needs the offsets. In a container, the monitor keeps the streams itself.
        let class = self.sandbox.runtime.description().class();
        let is_vm = matches!(class, SandboxClass::Microvm | SandboxClass::Vm);
        let is_background = self.start.options.as_ref().is_some_and(|options| options.background);
        self.start.resume_offsets.take_if(|_| !is_vm || is_background);
        let mut outcome = self.open(&*guest).await;
        if matches!(outcome, Err(guest::Error::Unsupported(Feature::Sessions)))
            && !self.start.command.is_empty()
        {
            // A caller that requested a session starts reading its stdin only after a response.
            self.send(Response::Output(Bytes::new())).await;
            self.start.session.clear();
            outcome = self.open(&*guest).await;
        }
        // Any other end may only be the hibernation, after which the program continues.
        if !matches!(outcome, Ok(Some(Outcome::Exited(_)))) {
            until_awake(&self.index, &uid).await;
        }
        match outcome.map_err(|error| Error::from_guest(&self.sandbox.container, error))? {
            Some(outcome) => self.finish(outcome).await,
            None => Ok(()),
        }
    }

    /// Returns `None` if the caller's connection to a session was lost, since it may reconnect.
    async fn open(&mut self, guest: &dyn Guest) -> Result<Option<Outcome>, guest::Error> {
        let name = self.start.session.as_str();
        let is_resume = !name.is_empty() && !self.start.resume_id.is_empty();
        let has_id = !name.is_empty() && !is_resume;
        let terminal = self.start.terminal;
        let disconnected = &CancellationToken::new();
        let input = stream::unfold(&mut self.input, move |requests| async move {
            let input = loop {
                match requests.next().await?.body {
                    Some(Request::Input(bytes)) => break guest::Input::Data(bytes),
                    // A session's input stays open for the next caller.
                    Some(Request::InputEnd(_)) if !(has_id && terminal) => break guest::Input::End,
                    Some(Request::Resize(size)) => break guest::Input::Resize(size.into()),
                    Some(Request::Detach(_)) if has_id || terminal => break guest::Input::Detach,
                    Some(Request::HangUp(_)) if has_id => guest.hang_up(name).await.ok()?,
                    Some(Request::Detach(_) | Request::HangUp(_)) => return None,
                    Some(Request::Away(_)) => {
                        disconnected.cancel();
                        return None;
                    }
                    _ => {}
                }
            };
            Some((input, requests))
        });
        let input = input.chain(stream::iter((!has_id && !terminal).then_some(guest::Input::End)));
        let (output, received) = mpsc::channel(1);
        let mut open = request(&self.start);
        let span = trace_process(&self.sandbox, &mut open);
        let running = guest.open(open, Io { input: input.boxed(), output });
        let mut starting = self.starting.take();
        let forwarding = forward(received, &self.output, move |output| {
            starting.take();
            match output {
                guest::Output::Record(record) if is_resume => Some(v1::ExecResponse {
                    input_offset: Some(record.input_bytes),
                    ..Default::default()
                }),
                output => response(output, has_id),
            }
        });
        let process_io = async { tokio::join!(running, forwarding).0 };
        if let Some(outcome) = disconnected.run_until_cancelled(process_io).await {
            record_outcome(span, &outcome);
            return outcome.map(Some);
        }
        // Keep reading after the disconnect: the server sends a hangup if the caller's permission
        // is revoked.
        while let Some(request) = self.input.next().await {
            if matches!(request.body, Some(Request::HangUp(_))) {
                guest.hang_up(name).await?;
                break;
            }
        }
        Ok(None)
    }

    async fn finish(&self, outcome: Outcome) -> Result<(), Error> {
        let (exit_code, signal) = match outcome {
            Outcome::Exited(code) => (code, 0),
            Outcome::Signaled(number) => (0, u32::try_from(number).unwrap_or_default()),
            Outcome::Detached => (0, 0),
            Outcome::NotStarted(error, message) => {
                let Some(code) = error.shell_code() else { return Err(Error::Guest(message)) };
                // Report the error as a shell would. A terminal in raw mode needs the carriage
                // return.
                let message = shorten(&message);
                self.send(if self.start.terminal {
                    Response::Output(format!("{message}\r\n").into())
                } else {
                    Response::ErrorOutput(format!("{message}\n").into())
                })
                .await;
                (code, 0)
            }
            Outcome::Lost(message) => return Err(Error::Guest(message)),
        };
        self.send(Response::End(v1::ExecEnd { exit_code, signal })).await;
        Ok(())
    }

    /// A failed send is ignored: if the caller has gone, the whole stream is dropped.
    async fn send(&self, body: Response) {
        let _ =
            self.output.send(&v1::ExecResponse { body: Some(body), ..Default::default() }).await;
    }
}

fn response(output: guest::Output, has_id: bool) -> Option<v1::ExecResponse> {
    let body = |body| v1::ExecResponse { body: Some(body), ..Default::default() };
    Some(match output {
        guest::Output::Attached(guest::Attached { offset, screen, .. }) if has_id => {
            let begun = Some(v1::ExecBegun { offset, screen: screen.into() });
            v1::ExecResponse { begun, ..Default::default() }
        }
        guest::Output::Stdout(bytes) => body(Response::Output(bytes)),
        guest::Output::Stderr(bytes) => body(Response::ErrorOutput(bytes)),
        guest::Output::Skipped(skipped_bytes) => v1::ExecResponse {
            skipped_bytes,
            ..body(Response::ErrorOutput(skipped_notice(skipped_bytes)))
        },
        guest::Output::Attached(_) | guest::Output::Record(_) | guest::Output::Finished(_) => {
            return None;
        }
    })
}

fn request(start: &v1::ExecStart) -> Open {
    let mut spec = exec_spec(start);
    // Terminal types are short words. Drop any other value instead of failing the command.
    let term = &start.terminal_type;
    if start.terminal
        && (1..=64).contains(&term.len())
        && term.bytes().all(|byte| byte.is_ascii_graphic())
    {
        spec.env.insert(0, format!("TERM={term}"));
    }
    let resume_id = start.resume_id.clone();
    // A restored VM has a new monitor, which must start a new relay to the exec in the guest.
    if start.session.is_empty() || start.resume_offsets.is_some() {
        let detach = start.options.as_ref().is_some_and(|options| options.background);
        let linger = (!detach).then_some(Duration::ZERO);
        let offsets = start
            .resume_offsets
            .map(|v1::ExecOffsets { stdin, stdout, stderr }| Offsets { stdin, stdout, stderr });
        let start = Some(Start { spec, offsets, ..Start::default() });
        return Open { start, detach, linger, resume_id, ..Open::default() };
    }
    if !resume_id.is_empty() {
        let attach = Open::attach(&start.session, start.after);
        return Open { is_starter: true, linger: Some(Duration::ZERO), resume_id, ..attach };
    }
    let keep_seconds = if start.keep_seconds == 0 { KEEP_SECONDS } else { start.keep_seconds };
    Open {
        screen: start.terminal,
        size: spec.terminal.map(Into::into),
        linger: start.terminal.then(|| Duration::from_secs(keep_seconds.into())),
        start: (!spec.args.is_empty()).then(|| Start { spec, ..Start::default() }),
        ..Open::attach(&start.session, start.after)
    }
}
