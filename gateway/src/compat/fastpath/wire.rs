//! Unary gRPC calls over plain HTTP requests, and their errors.

use axum::body::Body;
use boss_client::{
    Error as ApiError,
    sandbox::{Error, NotStartedReason},
};
use bytes::{BufMut, Bytes};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, Full};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use tonic::Code;

use crate::compat::body;

const CONTENT_TYPE: &str = "application/grpc";
/// The characters that `grpc-message` escapes, besides non-ASCII ones.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// Clients reject larger headers.
const MESSAGE_CHARS_MAX: usize = 1_024;

/// A gRPC error.
#[derive(Debug)]
pub(super) struct GrpcError {
    pub(super) code: Code,
    pub(super) message: String,
}

impl GrpcError {
    pub(super) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Prefixes the message with the failed operation.
    pub(super) fn context(self, operation: &str) -> Self {
        Self { message: format!("{operation}: {}", self.message), ..self }
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let message: String = self.message.chars().take(MESSAGE_CHARS_MAX).collect();
        let message = HeaderValue::try_from(utf8_percent_encode(&message, ESCAPED).to_string());
        let mut response = body::with_content_type(CONTENT_TYPE, Body::empty());
        response.headers_mut().insert("grpc-status", HeaderValue::from(self.code as i32));
        if let Ok(message) = message {
            response.headers_mut().insert("grpc-message", message);
        }
        response
    }
}

/// Converts the message about an invalid request.
impl From<String> for GrpcError {
    fn from(message: String) -> Self {
        Self::new(Code::InvalidArgument, message)
    }
}

impl From<ApiError> for GrpcError {
    fn from(error: ApiError) -> Self {
        Self::new(code_of(&error), error.to_string())
    }
}

impl From<Error> for GrpcError {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::NotStarted(failure) if failure.reason == NotStartedReason::Unschedulable => {
                Code::ResourceExhausted
            }
            Error::TimedOut(_) => Code::DeadlineExceeded,
            _ => error.api().map_or(Code::FailedPrecondition, code_of),
        };
        Self::new(code, error.to_string())
    }
}

fn code_of(error: &ApiError) -> Code {
    match error {
        ApiError::NotFound(_) => Code::NotFound,
        ApiError::AlreadyExists(_) => Code::AlreadyExists,
        ApiError::Conflict { .. } | ApiError::Expired { .. } => Code::Aborted,
        ApiError::Invalid { .. } => Code::InvalidArgument,
        ApiError::Precondition(_) => Code::FailedPrecondition,
        ApiError::Forbidden(_) => Code::PermissionDenied,
        ApiError::Unauthenticated(_) => Code::Unauthenticated,
        ApiError::Overloaded(detail) if detail.reason == "QUOTA_EXCEEDED" => {
            Code::FailedPrecondition
        }
        ApiError::Overloaded(_) => Code::ResourceExhausted,
        ApiError::Unavailable(_) | ApiError::Timeout(_) => Code::Unavailable,
        _ => Code::Internal,
    }
}

/// Reads the single message of a request.
pub(super) async fn read<M: Message + Default>(body: Body) -> Result<M, GrpcError> {
    decode(&body::bytes(body).await?)
}

fn decode<M: Message + Default>(frame: &[u8]) -> Result<M, GrpcError> {
    match frame {
        [0, a, b, c, d, message @ ..]
            if u32::from_be_bytes([*a, *b, *c, *d]) as usize == message.len() =>
        {
            M::decode(message).map_err(|error| error.to_string().into())
        }
        [1, ..] => {
            Err(GrpcError::new(Code::Unimplemented, "compressed requests are not supported"))
        }
        _ => {
            Err(GrpcError::new(Code::InvalidArgument, "the body must be exactly one gRPC message"))
        }
    }
}

pub(super) fn reply(message: &impl Message) -> Response<Body> {
    let mut frame = vec![0_u8];
    frame.put_u32(u32::try_from(message.encoded_len()).unwrap_or(u32::MAX));
    frame.extend(message.encode_to_vec());
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let body = Full::new(Bytes::from(frame)).with_trailers(std::future::ready(Some(Ok(trailers))));
    body::with_content_type(CONTENT_TYPE, Body::new(body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::fastpath::messages::ListRequest;

    #[test]
    fn a_body_that_is_not_one_plain_message_is_refused() {
        assert_eq!(decode::<ListRequest>(b"\0\0\0\0\x03\x0a\x01a").unwrap().namespace, "a");
        for bad in
            [&b""[..], b"\0\0\0", b"\0\0\0\0\x09\x0a\x01a", b"\x01\0\0\0\0", b"\0\0\0\0\x01\xff"]
        {
            assert!(decode::<ListRequest>(bad).is_err(), "{bad:?}");
        }
    }
}
