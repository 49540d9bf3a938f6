//! The span of a container's first start. Restarts and ephemeral containers are not part of the
//! request that created the pod, so they are not traced.

use boss_proto::v1;
use boss_trace::{ANNOTATION, Span, TraceContext, VARIABLE};

use super::{Container, Phase, Role};

/// A container can wait for its image forever, but a span is exported only when it ends.
const TRACED_RETRIES_MAX: u32 = 3;

impl Container {
    /// Starts the span of the planned execution, and passes its context to the process.
    pub(crate) fn begin_start_span(&mut self, pod: &v1::Pod, provider: &str) {
        if !boss_trace::is_enabled() || self.runs > 1 || self.role == Role::Ephemeral {
            return;
        }
        let (Some(metadata), Some(spec)) = (&pod.metadata, &mut self.spec) else { return };
        let parent =
            metadata.annotations.get(ANNOTATION).and_then(|text| TraceContext::parse(text));
        let mut span = Span::child_of(parent, "sandbox.start");
        let Some(context) = span.context() else { return };
        span.set("k8s.namespace.name", &metadata.namespace);
        span.set("k8s.pod.name", &metadata.name);
        span.set("k8s.pod.uid", &metadata.uid);
        span.set("k8s.container.name", &self.name);
        span.set("boss.provider", provider);
        // The last duplicate wins, so the container's own variable takes precedence.
        spec.env.insert(0, (VARIABLE.to_owned(), context.to_string()));
        self.start_span = span;
        self.phase_span = Span::child_of(Some(context), "sandbox.prepare");
    }

    /// Updates the spans after a change of phase.
    pub(crate) fn trace_phase(&mut self) {
        match self.phase {
            Phase::Preparing => {}
            Phase::Starting => {
                self.phase_span = Span::child_of(self.start_span.context(), "process.start");
            }
            Phase::Running => self.end_start_span(None),
            _ => self.end_start_span(Some("NotStarted")),
        }
    }

    /// Records a failed preparation that will be retried.
    pub(crate) fn trace_retry(&mut self, reason: &str) {
        if self.retries >= TRACED_RETRIES_MAX {
            return self.end_start_span(Some(reason));
        }
        self.phase_span.fail(reason);
        self.phase_span = Span::child_of(self.start_span.context(), "sandbox.prepare");
    }

    /// Ends the spans, with a reason code if the start failed.
    pub(crate) fn end_start_span(&mut self, failure: Option<&str>) {
        for span in [&mut self.phase_span, &mut self.start_span] {
            if let Some(reason) = failure {
                span.fail(reason);
            }
            *span = Span::default();
        }
    }
}
