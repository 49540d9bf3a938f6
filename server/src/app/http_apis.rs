//! Mounts the HTTP APIs on the API port, in front of the gRPC service that they call.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use boss_base::{tasks::Tasks, tls::PeerInfo};
use boss_client::{Client, InProcess};
use boss_gateway::{
    compat::{self, Access},
    console::{Console, IdentityProvider},
    kubernetes::{self, Host},
};
use boss_server_access::auth::{Authenticator, oidc::Settings};
use boss_server_api::{DiscoveryService, Services, middleware::trace_http};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Either},
};
use http::{Request, Response, header::CONTENT_TYPE, request::Parts};
use tonic::body::Body;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tower::{Service, util::BoxCloneSyncService};

use crate::api_proxy::ApiProxy;

/// The gRPC services behind authentication, flow control and audit.
pub(super) type Grpc = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// The Kubernetes API, the compatibility APIs and the console, which have no path in common.
#[derive(Clone)]
pub(super) struct Apis {
    kubernetes: kubernetes::Api,
    pub(super) compat: compat::Api,
    console: Console,
    pub(super) client: Client,
}

impl Apis {
    pub(super) fn serve(
        &self,
        request: Request<axum::body::Body>,
    ) -> BoxFuture<'static, Response<axum::body::Body>> {
        trace_http(request, |request| self.route(request))
    }

    fn route(
        &self,
        request: Request<axum::body::Body>,
    ) -> BoxFuture<'static, Response<axum::body::Body>> {
        if Console::has_path(request.uri().path()) {
            return self.console.clone().serve(request);
        }
        if compat::Api::has_path(request.uri().path()) {
            self.compat.clone().serve(request)
        } else {
            self.kubernetes.clone().serve(request).boxed()
        }
    }
}

/// Builds the HTTP APIs on top of this server's own gRPC services.
pub(super) fn mount(grpc: Grpc, services: &Services, tasks: &Tasks) -> Apis {
    let reads = services.reads.clone();
    let client = Client::in_process(InProcess {
        service: grpc.clone(),
        clock: services.clock.clone(),
        revision: Arc::new(move || reads.revision()),
    });
    let proxy = ApiProxy {
        reads: services.reads.clone(),
        webhooks: services.webhooks.clone(),
        authenticator: services.authenticator.clone(),
        revocation_status: services.revocation_status.clone(),
        audit: services.audit.clone(),
        clock: services.clock.clone(),
        tasks: tasks.clone(),
    };
    let host = || {
        Box::new(LocalHost {
            catalog: services.discovery(),
            proxy: proxy.clone(),
            authenticator: services.authenticator.clone(),
            grpc: grpc.clone(),
        })
    };
    let clock = services.clock.clone();
    let tasks = tasks.clone();
    let compat = compat::Api::with_tokens(
        compat::Config {
            client: client.clone(),
            access: Access::Callers(host()),
            settings: services.compat.clone(),
            reverse: Default::default(),
            clock: clock.clone(),
            tasks: tasks.clone(),
        },
        services.access_tokens.clone(),
    );
    let kubernetes = kubernetes::Api::new(kubernetes::Config {
        client: client.clone(),
        host: host(),
        clock,
        tasks,
    });
    let provider = services.provider.as_ref().map(|provider| {
        let Settings { issuer, client_id, scope, ca, .. } = provider.settings();
        IdentityProvider::new(issuer, client_id, scope.as_deref(), ca.as_deref())
    });
    let console = Console::with_login(kubernetes.clone(), provider);
    Apis { kubernetes, compat, console, client }
}

struct LocalHost {
    catalog: DiscoveryService,
    proxy: ApiProxy,
    authenticator: Authenticator,
    grpc: Grpc,
}

impl Host for LocalHost {
    fn catalog(&self) -> Option<&dyn kubernetes::Catalog> {
        Some(&self.catalog)
    }

    fn forwarder(&self) -> Option<&dyn kubernetes::proxy::Forwarder> {
        Some(&self.proxy)
    }

    fn identify(&self, request: &Parts) -> Option<String> {
        let peer = request.extensions.get::<PeerInfo>();
        let identity = self.authenticator.identify(&request.headers, peer).ok()?;
        self.authenticator.check_not_revoked(&identity).ok()?;
        Some(identity.uid.clone())
    }

    fn is_ready(&self, request: &Parts) -> BoxFuture<'static, bool> {
        let mut check = tonic::Request::new(HealthCheckRequest::default());
        // Health checks are limited by their source address.
        check.extensions_mut().clone_from(&request.extensions);
        let mut client = HealthClient::new(self.grpc.clone());
        Box::pin(async move {
            let response = client.check(check).await;
            response.is_ok_and(|response| response.get_ref().status() == ServingStatus::Serving)
        })
    }
}

/// Sends each request of an HTTP/2 connection to gRPC or to the HTTP APIs.
#[derive(Clone)]
pub(super) struct ContentTypeRouter<S> {
    pub(super) grpc: S,
    pub(super) http: Apis,
}

impl<S> Service<Request<Body>> for ContentTypeRouter<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.grpc.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let content_type = request.headers().get(CONTENT_TYPE);
        if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
            && !compat::Api::has_path(request.uri().path())
        {
            return Either::Left(self.grpc.call(request));
        }
        let response = self.http.serve(request.map(axum::body::Body::new));
        Either::Right(response.map(|response| Ok(response.map(Body::new))).boxed())
    }
}
