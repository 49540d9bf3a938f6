//! The Tower service that authenticates and authorizes each request, then queues it by priority.
//! The individual checks are in the sibling modules.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use boss_base::{cached, metric_definitions::server as metric, tls::PeerInfo};
use boss_raft::REVOKED_HEADER;
use boss_server_access::{
    auth::{self, Identity},
    error::{Error, status},
    flow_control::Permit,
};
use futures_util::future::BoxFuture;
use http::{HeaderName, HeaderValue, Request, Response};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, body::Body};
use tower::{Layer, Service};

use super::{
    Admitted, AuthorizeLayer, ListenerKind, audit_calls::AuditedCall, credential_expiry,
    incarnation, message_size, traces, unauthenticated::UnauthenticatedCalls,
};

impl<S> Layer<S> for AuthorizeLayer {
    type Service = Authorized<S>;

    fn layer(&self, inner: S) -> Self::Service {
        Authorized { inner, authorize: Arc::new(self.clone()) }
    }
}

/// A service that only authorized requests reach. It is cloned for each request.
#[derive(Clone)]
pub struct Authorized<S> {
    inner: S,
    authorize: Arc<AuthorizeLayer>,
}

impl<S> Service<Request<Body>> for Authorized<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let started = self.authorize.clock.monotonic();
        let audited =
            AuditedCall::for_request(&self.authorize.audit, self.authorize.listener, &mut request);
        let admitted =
            self.authorize.check_audit_log().and_then(|()| self.authorize.admit(&mut request));
        // Use the instance that was polled ready, and keep the clone for the next request.
        let next = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, next);
        match admitted {
            Err(refusal) if self.authorize.stale_state.may_be_stale(&refusal) => {
                let authorize = self.authorize.clone();
                Box::pin(async move {
                    let admitted = authorize
                        .stale_state
                        .wait(refusal)
                        .await
                        .and_then(|()| authorize.admit(&mut request));
                    authorize.respond(inner, Incoming { request, audited, started }, admitted).await
                })
            }
            admitted => {
                self.authorize.respond(inner, Incoming { request, audited, started }, admitted)
            }
        }
    }
}

/// An incoming request, with its audit state and start time.
struct Incoming {
    request: Request<Body>,
    audited: Option<AuditedCall>,
    started: Duration,
}

impl AuthorizeLayer {
    /// Serves an admitted request, or builds the error response.
    fn respond<S>(
        &self,
        inner: S,
        mut incoming: Incoming,
        admitted: Result<Admitted, Error>,
    ) -> BoxFuture<'static, Result<Response<Body>, S::Error>>
    where
        S: Service<Request<Body>, Response = Response<Body>> + Send + 'static,
        S::Future: Send,
        S::Error: Send,
    {
        if let Some(audited) = &mut incoming.audited {
            audited.caller = incoming.request.extensions().get::<Arc<Identity>>().cloned();
        }
        match admitted {
            Ok(admitted) => self.serve(inner, incoming, admitted),
            Err(error) => Box::pin(std::future::ready(Ok(self.reject(incoming, &error)))),
        }
    }

    fn reject(&self, Incoming { request, audited, .. }: Incoming, error: &Error) -> Response<Body> {
        count_refusal(error);
        if let Some(audited) = audited {
            audited.record_rejection(error, self.clock.unix_millis());
        }
        let mut response = error_response(error);
        if self.listener == ListenerKind::Servers {
            add_revoked_header(&request, error, &mut response);
        }
        incarnation::add_header(self.incarnations.header(), &mut response);
        response
    }

    /// Waits for a slot, and holds it until the response is ready.
    fn serve<S>(
        &self,
        mut inner: S,
        Incoming { mut request, audited, started }: Incoming,
        mut admitted: Admitted,
    ) -> BoxFuture<'static, Result<Response<Body>, S::Error>>
    where
        S: Service<Request<Body>, Response = Response<Body>> + Send + 'static,
        S::Future: Send,
        S::Error: Send,
    {
        let clock = self.clock.clone();
        let call_metrics = self.call_metrics.clone();
        let method = admitted.method;
        let incarnation = self.incarnations.header();
        let end = admitted.stream_end.take().map(|stream_end| self.end_signal(stream_end));
        let span = traces::start_rpc(&request, method);
        // Use a single async block: an async function would store its arguments twice, and the
        // larger future would be copied into the box.
        Box::pin(async move {
            let mut response = match acquire_permits(&mut request, &mut admitted).await {
                Ok(_permits) => {
                    let response = boss_trace::scope(span.context(), inner.call(request)).await?;
                    let response = message_size::rewrite_size_error(response);
                    let response = match admitted.unread.take() {
                        Some(budget) => budget
                            .charge(response)
                            .await
                            .unwrap_or_else(|error| error_response(&error)),
                        None => response,
                    };
                    match admitted.stream_slot.take() {
                        Some(slot) => slot.attach_to(response),
                        None => response,
                    }
                }
                Err(error) => error_response(&error),
            };
            incarnation::add_header(incarnation, &mut response);
            let code = code_of(&response);
            if let Some(audited) = audited {
                audited.record_response(code, &response, &*clock);
            }
            call_metrics.count(method, code, clock.monotonic().saturating_sub(started));
            let response = match end {
                Some(end) => credential_expiry::end_on(end, response),
                None => response,
            };
            Ok(traces::finish_rpc(span, response))
        })
    }
}

/// The permits that a request holds while it is served: one from flow control, or one for
/// unauthenticated requests.
type Permits = (Option<Permit>, Option<OwnedSemaphorePermit>);

/// Reads the request body before acquiring permits, so that a caller who withholds the body does
/// not block others.
async fn acquire_permits(
    request: &mut Request<Body>,
    admitted: &mut Admitted,
) -> Result<Permits, Error> {
    let _reservation = match &admitted.request_bodies {
        Some(request_bodies) => request_bodies.buffer(request).await?,
        None => None,
    };
    let permit = match admitted.queue.take() {
        Some((queue, caller, purpose)) => Some(queue.acquire(&caller, purpose).await?),
        None => None,
    };
    Ok((
        permit,
        admitted.unauthenticated.as_ref().map(UnauthenticatedCalls::try_acquire).transpose()?,
    ))
}

fn error_response(error: &Error) -> Response<Body> {
    status::to_status(error).into_http()
}

/// Tells a peer server which of its certificates is revoked, because it may have no other way to
/// find out.
fn add_revoked_header(request: &Request<Body>, error: &Error, response: &mut Response<Body>) {
    let Error::Unauthenticated(auth::Error::Revoked(_)) = error else { return };
    let certificate =
        request.extensions().get::<PeerInfo>().and_then(|peer| peer.certificate.as_ref());
    if let Some(serial) =
        certificate.and_then(|certificate| HeaderValue::from_str(&certificate.serial).ok())
    {
        response.headers_mut().insert(REVOKED_HEADER, serial);
    }
}

/// Parsed once, because the header is looked up in every response.
static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Returns the status code in the response headers. A response without one succeeds, or fails in
/// its trailers.
pub(super) fn code_of(response: &Response<Body>) -> Code {
    let code = response.headers().get(&GRPC_STATUS).and_then(|code| code.to_str().ok());
    code.and_then(|code| code.parse().ok()).map_or(Code::Ok, Code::from_i32)
}

fn count_refusal(error: &Error) {
    if matches!(error, Error::Unauthenticated(_)) {
        cached!(counter metric::CALLS_UNAUTHENTICATED).increment(1);
    }
}

#[cfg(test)]
mod tests;
