//! Tests that callers cannot starve others with withheld request bodies, unread responses or
//! endless health watches.

use std::{future::poll_fn, net::IpAddr};

use axum::body::HttpBody;
use boss_base::{
    clock::{Clock, SystemClock},
    jwt::{SigningKey, VerifyingKey, VerifyingKeys},
    pki::CertificateAuthority,
    tls::{self, Pem},
};
use boss_proto::limits::{
    HEALTH_CALLS_PER_SOURCE_MAX, NEWCOMERS_MAX, STREAMS_PER_SUBJECT_MAX,
    UNREAD_BYTES_PER_SUBJECT_MAX, WRITES_IN_FLIGHT_MAX,
};
use boss_server_access::{auth::Authenticator, flow_control::FlowControl};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http_body::Frame;
use serde_json::json;
use tonic::Status;
use tower::{ServiceExt, service_fn};

use super::*;

const CREATE: &str = "/boss.v1.Registry/Create";
const LIST: &str = "/boss.v1.Registry/List";
const LOGIN: &str = "/boss.v1.Login/Exchange";
const HEALTH: &str = "/grpc.health.v1.Health/Watch";

/// The size of a list response.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// A body that never yields a frame and never ends.
struct PendingBody;

impl HttpBody for PendingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Pending
    }
}

fn pending_body() -> Body {
    Body::new(PendingBody)
}

/// Reads the whole request, as every method does. The response to a health watch never ends.
async fn serve(request: Request<Body>) -> Result<Response<Body>, ()> {
    let response_body = match request.uri().path() {
        HEALTH => pending_body(),
        LIST => Body::new("x".repeat(PAGE_BYTES)),
        _ => Body::default(),
    };
    let mut body = request.into_body();
    while poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.is_some() {}
    Ok(Response::new(response_body))
}

struct Server {
    authorize: AuthorizeLayer,
    key: SigningKey,
}

#[derive(Clone, Copy)]
enum Sender<'a> {
    User(&'a str),
    /// A caller without credentials, at this IPv4 address.
    Anonymous([u8; 4]),
}

impl Server {
    fn new() -> Self {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let ca = CertificateAuthority::generate("c1").unwrap();
        let key = SigningKey::generate().unwrap();
        let tls = tls::Identity::from_pem(Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() })
            .unwrap();
        let keys = VerifyingKeys::from_iter([VerifyingKey::from_pem(&key.public_pem()).unwrap()]);
        let authenticator = Authenticator::new("c1".into(), keys, tls, clock.clone());
        Self {
            authorize: AuthorizeLayer::new(
                ListenerKind::Clients,
                authenticator,
                FlowControl::new(&clock),
                clock,
            ),
            key,
        }
    }

    fn call(
        &self,
        method: &str,
        caller: Sender<'_>,
        message: Body,
    ) -> BoxFuture<'static, Response<Body>> {
        let mut request = Request::builder().uri(method).body(message).unwrap();
        match caller {
            Sender::User(name) => {
                let token = format!("Bearer {}", self.token(name)).parse().unwrap();
                request.headers_mut().insert(AUTHORIZATION, token);
            }
            Sender::Anonymous(address) => {
                let remote = (IpAddr::from(address), 1).into();
                request.extensions_mut().insert(PeerInfo::new(remote, None));
            }
        }
        let service = self.authorize.layer(service_fn(serve));
        Box::pin(async move { service.oneshot(request).await.unwrap() })
    }

    fn token(&self, name: &str) -> String {
        let now = SystemClock.unix_seconds();
        let claims = json!({
            "iss": "boss", "aud": "c1", "sub": format!("user:{name}"), "jti": name, "exp": now + 60, "nbf": now,
            "iat": now, "name": name, "groups": [], "boss": { "generation": 0 },
        });
        self.key.sign(&claims).unwrap()
    }
}

#[tokio::test]
async fn a_caller_who_withholds_the_request_body_holds_no_slot() {
    let server = Server::new();
    let mut stalled = Vec::new();
    for number in 0..WRITES_IN_FLIGHT_MAX {
        stalled.push(server.call(CREATE, Sender::User(["ann", "bob"][number % 2]), pending_body()));
    }
    for _ in 0..NEWCOMERS_MAX {
        stalled.push(server.call(LOGIN, Sender::Anonymous([10, 0, 0, 1]), pending_body()));
    }
    for call in &mut stalled {
        assert!(futures_util::poll!(call).is_pending());
    }
    let response = server.call(CREATE, Sender::User("eve"), Body::default()).await;
    assert_eq!(code_of(&response), Code::Ok, "another user's write gets a slot");
    let response = server.call(LOGIN, Sender::Anonymous([10, 0, 0, 1]), Body::default()).await;
    assert_eq!(code_of(&response), Code::Ok, "a login gets a slot");
}

#[tokio::test]
async fn health_watches_are_limited_for_each_address() {
    let server = Server::new();
    let mut watches = Vec::new();
    for _ in 0..HEALTH_CALLS_PER_SOURCE_MAX {
        watches.push(server.call(HEALTH, Sender::Anonymous([10, 0, 0, 1]), Body::default()).await);
    }
    let watch_from = async |address| {
        code_of(&server.call(HEALTH, Sender::Anonymous(address), Body::default()).await)
    };
    assert!(watches.iter().all(|response| code_of(response) == Code::Ok));
    assert_eq!(watch_from([10, 0, 0, 1]).await, Code::ResourceExhausted);
    assert_eq!(watch_from([10, 0, 0, 2]).await, Code::Ok);
    watches.pop();
    assert_eq!(watch_from([10, 0, 0, 1]).await, Code::Ok, "one watch has ended");
}

#[tokio::test]
async fn streams_may_begin_without_a_message_up_to_the_limit_of_each_caller() {
    let server = Server::new();
    let stream =
        |name| server.call("/boss.v1.Registry/WriteStream", Sender::User(name), pending_body());
    let mut open: Vec<_> = (0..STREAMS_PER_SUBJECT_MAX).map(|_| stream("ann")).collect();
    for call in &mut open {
        assert!(
            futures_util::poll!(call).is_pending(),
            "the request was admitted and waits for a message"
        );
    }
    assert_eq!(code_of(&stream("ann").await), Code::ResourceExhausted);
    assert!(futures_util::poll!(stream("bob")).is_pending());
}

#[tokio::test]
async fn a_caller_with_too_many_unread_responses_is_rejected_until_they_are_sent() {
    let server = Server::new();
    let list = async |name| server.call(LIST, Sender::User(name), Body::default()).await;
    let mut unread = Vec::new();
    for _ in 0..UNREAD_BYTES_PER_SUBJECT_MAX / PAGE_BYTES {
        unread.push(list("ann").await);
    }
    assert!(unread.iter().all(|response| code_of(response) == Code::Ok));
    assert_eq!(code_of(&list("ann").await), Code::ResourceExhausted);
    assert_eq!(code_of(&list("bob").await), Code::Ok, "each caller has its own budget");

    let mut body = unread.pop().unwrap().into_body();
    let page = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))
        .await
        .unwrap()
        .unwrap()
        .into_data()
        .unwrap();
    drop(body);
    assert_eq!(page.len(), PAGE_BYTES);
    assert_eq!(
        code_of(&list("ann").await),
        Code::ResourceExhausted,
        "the connection has not sent the page yet"
    );
    drop(page);
    assert_eq!(code_of(&list("ann").await), Code::Ok);
}
