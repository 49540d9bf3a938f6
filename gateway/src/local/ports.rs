//! The sandbox traffic listener of `bossctl serve`. Its user's credential is used only for ports
//! that are public anyway.

use std::{net::IpAddr, ops::ControlFlow};

use axum::body::Body;
use boss_client::{Client, Error as ApiError, Sandbox, proxy::PublicPorts, sandbox::Error};
use boss_proto::{annotations, kind::Kind, v1::ObjectMeta};
use boss_proxy::{
    Certificate, Cluster, Endpoint, Failure, Protocol, Route, Socket, Target,
    sandbox::{Domain, Request, Source, requested_host},
};
use futures_util::future::BoxFuture;
use http::{Response, header::HOST, request::Parts};
use hyper::body::Incoming;

use crate::compat::Api;

pub(super) struct Ports {
    pub(super) api: Api,
    pub(super) client: Client,
    pub(super) domain: Domain,
    pub(super) namespace: String,
    pub(super) certificate: Option<Certificate>,
}

/// Returns the uid of the pod, if the port is public.
fn public_uid(metadata: ObjectMeta, port: u16) -> Option<String> {
    let ports = metadata.annotations.get(annotations::PUBLIC_PORTS)?.parse::<PublicPorts>();
    ports.ok()?.contains(port).then_some(metadata.uid)
}

impl Cluster for Ports {
    fn intercept(
        &self,
        request: http::Request<Incoming>,
        _client: IpAddr,
    ) -> ControlFlow<BoxFuture<'static, Response<Body>>, http::Request<Incoming>> {
        let (head, body) = request.into_parts();
        let is_for_api = Api::is_for_sandbox_api(&head);
        let request = http::Request::from_parts(head, body);
        if is_for_api {
            ControlFlow::Break(self.api.clone().serve_sandbox(request.map(Body::new)))
        } else {
            ControlFlow::Continue(request)
        }
    }

    fn route<'a>(
        &'a self,
        target: &'a Target,
        head: &'a mut Parts,
        _client: IpAddr,
    ) -> BoxFuture<'a, Result<Route, Failure>> {
        Box::pin(async move {
            let Request { address, token, is_grpc, .. } =
                Request::take(&self.domain, target, head)?;
            if address.key.kind != Kind::Pod || address.key.namespace != self.namespace {
                return Err(Failure::NotFound);
            }
            let sandbox = Sandbox::named(&self.client, &self.namespace, &address.key.name);
            let metadata =
                sandbox.pod().await.ok().and_then(|pod| pod.metadata).unwrap_or_default();
            if let Some(host) = requested_host(&metadata, address.port) {
                head.headers.insert(HOST, host);
            }
            // Use the token as the endpoint's caller, so that only its holders share a connection.
            let (caller, pod_uid) = match (public_uid(metadata, address.port), token) {
                (Some(uid), _) => (String::new(), uid),
                (None, Some((token, Source::Header))) if !token.is_empty() => {
                    (token, String::new())
                }
                (None, _) => return Err(Failure::Unauthenticated),
            };
            let endpoint = Endpoint {
                caller,
                namespace: address.key.namespace,
                node: String::new(),
                pod_name: address.key.name,
                pod_uid,
                generation: 0,
                address: None,
                port: address.port,
                protocol: if is_grpc { Protocol::Http2 } else { Protocol::Http1 },
            };
            Ok(Route::Forward { endpoints: vec![endpoint], revoked: None })
        })
    }

    fn certificate(&self, _server_name: &str) -> Option<Certificate> {
        self.certificate.clone()
    }

    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Box<dyn Socket>, Failure>> {
        Box::pin(async move {
            let sandbox_for =
                |client: &Client| Sandbox::named(client, &endpoint.namespace, &endpoint.pod_name);
            let sandbox = match &*endpoint.caller {
                "" => sandbox_for(&self.client).with_uid(endpoint.pod_uid.as_str().into()),
                token => sandbox_for(
                    &self.client.with_token(token).map_err(|_| Failure::Unauthenticated)?,
                ),
            };
            match sandbox.dial(endpoint.port).await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn Socket>),
                Err(Error::PortClosed(_)) => Err(Failure::PortClosed),
                Err(Error::NotFound(_)) => Err(Failure::NotFound),
                Err(Error::NotRunning(_) | Error::Suspended(_) | Error::Infrastructure(_)) => {
                    Err(Failure::NotRunning)
                }
                Err(Error::PermissionDenied(ApiError::Forbidden(_))) => Err(Failure::Forbidden),
                Err(Error::PermissionDenied(_)) => Err(Failure::Unauthenticated),
                Err(_) => Err(Failure::Unreachable),
            }
        })
    }
}
