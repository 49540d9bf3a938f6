//! Runs blocking work on the runtime's pool. tokio's own functions compile its task machinery again
//! for each closure, so these erase the closure's type first.

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::{JoinError, JoinHandle},
};

pub(super) type AnyOutput = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. Dropping it does not stop the work.
#[derive(Debug)]
pub struct BlockingTask<T> {
    task: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

/// Starts `work` on the blocking pool, without supervision.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    BlockingTask { task: spawn_erased(Box::new(move || Box::new(work()))), output: PhantomData }
}

#[expect(clippy::disallowed_methods, reason = "this is the one place that spawns blocking work")]
fn spawn_erased(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = std::task::ready!(Pin::new(&mut self.task).poll(context))?;
        Poll::Ready(Ok(*output.downcast().expect("the work returns this type")))
    }
}

/// Runs work on this thread. If it is slow, another thread takes over this worker's tasks.
pub fn hand_off_if<T>(is_slow: bool, work: impl FnOnce() -> T) -> T {
    if !is_slow {
        return work();
    }
    let mut work = Some(work);
    let mut output = None;
    hand_off(&mut || output = work.take().map(|work| work()));
    output.expect("the work has run")
}

fn hand_off(work: &mut dyn FnMut()) {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work);
    } else {
        work();
    }
}
