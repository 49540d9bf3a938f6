//! Records the duration of start phases, restarts, and image cache hits. Without a listener, these
//! do nothing.

use boss_base::metric_definitions::node::{
    CONTAINER_RESTARTS, IMAGE_REQUESTS, START_PHASE_SECONDS,
};
use boss_proto::intent::SandboxClass;
use tokio::time::Instant;

/// Times consecutive phases of a container's start.
pub struct PhaseTimer {
    class: SandboxClass,
    began: Instant,
}

impl PhaseTimer {
    /// Begins the first phase.
    pub fn start(class: SandboxClass) -> Self {
        Self { class, began: Instant::now() }
    }

    /// Records a phase that has succeeded, and begins the next.
    pub fn finish(&mut self, phase: &'static str) {
        let now = Instant::now();
        metrics::histogram!(START_PHASE_SECONDS, "class" => self.class.as_str(), "phase" => phase)
            .record(now - self.began);
        self.began = now;
    }
}

/// Counts a container's request for an image. `fetched` is whether layers had to be fetched, or
/// `None` if the request failed.
pub fn count_image_request(fetched: Option<bool>) {
    metrics::counter!(IMAGE_REQUESTS, "result" => result(fetched)).increment(1);
}

/// Counts a restart of a container.
pub fn count_restart() {
    metrics::counter!(CONTAINER_RESTARTS).increment(1);
}

/// Exports the counters as 0, because `rate` misses the first increment of a new series.
pub(super) fn register() {
    metrics::counter!(CONTAINER_RESTARTS).increment(0);
    for fetched in [Some(false), Some(true), None] {
        metrics::counter!(IMAGE_REQUESTS, "result" => result(fetched)).increment(0);
    }
}

fn result(fetched: Option<bool>) -> &'static str {
    match fetched {
        Some(false) => "hit",
        Some(true) => "miss",
        None => "error",
    }
}
