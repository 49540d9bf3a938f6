"""Finds the caller's trace context, without depending on OpenTelemetry."""

import os
import re
import sys

_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


def traceparent() -> str | None:
    """The context of the current OpenTelemetry span, or else the one in TRACEPARENT."""
    # A program that has not imported OpenTelemetry has no spans.
    if get_current_span := getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None):
        context = get_current_span().get_span_context()
        if context.is_valid:
            return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    inherited = os.environ.get("TRACEPARENT", "")
    return inherited if _TRACEPARENT.fullmatch(inherited) else None
