//! The pod that `run` has created: waits for its start, follows its program, and deletes it where that is wanted.

use std::time::Duration;

use boss_client::{DeleteOptions, Error};
use boss_proto::{
    intent::PodPhase,
    key::Key,
    v1::{self, attach_response::Body as Answer},
};

use super::{ports, stage::Stage};
use crate::{
    args,
    commands::{
        attach::{self, Attaching, Outcome},
        observe,
        signals::{self, Signals},
    },
    failure::{Exit, Failure, NOT_RUN},
    output,
    session::Session,
    terminal,
};

/// For a deleted pod to go: nothing of it runs any more.
const GONE_MAX: Duration = Duration::from_secs(10);
/// The signal for a program whose output nobody reads.
const PIPE: u8 = 13;

/// The pod that was made for this command.
pub(super) struct NewPod<'a> {
    pub(super) args: &'a args::Run,
    pub(super) key: Key,
    pub(super) created: v1::Object,
    pub(super) session: &'a Session,
}

impl NewPod<'_> {
    /// From the start of its program to the end of the command.
    pub(super) async fn follow(&self, signals: &mut Signals) -> Result<Exit, Failure> {
        let name = &self.key.name;
        if self.args.detach {
            terminal::print(&format!("{name}\n"));
            return Ok(Exit::Ok);
        }
        let has_raw_terminal = self.args.interactive && self.args.tty;
        let end = match self.attaching().run(signals).await? {
            Outcome::Ended(end) => end,
            Outcome::Detached => return Ok(attach::leave(name, Exit::Ok)),
            // The node stops the program when it is reached again.
            Outcome::Signalled(signals::SIGTERM) if self.args.rm && !has_raw_terminal => {
                self.delete().await;
                return Ok(signals::exit(signals::SIGTERM));
            }
            Outcome::Signalled(number) => return Ok(attach::leave(name, signals::exit(number))),
            Outcome::Unread => return Ok(self.break_pipe().await),
        };
        if self.args.rm {
            self.remove().await;
        } else if self.args.restart != "no" {
            terminal::note(&format!("pods/{name} may start it again: bossctl attach {name}"));
        }
        Ok(attach::exit(&end))
    }

    /// As a shell does it with the programs before `head`.
    async fn break_pipe(&self) -> Exit {
        if self.args.rm {
            self.remove().await;
        } else {
            let start = v1::AttachStart { signal: PIPE.into(), ..self.start() };
            if let Ok(mut told) = self.session.client.attach(start).await {
                let _ = told.next().await;
            }
        }
        Exit::Program(128 + PIPE)
    }

    fn start(&self) -> v1::AttachStart {
        v1::AttachStart {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            ..v1::AttachStart::default()
        }
    }

    fn attaching(&self) -> Attaching<'_> {
        Attaching {
            session: self.session,
            pod: &self.key.name,
            container: "",
            detach_keys: self.args.detach_keys.clone(),
            stdin: self.args.interactive,
            passes_signals: true,
            on_disconnect: self.args.on_disconnect,
            is_first: true,
        }
    }

    /// Says what it waits for, and removes a pod that cannot run: the next try would find its name taken.
    pub(super) async fn until_started(&self) -> Result<(), Failure> {
        let mut told = String::new();
        let started =
            observe::until(&self.key, &self.created, self.session, |pod| match Stage::of(pod) {
                Stage::Runs => Some(Ok(ports::announcements(self.args, pod))),
                Stage::Refused { code, why } => Some(Err((code, why))),
                Stage::Waits(why) => {
                    if !why.is_empty() && why != told && !self.args.quiet {
                        terminal::note(&output::clean(&why));
                        told = why;
                    }
                    None
                }
            });
        let name = &self.key.name;
        let started = terminal::waiting(&format!("waiting until pods/{name} runs"), started).await;
        match started.map_err(|error| self.failed(&error))? {
            Some(Ok(published)) => {
                published.iter().for_each(|line| terminal::note(line));
                Ok(())
            }
            Some(Err((code, why))) => {
                let code = if code == NOT_RUN { self.code_of_program().await } else { code };
                self.remove().await;
                let what = format!("cannot run {}", self.args.what.join(" "));
                Err(Failure::new(Exit::Program(code), what, output::clean(&why)))
            }
            None => {
                let why = "somebody has deleted it";
                Err(Failure::new(Exit::NotFound, format!("cannot run pods/{name}"), why))
            }
        }
    }

    /// Its node knows whether there is no such program, or one that cannot be run.
    async fn code_of_program(&self) -> u8 {
        let Ok(mut program) = self.session.client.attach(self.start()).await else {
            return NOT_RUN;
        };
        match program.next().await {
            Ok(Answer::End(end)) => u8::try_from(end.exit_code).unwrap_or(NOT_RUN),
            _ => NOT_RUN,
        }
    }

    /// Deletes it, and waits for as long as the next command could find it in its way. An ended pod counts against neither node nor
    /// quota, but keeps its name, ports and volumes until its node has cleaned up.
    pub(super) async fn remove(&self) {
        let Some(terminating) = self.delete().await else { return };
        let args = self.args;
        let holds_nothing =
            args.name.is_none() && args.publish.is_empty() && args.volume.is_empty();
        let is_done =
            |pod: &v1::Pod| (holds_nothing && PodPhase::of(pod).is_terminal()).then_some(());
        let done = observe::until(&self.key, &terminating, self.session, is_done);
        let _ = tokio::time::timeout(GONE_MAX, done).await;
    }

    /// The pod, if it is terminating now.
    async fn delete(&self) -> Option<v1::Object> {
        let uid = self.created.metadata().map(|metadata| metadata.uid.as_str().into());
        let options = DeleteOptions { uid, ..DeleteOptions::default() };
        let deleted = self.session.client.delete(&self.key, &options);
        match terminal::waiting("deleting", deleted).await {
            Ok(deleted) => (!deleted.gone).then_some(deleted.object),
            Err(Error::NotFound(_)) => None,
            Err(error) => {
                let name = &self.key.name;
                terminal::note(&format!("pods/{name} stays: it cannot be deleted: {error}"));
                None
            }
        }
    }

    fn failed(&self, error: &Error) -> Failure {
        Failure::from_client(format!("cannot follow {}", self.key), error)
            .or_next(format!("bossctl describe pod {}", self.key.name))
    }
}
