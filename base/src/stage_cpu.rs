//! Measures the CPU time of a server's serial stages. The busiest one limits the rate of pods,
//! however many cores the server has.

use std::{future::poll_fn, pin::Pin};

use metrics::Gauge;

use crate::{clock::thread_cpu_time, metric_definitions::server::STAGE_CPU_SECONDS};

/// The CPU time of one stage.
pub struct StageCpu(Gauge);

impl StageCpu {
    /// Looks up the stage's metric.
    #[must_use]
    pub fn new(stage: &'static str) -> Self {
        Self(metrics::gauge!(STAGE_CPU_SECONDS, "stage" => stage))
    }

    /// Runs `work`, and adds its CPU time to the stage.
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = thread_cpu_time();
        let result = work();
        self.0.increment(thread_cpu_time().saturating_sub(before));
        result
    }

    /// Runs a future, and adds the CPU time of each poll to the stage.
    pub async fn measure_future<F: Future>(self, mut work: Pin<Box<F>>) -> F::Output {
        poll_fn(|context| self.measure(|| work.as_mut().poll(context))).await
    }
}
