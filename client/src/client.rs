//! The client: operations on objects of any kind, and queries about the caller's identity and
//! permissions. Retries are implemented in `call`.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    WARNING_HEADER,
    ids::{Revision, Uid},
    key::Key,
    kind::Kind,
    limits::MESSAGE_BYTES_MAX,
    object::Resource,
    v1::{
        self, RequestId, auth_client::AuthClient, pods_client::PodsClient,
        registry_client::RegistryClient,
    },
};
use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};

use crate::{
    Api, Config, Deadlines, Error, PageOptions, Session, Watch,
    budget::RetryBudget,
    call::{AnyResponse, Attempt, Call, CallFailed, ResponseKind, SendAttempt},
    config::OnWarning,
    credential_errors::Rejections,
    credentials::CallerCredential,
    error::Detail,
    in_process::LocalRevision,
    last_revision::LastRevision,
    servers::{Connection, KeepAlive, PickedServer, Servers},
};

/// How many times a list restarts when its continue token expires.
const LIST_RESTARTS_MAX: usize = 3;
/// How many times a write gets a new request id after the server rejected its revision as too old.
/// The registry keeps advancing meanwhile.
const REQUEST_RENEWALS_MAX: usize = 3;

/// Like [`SendAttempt`], for a write with the given request id.
type SendWrite<'a> = dyn Fn(RequestId, Connection, Request<()>) -> Attempt<'a> + Sync + 'a;

/// A connection to a cluster. Clones share it.
#[derive(Clone)]
pub struct Client {
    shared: Arc<ClientState>,
    deadlines: Deadlines,
}

boss_proto::declare_send_sync!(Client { shared, deadlines });

/// The shared state of a client. Clients derived for other callers share the servers, but have
/// their own credential, retry budget and last revision.
#[derive(Clone)]
pub(crate) struct ClientState {
    pub(crate) servers: Arc<Servers>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Notified when a request has failed on every server.
    pub(crate) all_servers_failed: Arc<Notify>,
    pub(crate) credential: CallerCredential,
    pub(crate) retries: Arc<RetryBudget>,
    pub(crate) last_revision: Arc<LastRevision>,
    pub(crate) on_warning: Option<OnWarning>,
    /// Reads the in-process server's revision directly, which avoids an RPC to fetch it.
    pub(crate) local_revision: Option<LocalRevision>,
}

impl ClientState {
    /// Whether a newer credential is available than the one that this server just rejected.
    pub(crate) fn has_newer_credential(&self, rejected_by: &PickedServer) -> bool {
        if self.credential.renew(rejected_by.token()) {
            return true;
        }
        if self.credential.reload().is_ok_and(|changed| changed) {
            self.servers.redial();
        }
        // The certificate is bound to the connection, and another request may already have
        // reconnected with a newer one.
        self.servers.is_replaced(rejected_by)
    }

    /// Records that this server rejected the credential, and returns whether that now holds for the
    /// whole cluster.
    pub(crate) fn record_rejection(
        &self,
        rejections: &mut Rejections,
        server: &PickedServer,
    ) -> bool {
        rejections.add(server.address(), &self.servers.addresses(), self.clock.monotonic())
    }

    /// Records a revision from a response.
    pub(crate) fn observe_revision(&self, revision: u64) {
        self.last_revision.observe(revision, &*self.clock);
    }

    /// Reports the policy warnings of an admitted write.
    pub(crate) fn warn<W: AsRef<str>>(&self, warnings: impl IntoIterator<Item = W>) {
        let Some(on_warning) = &self.on_warning else { return };
        warnings.into_iter().for_each(|warning| on_warning(warning.as_ref()));
    }

    pub(crate) fn warn_from_metadata(&self, metadata: &MetadataMap) {
        let headers =
            metadata.get_all_bin(WARNING_HEADER).iter().filter_map(|value| value.to_bytes().ok());
        self.warn(headers.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()));
    }
}

/// The consistency of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Read {
    /// Sees every write that was acknowledged before.
    #[default]
    Linearizable,
    /// Reads the contacted server's local state, without a round trip to the leader.
    Local {
        /// The minimum revision of that state.
        at_least: Revision,
    },
    /// Reads the state at a past revision, within the retained history. Current permissions apply.
    At(Revision),
}

impl Read {
    pub(crate) fn to_proto(self) -> (i32, u64) {
        match self {
            Self::Linearizable => (v1::Consistency::Linearizable.into(), 0),
            Self::Local { at_least } => (v1::Consistency::Local.into(), at_least.0),
            Self::At(_) => (v1::Consistency::Linearizable.into(), 0),
        }
    }

    pub(crate) fn at_revision(self) -> Option<u64> {
        match self {
            Self::At(revision) => Some(revision.0),
            Self::Linearizable | Self::Local { .. } => None,
        }
    }
}

/// Selects the objects of a list or a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The kind of the objects.
    pub kind: Kind,
    /// The namespace. Empty means all namespaces.
    pub namespace: String,
    /// A label selector such as `app=web,tier!=db`. Empty selects all.
    pub labels: String,
    /// A field selector such as `spec.nodeName=n1`. Empty selects all.
    pub fields: String,
    /// Restricts a watch to the object with this name.
    pub name: String,
}

impl Query {
    /// Selects all objects of a kind.
    #[must_use]
    pub fn all(kind: Kind) -> Self {
        let empty = String::new;
        Self { kind, namespace: empty(), labels: empty(), fields: empty(), name: empty() }
    }

    /// Restricts the query to one namespace.
    #[must_use]
    pub fn in_namespace(self, namespace: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), ..self }
    }

    /// Sets the label selector.
    #[must_use]
    pub fn labels(self, selector: impl Into<String>) -> Self {
        Self { labels: selector.into(), ..self }
    }

    /// Sets the field selector.
    #[must_use]
    pub fn fields(self, selector: impl Into<String>) -> Self {
        Self { fields: selector.into(), ..self }
    }

    /// Restricts a watch to the object with this name.
    #[must_use]
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }
}

/// A consistent list of objects.
#[derive(Debug, Clone, PartialEq)]
pub struct Objects {
    /// The objects, in key order.
    pub objects: Vec<v1::Object>,
    /// The revision at which the list was read. A watch that starts after it misses nothing.
    pub revision: Revision,
}

/// Options for a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// A precondition on the object's uid.
    pub uid: Option<Uid>,
    /// A precondition on the object's resource version.
    pub resource_version: Option<Revision>,
    /// Overrides the pod's grace period.
    pub grace_period_seconds: Option<u32>,
    /// Set by agents that have proven that the sandbox no longer exists.
    pub absence_proven: bool,
    /// The propagation policy for the object's dependents.
    pub propagation: v1::Propagation,
    /// Validates the deletion without committing it.
    pub dry_run: bool,
}

/// The result of a deletion.
#[derive(Debug, Clone, PartialEq)]
pub struct Deleted {
    /// The object's last state, or its current state with a deletion timestamp.
    pub object: v1::Object,
    /// The revision of the deletion.
    pub revision: Revision,
    /// Whether the object was removed. If not, it is still terminating.
    pub gone: bool,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client that connects on first use. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the configuration has no server, or its certificates or token are unreadable or
    /// invalid.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use boss_client::{Client, Config, Credentials, Source};
    ///
    /// let servers = vec!["server-1:7400".parse()?, "server-2:7400".parse()?];
    /// let credentials = Credentials::Token(Source::File("token".into()));
    /// let client = Client::connect(Config::new(servers, Source::File("ca.pem".into()), credentials))?;
    /// println!("{:?}", client.who_am_i().await?);
    /// # Ok(()) }
    /// ```
    pub fn connect(config: Config) -> Result<Self, Error> {
        Self::connect_with(config, KeepAlive::DEFAULT)
    }

    /// Like [`Self::connect`], for a node agent. Its heartbeats keep the connection alive, so it
    /// sends keep-alive pings less often.
    ///
    /// # Errors
    /// The same as for [`Self::connect`].
    pub fn connect_as_agent(config: Config) -> Result<Self, Error> {
        Self::connect_with(config, KeepAlive::AGENT)
    }

    fn connect_with(config: Config, keep_alive: KeepAlive) -> Result<Self, Error> {
        let (credential, identity) = CallerCredential::load(&config)?;
        let shared = ClientState {
            servers: Arc::new(Servers::new(&config, identity, keep_alive)?),
            clock: config.clock,
            all_servers_failed: Arc::default(),
            credential,
            retries: Arc::default(),
            last_revision: Arc::default(),
            on_warning: config.on_warning,
            local_revision: None,
        };
        Ok(Self::new(shared, config.deadlines))
    }

    pub(crate) fn new(shared: ClientState, deadlines: Deadlines) -> Self {
        Self { shared: Arc::new(shared), deadlines }
    }

    /// Returns a client with the same connections and different deadlines.
    #[must_use]
    pub fn with_deadlines(&self, deadlines: Deadlines) -> Self {
        Self { shared: Arc::clone(&self.shared), deadlines }
    }

    /// Returns typed access to one kind. `namespace` is empty for cluster-scoped kinds; in lists,
    /// empty means all namespaces.
    #[must_use]
    pub fn api<K: Resource>(&self, namespace: impl Into<String>) -> Api<K> {
        Api::new(self.clone(), namespace.into())
    }

    /// Creates an object, and returns it with the fields that the server filled in.
    pub async fn create(&self, object: v1::Object) -> Result<v1::Object, Error> {
        let build_request = |id| v1::CreateRequest {
            object: Some(object.clone()),
            request_id: Some(id),
            ..Default::default()
        };
        let response = self
            .write(build_request, |channel, request| async move {
                registry(channel).create(request).await
            })
            .await?;
        self.written_object(response)
    }

    /// Replaces an object, except for its status. A `resource_version` in it is a precondition.
    pub async fn update(&self, object: v1::Object) -> Result<v1::Object, Error> {
        let build_request = |id| v1::UpdateRequest {
            object: Some(object.clone()),
            request_id: Some(id),
            ..Default::default()
        };
        let response = self
            .write(build_request, |channel, request| async move {
                registry(channel).update(request).await
            })
            .await?;
        self.written_object(response)
    }

    /// Replaces an object's status alone. A `resource_version` in it is a precondition.
    pub async fn update_status(&self, object: v1::Object) -> Result<v1::Object, Error> {
        let build_request = |id| v1::UpdateRequest {
            object: Some(object.clone()),
            request_id: Some(id),
            ..Default::default()
        };
        let response = self
            .write(build_request, |channel, request| async move {
                registry(channel).update_status(request).await
            })
            .await?;
        self.written_object(response)
    }

    /// Deletes an object, or marks it for deletion if it must terminate first.
    pub async fn delete(&self, key: &Key, options: &DeleteOptions) -> Result<Deleted, Error> {
        self.send_delete(|id| delete_request(key, options, id)).await
    }

    /// Deletes a pod unless a PodDisruptionBudget currently forbids it, in which case the error's
    /// reason is `DISRUPTION_BUDGET`.
    pub async fn evict(&self, key: &Key, options: &DeleteOptions) -> Result<Deleted, Error> {
        self.send_delete(|id| v1::DeleteRequest { evict: true, ..delete_request(key, options, id) })
            .await
    }

    async fn send_delete(
        &self,
        build_request: impl Fn(RequestId) -> v1::DeleteRequest + Sync,
    ) -> Result<Deleted, Error> {
        let response = self
            .write(build_request, |channel, request| async move {
                registry(channel).delete(request).await
            })
            .await?;
        self.observe_revision(response.revision);
        let object =
            response.object.ok_or_else(|| malformed_response("a deletion without its object"))?;
        Ok(Deleted { object, revision: Revision(response.revision), gone: response.gone })
    }

    /// Gets one object with a linearizable read.
    pub async fn get(&self, key: &Key) -> Result<v1::Object, Error> {
        self.get_at(key, Read::Linearizable).await
    }

    /// Gets one object with the given consistency.
    pub async fn get_at(&self, key: &Key, read: Read) -> Result<v1::Object, Error> {
        let (consistency, min_revision) = read.to_proto();
        let request = v1::GetRequest {
            key: Some(key.to_proto()),
            consistency,
            min_revision,
            at_revision: read.at_revision(),
            subresource: String::new(),
        };
        self.send_get(request).await
    }

    /// Gets one object, for callers that may read only its `status` or `scale` subresource. With
    /// `scale`, the pod template is omitted.
    pub async fn get_subresource(&self, key: &Key, subresource: &str) -> Result<v1::Object, Error> {
        let key = Some(key.to_proto());
        self.send_get(v1::GetRequest {
            key,
            subresource: subresource.to_owned(),
            ..Default::default()
        })
        .await
    }

    async fn send_get(&self, request: v1::GetRequest) -> Result<v1::Object, Error> {
        let response = self
            .unary(request, |channel, request| async move { registry(channel).get(request).await })
            .await?;
        self.observe_revision(response.revision);
        response.object.ok_or_else(|| malformed_response("a response without its object"))
    }

    /// Lists all objects of a query at one revision, fetching as many pages as needed.
    pub async fn list(&self, query: &Query) -> Result<Objects, Error> {
        self.list_at(query, Read::Linearizable).await
    }

    /// Like [`Client::list`], with the given consistency.
    pub async fn list_at(&self, query: &Query, read: Read) -> Result<Objects, Error> {
        let mut restarts = 0;
        loop {
            match self.list_pages(query, read).await {
                // The first page's revision is no longer retained: restart at a newer one.
                Err(Error::Expired { .. })
                    if restarts < LIST_RESTARTS_MAX && read.at_revision().is_none() =>
                {
                    restarts += 1
                }
                result => return result,
            }
        }
    }

    async fn list_pages(&self, query: &Query, read: Read) -> Result<Objects, Error> {
        let mut options = PageOptions { read, ..PageOptions::default() };
        let mut objects = Vec::new();
        loop {
            let page = self.list_page(query, &options).await?;
            objects.extend(page.objects);
            match page.continue_token {
                Some(token) => options.continue_token = token,
                None => return Ok(Objects { objects, revision: page.revision }),
            }
        }
    }

    /// Returns a watch that starts with the full list and then delivers changes indefinitely.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: &boss_client::Client) -> Result<(), boss_client::Error> {
    /// use boss_client::{Query, watch::Item};
    /// use boss_proto::kind::Kind;
    ///
    /// let mut watch = client.watch(Query::all(Kind::Pod).in_namespace("default"));
    /// loop {
    ///     match watch.next().await? {
    ///         Item::Restarted { objects, .. } => println!("{} pods", objects.len()),
    ///         Item::Event { kind, object, .. } => println!("{kind:?}: {:?}", object.key()),
    ///         Item::Interrupted(error) => eprintln!("reconnecting: {error}"),
    ///         Item::Bookmark(_) => {}
    ///     }
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn watch(&self, query: Query) -> Watch {
        Watch::new(Arc::clone(&self.shared), self.deadlines, query, None)
    }

    /// Returns a watch of all changes after `revision`.
    #[must_use]
    pub fn watch_after(&self, query: Query, revision: Revision) -> Watch {
        Watch::new(Arc::clone(&self.shared), self.deadlines, query, Some(revision))
    }

    /// Streams the log of a pod. The stream fails if the connection to its server is lost.
    pub async fn logs(&self, request: v1::LogsRequest) -> Result<Streaming<v1::LogRecord>, Error> {
        let send = |channel, request| async move {
            PodsClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .logs(request)
                .await
        };
        self.open_stream(request, send).await
    }

    /// Returns the identity under which the caller is authenticated.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, Error> {
        let send =
            |channel, request| async move { AuthClient::new(channel).who_am_i(request).await };
        let response = self.unary(v1::WhoAmIRequest {}, send).await?;
        self.observe_revision(response.revision);
        self.shared.last_revision.mark_fresh(&*self.shared.clock);
        Ok(response)
    }

    /// Checks whether the caller may perform an action.
    pub async fn can_i(&self, request: v1::CanIRequest) -> Result<v1::CanIResponse, Error> {
        self.unary(request, |channel, request| async move {
            AuthClient::new(channel).can_i(request).await
        })
        .await
    }

    /// Lists the caller's permissions in a namespace, or the cluster-wide ones if the namespace is
    /// empty.
    pub async fn list_rights(&self, namespace: &str) -> Result<v1::ListRightsResponse, Error> {
        let request = v1::ListRightsRequest { namespace: namespace.to_owned() };
        self.unary(request, |channel, request| async move {
            AuthClient::new(channel).list_rights(request).await
        })
        .await
    }

    /// Explains why the caller, or a user that it may impersonate, is allowed or denied an action.
    pub async fn explain(&self, request: v1::ExplainRequest) -> Result<v1::ExplainResponse, Error> {
        self.unary(request, |channel, request| async move {
            AuthClient::new(channel).explain(request).await
        })
        .await
    }

    /// Returns a channel to one healthy server, for streams that the caller opens itself.
    #[must_use]
    pub fn session(&self) -> Session {
        Session::new(Arc::clone(&self.shared))
    }

    pub(crate) fn shared(&self) -> &ClientState {
        &self.shared
    }

    pub(crate) fn shared_arc(&self) -> Arc<ClientState> {
        Arc::clone(&self.shared)
    }

    /// The newest incarnation of the cluster that this client has seen. A restore from a backup
    /// starts a new one.
    #[must_use]
    pub fn incarnation(&self) -> boss_proto::ids::Incarnation {
        self.shared.servers.incarnation()
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.shared.clock
    }

    pub(crate) fn deadlines(&self) -> Deadlines {
        self.deadlines
    }

    pub(crate) fn attempt_deadline(&self) -> Duration {
        self.deadlines.attempt
    }

    pub(crate) fn overall_deadline(&self) -> Duration {
        self.deadlines.overall
    }

    pub(crate) fn observe_revision(&self, revision: u64) {
        self.shared.observe_revision(revision);
    }

    /// Passes warnings to [`Config::on_warning`], like those of a server.
    pub fn warn(&self, warnings: &[String]) {
        self.shared.warn(warnings);
    }

    pub(crate) fn written_object(&self, response: v1::WriteResponse) -> Result<v1::Object, Error> {
        self.observe_revision(response.revision);
        response.object.ok_or_else(|| malformed_response("a write response without its object"))
    }

    pub(crate) async fn unary<M, R, F, Fut>(&self, message: M, send: F) -> Result<R, Error>
    where
        M: Clone + Sync,
        R: Send + 'static,
        F: Fn(Connection, Request<M>) -> Fut + Sync,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let send = |connection, request: Request<()>| {
            AnyResponse::of(send(connection, request.map(|()| message.clone())))
        };
        Ok(self.call(ResponseKind::Message, &send).await?.downcast())
    }

    /// Performs an RPC whose response is a stream.
    pub(crate) async fn open_stream<M, R, F, Fut>(&self, message: M, send: F) -> Result<R, Error>
    where
        M: Clone + Sync,
        R: Send + 'static,
        F: Fn(Connection, Request<M>) -> Fut + Sync,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let send = |connection, request: Request<()>| {
            AnyResponse::of(send(connection, request.map(|()| message.clone())))
        };
        Ok(self.call(ResponseKind::Stream, &send).await?.downcast())
    }

    /// Performs a write. All retries use the same request id.
    pub(crate) async fn write<M, R, F, Fut>(
        &self,
        build_request: impl Fn(RequestId) -> M + Sync,
        send: F,
    ) -> Result<R, Error>
    where
        R: Send + 'static,
        F: Fn(Connection, Request<M>) -> Fut + Sync,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let send = |id, connection, request: Request<()>| {
            AnyResponse::of(send(connection, request.map(|()| build_request(id))))
        };
        Ok(self.write_any(&send).await?.downcast())
    }

    /// The future is boxed, because the crate that polls an `async fn` compiles it.
    fn call<'a>(
        &'a self,
        response_kind: ResponseKind,
        send: &'a SendAttempt<'a>,
    ) -> BoxFuture<'a, Result<AnyResponse, Error>> {
        let call = Call::new(&self.shared, self.deadlines, response_kind);
        Box::pin(async { call.run(send).await.map_err(|failed| failed.error) })
    }

    /// The future is boxed, as that of `call` is.
    fn write_any<'a>(
        &'a self,
        send: &'a SendWrite<'a>,
    ) -> BoxFuture<'a, Result<AnyResponse, Error>> {
        Box::pin(self.write_with_current_id(send))
    }

    async fn write_with_current_id(&self, send: &SendWrite<'_>) -> Result<AnyResponse, Error> {
        let mut renewals = 0;
        let deadlines = self.refresh_revision().await?;
        loop {
            let id = self.request_id();
            let observed = Revision(id.seen_revision);
            let call = Call::new(&self.shared, deadlines, ResponseKind::Message);
            match call.run(&|connection, request| send(id.clone(), connection, request)).await {
                Ok(response) => return Ok(response),
                // The id's revision was too old, and no attempt can have taken effect, so a new id
                // is safe.
                Err(CallFailed {
                    error: Error::RequestExpired { current, .. },
                    is_outcome_unknown: false,
                }) if renewals < REQUEST_RENEWALS_MAX && current > observed => {
                    renewals += 1;
                    self.observe_revision(current.0);
                }
                Err(failed) => return Err(failed.into_write_error()),
            }
        }
    }

    /// Fetches the registry's revision before a request id is created, unless a recent one is
    /// known. With too old a revision in its id, a write could not be retried after a lost attempt.
    /// Returns the remaining deadlines.
    ///
    /// # Errors
    /// Fails if no server responds. Nothing has been written in that case.
    pub(crate) async fn refresh_revision(&self) -> Result<Deadlines, Error> {
        let ClientState { last_revision, clock, local_revision, .. } = &*self.shared;
        if let Some(revision) = local_revision {
            self.observe_revision(revision().0);
            return Ok(self.deadlines);
        }
        if last_revision.is_fresh(&**clock) {
            return Ok(self.deadlines);
        }
        let started_at = clock.monotonic();
        let overall = self.deadlines.overall;
        let refresh = async {
            let _guard = last_revision.lock_refresh().await;
            if last_revision.is_fresh(&**clock) { Ok(()) } else { self.who_am_i().await.map(drop) }
        };
        match tokio::time::timeout(overall, Box::pin(refresh)).await {
            Ok(Err(Error::Timeout(detail) | Error::Unavailable(detail))) => {
                Err(Error::Unavailable(detail))
            }
            Err(_elapsed) => Err(Error::Unavailable(Detail::new(format!(
                "no server answered within {overall:?}"
            )))),
            // A rejection is ignored here: the write itself reports it.
            Ok(_) => {
                let remaining =
                    overall.saturating_sub(clock.monotonic().saturating_sub(started_at));
                Ok(Deadlines { overall: remaining, ..self.deadlines })
            }
        }
    }

    /// Creates a request id. Its randomness comes from the client's clock, so that simulations are
    /// deterministic.
    pub(crate) fn request_id(&self) -> RequestId {
        let random = [self.shared.clock.random_u64(), self.shared.clock.random_u64()];
        let nonce: Vec<u8> = random.iter().flat_map(|number| number.to_be_bytes()).collect();
        RequestId { seen_revision: self.shared.last_revision.revision(), nonce: nonce.into() }
    }
}

pub(crate) fn registry(connection: Connection) -> RegistryClient<Connection> {
    RegistryClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn delete_request(key: &Key, options: &DeleteOptions, request_id: RequestId) -> v1::DeleteRequest {
    let preconditions = v1::Preconditions {
        resource_version: options.resource_version.map(|revision| revision.0),
        uid: options.uid.as_ref().map(|uid| uid.as_str().to_owned()),
    };
    v1::DeleteRequest {
        key: Some(key.to_proto()),
        request_id: Some(request_id),
        preconditions: Some(preconditions),
        grace_period_seconds: options.grace_period_seconds,
        absence_proven: options.absence_proven,
        propagation: options.propagation.into(),
        dry_run: options.dry_run,
        evict: false,
    }
}

pub(crate) fn malformed_response(description: &str) -> Error {
    Error::Internal(Detail::new(format!("the server sent {description}")))
}
