//! Tracks the progress of a pull.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The progress of one pull, which others can read while it runs. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Mutex<Pull>>);

#[derive(Debug, Default)]
struct Pull {
    layers: Vec<Layer>,
    duration: Option<Duration>,
}

/// A snapshot of a pull's progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProgressSnapshot {
    /// The number of layers to fetch, excluding those that are already present.
    pub layers: u64,
    /// The number of layers that are fetched and unpacked.
    pub layers_done: u64,
    /// The compressed size of the layers to fetch.
    pub bytes: u64,
    /// The number of bytes fetched so far.
    pub bytes_done: u64,
}

/// The progress of one layer. Several pulls may wait for the same layer.
#[derive(Debug, Clone, Default)]
pub(super) struct Layer(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    bytes: AtomicU64,
    bytes_done: AtomicU64,
    layers_done: AtomicU64,
}

impl Progress {
    /// Returns the current progress.
    #[must_use]
    pub fn snapshot(&self) -> ProgressSnapshot {
        let layers = &self.lock().layers;
        let sum = |count: fn(&Counts) -> &AtomicU64| {
            layers.iter().map(|layer| count(&layer.0).load(Ordering::Relaxed)).sum()
        };
        ProgressSnapshot {
            layers: layers.len() as u64,
            layers_done: sum(|counts| &counts.layers_done),
            bytes: sum(|counts| &counts.bytes),
            bytes_done: sum(|counts| &counts.bytes_done),
        }
    }

    /// The duration of the pull, once it is complete.
    #[must_use]
    pub fn duration(&self) -> Option<Duration> {
        self.lock().duration
    }

    pub(super) fn add(&self, layer: Layer) {
        self.lock().layers.push(layer);
    }

    pub(super) fn finish(&self, duration: Duration) {
        self.lock().duration = Some(duration);
    }

    fn lock(&self) -> MutexGuard<'_, Pull> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Layer {
    pub(super) fn with_size(bytes: u64) -> Self {
        let counts = Counts { bytes: AtomicU64::new(bytes), ..Counts::default() };
        Self(Arc::new(counts))
    }

    pub(super) fn add_fetched_bytes(&self, bytes: u64) {
        self.0.bytes_done.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn mark_done(&self) {
        self.0.layers_done.store(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_the_sum_over_all_layers() {
        let progress = Progress::default();
        let layers = [Layer::with_size(10), Layer::with_size(5)];
        layers.iter().for_each(|layer| progress.add(layer.clone()));
        layers[0].add_fetched_bytes(10);
        layers[0].mark_done();
        layers[1].add_fetched_bytes(2);
        let expected = ProgressSnapshot { layers: 2, layers_done: 1, bytes: 15, bytes_done: 12 };
        assert_eq!(progress.snapshot(), expected);
    }
}
