//! The spans of gRPC and HTTP requests. Unauthenticated requests are never exported, so that they
//! cannot fill the collector.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use boss_server_access::auth::Identity;
use boss_trace::{Span, TraceContext};
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use tonic::{Code, body::Body};

use super::code_name;

/// An extension of an HTTP request, which the gateway passes on to the RPCs that it makes for it.
#[derive(Clone)]
struct HttpTrace {
    /// `None` if the request is not sampled.
    context: Option<TraceContext>,
    is_authenticated: Arc<AtomicBool>,
}

/// The span of an HTTP request.
struct HttpSpan {
    span: Span,
    is_authenticated: Arc<AtomicBool>,
}

impl HttpSpan {
    fn record_status(&mut self, status: http::StatusCode) {
        self.span.set_number("http.response.status_code", status.as_u16());
        if status.is_server_error() {
            self.span.fail(status.as_str());
        }
    }
}

impl Drop for HttpSpan {
    fn drop(&mut self) {
        if !self.is_authenticated.load(Ordering::Relaxed) {
            self.span.discard();
        }
    }
}

/// Serves an HTTP request in a span that ends with the response's headers. The URL is not recorded,
/// because it can contain arguments and tokens.
pub fn trace_http<B: 'static>(
    mut request: Request<B>,
    serve: impl FnOnce(Request<B>) -> BoxFuture<'static, Response<B>>,
) -> BoxFuture<'static, Response<B>> {
    if !boss_trace::is_enabled() {
        return serve(request);
    }
    let mut span = continue_or_start(request.headers(), request.method().as_str()).into_server();
    span.set("http.request.method", request.method());
    let is_authenticated = Arc::new(AtomicBool::new(false));
    let trace = HttpTrace { context: span.context(), is_authenticated: is_authenticated.clone() };
    request.extensions_mut().insert(trace);
    let mut span = HttpSpan { span, is_authenticated };
    serve(request).inspect(move |response| span.record_status(response.status())).boxed()
}

/// Starts the span of an admitted RPC.
pub(super) fn start_rpc(request: &Request<Body>, path: &str) -> Span {
    if !boss_trace::is_enabled() {
        return Span::default();
    }
    let Some(identity) = request.extensions().get::<Arc<Identity>>() else {
        return Span::default();
    };
    let method = path.trim_start_matches('/');
    let mut span = if let Some(trace) = request.extensions().get::<HttpTrace>() {
        trace.is_authenticated.store(true, Ordering::Relaxed);
        Span::child_of(trace.context, method)
    } else if identity.node().is_some() {
        // The routine requests of agents start no traces.
        Span::child_of(TraceContext::from_headers(request.headers()), method).into_server()
    } else {
        continue_or_start(request.headers(), method).into_server()
    };
    span.set("rpc.system.name", "grpc");
    span.set("rpc.method", method);
    span
}

/// Ends the span of an RPC with the body of its response, which may be a stream.
pub(super) fn finish_rpc(mut span: Span, response: Response<Body>) -> Response<Body> {
    if span.context().is_none() {
        return response;
    }
    record_code(&mut span, response.headers());
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(trailers) = frame.trailers_ref() {
                record_code(&mut span, trailers);
            }
            frame
        }))
    })
}

fn continue_or_start(headers: &HeaderMap, name: &str) -> Span {
    match TraceContext::from_headers(headers) {
        None => Span::root(name),
        parent => Span::child_of(parent, name),
    }
}

fn record_code(span: &mut Span, headers: &HeaderMap) {
    let Some(status) = headers.get("grpc-status") else { return };
    let code = Code::from_bytes(status.as_bytes());
    span.set("rpc.response.status_code", code_name(code));
    if code != Code::Ok {
        span.fail(code_name(code));
    }
}
