//! The subset of OTLP's protobuf messages that Boss sends.

use prost::Message;

/// The `SpanKind` of a step within a process.
pub(crate) const KIND_INTERNAL: i32 = 1;
/// The `SpanKind` of a request from another process.
pub(crate) const KIND_SERVER: i32 = 2;
/// The `StatusCode` of a failed operation.
pub(crate) const STATUS_ERROR: i32 = 2;

#[derive(Message)]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    scope: Option<InstrumentationScope>,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message)]
struct InstrumentationScope {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Message)]
pub(crate) struct Span {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(crate) name: String,
    #[prost(int32, tag = "6")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "7")]
    pub(crate) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    pub(crate) end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    pub(crate) attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    pub(crate) status: Option<Status>,
}

#[derive(Message)]
pub(crate) struct Status {
    #[prost(int32, tag = "3")]
    pub(crate) code: i32,
}

#[derive(Clone, Message)]
pub(crate) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

/// A oneof: exactly one field is set.
#[derive(Clone, Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string_value: Option<String>,
    #[prost(int64, optional, tag = "3")]
    int_value: Option<i64>,
}

impl KeyValue {
    pub(crate) fn text(key: &str, text: &str) -> Self {
        let value = AnyValue { string_value: Some(text.to_owned()), int_value: None };
        Self { key: key.to_owned(), value: Some(value) }
    }

    pub(crate) fn number(key: &str, number: i64) -> Self {
        let value = AnyValue { string_value: None, int_value: Some(number) };
        Self { key: key.to_owned(), value: Some(value) }
    }
}

/// Encodes the body of an export request. `resource` describes this process.
pub(crate) fn encode(resource: &[KeyValue], spans: Vec<Span>) -> Vec<u8> {
    let resource = Some(Resource { attributes: resource.to_vec() });
    let scope = Some(InstrumentationScope { name: "boss".to_owned() });
    let scope_spans = vec![ScopeSpans { scope, spans }];
    ExportRequest { resource_spans: vec![ResourceSpans { resource, scope_spans }] }.encode_to_vec()
}
