//! Places a new pod before it is created, so that one log entry both creates and binds it.

use std::sync::Arc;

use boss_proto::{key::Key, raft::v1::Operation};
use boss_raft_state::{Outcome, View};

/// What a write needs from the scheduler that runs on this server, if one does.
pub trait Scheduler: Send + Sync {
    /// Reserves room for the pod that the operation creates, if it creates one and the pod fits
    /// now. Returns the pod and its bind operation.
    fn assume(&self, view: &View, create: &Operation, busy: WhenBusy) -> Option<(Key, Operation)>;

    /// Re-reads a pod whose assumed binding is not known to have succeeded.
    fn release(&self, pod: Key);
}

/// What a write does while the scheduling loop is planning.
#[derive(Debug, Clone, Copy)]
pub enum WhenBusy {
    /// Leaves the pod to the loop, which will see its event.
    Skip,
    /// Blocks until the plan is complete.
    Wait,
}

/// Places pods as they are created. Cheap to clone.
#[derive(Clone)]
pub struct Placer(pub Arc<dyn Scheduler>);

impl Placer {
    /// Places the pod that an operation creates, if it creates one and the pod fits now.
    #[must_use]
    pub fn place(&self, view: &View, operation: &Operation) -> Option<AssumedPlacement> {
        self.assume(view, operation, WhenBusy::Skip)
    }

    /// Like `place`, for one of many pods that are created together. It waits, because the first
    /// pod wakes the scheduling loop, which would then be busy for the remaining pods.
    #[must_use]
    pub fn place_one_of_many(
        &self,
        view: &View,
        operation: &Operation,
    ) -> Option<AssumedPlacement> {
        self.assume(view, operation, WhenBusy::Wait)
    }

    fn assume(&self, view: &View, create: &Operation, busy: WhenBusy) -> Option<AssumedPlacement> {
        let (key, binding) = self.0.assume(view, create, busy)?;
        let binding = Box::new(binding);
        Some(AssumedPlacement { scheduler: self.0.clone(), key, binding, is_confirmed: false })
    }
}

/// A pod whose placement is assumed while its creation is in flight. If this is dropped before the
/// binding is confirmed, the loop re-reads the pod from the registry.
pub struct AssumedPlacement {
    scheduler: Arc<dyn Scheduler>,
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
            self.scheduler.release(self.key.clone());
        }
    }
}
