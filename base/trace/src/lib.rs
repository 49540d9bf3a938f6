//! Distributed tracing: W3C trace context, spans, and their export to an OpenTelemetry collector.
//! A process records nothing unless it has started an [`Exporter`].

mod collector;
mod config;
mod context;
mod exporter;
mod otlp;
mod span;

pub use self::{
    config::Config,
    context::{TraceContext, scope},
    exporter::{Exporter, is_enabled},
    span::Span,
};

/// The HTTP and gRPC header with the caller's trace context.
pub const HEADER: &str = "traceparent";

/// The environment variable with a process's trace context.
pub const VARIABLE: &str = "TRACEPARENT";

/// The annotation with the trace context of the request that created or claimed a pod.
pub const ANNOTATION: &str = "boss.dev/traceparent";
