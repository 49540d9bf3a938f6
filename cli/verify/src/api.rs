//! A minimal API client for one server, without retries or failover, that accepts any credential,
//! even an invalid one. Consistency tests use it to observe every response. Users get `boss-client`
//! instead.
#![expect(
    clippy::disallowed_methods,
    reason = "local failures are reported as a `Status`, like errors from the server"
)]

mod tokens;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::{
    net::Network,
    pki::IssuedCert,
    tls::{self, ExpectedPeer, Identity, Pem},
};
use boss_proto::{
    SERVER_DNS_NAME,
    ids::Revision,
    object::Resource,
    v1::{
        self, auth_client::AuthClient, cluster_client::ClusterClient, pods_client::PodsClient,
        registry_client::RegistryClient, watch_response,
    },
};
use prost::Message;
use tonic::{
    Code, Request, Status, Streaming,
    codegen::http::uri::PathAndQuery,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};

/// The timeout of a unary request. Readers of streams set their own timeouts.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The response header that carries the details of an error.
const ERROR_HEADER: &str = "boss-error-bin";

/// The credential that a client presents.
#[derive(Clone)]
pub enum Credential {
    /// No credential.
    Anonymous,
    /// A bearer token.
    Token(String),
    /// A client certificate.
    Certificate(IssuedCert),
}

/// A client for one caller and one server.
#[derive(Clone)]
pub struct Api {
    channel: Channel,
    token: Option<String>,
    observed: ObservedRevision,
}

/// The highest revision observed by the clients that share this value. Request IDs carry it.
#[derive(Debug, Clone, Default)]
pub struct ObservedRevision(Arc<AtomicU64>);

impl ObservedRevision {
    /// Returns a new request ID that carries the observed revision.
    #[must_use]
    pub fn request_id(&self) -> v1::RequestId {
        v1::RequestId::random(Revision(self.0.load(Ordering::Relaxed)))
    }

    fn observe(&self, revision: u64) {
        self.0.fetch_max(revision, Ordering::Relaxed);
    }
}

/// An object and the revision of the write that produced it.
#[derive(Debug, Clone)]
pub struct Written<T> {
    /// The object as stored.
    pub object: T,
    /// The revision of the write.
    pub revision: Revision,
}

/// A client could not be built, which indicates a bug in the test.
#[derive(Debug, thiserror::Error)]
#[error("cannot create a client for {address}: {problem}")]
pub struct ClientBuildError {
    address: String,
    problem: String,
}

impl Api {
    /// Creates a client for the server at `address`, whose certificate must be issued by `ca_pem`.
    /// It connects on the first request.
    pub fn new(
        address: &str,
        ca_pem: &str,
        credential: Credential,
    ) -> Result<Self, ClientBuildError> {
        Self::with_network(&Network::default(), address, ca_pem, credential)
    }

    /// Like [`Api::new`], but over the given network.
    pub fn with_network(
        network: &Network,
        address: &str,
        ca_pem: &str,
        credential: Credential,
    ) -> Result<Self, ClientBuildError> {
        let build_error =
            |problem: String| ClientBuildError { address: address.to_owned(), problem };
        let (client_cert, token) = match credential {
            Credential::Anonymous => (None, None),
            Credential::Token(token) => (None, Some(token)),
            Credential::Certificate(cert) => {
                (Some((cert.cert_pem.into_bytes(), cert.key_pem.into_bytes())), None)
            }
        };
        let identity = Identity::from_pem(Pem { own: client_cert, ca: ca_pem.as_bytes().to_vec() })
            .map_err(|error| build_error(error.to_string()))?;
        let expected =
            ExpectedPeer::name(SERVER_DNS_NAME).map_err(|error| build_error(error.to_string()))?;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| build_error(error.to_string()))?;
        let connector = tls::connector(identity, expected).with_network(network.clone());
        let channel =
            endpoint.connect_timeout(CONNECT_TIMEOUT).connect_with_connector_lazy(connector);
        Ok(Self { channel, token, observed: ObservedRevision::default() })
    }

    /// Makes this client share its observed revision with other clients.
    #[must_use]
    pub fn with_observed_revision(mut self, observed: &ObservedRevision) -> Self {
        self.observed = observed.clone();
        self
    }

    /// Returns the highest revision that this client has observed.
    #[must_use]
    pub fn observed_revision(&self) -> &ObservedRevision {
        &self.observed
    }

    fn request<T>(&self, message: T) -> Result<Request<T>, Status> {
        let mut request = self.stream_request(message)?;
        request.set_timeout(CALL_TIMEOUT);
        Ok(request)
    }

    fn stream_request<T>(&self, message: T) -> Result<Request<T>, Status> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            let value = MetadataValue::try_from(format!("Bearer {token}"));
            let value = value.map_err(|_| {
                Status::new(Code::InvalidArgument, "the token is not a valid header value")
            })?;
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }

    fn registry(&self) -> RegistryClient<Channel> {
        RegistryClient::new(self.channel.clone())
            .max_decoding_message_size(boss_proto::limits::MESSAGE_BYTES_MAX)
    }

    /// Creates an object with a new request ID.
    pub async fn create<T: Resource>(&self, object: T) -> Result<Written<T>, Status> {
        self.create_with_id(object, self.observed.request_id()).await
    }

    /// Creates an object with the given request ID.
    pub async fn create_with_id<T: Resource>(
        &self,
        object: T,
        id: v1::RequestId,
    ) -> Result<Written<T>, Status> {
        let message = v1::CreateRequest {
            object: Some(object.into_object()),
            request_id: Some(id),
            ..Default::default()
        };
        self.observe_write(
            with_timeout(Box::pin(self.registry().create(self.request(message)?)))
                .await?
                .into_inner(),
        )
    }

    /// Starts a create whose request body never ends. Resolves when the server gives up waiting.
    pub async fn unfinished_create(&self) -> Result<(), Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::new(Code::Unavailable, error.to_string()))?;
        let request = self.stream_request(futures_util::stream::pending::<v1::CreateRequest>())?;
        let codec = tonic_prost::ProstCodec::<v1::CreateRequest, v1::WriteResponse>::default();
        let path = PathAndQuery::from_static("/boss.v1.Registry/Create");
        grpc.client_streaming(request, path, codec).await.map(drop)
    }

    /// Replaces an object.
    pub async fn update<T: Resource>(&self, object: T) -> Result<Written<T>, Status> {
        self.update_with_id(object, self.observed.request_id()).await
    }

    /// Replaces an object with the given request ID.
    pub async fn update_with_id<T: Resource>(
        &self,
        object: T,
        id: v1::RequestId,
    ) -> Result<Written<T>, Status> {
        let message = self.request(update_request(object, id))?;
        self.observe_write(
            with_timeout(Box::pin(self.registry().update(message))).await?.into_inner(),
        )
    }

    /// Replaces the status of an object.
    pub async fn update_status<T: Resource>(&self, object: T) -> Result<Written<T>, Status> {
        let message = self.request(update_request(object, self.observed.request_id()))?;
        self.observe_write(
            with_timeout(Box::pin(self.registry().update_status(message))).await?.into_inner(),
        )
    }

    /// Deletes an object.
    pub async fn delete<T: Resource>(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<v1::DeleteResponse, Status> {
        self.delete_with_id::<T>(namespace, name, self.observed.request_id()).await
    }

    /// Deletes an object with the given request ID.
    pub async fn delete_with_id<T: Resource>(
        &self,
        namespace: &str,
        name: &str,
        id: v1::RequestId,
    ) -> Result<v1::DeleteResponse, Status> {
        let message = v1::DeleteRequest {
            key: Some(key::<T>(namespace, name)),
            request_id: Some(id),
            ..v1::DeleteRequest::default()
        };
        let response = with_timeout(Box::pin(self.registry().delete(self.request(message)?)))
            .await?
            .into_inner();
        self.observed.observe(response.revision);
        Ok(response)
    }

    /// Atomically applies the operations if all comparisons hold, with a new request ID.
    pub async fn txn(
        &self,
        compare: Vec<v1::Compare>,
        success: Vec<v1::TxnOperation>,
    ) -> Result<v1::TxnResponse, Status> {
        self.txn_with_id(compare, success, self.observed.request_id()).await
    }

    /// Atomically applies the operations if all comparisons hold, with the given request ID.
    pub async fn txn_with_id(
        &self,
        compare: Vec<v1::Compare>,
        success: Vec<v1::TxnOperation>,
        id: v1::RequestId,
    ) -> Result<v1::TxnResponse, Status> {
        let request_id = Some(id);
        let message = v1::TxnRequest { compare, success, request_id, ..v1::TxnRequest::default() };
        let response =
            with_timeout(Box::pin(self.registry().txn(self.request(message)?))).await?.into_inner();
        self.observed.observe(response.revision);
        Ok(response)
    }

    /// Reads an object with a linearizable read.
    pub async fn get<T: Resource>(&self, namespace: &str, name: &str) -> Result<T, Status> {
        let message =
            v1::GetRequest { key: Some(key::<T>(namespace, name)), ..v1::GetRequest::default() };
        let response =
            with_timeout(Box::pin(self.registry().get(self.request(message)?))).await?.into_inner();
        self.observed.observe(response.revision);
        unpack(response.object)
    }

    /// Reads an object with a linearizable read, and returns the registry revision of that read
    /// too.
    pub async fn get_with_revision<T: Resource>(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<(T, Revision), Status> {
        let message =
            v1::GetRequest { key: Some(key::<T>(namespace, name)), ..v1::GetRequest::default() };
        let response =
            with_timeout(Box::pin(self.registry().get(self.request(message)?))).await?.into_inner();
        self.observed.observe(response.revision);
        Ok((unpack(response.object)?, Revision(response.revision)))
    }

    /// Lists all objects of a kind, page by page. An empty namespace means all namespaces.
    pub async fn list<T: Resource>(&self, namespace: &str) -> Result<(Vec<T>, Revision), Status> {
        let mut items = Vec::new();
        let mut page_token = prost::bytes::Bytes::new();
        loop {
            let message = v1::ListRequest {
                kind: T::KIND.to_string(),
                namespace: namespace.to_owned(),
                page_token,
                ..v1::ListRequest::default()
            };
            let page = with_timeout(Box::pin(self.registry().list(self.request(message)?)))
                .await?
                .into_inner();
            for item in page.items {
                items.push(unpack(Some(item))?);
            }
            self.observed.observe(page.revision);
            if page.next_page_token.is_empty() {
                return Ok((items, Revision(page.revision)));
            }
            page_token = page.next_page_token;
        }
    }

    /// Lists at most `limit` objects, and returns the token for the next page.
    pub async fn list_page<T: Resource>(
        &self,
        namespace: &str,
        limit: u32,
        page_token: prost::bytes::Bytes,
    ) -> Result<(Vec<T>, prost::bytes::Bytes, Revision), Status> {
        let kind = T::KIND.to_string();
        let namespace = namespace.to_owned();
        let message =
            v1::ListRequest { kind, namespace, limit, page_token, ..v1::ListRequest::default() };
        let page = with_timeout(Box::pin(self.registry().list(self.request(message)?)))
            .await?
            .into_inner();
        let items: Result<_, _> = page.items.into_iter().map(|item| unpack(Some(item))).collect();
        Ok((items?, page.next_page_token, Revision(page.revision)))
    }

    /// Watches a kind after a revision, or starts with a full list if no revision is given.
    pub async fn watch<T: Resource>(
        &self,
        namespace: &str,
        from: Option<Revision>,
    ) -> Result<Watch<T>, Status> {
        let message = v1::WatchRequest {
            kind: T::KIND.to_string(),
            namespace: namespace.to_owned(),
            from_revision: from.map(|revision| revision.0),
            ..v1::WatchRequest::default()
        };
        let stream = with_timeout(Box::pin(self.registry().watch(self.stream_request(message)?)))
            .await?
            .into_inner();
        Ok(Watch { stream, kind: std::marker::PhantomData })
    }

    fn observe_write<T: Resource>(
        &self,
        response: v1::WriteResponse,
    ) -> Result<Written<T>, Status> {
        self.observed.observe(response.revision);
        Ok(Written { object: unpack(response.object)?, revision: Revision(response.revision) })
    }

    /// Returns this server's view of the cluster.
    pub async fn status(&self) -> Result<v1::ClusterStatusResponse, Status> {
        let request = self.request(v1::ClusterStatusRequest {})?;
        Ok(with_timeout(ClusterClient::new(self.channel.clone()).status(request))
            .await?
            .into_inner())
    }

    /// Returns the members of the Raft group.
    pub async fn members(&self) -> Result<v1::MembersResponse, Status> {
        let request = self.request(v1::MembersRequest {})?;
        Ok(with_timeout(ClusterClient::new(self.channel.clone()).members(request))
            .await?
            .into_inner())
    }

    /// Returns the caller's identity. Later request IDs carry the revision of the response.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, Status> {
        let request = self.request(v1::WhoAmIRequest {})?;
        let response = with_timeout(AuthClient::new(self.channel.clone()).who_am_i(request))
            .await?
            .into_inner();
        self.observed.observe(response.revision);
        Ok(response)
    }

    /// Asks whether the caller may perform an action.
    pub async fn can_i(
        &self,
        verb: &str,
        resource: &str,
        namespace: &str,
    ) -> Result<v1::CanIResponse, Status> {
        let request = self.request(v1::CanIRequest {
            verb: verb.to_owned(),
            resource: resource.to_owned(),
            namespace: namespace.to_owned(),
            name: String::new(),
        })?;
        Ok(with_timeout(AuthClient::new(self.channel.clone()).can_i(request)).await?.into_inner())
    }

    /// Returns the lines of the log of a pod's current attempt.
    pub async fn log_lines(&self, namespace: &str, name: &str) -> Result<Vec<String>, Status> {
        let request = v1::LogsRequest {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..v1::LogsRequest::default()
        };
        let request = self.stream_request(request)?;
        let mut stream =
            with_timeout(PodsClient::new(self.channel.clone()).logs(request)).await?.into_inner();
        let mut lines = Vec::new();
        while let Some(record) = with_timeout(stream.message()).await? {
            lines.push(String::from_utf8_lossy(&record.content).into_owned());
        }
        Ok(lines)
    }
}

/// One event of a watch.
#[derive(Debug, Clone)]
pub struct Event<T> {
    /// The type of the change.
    pub change: v1::watch_event::Type,
    /// The object after the change, or its last state if it was deleted.
    pub object: T,
    /// The revision of the change.
    pub revision: Revision,
}

/// A message of a watch.
#[derive(Debug, Clone)]
pub enum Delivery<T> {
    /// A change.
    Event(Event<T>),
    /// All changes up to this revision were delivered.
    Bookmark(v1::Bookmark),
}

/// An open watch.
pub struct Watch<T> {
    stream: Streaming<v1::WatchResponse>,
    kind: std::marker::PhantomData<T>,
}

impl<T: Resource> Watch<T> {
    /// Returns the next message. A stream that ends without an error is an error too.
    pub async fn next(&mut self) -> Result<Delivery<T>, Status> {
        loop {
            let message = self.stream.message().await?;
            let message =
                message.ok_or_else(|| Status::new(Code::Unavailable, "the watch ended"))?;
            match message.body {
                Some(watch_response::Body::Event(event)) => {
                    return Ok(Delivery::Event(Event {
                        change: event.r#type(),
                        revision: Revision(event.revision),
                        object: unpack(event.object)?,
                    }));
                }
                Some(watch_response::Body::Bookmark(bookmark)) => {
                    return Ok(Delivery::Bookmark(bookmark));
                }
                None => {}
            }
        }
    }

    /// Returns the next change, skipping bookmarks.
    pub async fn next_event(&mut self) -> Result<Event<T>, Status> {
        loop {
            if let Delivery::Event(event) = self.next().await? {
                return Ok(event);
            }
        }
    }
}

/// Returns the details that the server attached to an error, or the default if there are none.
#[must_use]
pub fn error_info(status: &Status) -> v1::ErrorInfo {
    let bytes = status.metadata().get_bin(ERROR_HEADER).and_then(|value| value.to_bytes().ok());
    bytes.and_then(|bytes| v1::ErrorInfo::decode(bytes).ok()).unwrap_or_default()
}

fn update_request<T: Resource>(object: T, id: v1::RequestId) -> v1::UpdateRequest {
    v1::UpdateRequest {
        object: Some(object.into_object()),
        request_id: Some(id),
        ..Default::default()
    }
}

fn key<T: Resource>(namespace: &str, name: &str) -> v1::ObjectKey {
    v1::ObjectKey {
        kind: T::KIND.to_string(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

fn unpack<T: Resource>(object: Option<v1::Object>) -> Result<T, Status> {
    let unpacked = object.and_then(|object| T::try_from_object(object).ok());
    unpacked
        .ok_or_else(|| Status::new(Code::Internal, format!("the response contains no {}", T::KIND)))
}

// The gRPC deadline is enforced by the server, and a paused server never responds, so enforce it
// here too.
async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response,
        Err(_) => {
            Err(Status::new(Code::DeadlineExceeded, "no response within the test client's timeout"))
        }
    }
}
