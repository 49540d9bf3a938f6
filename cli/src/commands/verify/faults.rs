//! Faults by a program of the operator's, who alone knows how servers are paused and restarted. Always undoes what it did, and
//! believes only what is seen of a server from outside.

use std::{path::PathBuf, pin::pin, process::Stdio, time::Duration};

use boss_proto::v1;
use boss_verify::{
    api::{Api, Watch},
    history::{FaultOutcome, Recorder},
    workload::Stop,
};
use futures_util::future::{Either, select};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};
use tonic::Code;

use crate::args::Faults;

/// For one call of the program; what takes longer is of unknown outcome.
const CALL_MAX: Duration = Duration::from_secs(120);
/// A server is paused no longer.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// And no shorter: one that was not has answered by then.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// For a server to open the stream that is to end with it.
const OPENING_MAX: Duration = Duration::from_secs(10);
/// How often the run is asked whether it ends, and a silent server whether it answers.
const LOOK: Duration = Duration::from_millis(50);

/// One server, as it is seen from outside.
pub(super) trait Seen {
    /// What is open as long as its process lives.
    type Line;
    /// Resolves when it answers something that is asked from now on.
    async fn answers(&self);
    /// Opens it.
    async fn line(&self) -> Result<Self::Line, String>;
    /// Resolves when it is open no more.
    async fn ends(&self, line: Self::Line);
}

/// Watches something that the run watches as well: whoever may verify may do that.
pub(super) struct Caller<'a> {
    pub(super) api: &'a Api,
    pub(super) namespace: &'a str,
}

impl Seen for Caller<'_> {
    type Line = Watch<v1::ServiceAccount>;

    async fn answers(&self) {
        // A refusal is an answer, unless it is our own.
        while self.api.who_am_i().await.is_err_and(|status| is_own(status.code())) {
            sleep(LOOK).await;
        }
    }

    async fn line(&self) -> Result<Self::Line, String> {
        self.api.watch(self.namespace, None).await.map_err(|status| status.to_string())
    }

    async fn ends(&self, mut line: Self::Line) {
        while line.next().await.is_ok() {}
    }
}

/// Whether a call that came to nobody ends so.
fn is_own(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

/// What is done, by what, to whom.
pub(super) struct Hook {
    pub(super) program: PathBuf,
    /// `host:port` of each.
    pub(super) servers: Vec<String>,
    pub(super) faults: Faults,
}

impl Hook {
    /// How many faults there will be.
    pub(super) fn len(&self) -> usize {
        self.servers.len()
    }

    /// One server after the other, in the middle half of the run; `seen` has each of them, in their order.
    pub(super) async fn disturb(
        &self,
        recorder: &Recorder,
        stop: &Stop,
        duration: Duration,
        seen: &[impl Seen],
    ) {
        rest(stop, duration / 4).await;
        let each = duration / 2 / u32::try_from(self.servers.len().max(1)).unwrap_or(u32::MAX);
        for (server, seen) in self.servers.iter().zip(seen) {
            if stop.is_set() {
                return;
            }
            let began = Instant::now();
            self.hit(recorder, stop, (server, seen), each).await;
            rest(stop, each.saturating_sub(began.elapsed())).await;
        }
        rest(stop, duration / 4).await;
    }

    async fn hit(
        &self,
        recorder: &Recorder,
        stop: &Stop,
        (server, seen): (&str, &impl Seen),
        each: Duration,
    ) {
        let action = match self.faults {
            Faults::None => return,
            Faults::Pause => "pause",
            Faults::Restart => "restart",
        };
        let name = format!("{action} {server}");
        let note = |result: Result<(), String>, well| match result {
            Ok(()) => recorder.fault_on(name.clone(), well, vec![server.to_owned()]),
            Err(why) => recorder.fault_on(
                format!("{name}: {why}"),
                FaultOutcome::Unclear,
                vec![server.to_owned()],
            ),
        };
        // What is answered while the hook works is answered during the fault, too.
        note(Ok(()), FaultOutcome::Begun);
        if self.faults == Faults::Pause {
            let lasting = PAUSE_MAX.min(each / 2).max(PAUSE_MIN);
            note(self.pause(stop, (server, seen), lasting).await, FaultOutcome::Installed);
            note(self.call("resume", server).await, FaultOutcome::Healed);
            return;
        }
        note(self.restart(stop, (server, seen), each / 2).await, FaultOutcome::Installed);
        // It outlasts the hook: whoever asks this server alone is answered again only then.
        rest(stop, each / 2).await;
        note(Ok(()), FaultOutcome::Healed);
    }

    /// A server that is paused answers nothing that it is asked meanwhile.
    async fn pause(
        &self,
        stop: &Stop,
        (server, seen): (&str, &impl Seen),
        lasting: Duration,
    ) -> Result<(), String> {
        let paused = self.call("pause", server).await;
        // One thread takes the signal and stops the others: on a busy machine they go on for a moment.
        let settled = Instant::now() + lasting / 4;
        let answers = pin!(async {
            seen.answers().await;
            while Instant::now() < settled {
                sleep(LOOK).await;
                seen.answers().await;
            }
        });
        let over = pin!(rest(stop, lasting));
        let has_answered = matches!(select(answers, over).await, Either::Left(_));
        paused?;
        if has_answered {
            Err("the hook has paused it, and it answers all the same".to_owned())
        } else {
            Ok(())
        }
    }

    /// What was open before a restart has ended after it, or does so a little later.
    async fn restart(
        &self,
        stop: &Stop,
        (server, seen): (&str, &impl Seen),
        patience: Duration,
    ) -> Result<(), String> {
        let line = match timeout(OPENING_MAX, seen.line()).await {
            Ok(line) => line.map_err(|why| {
                format!("it could not be seen before, so it was left alone: {why}")
            })?,
            Err(_) => return Err("it did not answer before, so it was left alone".to_owned()),
        };
        let restarting = pin!(self.call("restart", server));
        let ends = pin!(seen.ends(line));
        let ends = match select(restarting, ends).await {
            Either::Left((restarted, ends)) => restarted.map(|()| ends)?,
            // It was seen. What the hook says of it counts all the same.
            Either::Right(((), restarting)) => return restarting.await,
        };
        let over = pin!(rest(stop, patience));
        match select(ends, over).await {
            Either::Left(_) => Ok(()),
            Either::Right(_) => {
                Err("the hook has restarted it, and a stream from before is still open".to_owned())
            }
        }
    }

    async fn call(&self, action: &str, server: &str) -> Result<(), String> {
        let mut command = Command::new(&self.program);
        command
            .args([action, server])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true);
        match timeout(CALL_MAX, command.status()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("the hook ended with {status}")),
            Ok(Err(error)) => {
                Err(format!("the hook {} cannot be run: {error}", self.program.display()))
            }
            Err(_) => Err("the hook did not end".to_owned()),
        }
    }
}

async fn rest(stop: &Stop, time: Duration) {
    let until = Instant::now() + time;
    while !stop.is_set() && Instant::now() < until {
        sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use boss_verify::{
        checkers::coverage::{self, Coverage},
        history::{Action, Answer},
    };

    use super::*;

    /// A server to which its hook does what it says, or nothing.
    struct Server {
        is_hit: bool,
    }

    impl Seen for Server {
        type Line = ();

        async fn answers(&self) {
            if self.is_hit {
                pending().await
            }
        }

        async fn line(&self) -> Result<(), String> {
            Ok(())
        }

        async fn ends(&self, (): ()) {
            if !self.is_hit {
                pending().await
            }
        }
    }

    /// This fault by this program, with one answer after it was called and before the server is left alone.
    async fn hit(faults: Faults, program: &str, is_hit: bool) -> Coverage {
        let recorder = Recorder::in_memory();
        let stop = Stop::default();
        let server = "a:1";
        let hook = Hook { program: program.into(), servers: vec![server.to_owned()], faults };
        let asking = async {
            sleep(LOOK).await;
            let answer = Answer::Read { found: None, at: 1 };
            recorder.invoke(recorder.process(), "k", Action::Read, None).ok(answer);
        };
        let seen = Server { is_hit };
        tokio::join!(hook.hit(&recorder, &stop, (server, &seen), 20 * LOOK), asking);
        coverage::count(&recorder.events().expect("it is in memory"))
    }

    #[tokio::test]
    async fn what_is_answered_around_a_fault_is_answered_during_it() {
        for faults in [Faults::Restart, Faults::Pause] {
            let seen = hit(faults, "true", true).await;
            assert_eq!((seen.during, seen.faults, seen.doubt), (1, 1, None), "{faults:?}");
        }
    }

    #[tokio::test]
    async fn a_hook_that_failed_or_did_nothing_is_no_fault_that_took_hold() {
        for (faults, program, is_hit, why) in [
            (Faults::Restart, "false", true, "the hook ended with"),
            (Faults::Restart, "true", false, "a stream from before is still open"),
            (Faults::Pause, "true", false, "it answers all the same"),
        ] {
            let seen = hit(faults, program, is_hit).await;
            assert_eq!((seen.faults, seen.doubtful_faults), (0, 1), "{faults:?} by {program}");
            assert!(seen.doubt.is_some_and(|doubt| doubt.contains(why)), "{faults:?} by {program}");
        }
    }
}
