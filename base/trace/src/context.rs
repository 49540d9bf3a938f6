//! The W3C trace context: its `traceparent` format, and the context of the current task.

use std::fmt;

use futures_util::future::Either;
use http::HeaderMap;
use tokio::task::futures::TaskLocalFuture;

use crate::HEADER;

const SAMPLED_FLAG: u128 = 1;
const INVALID_VERSION: u128 = 0xff;

tokio::task_local! {
    static CURRENT: TraceContext;
}

/// Identifies a span across processes. Displayed as a `traceparent` value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    pub(crate) trace_id: [u8; 16],
    pub(crate) span_id: [u8; 8],
    pub(crate) is_sampled: bool,
}

impl TraceContext {
    /// Parses a `traceparent` value. The standard requires that an invalid one is ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let version = parse_hex(fields.next()?, 2).filter(|version| *version != INVALID_VERSION)?;
        let trace_id = parse_hex(fields.next()?, 32).filter(|id| *id != 0)?;
        let span_id = parse_hex(fields.next()?, 16).filter(|id| *id != 0)?;
        let flags = parse_hex(fields.next()?, 2)?;
        // Only later versions may have more fields.
        if version == 0 && fields.next().is_some() {
            return None;
        }
        Some(Self {
            trace_id: trace_id.to_be_bytes(),
            span_id: u64::try_from(span_id).ok()?.to_be_bytes(),
            is_sampled: flags & SAMPLED_FLAG != 0,
        })
    }

    /// Reads the `traceparent` header.
    #[must_use]
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(HEADER)?.to_str().ok()?)
    }

    /// Returns the context of the innermost [`scope`].
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|context| *context).ok()
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trace_id = u128::from_be_bytes(self.trace_id);
        let span_id = u64::from_be_bytes(self.span_id);
        write!(f, "00-{trace_id:032x}-{span_id:016x}-{:02x}", u8::from(self.is_sampled))
    }
}

/// Makes `context`, if there is one, current while `future` runs. Spawned tasks do not inherit it.
pub fn scope<F: Future>(
    context: Option<TraceContext>,
    future: F,
) -> Either<F, TaskLocalFuture<TraceContext, F>> {
    match context {
        None => Either::Left(future),
        Some(context) => Either::Right(CURRENT.scope(context, future)),
    }
}

fn parse_hex(field: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if field.len() != digits || !field.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(field, 16).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VALID: &str = "00-000102030405060708090a0b0c0d0e0f-00000000000000ab-01";

    #[test]
    fn invalid_values_are_ignored_and_later_versions_are_accepted() {
        for invalid in [
            String::new(),
            VALID.to_uppercase(),
            format!("{VALID}-more"),
            format!("{VALID}\n"),
            VALID.replacen("00", "ff", 1),
            VALID.replacen("00", "+0", 1),
            VALID.replace("ab", "00"),
            format!("00-{:032}-00000000000000ab-01", 0),
        ] {
            assert_eq!(TraceContext::parse(&invalid), None, "{invalid:?}");
        }
        let later = format!("{}-more", VALID.replacen("00", "01", 1));
        assert_eq!(TraceContext::parse(&later).unwrap().to_string(), VALID);
    }

    #[tokio::test]
    async fn a_context_is_current_only_inside_its_scope() {
        let context = Some(TraceContext::parse(VALID).unwrap());
        assert_eq!(scope(context, async { TraceContext::current() }).await, context);
        assert_eq!(TraceContext::current(), None);
    }

    proptest! {
        #[test]
        fn a_valid_value_is_displayed_unchanged(text in "00-[0-9a-f]{31}1-[0-9a-f]{15}1-0[01]") {
            prop_assert_eq!(TraceContext::parse(&text).unwrap().to_string(), text);
        }

        #[test]
        fn an_inserted_character_invalidates_a_value(at in 0..=VALID.len(), extra in any::<char>()) {
            let mut text = VALID.to_owned();
            text.insert(at, extra);
            prop_assert_eq!(TraceContext::parse(&text), None);
        }
    }
}
