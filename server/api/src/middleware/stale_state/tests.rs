//! Tests of a lagging server whose callers have credentials newer than its state.

use std::sync::{
    Mutex,
    atomic::{AtomicUsize, Ordering},
};

use boss_base::{
    clock::{Clock, SystemClock},
    jwt::{SigningKey, VerifyingKeys},
    pki::CertificateAuthority,
    tls::{Identity, Pem},
};
use boss_proto::{
    object::Resource,
    v1::{self, ObjectMeta, SigningKeySpec},
};
use boss_raft_state::View;
use boss_server_access::{auth::Authenticator, flow_control::FlowControl};
use boss_server_fixtures::registry_of;
use http::{Request, Response, header::AUTHORIZATION};
use serde_json::json;
use tonic::{Code, body::Body};
use tower::{Layer, ServiceExt, service_fn};

use super::*;
use crate::middleware::{AuthorizeLayer, ListenerKind, authorize::code_of};

/// A server that has `View::default()` until it catches up.
struct LaggingServer {
    authorize: AuthorizeLayer,
    catch_ups: Arc<AtomicUsize>,
}

impl LaggingServer {
    fn new(latest: Result<View, ReadError>) -> Self {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let ca = CertificateAuthority::generate("c1").unwrap();
        let tls =
            Identity::from_pem(Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() }).unwrap();
        let registry = Arc::new(Mutex::new(View::default()));
        let catch_ups = Arc::new(AtomicUsize::new(0));
        let current = registry.clone();
        let keys = VerifyingKeys::from_iter([]);
        let authenticator = Authenticator::new("c1".into(), keys, tls, clock.clone());
        let authenticator = authenticator.with_registry(move || current.lock().unwrap().clone());
        let counter = catch_ups.clone();
        let catch_up: CatchUp = Arc::new(move || {
            counter.fetch_add(1, Ordering::SeqCst);
            let registry = registry.clone();
            let latest = latest.clone();
            Box::pin(async move { latest.map(|latest| *registry.lock().unwrap() = latest) })
        });
        let authorize = AuthorizeLayer::new(
            ListenerKind::Clients,
            authenticator,
            FlowControl::new(&clock),
            clock,
        )
        .with_catch_up(catch_up);
        Self { authorize, catch_ups }
    }

    /// Returns the status code for a request with this token.
    async fn call(&self, token: &str) -> Code {
        let service = self.authorize.layer(service_fn(async |_: Request<Body>| {
            Ok::<_, ()>(Response::new(Body::default()))
        }));
        let request = Request::builder()
            .uri("/boss.v1.Auth/WhoAmI")
            .header(AUTHORIZATION, format!("Bearer {token}"));
        code_of(&service.oneshot(request.body(Body::default()).unwrap()).await.unwrap())
    }

    fn catch_ups(&self) -> usize {
        self.catch_ups.load(Ordering::SeqCst)
    }
}

fn token(key: &SigningKey) -> String {
    let now = SystemClock.unix_seconds();
    let claims = json!({
        "iss": "boss", "aud": "c1", "sub": "user:ann", "jti": "t1", "exp": now + 60, "nbf": now, "iat": now,
        "name": "ann", "groups": [], "boss": { "generation": 0 },
    });
    key.sign(&claims).unwrap()
}

fn view_with_key(key: &SigningKey) -> View {
    let metadata = Some(ObjectMeta { name: key.kid().to_owned(), ..ObjectMeta::default() });
    let spec = Some(SigningKeySpec {
        public_key: key.public_key().to_vec().into(),
        ..SigningKeySpec::default()
    });
    registry_of(vec![v1::SigningKey { metadata, spec, ..v1::SigningKey::default() }.into_object()])
}

#[tokio::test]
async fn a_token_with_an_unknown_key_is_rejected_only_after_a_catch_up() {
    let trusted = SigningKey::generate().unwrap();
    let foreign = SigningKey::generate().unwrap();
    let server = LaggingServer::new(Ok(view_with_key(&trusted)));
    assert_eq!(server.call(&token(&trusted)).await, Code::Ok);
    assert_eq!(server.catch_ups(), 1);
    assert_eq!(server.call(&token(&trusted)).await, Code::Ok);
    assert_eq!(server.catch_ups(), 1, "a known key needs no catch-up");
    assert_eq!(server.call(&token(&foreign)).await, Code::Unauthenticated);
    assert_eq!(server.call("no token at all").await, Code::Unauthenticated);
    assert_eq!(server.catch_ups(), 2, "a malformed token causes no catch-up");
}

#[tokio::test]
async fn a_server_that_cannot_catch_up_does_not_report_the_token_as_invalid() {
    let key = SigningKey::generate().unwrap();
    let server = LaggingServer::new(Err(ReadError::NoLeader));
    assert_eq!(server.call(&token(&key)).await, Code::Unavailable);
}
