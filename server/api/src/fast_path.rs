//! A fast path that sends the requests of one service past the router, which boxes every request
//! and response.

use std::{
    convert::Infallible,
    task::{Context, Poll, ready},
};

use futures_util::future::Either;
use http::{Request, Response};
use tonic::{body::Body, server::NamedService};
use tower::{Layer, Service};

/// A layer that puts one service in front of the router.
#[derive(Clone)]
pub struct FastPathLayer<S>(pub(crate) S);

impl<S: Clone, R> Layer<R> for FastPathLayer<S> {
    type Service = FastPath<S, R>;

    fn layer(&self, router: R) -> Self::Service {
        FastPath { service: self.0.clone(), router }
    }
}

/// Dispatches each request to the service or to the router.
#[derive(Clone)]
pub struct FastPath<S, R> {
    service: S,
    router: R,
}

impl<S, R> Service<Request<Body>> for FastPath<S, R>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + NamedService,
    R: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, R::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        ready!(self.service.poll_ready(cx))?;
        self.router.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if is_method_of(S::NAME, request.uri().path()) {
            Either::Left(self.service.call(request))
        } else {
            Either::Right(self.router.call(request))
        }
    }
}

/// Returns whether the path names a method of the service.
fn is_method_of(service: &str, path: &str) -> bool {
    let method = path.strip_prefix('/').and_then(|path| path.strip_prefix(service));
    method.is_some_and(|method| method.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_for_the_service_take_the_fast_path() {
        for (path, expected) in [
            ("/boss.v1.Registry/Get", true),
            ("/boss.v1.Registry", false),
            ("/boss.v1.RegistryOfOthers/Get", false),
            ("/boss.v1.Cluster/Status", false),
            ("boss.v1.Registry/Get", false),
            ("", false),
        ] {
            assert_eq!(is_method_of("boss.v1.Registry", path), expected, "{path}");
        }
    }
}
