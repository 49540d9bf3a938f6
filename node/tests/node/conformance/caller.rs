//! The client side of a guest process, used by the exec and terminal cases.

use std::sync::Arc;

use boss_node_runtime::{
    Runtime,
    guest::{Attached, Guest, Input, Io, Open, Outcome, Output, Record, Spec},
};
use boss_sandbox::SandboxId;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::Fixture;

/// Sends input to a process and collects its output.
pub(crate) struct Caller {
    input: mpsc::UnboundedSender<Input>,
    output: mpsc::Receiver<Output>,
    pub(super) attached: Option<Attached>,
    /// The latest record of the process.
    pub(super) record: Record,
    pub(super) skipped_bytes: u64,
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

impl Caller {
    /// Returns the caller and the `Io` to pass to the guest.
    pub(crate) fn new() -> (Self, Io<'static>) {
        let (input, input_receiver) = mpsc::unbounded_channel();
        let (output_sender, output) = mpsc::channel(1);
        let caller = Self {
            input,
            output,
            attached: None,
            record: Record::default(),
            skipped_bytes: 0,
            stdout: Vec::new(),
            stderr: Vec::new(),
        };
        (
            caller,
            Io {
                input: UnboundedReceiverStream::new(input_receiver).boxed(),
                output: output_sender,
            },
        )
    }

    pub(super) fn send(&self, input: Input) {
        self.input.send(input).unwrap();
    }

    pub(super) fn write(&self, text: &str) {
        self.send(Input::Data(text.to_owned().into()));
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    pub(super) async fn read_until(&mut self, part: &str) {
        while !self.text().contains(part) {
            assert!(self.read().await, "the output ends without {part:?}: {}", self.text());
        }
    }

    pub(super) async fn read_to_end(&mut self) {
        while self.read().await {}
    }

    async fn read(&mut self) -> bool {
        match self.output.recv().await {
            Some(Output::Attached(attached)) => self.attached = Some(attached),
            Some(Output::Stdout(bytes)) => self.stdout.extend(bytes),
            Some(Output::Stderr(bytes)) => self.stderr.extend(bytes),
            Some(Output::Skipped(bytes)) => self.skipped_bytes += bytes,
            Some(Output::Record(record) | Output::Finished(record)) => self.record = *record,
            None => return false,
        }
        true
    }
}

/// Starts an idle sandbox.
pub(super) async fn start_idle_sandbox(node: &Fixture, uid: &str) -> (SandboxId, Arc<dyn Guest>) {
    let spec = node.spec(uid, "sleep", &["600"]);
    node.run(&spec).await;
    (spec.id.clone(), node.guest(&spec.id))
}

pub(crate) fn shell(script: &str) -> Spec {
    Spec { args: ["sh", "-c", script].map(str::to_owned).into(), stdin: true, ..Spec::default() }
}

/// Runs a command to completion with empty input.
pub(crate) async fn run(guest: &dyn Guest, command: Spec) -> (Outcome, Caller) {
    let (mut caller, io) = Caller::new();
    caller.send(Input::End);
    let (outcome, ()) = tokio::join!(guest.open(Open::exec(command), io), caller.read_to_end());
    (outcome.unwrap(), caller)
}

/// Starts a command that outlives its caller.
pub(super) async fn run_in_background(guest: &dyn Guest, command: Spec) {
    let request =
        Open { detach: true, linger: None, ..Open::exec(Spec { stdin: false, ..command }) };
    let (_, io) = Caller::new();
    assert_eq!(guest.open(request, io).await.unwrap(), Outcome::Detached);
}

/// Runs a script that must succeed, and returns its stdout.
pub(super) async fn output_of(guest: &dyn Guest, script: &str) -> String {
    let (outcome, caller) = run(guest, shell(script)).await;
    assert_eq!(outcome, Outcome::Exited(0), "{}", String::from_utf8_lossy(&caller.stderr));
    caller.text()
}
