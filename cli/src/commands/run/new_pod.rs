//! Manages the pod that `run` created: waits for it to start, attaches to it, and deletes it if
//! requested.

use std::time::Duration;

use boss_client::{
    Sandbox,
    sandbox::{Error, Progress},
};
use boss_proto::{containers, intent::PodPhase, v1};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, NOT_RUN, note_interruption, output, terminal};

use super::ports;
use crate::commands::{
    attach::{self, Attachment, Outcome},
    lifetime,
    signals::{self, Signals},
};

/// How long to wait for a deleted pod to disappear.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the status of a pod whose program has exited.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The signal for a program whose output is no longer read.
const SIGPIPE: u8 = 13;

/// The pod that this command created.
pub(super) struct NewPod<'a> {
    args: &'a args::Run,
    sandbox: Sandbox,
}

impl<'a> NewPod<'a> {
    pub(super) fn new(args: &'a args::Run, sandbox: Sandbox) -> Self {
        let is_quiet = args.quiet;
        let sandbox = sandbox.on_progress(move |progress| match progress {
            Progress::Waiting(reason) if !is_quiet => terminal::note(&output::clean(reason)),
            Progress::Waiting(_) | Progress::Interrupted(_) => note_interruption(progress),
        });
        Self { args, sandbox }
    }

    /// Attaches to the started program and returns the command's exit code.
    pub(super) async fn follow(&self, signals: &mut Signals) -> Result<Exit, Failure> {
        let name = &self.sandbox.key().name;
        if self.args.detach {
            terminal::print(&format!("{name}\n"));
            return Ok(Exit::Ok);
        }
        let has_raw_terminal = self.args.interactive && self.args.tty;
        let status = match self.attachment().run(signals).await? {
            Outcome::Exited(status) => status,
            // A leased pod is deleted when this command exits.
            Outcome::Detached if self.args.lifetime.lease.is_some() => return Ok(Exit::Ok),
            Outcome::Signalled(number) if self.args.lifetime.lease.is_some() => {
                return Ok(signals::exit_status(number));
            }
            Outcome::Detached => return Ok(attach::report_detached(name, Exit::Ok)),
            // Only request the deletion. An unreachable node stops the program after it reconnects.
            Outcome::Signalled(signals::SIGTERM) if self.args.rm && !has_raw_terminal => {
                self.delete().await;
                return Ok(signals::exit_status(signals::SIGTERM));
            }
            Outcome::Signalled(number) => {
                return Ok(attach::report_detached(name, signals::exit_status(number)));
            }
            Outcome::StdoutClosed => return Ok(self.break_pipe().await),
        };
        let exit = lifetime::explain_exit(&self.sandbox, attach::exit_from_status(&status)).await;
        if self.args.rm || self.args.lifetime.lease.is_some() {
            self.wait_for_final_status().await;
            self.remove().await;
        } else if self.args.restart != "no" {
            terminal::note(&format!(
                "pods/{name} may restart the program; reattach with: bossctl attach {name}"
            ));
        }
        Ok(exit)
    }

    /// Waits until the node has reported the exit. It reports nothing after a deletion, so the
    /// sandbox's record would lack the exit code.
    async fn wait_for_final_status(&self) {
        let Some(created) = self.sandbox.origin().filter(|_| self.args.restart == "no") else {
            return;
        };
        let has_exited = |pod: &v1::Pod| {
            containers::default_status(pod)?.state.as_ref()?.terminated.as_ref().map(|_| ())
        };
        let reported = Box::pin(self.sandbox.watch_until(created, has_exited));
        let _ = tokio::time::timeout(STATUS_TIMEOUT, reported).await;
    }

    /// Terminates the program with SIGPIPE, as happens in a shell pipeline that ends in `head`.
    async fn break_pipe(&self) -> Exit {
        if self.args.rm {
            self.remove().await;
        } else {
            let _ = self.sandbox.signal(SIGPIPE.into()).await;
        }
        Exit::Program(128 + SIGPIPE)
    }

    fn attachment(&self) -> Attachment {
        Attachment {
            sandbox: self.sandbox.clone().with_stdin(self.args.interactive),
            detach_keys: self.args.detach_keys.clone(),
            stdin: self.args.interactive,
            forwards_signals: true,
            on_disconnect: self.args.on_disconnect,
            from_start: true,
        }
    }

    /// Waits for the pod to start and shows progress. A pod that cannot run is deleted, so that a
    /// retry can reuse its name.
    pub(super) async fn wait_until_started(&self) -> Result<(), Failure> {
        let key = self.sandbox.key();
        let name = &key.name;
        let started = Box::pin(self.sandbox.wait_started());
        match terminal::with_spinner(&format!("waiting until pods/{name} runs"), started).await {
            Ok(pod) => {
                ports::announcements(self.args, &pod).iter().for_each(|line| terminal::note(line));
                Ok(())
            }
            Err(Error::NotStarted(cause)) => {
                self.remove().await;
                let action = format!("cannot run {}", self.args.image_and_command.join(" "));
                let exit = Exit::Program(cause.exit_code.unwrap_or(NOT_RUN));
                let mut failure = Failure::new(exit, action, output::clean(&cause.message));
                if cause.reason == boss_client::sandbox::NotStartedReason::Unschedulable {
                    failure.hint =
                        Some("bossctl doctor cluster, to see what the nodes lack".into());
                }
                Err(failure)
            }
            Err(error @ Error::Api(boss_client::Error::Overloaded(_))) => {
                Err(Failure::from_sandbox(format!("cannot run pods/{name}"), &error))
            }
            Err(Error::NotFound(_)) => {
                let reason = "the pod was deleted";
                Err(Failure::new(Exit::NotFound, format!("cannot run pods/{name}"), reason))
            }
            Err(error) => Err(Failure::from_sandbox(format!("cannot follow {key}"), &error)
                .with_hint(format!("bossctl describe pod {name}"))),
        }
    }

    /// Deletes the pod and waits until it can no longer conflict with the next command. A
    /// terminated pod counts against neither node capacity nor quota, but keeps its name, ports and
    /// volumes until its node has cleaned up.
    pub(super) async fn remove(&self) {
        let Some(terminating) = self.delete().await else { return };
        let args = self.args;
        let has_no_exclusive_resources =
            args.name.is_none() && args.publish.is_empty() && args.volume.is_empty();
        let is_done = |pod: &v1::Pod| {
            (has_no_exclusive_resources && PodPhase::of(pod).is_terminal()).then_some(())
        };
        let finished = self.sandbox.watch_until(&terminating, is_done);
        let _ = tokio::time::timeout(DELETION_TIMEOUT, finished).await;
    }

    /// Requests deletion. Returns the pod if it is still terminating.
    async fn delete(&self) -> Option<v1::Pod> {
        terminal::with_spinner("deleting", self.sandbox.delete(None)).await.unwrap_or_else(
            |error| {
                let name = &self.sandbox.key().name;
                terminal::note(&format!("failed to delete pods/{name}: {error}"));
                None
            },
        )
    }
}
