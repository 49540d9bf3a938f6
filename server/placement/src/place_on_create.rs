//! Shares the scheduler state between the scheduling loop and writes that create pods. A pod that
//! fits is placed before it is created, so that one log entry both creates and binds it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use boss_base::stage_cpu::StageCpu;
use boss_proto::{
    key::Key,
    raft::v1::{Operation, operation::Action},
    v1::object::Body,
};
use boss_raft_state::{Record, View};
use boss_server_registry::writes::{Placer, Scheduler, WhenBusy};
use boss_server_scheduler::{Placement, state::SchedulerState};
use boss_trace::{Span, TraceContext};
use tokio::sync::Notify;

/// The handle shared by the current term's scheduling loop and this server's writes. Cheap to
/// clone.
#[derive(Clone, Default)]
pub struct PlaceOnCreate(Arc<SharedState>);

#[derive(Default)]
struct SharedState {
    /// `None` while no scheduler runs on this server.
    active: Mutex<Option<ActiveScheduler>>,
    /// Pods that were placed here but whose creation or binding is not known to have succeeded.
    /// They have their own lock, because the scheduler state may be locked for a long time.
    unconfirmed: Mutex<Vec<Key>>,
    unconfirmed_added: Notify,
}

struct ActiveScheduler {
    state: SchedulerState,
    /// Builds the bind operation for a placement.
    bind: Bind,
    /// Placements share the lock with the scheduling loop, so both are one serial stage.
    cpu: StageCpu,
}

type Bind = Box<dyn Fn(&Record, &Placement) -> Operation + Send>;

impl PlaceOnCreate {
    /// Installs the scheduling loop's state. `bind` must build an operation that is valid only in
    /// the loop's term.
    pub(crate) fn open(
        &self,
        state: SchedulerState,
        bind: impl Fn(&Record, &Placement) -> Operation + Send + 'static,
    ) {
        *lock(&self.0.active) =
            Some(ActiveScheduler { state, bind: Box::new(bind), cpu: StageCpu::new("scheduler") });
    }

    /// Removes the state, because the loop has stopped or must rebuild it.
    pub(crate) fn close(&self) {
        *lock(&self.0.active) = None;
    }

    /// Runs `work` on the scheduler state after re-reading the unconfirmed pods. Returns `None` if
    /// there is no state.
    pub(crate) fn with_state<T>(
        &self,
        view: &View,
        work: impl FnOnce(&mut SchedulerState) -> T,
    ) -> Option<T> {
        let mut active = lock(&self.0.active);
        let active = active.as_mut()?;
        for key in std::mem::take(&mut *lock(&self.0.unconfirmed)) {
            active.state.resync_pod(&key, view.get(&key));
        }
        Some(work(&mut active.state))
    }

    /// Resolves when a placement has been left unconfirmed since the last call.
    pub(crate) async fn unconfirmed_added(&self) {
        self.0.unconfirmed_added.notified().await;
    }

    /// Returns the handle through which writes place their pods.
    #[must_use]
    pub fn placer(&self) -> Placer {
        Placer(self.0.clone())
    }
}

impl Scheduler for SharedState {
    fn assume(&self, view: &View, create: &Operation, busy: WhenBusy) -> Option<(Key, Operation)> {
        let pod = new_pod(view, create)?;
        let mut active = match busy {
            WhenBusy::Skip => self.active.try_lock().ok()?,
            WhenBusy::Wait => lock(&self.active),
        };
        let active = active.as_mut()?;
        let mut span = schedule_span(TraceContext::current(), &pod);
        let placement = active.cpu.measure(|| active.state.place_new(&pod))?;
        span.set("k8s.node.name", &placement.node);
        Some((pod.key.clone(), (active.bind)(&pod, &placement)))
    }

    fn release(&self, pod: Key) {
        lock(&self.unconfirmed).push(pod);
        self.unconfirmed_added.notify_one();
    }
}

/// Starts the span of one attempt to schedule a pod.
pub(crate) fn schedule_span(parent: Option<TraceContext>, pod: &Record) -> Span {
    let mut span = Span::child_of(parent, "schedule");
    span.set("k8s.namespace.name", &pod.key.namespace);
    span.set("k8s.pod.name", &pod.key.name);
    span
}

/// Returns the pod that an operation creates, if any.
fn new_pod(view: &View, operation: &Operation) -> Option<Arc<Record>> {
    let Some(Action::Create(create)) = &operation.action else { return None };
    let object =
        create.object.as_ref().filter(|object| matches!(object.body, Some(Body::Pod(_))))?;
    let pod = Arc::new(Record::new(object.clone())?);
    // If the name is taken, the create will be rejected, and the existing pod's entry must not be
    // overwritten.
    view.get(&pod.key).is_none().then_some(pod)
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
