//! Bounds of what the state keeps. Knows no code that keeps them.

use boss_proto::{limits, size, v1::Object};

use super::version::{ApplyVersion, LARGE_OBJECTS};

/// About 9 KiB each. A controller that is seconds behind still finds its events decoded.
const DECODED_PODS_MAX: usize = 8_192;

/// Bounds of what the state keeps. The same on every server, or states diverge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Encoded size of one object, before its allowance: see [`Limits::bytes_max_of`].
    pub object_bytes_max: usize,
    /// Events in the watch history.
    pub history_events_max: usize,
    /// Bytes of the watch history.
    pub history_bytes_max: usize,
    /// Bytes of the large objects that are kept beside it.
    pub history_large_bytes_max: usize,
    /// Age of an event, in milliseconds of registry time.
    pub history_age_max_ms: u64,
    /// Remembered effects of request ids.
    pub requests_max: usize,
    /// Age of a remembered effect, in milliseconds of registry time.
    pub request_age_max_ms: u64,
    /// Pods, and events of pods, that stay decoded. It changes no result.
    pub decoded_pods_max: usize,
}

impl Limits {
    /// The limit for the encoding of this object at an apply version.
    #[must_use]
    pub fn bytes_max_of(&self, version: ApplyVersion, object: &Object) -> usize {
        let allowance = if version >= LARGE_OBJECTS { size::allowance(object) } else { 0 };
        self.object_bytes_max + allowance
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            object_bytes_max: limits::OBJECT_BYTES_MAX,
            history_events_max: limits::WATCH_HISTORY_EVENTS_MAX,
            history_bytes_max: limits::WATCH_HISTORY_BYTES_MAX,
            history_large_bytes_max: limits::WATCH_HISTORY_LARGE_BYTES_MAX,
            history_age_max_ms: limits::WATCH_HISTORY_AGE_MAX_MS,
            requests_max: limits::REQUEST_IDS_MAX,
            request_age_max_ms: limits::REQUEST_ID_AGE_MAX_MS,
            decoded_pods_max: DECODED_PODS_MAX,
        }
    }
}
