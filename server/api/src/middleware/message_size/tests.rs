//! Tests of headers and messages at and just above their limits.

use boss_proto::{
    encoded,
    grpc::Server,
    v1::{TxnOperation, TxnRequest, TxnResponse},
};
use boss_server_access::error::status::read_refusal;
use http::{HeaderName, HeaderValue, Request};
use prost::Message;
use tonic::Status;
use tower::service_fn;

use super::*;

#[test]
fn headers_at_the_limit_pass_and_a_byte_more_is_refused_with_the_limit() {
    let check = |value_bytes: usize| {
        let value = HeaderValue::from_str(&"a".repeat(value_bytes)).unwrap();
        check_headers(&HeaderMap::from_iter([(HeaderName::from_static("x"), value)]))
    };
    let value_max = HEADER_LIST_BYTES_MAX as usize - HEADER_OVERHEAD_BYTES - "x".len();
    assert_eq!(check(value_max), Ok(()));
    let refused = check(value_max + 1).unwrap_err().to_string();
    assert!(refused.contains(&format!("the limit is {HEADER_LIST_BYTES_MAX}")), "{refused}");
}

/// Returns a method's response to a transaction with this many empty operations.
async fn respond(operations: usize) -> Response<Body> {
    let request =
        TxnRequest { success: vec![TxnOperation::default(); operations], ..TxnRequest::default() };
    let message = request.encode_to_vec();
    // The gRPC frame header: not compressed, and the length.
    let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let method = service_fn(async |_: tonic::Request<TxnRequest>| {
        Ok::<_, Status>(tonic::Response::new(TxnResponse::default()))
    });
    let codec = encoded::codec::<TxnRequest>();
    Server::new(codec).unary(method, Request::new(axum::body::Body::from(framed))).await
}

#[tokio::test]
async fn a_short_message_with_too_many_parts_is_refused_with_the_limit_before_it_is_read() {
    let passed = rewrite_size_error(respond(REQUEST_PARTS_MAX).await);
    assert!(Status::from_header_map(passed.headers()).is_none(), "{passed:?}");
    let refused = rewrite_size_error(respond(REQUEST_PARTS_MAX + 1).await);
    let refused = Status::from_header_map(refused.headers()).unwrap();
    assert!(refused.message().contains(&REQUEST_PARTS_MAX.to_string()), "{refused}");
    let info = read_refusal(&refused).unwrap().info.unwrap();
    assert_eq!((refused.code(), info.reason.as_str()), (Code::InvalidArgument, "TOO_LARGE"));
}
