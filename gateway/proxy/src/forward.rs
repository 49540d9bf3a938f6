//! Forwards one request: routes it, connects, sends it, and streams the response back. Bodies are
//! never buffered.

use std::{ops::ControlFlow, sync::Arc};

use axum::body::Body;
use boss_base::tasks::OnExit;
use boss_client::proxy::ERROR_HEADER;
use futures_util::FutureExt;
use http::{
    HeaderValue, Request, Response, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING, UPGRADE},
    request::Parts,
    uri::{self, Authority, PathAndQuery},
};
use http_body::Body as _;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use tokio_util::io::InspectReader;

use super::{
    Endpoint, Failure, Protocol, Proxy, Route, Scheme, Target,
    activity::{Activity, observe},
    headers,
    listener::{Client, OpenRequest},
    pool::{Lease, Sender},
    revocation::{self, Revoked},
};

/// A request to send to a pod, independent of the HTTP version.
struct Outgoing {
    head: Parts,
    authority: Authority,
    /// The protocols that the client asks to upgrade to.
    protocols: Option<HeaderValue>,
}

impl Proxy {
    pub(super) async fn respond(
        self: Arc<Self>,
        client: Arc<Client>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let forwarded = match self.requests.take(client.address) {
            Ok(slot) => self.forward(client.open_request(slot), request).await,
            Err(_) => Err(Failure::Overloaded),
        };
        forwarded.unwrap_or_else(Failure::into_response)
    }

    async fn forward(
        &self,
        open: OpenRequest,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Failure> {
        let (mut head, body) = match self.cluster.intercept(request, open.client.address) {
            ControlFlow::Continue(request) => request.into_parts(),
            ControlFlow::Break(response) => {
                let touch = move || open.touch();
                return Ok(response.await.map(|body| observe(body, touch)));
            }
        };
        let client = &open.client;
        let (target, authority) = Target::from_request(&head, client.server_name.clone())?;
        // Keep the other extensions, which preserve the case of header names.
        let upgrade = head.extensions.remove::<OnUpgrade>().zip(headers::upgrade(&head.headers));
        let scheme = if client.server_name.is_some() { Scheme::Https } else { Scheme::Http };
        headers::prepare_request(&mut head.headers, client.address, scheme, &authority);
        let (endpoints, revoked) =
            match self.cluster.route(&target, &mut head, client.address).await? {
                Route::Forward { endpoints, revoked } => {
                    (endpoints, revoked.map(FutureExt::shared))
                }
                Route::Respond(response) => return Ok(*response),
            };
        let protocols = upgrade.as_ref().map(|(_, protocols)| protocols.clone());
        let outgoing = Outgoing { head, authority, protocols };

        let upload = Activity::new();
        let activities = [upload.clone(), client.activity.clone()];
        let body = observe(body, move || activities.iter().for_each(Activity::touch));
        let body = revocation::guard(body, revoked.as_ref());
        let (mut response, lease) = tokio::select! {
            biased;
            exchanged = self.send(&outgoing, body, endpoints) => exchanged?,
            () = revocation::wait(revoked.clone()) => return Err(Failure::Forbidden),
            () = upload.idle_for(|| self.limits.response_timeout) => return Err(Failure::TimedOut),
        };

        *response.version_mut() = Version::default();
        let chosen = response.headers().get(UPGRADE).cloned();
        headers::remove_hop_by_hop(response.headers_mut());
        response.headers_mut().remove(ERROR_HEADER);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let (upgrade, offered) = upgrade.ok_or(Failure::BadResponse)?;
            let upgrades = [upgrade, hyper::upgrade::on(&mut response)];
            self.relay_websocket(upgrades, open, revoked);
            headers::set_upgrade(response.headers_mut(), chosen.unwrap_or(offered));
            return Ok(response.map(|_| Body::empty()));
        }
        Ok(response.map(|body| {
            let body = observe(body, move || {
                let _held = (&lease, &open);
                open.client.activity.touch();
            });
            revocation::guard(body, revoked.as_ref())
        }))
    }

    /// Sends the request to the first endpoint that accepts a connection.
    async fn send(
        &self,
        outgoing: &Outgoing,
        mut body: Body,
        endpoints: Vec<Endpoint>,
    ) -> Result<(Response<Incoming>, Lease), Failure> {
        let may_retry = outgoing.head.method.is_idempotent() && body.is_end_stream();
        let mut failure = Failure::NoEndpoint;
        for endpoint in endpoints {
            if let Some(mut sender) = self.pool.take(&endpoint) {
                match sender.send(outgoing.to_request(endpoint.protocol, body)?).await {
                    Ok(response) => return Ok((response, self.pool.lease(endpoint, sender))),
                    // The pod may have closed the idle connection at this very moment.
                    Err(mut error) => match error.take_message() {
                        Some(unsent) => body = unsent.into_body(),
                        None if may_retry => body = Body::empty(),
                        None => return Err(Failure::BadResponse),
                    },
                }
            }
            match self.connect(&endpoint).await {
                Ok(mut sender) => {
                    let sent = sender.send(outgoing.to_request(endpoint.protocol, body)?).await;
                    let response = sent.map_err(|_| Failure::BadResponse)?;
                    return Ok((response, self.pool.lease(endpoint, sender)));
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Sender, Failure> {
        let socket = self.cluster.dial(endpoint).await?;
        let handshake = Box::pin(Sender::handshake(socket, endpoint.protocol, &self.tasks));
        handshake.await.map_err(|_| Failure::BadResponse)
    }

    /// Copies data between the upgraded connections of the client and the pod.
    fn relay_websocket(
        &self,
        [client, pod]: [OnUpgrade; 2],
        open: OpenRequest,
        revoked: Option<Revoked>,
    ) {
        let stopping = self.tasks.token();
        let response_timeout = self.limits.response_timeout;
        self.tasks.spawn("proxy websocket", OnExit::Log, async move {
            let copy = async {
                let Ok((client, pod)) = tokio::try_join!(client, pod) else { return };
                let touch = |_: &[u8]| open.client.activity.touch();
                let mut client = InspectReader::new(TokioIo::new(client), touch);
                let mut pod = InspectReader::new(TokioIo::new(pod), touch);
                let _ = tokio::io::copy_bidirectional(&mut client, &mut pod).await;
            };
            tokio::select! {
                () = copy => {}
                () = revocation::wait(revoked) => {}
                () = open.client.timed_out(response_timeout) => {}
                () = stopping.cancelled() => {}
            }
        });
    }
}

impl Outgoing {
    fn to_request(&self, protocol: Protocol, body: Body) -> Result<Request<Body>, Failure> {
        let mut head = self.head.clone();
        let mut uri = uri::Parts::default();
        let path = head.uri.path_and_query().cloned();
        uri.path_and_query = Some(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
        match protocol {
            Protocol::Http1 => {
                head.version = Version::HTTP_11;
                head.headers.remove(TE);
                if let Some(protocols) = self.protocols.clone() {
                    headers::set_upgrade(&mut head.headers, protocols);
                } else if !body.is_end_stream() && !head.headers.contains_key(CONTENT_LENGTH) {
                    // Without this header, hyper drops the body of a GET.
                    head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
                }
            }
            Protocol::Http2 => {
                head.version = Version::HTTP_2;
                head.headers.remove(HOST);
                uri.scheme = Some(uri::Scheme::HTTP);
                uri.authority = Some(self.authority.clone());
            }
        }
        head.uri = Uri::from_parts(uri).map_err(|_| Failure::BadPath)?;
        Ok(Request::from_parts(head, body))
    }
}
