//! Records spans. Attributes hold names, numbers and reason codes, but never error messages,
//! arguments or the contents of objects, which can contain secrets.

use std::{
    fmt::Display,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use boss_base::clock::{Clock, SystemClock};

use crate::{
    TraceContext,
    config::MILLION,
    exporter::{self, is_enabled},
    otlp::{self, KeyValue},
};

/// Longer names and attribute values are truncated, which bounds the memory of the queue.
const TEXT_BYTES_MAX: usize = 256;

/// A timed operation that ends when it is dropped. A span that is not sampled, like the default
/// one, allocates nothing and ignores all calls.
#[derive(Default)]
#[must_use]
pub struct Span(Option<Box<Recording>>);

struct Recording {
    context: TraceContext,
    /// The monotonic start time.
    started: Duration,
    message: otlp::Span,
}

impl Span {
    /// Starts a child of the current task's context.
    pub fn start(name: &str) -> Self {
        if is_enabled() { Self::child_of(TraceContext::current(), name) } else { Self(None) }
    }

    /// Starts a child of `parent`.
    pub fn child_of(parent: Option<TraceContext>, name: &str) -> Self {
        match parent {
            Some(parent) if parent.is_sampled && is_enabled() => Self::record(Some(parent), name),
            _ => Self(None),
        }
    }

    /// Starts a new trace, at the configured sampling rate.
    pub fn root(name: &str) -> Self {
        let rate = exporter::sampling_rate_per_million();
        let is_sampled = rate > 0 && SystemClock.random_u64() % MILLION < rate;
        if is_sampled { Self::record(None, name) } else { Self(None) }
    }

    fn record(parent: Option<TraceContext>, name: &str) -> Self {
        // An ID of zero is invalid.
        let random = || SystemClock.random_u64().max(1);
        let trace_id = match parent {
            Some(parent) => parent.trace_id,
            None => ((u128::from(random()) << 64) | u128::from(random())).to_be_bytes(),
        };
        let context = TraceContext { trace_id, span_id: random().to_be_bytes(), is_sampled: true };
        let message = otlp::Span {
            trace_id: trace_id.to_vec(),
            span_id: context.span_id.to_vec(),
            parent_span_id: parent.map(|parent| parent.span_id.to_vec()).unwrap_or_default(),
            name: truncate(name).to_owned(),
            kind: otlp::KIND_INTERNAL,
            start_time_unix_nano: nanos(unix_time()),
            ..otlp::Span::default()
        };
        Self(Some(Box::new(Recording { context, started: SystemClock.monotonic(), message })))
    }

    /// Marks the span as the handling of a request from another process.
    pub fn into_server(mut self) -> Self {
        if let Some(recording) = &mut self.0 {
            recording.message.kind = otlp::KIND_SERVER;
        }
        self
    }

    /// Returns the context for this span's children, or `None` if it is not sampled.
    #[must_use]
    pub fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().map(|recording| recording.context)
    }

    /// Sets a string attribute.
    pub fn set(&mut self, key: &'static str, value: impl Display) {
        if let Some(recording) = &mut self.0 {
            recording.set(KeyValue::text(key, truncate(&value.to_string())));
        }
    }

    /// Sets an integer attribute.
    pub fn set_number(&mut self, key: &'static str, value: impl TryInto<i64>) {
        if let Some(recording) = &mut self.0 {
            recording.set(KeyValue::number(key, value.try_into().unwrap_or(i64::MAX)));
        }
    }

    /// Marks the operation as failed. `reason` is a code such as `NotFound`, never a message.
    pub fn fail(&mut self, reason: &str) {
        self.set("error.type", reason);
        if let Some(recording) = &mut self.0 {
            recording.message.status = Some(otlp::Status { code: otlp::STATUS_ERROR });
        }
    }

    /// Prevents the export of this span.
    pub fn discard(&mut self) {
        self.0 = None;
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let Some(recording) = self.0.take() else { return };
        let Recording { started, mut message, .. } = *recording;
        let duration = nanos(SystemClock.monotonic().saturating_sub(started));
        message.end_time_unix_nano = message.start_time_unix_nano.saturating_add(duration);
        exporter::enqueue(message);
    }
}

impl Recording {
    fn set(&mut self, attribute: KeyValue) {
        self.message.attributes.retain(|other| other.key != attribute.key);
        self.message.attributes.push(attribute);
    }
}

fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[expect(clippy::disallowed_methods, reason = "many spans are shorter than Clock's millisecond")]
fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated_between_characters() {
        assert_eq!(truncate(&"€".repeat(1_000)), "€".repeat(TEXT_BYTES_MAX / 3));
    }
}
