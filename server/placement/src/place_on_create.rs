//! Shares the scheduler state between the scheduling loop and writes that create pods. A pod that
//! fits is placed before it is created, so that one log entry both creates and binds it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use boss_base::stage_cpu::StageCpu;
use boss_proto::{
    key::Key,
    raft::v1::{Operation, operation::Action},
    v1::object::Body,
};
use boss_raft::state::{Outcome, Record, View};
use boss_trace::{Span, TraceContext};
use tokio::sync::Notify;

use super::{Placement, state::SchedulerState};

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
    pub fn open(
        &self,
        state: SchedulerState,
        bind: impl Fn(&Record, &Placement) -> Operation + Send + 'static,
    ) {
        *lock(&self.0.active) =
            Some(ActiveScheduler { state, bind: Box::new(bind), cpu: StageCpu::new("scheduler") });
    }

    /// Removes the state, because the loop has stopped or must rebuild it.
    pub fn close(&self) {
        *lock(&self.0.active) = None;
    }

    /// Runs `work` on the scheduler state after re-reading the unconfirmed pods. Returns `None` if
    /// there is no state.
    pub fn with_state<T>(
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
    pub async fn unconfirmed_added(&self) {
        self.0.unconfirmed_added.notified().await;
    }

    /// Places the pod that an operation creates, if it creates one and the pod fits now.
    #[must_use]
    pub fn place(&self, view: &View, operation: &Operation) -> Option<AssumedPlacement> {
        let pod = new_pod(view, operation)?;
        // Do not wait if the loop is busy planning: it will see this pod's event and schedule it.
        let mut active = self.0.active.try_lock().ok()?;
        self.place_in(active.as_mut()?, &pod)
    }

    /// Like `place`, for one of many pods that are created together. Waits for the lock: the first
    /// pod wakes the scheduling loop, so `try_lock` would fail for the remaining pods.
    #[must_use]
    pub fn place_one_of_many(
        &self,
        view: &View,
        operation: &Operation,
    ) -> Option<AssumedPlacement> {
        let pod = new_pod(view, operation)?;
        self.place_in(lock(&self.0.active).as_mut()?, &pod)
    }

    fn place_in(
        &self,
        active: &mut ActiveScheduler,
        pod: &Arc<Record>,
    ) -> Option<AssumedPlacement> {
        let mut span = schedule_span(TraceContext::current(), pod);
        let placement = active.cpu.measure(|| active.state.place_new(pod))?;
        span.set("k8s.node.name", &placement.node);
        let binding = Box::new((active.bind)(pod, &placement));
        Some(AssumedPlacement {
            place_on_create: self.clone(),
            key: pod.key.clone(),
            binding,
            is_confirmed: false,
        })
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

/// A pod whose placement is assumed while its creation is in flight. If this is dropped before the
/// binding is confirmed, the loop re-reads the pod from the registry.
pub struct AssumedPlacement {
    place_on_create: PlaceOnCreate,
    key: Key,
    /// Boxed, because the future of every pending write reserves space for this type.
    binding: Box<Operation>,
    is_confirmed: bool,
}

impl AssumedPlacement {
    /// Returns the bind operation, which must directly follow the create.
    #[must_use]
    pub fn binding(&self) -> Operation {
        Operation::clone(&self.binding)
    }

    /// Records the outcome of the binding.
    pub fn record_outcome(mut self, outcome: Option<&Outcome>) {
        self.is_confirmed = matches!(outcome, Some(Outcome::Written { .. }));
    }
}

impl Drop for AssumedPlacement {
    fn drop(&mut self) {
        if !self.is_confirmed {
            lock(&self.place_on_create.0.unconfirmed).push(self.key.clone());
            self.place_on_create.0.unconfirmed_added.notify_one();
        }
    }
}
