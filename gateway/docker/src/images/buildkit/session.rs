//! Sessions: connections on which the client serves its files, secrets and registry credentials.

use std::{
    collections::HashMap,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Extension,
    extract::{Request, State},
    response::Response,
};
use boss_proto::image::Reference;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Uri, uri::PathAndQuery};
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::TokioExecutor;
use prost::Message;
use serde_json::{Map, json};
use tokio::sync::watch;
use tonic::{Code, Status, body::Body, client::Grpc};
use tonic_prost::ProstCodec;

use super::{header, messages::CredentialsResponse, switch_to_http2};
use crate::{
    engine::Engine,
    error::{Error, Result},
    images::registry,
};

const ID_HEADER: &str = "x-docker-expose-session-uuid";
/// A client opens its session and starts its build at the same time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The open sessions, by id. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Sessions(watch::Sender<HashMap<String, Session>>);

#[derive(Clone)]
pub(super) struct Session(http2::SendRequest<Body>);

pub(super) async fn accept(
    State(engine): State<Engine>,
    Extension(Sessions(sessions)): Extension<Sessions>,
    request: Request,
) -> Response {
    let id = header(request.headers(), ID_HEADER);
    let upgrade = hyper::upgrade::on(request);
    engine.spawn("docker buildkit session", async move {
        let Ok(stream) = upgrade.await else { return };
        let Ok((sender, connection)) = http2::handshake(TokioExecutor::new(), stream).await else {
            return;
        };
        sessions.send_modify(|open| drop(open.insert(id.clone(), Session(sender))));
        let _ = connection.await;
        sessions.send_modify(|open| drop(open.remove(&id)));
    });
    switch_to_http2()
}

impl Sessions {
    pub(super) async fn get(&self, id: &str) -> Result<Session> {
        let mut sessions = self.0.subscribe();
        let opened = sessions.wait_for(|open| open.contains_key(id));
        match tokio::time::timeout(CONNECT_TIMEOUT, opened).await {
            Ok(Ok(open)) => Ok(open[id].clone()),
            _ => Err(Error::not_found(format!("the client has no session {id:?}: build again"))),
        }
    }
}

impl Session {
    pub(super) fn grpc(&self) -> Grpc<Self> {
        Grpc::with_origin(self.clone(), Uri::from_static("http://localhost"))
    }

    pub(super) async fn secret(&self, id: &str) -> Result<Option<Bytes>> {
        self.look_up("/moby.buildkit.secrets.v1.Secrets/GetSecret", id).await
    }

    /// Returns a Docker config.json with the credentials for these images.
    pub(super) async fn credentials(&self, images: &[Reference]) -> Result<Bytes> {
        let mut logins = Map::new();
        for image in images {
            let host = match image.registry() {
                "docker.io" => "registry-1.docker.io",
                host => host,
            };
            // A broken credential helper must not fail the build of a public image.
            let found = self.look_up("/moby.filesync.v1.Auth/Credentials", host).await;
            let Ok(Some(CredentialsResponse { username, secret })) = found else { continue };
            if !secret.is_empty() {
                let field = if username.is_empty() { "identitytoken" } else { "password" };
                logins.insert(host.to_owned(), json!({ "username": username, field: secret }));
            }
        }
        registry::logins_for(logins, images)
    }

    async fn look_up<T: Message + Default + 'static>(
        &self,
        method: &'static str,
        key: &str,
    ) -> Result<Option<T>> {
        let request = tonic::Request::new(key.to_owned());
        let codec = ProstCodec::<String, T>::default();
        match self.grpc().unary(request, PathAndQuery::from_static(method), codec).await {
            Ok(response) => Ok(Some(response.into_inner())),
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                Ok(None)
            }
            Err(status) => Err(status.into()),
        }
    }
}

impl tower::Service<http::Request<Body>> for Session {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Self::Response>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.send_request(request).boxed()
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::invalid(format!("cannot read from the client: {}", status.message()))
    }
}
