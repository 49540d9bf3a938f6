//! The attach stream: the input and output of a container's main process, or a signal for it. The server has authorized it.

use std::time::Duration;

use boss_node_runtime::guest::{self, Guest, Io, Open, Outcome};
use boss_proto::{
    commands::MAIN_PROCESS_ID,
    streams::Attach,
    v1::{self, attach_request::Body as Request, attach_response::Body as Response},
};
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::{
    guest::{Error, forward, shorten, skipped_notice},
    router::ContainerStream,
};

pub(super) type AttachStream = ContainerStream<Attach>;

impl AttachStream {
    /// Forwards both ways until the process has ended. Dropping this leaves it running.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let guest = self.sandbox.guest();
        let outcome = match self.start.signal {
            0 => self.attach(&*guest).await,
            number => match signal(&*guest, number).await {
                // Attach anyway, so that the caller gets the exit status.
                Err(guest::Error::NotRunning) => self.attach(&*guest).await,
                sent => sent.map(|()| Outcome::Detached),
            },
        };
        let outcome = outcome.map_err(|error| match error {
            guest::Error::NotRunning => Error::NothingToAttach,
            error => Error::from_guest(&self.sandbox.container, error),
        })?;
        let body = Some(Response::End(end(outcome)));
        let _ = self.output.send(&v1::AttachResponse { body, skipped_bytes: 0 }).await;
        Ok(())
    }

    async fn attach(&mut self, guest: &dyn Guest) -> Result<Outcome, guest::Error> {
        let input = stream::unfold(&mut self.input, move |requests| async move {
            let input = loop {
                match requests.next().await?.body {
                    Some(Request::Input(bytes)) => break guest::Input::Data(bytes),
                    Some(Request::InputEnd(_)) => break guest::Input::End,
                    Some(Request::Resize(size)) => {
                        break guest::Input::Resize(size.into());
                    }
                    Some(Request::Detach(_)) => break guest::Input::Detach,
                    // If the process has ended, its exit status follows.
                    Some(Request::Signal(number)) => drop(signal(guest, number).await),
                    Some(Request::Start(_)) | None => {}
                }
            };
            Some((input, requests))
        });
        let request = Open {
            is_starter: true,
            continues_input: self.start.continues_input,
            screen: self.start.screen,
            size: self.start.size.map(Into::into),
            linger: self.start.end_when_lost.then_some(Duration::ZERO),
            ..Open::attach(MAIN_PROCESS_ID, self.start.after)
        };
        let (output, received) = mpsc::channel(1);
        let attached = guest.open(request, Io { input: input.boxed(), output });
        let mut input_offset = None;
        let forwarding = forward(received, &self.output, |output| {
            if let guest::Output::Record(record) = &output {
                input_offset = record.counts_all_input.then_some(record.input_bytes);
            }
            response(output, input_offset)
        });
        tokio::join!(attached, forwarding).0
    }
}

async fn signal(guest: &dyn Guest, number: u32) -> Result<(), guest::Error> {
    guest.signal(i32::try_from(number).unwrap_or_default()).await
}

fn response(output: guest::Output, input_offset: Option<u64>) -> Option<v1::AttachResponse> {
    let skipped_bytes = if let guest::Output::Skipped(bytes) = output { bytes } else { 0 };
    let body = match output {
        guest::Output::Attached(guest::Attached { offset, terminal, input, screen }) => {
            Response::Begun(v1::AttachBegun {
                offset,
                terminal,
                input,
                screen: screen.into(),
                input_offset,
            })
        }
        guest::Output::Stdout(bytes) => Response::Output(bytes),
        guest::Output::Stderr(bytes) => Response::ErrorOutput(bytes),
        guest::Output::Skipped(bytes) => Response::ErrorOutput(skipped_notice(bytes)),
        guest::Output::Record(_) | guest::Output::Finished(_) => return None,
    };
    Some(v1::AttachResponse { body: Some(body), skipped_bytes })
}

fn end(outcome: Outcome) -> v1::AttachEnd {
    let (exit_code, signal, message) = match outcome {
        Outcome::Exited(code) => (code, 0, String::new()),
        Outcome::Signaled(number) => (0, u32::try_from(number).unwrap_or(0), String::new()),
        Outcome::Detached => (0, 0, String::new()),
        Outcome::NotStarted(error, message) => (error.shell_code().unwrap_or(-1), 0, message),
        Outcome::Lost(message) => (-1, 0, message),
    };
    v1::AttachEnd { exit_code, signal, message: shorten(&message) }
}
