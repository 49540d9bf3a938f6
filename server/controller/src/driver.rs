//! Runs one controller while this server is the leader: once at the start of the term, then on
//! every change or timer.

use std::{sync::Arc, time::Duration};

use boss_base::{backoff::Backoff, clock::Clock, stage_cpu::StageCpu};
use boss_raft::Leadership;
use boss_server_registry::leader::Error;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Compares the desired state with the observed state, and acts on the difference. Wake-ups carry
/// no data, so reconciling must be idempotent.
pub trait Controller: Send + 'static {
    /// The name in logs, events and the caller of its writes, such as `node-health`.
    const NAME: &'static str;

    /// Whether the controller itself shows users the writes that apply has rejected. Otherwise each
    /// becomes a [failure](crate::Failures) of the object that it was for.
    const REPORTS_REJECTIONS: bool = false;

    /// Reconciles once. May be cancelled at any await point when leadership is lost.
    fn reconcile(&mut self) -> impl Future<Output = Result<NextRun, Error>> + Send;

    /// Resolves when a watched object may have changed since the last reconcile began.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

/// A [`Controller`] without its type, so that the driver is compiled once.
pub(crate) trait AnyController: Send {
    fn boxed_reconcile(&mut self) -> BoxFuture<'_, Result<NextRun, Error>>;
    fn boxed_changed(&mut self) -> BoxFuture<'_, ()>;
}

impl<C: Controller> AnyController for C {
    fn boxed_reconcile(&mut self) -> BoxFuture<'_, Result<NextRun, Error>> {
        Box::pin(self.reconcile())
    }

    fn boxed_changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.changed())
    }
}

/// The trigger of the next reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextRun {
    /// On the next change.
    OnChange,
    /// On the next change, or after this time at the latest.
    Within(Duration),
}

/// The first delay after an error.
const BACKOFF_INITIAL: Duration = Duration::from_millis(50);
/// The longest delay. A leader that cannot commit is deposed sooner than that.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Runs until `stopping` is cancelled, with a new controller from `build` for every term that this
/// server leads.
pub(crate) async fn run(
    name: &'static str,
    mut leadership: watch::Receiver<Leadership>,
    clock: Arc<dyn Clock>,
    stopping: CancellationToken,
    build: impl Fn(u64) -> Box<dyn AnyController>,
) {
    let lead = async {
        // An error means that Raft has shut down.
        while let Ok(term) = next_term(&mut leadership).await {
            tracing::debug!(controller = name, term, "started");
            let mut controller = build(term);
            let work = Box::pin(reconcile_loop(name, &mut *controller, &*clock));
            tokio::select! {
                () = leadership_lost(&mut leadership, term) => {}
                () = StageCpu::new(name).measure_future(work) => {}
            }
            tracing::debug!(controller = name, term, "stopped");
        }
    };
    stopping.run_until_cancelled(lead).await;
}

/// Waits until this server is the leader and ready, and returns the term.
async fn next_term(
    leadership: &mut watch::Receiver<Leadership>,
) -> Result<u64, watch::error::RecvError> {
    let leading = leadership.wait_for(|state| state.is_self && state.ready).await?;
    Ok(leading.term)
}

async fn leadership_lost(leadership: &mut watch::Receiver<Leadership>, term: u64) {
    // A closed channel also counts as lost leadership.
    let _ =
        leadership.wait_for(|state| !(state.is_self && state.ready && state.term == term)).await;
}

async fn reconcile_loop(name: &str, controller: &mut dyn AnyController, clock: &dyn Clock) {
    let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
    loop {
        match controller.boxed_reconcile().await {
            Ok(NextRun::OnChange) => {
                backoff.reset();
                controller.boxed_changed().await;
            }
            Ok(NextRun::Within(time)) => {
                backoff.reset();
                // A change and a timeout both trigger a reconcile.
                let _ = tokio::time::timeout(time, controller.boxed_changed()).await;
            }
            Err(error) => {
                tracing::warn!(controller = name, %error, "reconcile failed; trying again");
                tokio::time::sleep(backoff.next_delay(clock)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use boss_base::clock::SystemClock;
    use boss_proto::ids::ServerId;
    use boss_raft::ProposeError;
    use tokio::sync::Notify;

    use super::*;

    #[derive(Default)]
    struct Log {
        created: AtomicU64,
        reconciled: AtomicU64,
        step: Notify,
        change: Notify,
    }

    struct Probe {
        log: Arc<Log>,
        failures: u64,
    }

    impl Controller for Probe {
        const NAME: &'static str = "probe";

        async fn reconcile(&mut self) -> Result<NextRun, Error> {
            self.log.reconciled.fetch_add(1, Ordering::SeqCst);
            self.log.step.notify_one();
            if self.failures > 0 {
                self.failures -= 1;
                return Err(Error::Propose(ProposeError::Busy));
            }
            tokio::task::yield_now().await;
            Ok(NextRun::OnChange)
        }

        async fn changed(&mut self) {
            self.log.change.notified().await;
        }
    }

    fn leadership_at(term: u64, ready: bool) -> Leadership {
        Leadership { term, leader: Some(ServerId(1)), is_self: true, ready }
    }

    struct Fixture {
        log: Arc<Log>,
        leadership: watch::Sender<Leadership>,
        stopping: CancellationToken,
        running: tokio::task::JoinHandle<()>,
    }

    #[expect(clippy::disallowed_methods, reason = "the test owns the task")]
    fn start(failures: u64) -> Fixture {
        let (leadership, receiver) = watch::channel(Leadership::default());
        let log = Arc::new(Log::default());
        let stopping = CancellationToken::new();
        let probe = log.clone();
        let build = move |_| -> Box<dyn AnyController> {
            probe.created.fetch_add(1, Ordering::SeqCst);
            Box::new(Probe { log: probe.clone(), failures })
        };
        let running = tokio::spawn(run(
            Probe::NAME,
            receiver,
            Arc::new(SystemClock),
            stopping.clone(),
            build,
        ));
        Fixture { log, leadership, stopping, running }
    }

    #[tokio::test]
    async fn nothing_runs_before_this_server_leads_and_is_ready() {
        let fixture = start(0);
        fixture.leadership.send_replace(leadership_at(1, false));
        tokio::task::yield_now().await;
        assert_eq!(fixture.log.created.load(Ordering::SeqCst), 0);
        fixture.leadership.send_replace(leadership_at(1, true));
        fixture.log.step.notified().await;
        fixture.stopping.cancel();
        fixture.running.await.expect("ends cleanly");
    }

    #[tokio::test]
    async fn every_term_gets_a_fresh_controller() {
        let fixture = start(0);
        for term in 1..=3 {
            fixture.leadership.send_replace(leadership_at(term, true));
            fixture.log.step.notified().await;
            assert_eq!(fixture.log.created.load(Ordering::SeqCst), term);
        }
    }

    #[tokio::test]
    async fn a_change_triggers_a_reconcile_and_losing_leadership_stops_the_controller() {
        let fixture = start(0);
        fixture.leadership.send_replace(leadership_at(1, true));
        fixture.log.step.notified().await;
        fixture.log.change.notify_one();
        fixture.log.step.notified().await;
        assert_eq!(fixture.log.reconciled.load(Ordering::SeqCst), 2);
        fixture.leadership.send_replace(Leadership::default());
        tokio::task::yield_now().await;
        fixture.log.change.notify_one();
        for _ in 0..8 {
            tokio::task::yield_now().await;
        }
        assert_eq!(fixture.log.reconciled.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn an_error_is_retried_without_a_change() {
        let fixture = start(2);
        fixture.leadership.send_replace(leadership_at(1, true));
        for _ in 0..3 {
            fixture.log.step.notified().await;
        }
        assert_eq!(fixture.log.reconciled.load(Ordering::SeqCst), 3);
    }
}
