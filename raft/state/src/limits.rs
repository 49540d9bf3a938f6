//! Size and age limits for the data that the state retains.

use boss_proto::{limits, size, v1::Object};

use super::version::{ApplyVersion, LARGE_OBJECTS, LONG_COMMANDS};

/// A decoded pod takes about 9 KiB. With this many, a controller that lags by seconds still finds
/// its events decoded.
const DECODED_PODS_MAX: usize = 8_192;

/// Limits on the data that the state retains. They must be the same on every server, or the states
/// diverge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum encoded size of one object, excluding its allowance; see
    /// [`Limits::bytes_max_of`].
    pub object_bytes_max: usize,
    /// The maximum number of events in the watch history.
    pub history_events_max: usize,
    /// The maximum size of the watch history, in bytes.
    pub history_bytes_max: usize,
    /// The maximum size of the large objects that are kept next to the history, in bytes.
    pub history_large_bytes_max: usize,
    /// The maximum age of an event, in milliseconds of registry time.
    pub history_age_max_ms: u64,
    /// The maximum number of request ids whose effects are remembered.
    pub requests_max: usize,
    /// The maximum age of a remembered effect, in milliseconds of registry time.
    pub request_age_max_ms: u64,
    /// The number of pods, and of pod events, that stay decoded. It affects no result.
    pub decoded_pods_max: usize,
}

impl Limits {
    /// The limit for the encoding of this object at an apply version.
    #[must_use]
    pub fn bytes_max_of(&self, version: ApplyVersion, object: &Object) -> usize {
        let allowance = match version {
            _ if version >= LONG_COMMANDS => size::allowance_with_commands(object),
            _ if version >= LARGE_OBJECTS => size::allowance(object),
            _ => 0,
        };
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
