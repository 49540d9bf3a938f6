//! Injects faults through the operator's hook program, which knows how to pause and restart
//! servers. Every fault is undone, and counts only if its effect is observed from outside the
//! server.

use std::{path::PathBuf, pin::pin, process::Stdio, time::Duration};

use boss_proto::v1;
use boss_verify::{
    api::{Api, Watch},
    history::{FaultOutcome, Recorder},
    workload::Stop,
};
use bossctl_args::Faults;
use futures_util::future::{Either, select};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};
use tonic::Code;

/// The timeout for one invocation of the hook. After it the outcome is unknown.
const HOOK_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest that a server is paused.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The shortest pause: long enough for a server that is not really paused to respond.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long to wait for the stream that detects a restart to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to poll the stop flag and an unresponsive server.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Observes one server from outside.
pub(super) trait ServerObserver {
    /// A stream that stays open as long as the server's process lives.
    type Stream;
    /// Resolves when the server responds to a new request.
    async fn wait_for_response(&self);
    /// Opens a stream to the server.
    async fn open_stream(&self) -> Result<Self::Stream, String>;
    /// Resolves when the stream closes.
    async fn wait_for_close(&self, stream: Self::Stream);
}

/// Observes a server through a watch that the run also uses, so it needs no additional permission.
pub(super) struct ApiObserver<'a> {
    pub(super) api: &'a Api,
    pub(super) namespace: &'a str,
}

impl ServerObserver for ApiObserver<'_> {
    type Stream = Watch<v1::ServiceAccount>;

    async fn wait_for_response(&self) {
        // An error from the server counts as a response; a transport error does not.
        while self.api.who_am_i().await.is_err_and(|status| is_transport_error(status.code())) {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn open_stream(&self) -> Result<Self::Stream, String> {
        self.api.watch(self.namespace, None).await.map_err(|status| status.to_string())
    }

    async fn wait_for_close(&self, mut stream: Self::Stream) {
        while stream.next().await.is_ok() {}
    }
}

/// Whether the code can come from a request that never reached a server.
fn is_transport_error(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

/// The hook program, the servers to target and the kind of fault.
pub(super) struct Hook {
    pub(super) program: PathBuf,
    /// The `host:port` of each server.
    pub(super) servers: Vec<String>,
    pub(super) faults: Faults,
}

impl Hook {
    /// The number of faults that will be injected.
    pub(super) fn len(&self) -> usize {
        self.servers.len()
    }

    /// Injects a fault into each server in turn, during the middle half of the run. The observers
    /// are in the same order as the servers.
    pub(super) async fn inject_faults(
        &self,
        recorder: &Recorder,
        stop: &Stop,
        duration: Duration,
        observers: &[impl ServerObserver],
    ) {
        sleep_unless_stopped(stop, duration / 4).await;
        let slot = duration / 2 / u32::try_from(self.servers.len().max(1)).unwrap_or(u32::MAX);
        for (server, observer) in self.servers.iter().zip(observers) {
            if stop.is_set() {
                return;
            }
            let started_at = Instant::now();
            self.inject(recorder, stop, (server, observer), slot).await;
            sleep_unless_stopped(stop, slot.saturating_sub(started_at.elapsed())).await;
        }
        sleep_unless_stopped(stop, duration / 4).await;
    }

    async fn inject(
        &self,
        recorder: &Recorder,
        stop: &Stop,
        (server, observer): (&str, &impl ServerObserver),
        slot: Duration,
    ) {
        let action = match self.faults {
            Faults::None => return,
            Faults::Pause => "pause",
            Faults::Restart => "restart",
        };
        let name = format!("{action} {server}");
        let record = |result: Result<(), String>, outcome| match result {
            Ok(()) => recorder.fault_on(name.clone(), outcome, vec![server.to_owned()]),
            Err(reason) => recorder.fault_on(
                format!("{name}: {reason}"),
                FaultOutcome::Unclear,
                vec![server.to_owned()],
            ),
        };
        // Responses that arrive while the hook runs also count as during the fault.
        record(Ok(()), FaultOutcome::Begun);
        if self.faults == Faults::Pause {
            let pause_duration = PAUSE_MAX.min(slot / 2).max(PAUSE_MIN);
            record(
                self.pause(stop, (server, observer), pause_duration).await,
                FaultOutcome::Installed,
            );
            record(self.call("resume", server).await, FaultOutcome::Healed);
            return;
        }
        record(self.restart(stop, (server, observer), slot / 2).await, FaultOutcome::Installed);
        // Wait before recording the fault as healed: clients that use only this server recover some
        // time after the hook returns.
        sleep_unless_stopped(stop, slot / 2).await;
        record(Ok(()), FaultOutcome::Healed);
    }

    /// Pauses the server and checks that it stops responding.
    async fn pause(
        &self,
        stop: &Stop,
        (server, observer): (&str, &impl ServerObserver),
        duration: Duration,
    ) -> Result<(), String> {
        let paused = self.call("pause", server).await;
        // Allow a grace period. One server thread receives the stop signal and then stops the other
        // threads, so on a busy machine the server may keep responding briefly.
        let grace_deadline = Instant::now() + duration / 4;
        let responded = pin!(async {
            observer.wait_for_response().await;
            while Instant::now() < grace_deadline {
                sleep(POLL_INTERVAL).await;
                observer.wait_for_response().await;
            }
        });
        let timer = pin!(sleep_unless_stopped(stop, duration));
        let has_responded = matches!(select(responded, timer).await, Either::Left(_));
        paused?;
        if has_responded {
            Err("the server still responds after the hook paused it".to_owned())
        } else {
            Ok(())
        }
    }

    /// Restarts the server and checks that a stream opened beforehand closes, at the latest shortly
    /// afterwards.
    async fn restart(
        &self,
        stop: &Stop,
        (server, observer): (&str, &impl ServerObserver),
        close_timeout: Duration,
    ) -> Result<(), String> {
        let stream = match timeout(OPEN_TIMEOUT, observer.open_stream()).await {
            Ok(opened) => opened.map_err(|error| {
                format!("skipped, because no stream could be opened to the server: {error}")
            })?,
            Err(_) => return Err("skipped, because the server did not respond".to_owned()),
        };
        let restarting = pin!(self.call("restart", server));
        let closed = pin!(observer.wait_for_close(stream));
        let closed = match select(restarting, closed).await {
            Either::Left((restarted, still_open)) => restarted.map(|()| still_open)?,
            // The restart was observed, but the hook's exit status still counts.
            Either::Right(((), restarting)) => return restarting.await,
        };
        let timer = pin!(sleep_unless_stopped(stop, close_timeout));
        match select(closed, timer).await {
            Either::Left(_) => Ok(()),
            Either::Right(_) => {
                Err("an earlier stream is still open after the hook restarted the server"
                    .to_owned())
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
        match timeout(HOOK_TIMEOUT, command.status()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("the hook failed with {status}")),
            Ok(Err(error)) => {
                Err(format!("failed to run the hook {}: {error}", self.program.display()))
            }
            Err(_) => Err("the hook timed out".to_owned()),
        }
    }
}

async fn sleep_unless_stopped(stop: &Stop, time: Duration) {
    let deadline = Instant::now() + time;
    while !stop.is_set() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use boss_verify::{
        checkers::coverage::{self, Coverage},
        history::{Action, RegisterResponse},
    };

    use super::*;

    /// A fake server on which the hook either takes effect or does nothing.
    struct Server {
        is_affected: bool,
    }

    impl ServerObserver for Server {
        type Stream = ();

        async fn wait_for_response(&self) {
            if self.is_affected {
                pending().await
            }
        }

        async fn open_stream(&self) -> Result<(), String> {
            Ok(())
        }

        async fn wait_for_close(&self, (): ()) {
            if !self.is_affected {
                pending().await
            }
        }
    }

    /// Injects the fault with this hook program, and records one response while the fault is
    /// active.
    async fn inject(faults: Faults, program: &str, is_affected: bool) -> Coverage {
        let recorder = Recorder::in_memory();
        let stop = Stop::default();
        let server = "a:1";
        let hook = Hook { program: program.into(), servers: vec![server.to_owned()], faults };
        let request = async {
            sleep(POLL_INTERVAL).await;
            let answer = RegisterResponse::Read { found: None, at: 1 };
            recorder.invoke(recorder.new_process(), "k", Action::Read, None).ok(answer);
        };
        let observer = Server { is_affected };
        tokio::join!(
            hook.inject(&recorder, &stop, (server, &observer), 20 * POLL_INTERVAL),
            request
        );
        coverage::count(&recorder.events().expect("the history is in memory"))
    }

    #[tokio::test]
    async fn responses_while_the_hook_runs_count_as_during_the_fault() {
        for faults in [Faults::Restart, Faults::Pause] {
            let coverage = inject(faults, "true", true).await;
            assert_eq!(
                (coverage.during, coverage.faults, coverage.first_unconfirmed_fault),
                (1, 1, None),
                "{faults:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_failed_or_ineffective_hook_does_not_count_as_a_fault() {
        for (faults, program, is_affected, reason) in [
            (Faults::Restart, "false", true, "the hook failed with"),
            (Faults::Restart, "true", false, "an earlier stream is still open"),
            (Faults::Pause, "true", false, "the server still responds"),
        ] {
            let coverage = inject(faults, program, is_affected).await;
            assert_eq!(
                (coverage.faults, coverage.unconfirmed_faults),
                (0, 1),
                "{faults:?} by {program}"
            );
            assert!(
                coverage.first_unconfirmed_fault.is_some_and(|fault| fault.contains(reason)),
                "{faults:?} by {program}"
            );
        }
    }
}
