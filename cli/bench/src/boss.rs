//! Benchmark workers for a Boss cluster, on the config maps of one namespace. They use the
//! generated gRPC client, to measure the server without the SDK's overhead.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::Tasks,
};
use boss_client::{Client, Config, Error, Session, WriteStream, WriteStreamOptions};
use boss_proto::{
    encoded,
    kind::Kind,
    limits::{LIST_PAGE_MAX, MESSAGE_BYTES_MAX},
    v1::{
        self, compare, registry_client::RegistryClient, streamed_result, txn_operation,
        watch_response,
    },
};
use tonic::{
    Code, Request, Status, Streaming, client::Grpc, codegen::http::uri::PathAndQuery,
    transport::Channel,
};
use tonic_prost::ProstCodec;

use super::{
    fan_out::EventFeed,
    keys::{KeySpace, Random, random_value},
    load::{OperationError, Pace, Worker, drive},
    plan::Stop,
    summary::Summary,
};

/// The number of concurrent creates while the key space is filled.
const FILL_CONCURRENCY: usize = 256;
/// A missing object would fail every later write to it, so creates are retried through brief disk
/// stalls.
const CREATE_ATTEMPTS: u32 = 10;
const CREATE_BACKOFF: Duration = Duration::from_millis(500);

/// The objects that a benchmark reads and writes.
#[derive(Debug, Clone)]
pub struct Target {
    /// The namespace of the objects.
    pub namespace: Arc<str>,
    /// The names of the objects.
    pub keys: KeySpace,
    /// The size of each value, in bytes.
    pub value_bytes: usize,
}

/// Connections to a cluster's servers, assigned round-robin.
#[derive(Clone)]
pub struct Connections {
    clients: Vec<Client>,
    sessions: Vec<Session>,
    /// The highest revision in any response, which request IDs must carry.
    latest_revision: Arc<AtomicU64>,
}

impl Connections {
    /// Creates `count` connections, spread over the servers of `config`. Each connects on first
    /// use.
    pub fn open(config: &Config, count: usize) -> Result<Self, Error> {
        let servers = config.servers.iter().cycle().take(count);
        let client = |server: &boss_client::Endpoint| {
            Client::connect(Config { servers: vec![server.clone()], ..config.clone() })
        };
        let clients: Vec<Client> = servers.map(client).collect::<Result<_, _>>()?;
        let sessions = clients.iter().map(Client::session).collect();
        Ok(Self { clients, sessions, latest_revision: Arc::default() })
    }

    /// Fetches the registry's current revision. Request IDs with revision 0 are rejected once the
    /// registry has started to expire old IDs.
    pub async fn observe_revision(&self, namespace: &str) -> Result<(), OperationError> {
        for mut caller in self.callers(1) {
            let kind = Kind::ConfigMap.to_string();
            let namespace = namespace.to_owned();
            let message =
                v1::ListRequest { kind, namespace, limit: 1, ..v1::ListRequest::default() };
            let response = caller
                .registry
                .list(caller.session.request(message))
                .await
                .map_err(operation_error)?;
            caller.observe(response.get_ref().revision);
        }
        Ok(())
    }

    /// Creates writers that share one write stream per connection. The streams live as long as
    /// `tasks`.
    pub fn streams(&self, count: usize, target: &Target, tasks: &Tasks) -> Vec<StreamPut> {
        let stream = |client: &Client| client.write_stream(tasks, WriteStreamOptions::default());
        let streams: Vec<WriteStream> = self.clients.iter().map(stream).collect();
        let writer = |(number, caller): (usize, Caller)| StreamPut {
            stream: streams[number % streams.len()].clone(),
            put: Put::new(caller, target.clone()),
        };
        self.callers(count).enumerate().map(writer).collect()
    }

    /// Creates the callers of a run, spread over the connections.
    pub fn callers(&self, count: usize) -> impl Iterator<Item = Caller> + '_ {
        let seed = SystemClock.random_u64();
        (0..count).map(move |number| {
            let session = self.sessions[number % self.sessions.len()].clone();
            let registry =
                RegistryClient::new(session.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let random = Random::new(seed ^ (number as u64).wrapping_mul(0xD6E8_FEB8_6659_FD93));
            Caller { session, registry, random, latest_revision: Arc::clone(&self.latest_revision) }
        })
    }
}

/// One benchmark client, bound to one connection.
pub struct Caller {
    session: Session,
    registry: RegistryClient<Channel>,
    random: Random,
    latest_revision: Arc<AtomicU64>,
}

impl Caller {
    fn request_id(&mut self) -> v1::RequestId {
        let nonce = self.random.nonce().to_vec().into();
        v1::RequestId { seen_revision: self.latest_revision.load(Ordering::Relaxed), nonce }
    }

    fn observe(&self, revision: u64) {
        self.latest_revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Creates an object, retrying transient errors with the same request ID.
    async fn create(&mut self, object: v1::Object) -> Result<(), OperationError> {
        let message = v1::CreateRequest {
            object: Some(object),
            request_id: Some(self.request_id()),
            ..v1::CreateRequest::default()
        };
        let mut attempts = 1;
        loop {
            match self.registry.create(self.session.request(message.clone())).await {
                Ok(response) => {
                    self.observe(response.get_ref().revision);
                    return Ok(());
                }
                Err(status) if attempts < CREATE_ATTEMPTS && is_transient(&status) => attempts += 1,
                Err(status) => return Err(operation_error(status)),
            }
            tokio::time::sleep(CREATE_BACKOFF).await;
        }
    }

    async fn update(&mut self, object: v1::Object) -> Result<(), OperationError> {
        let message = v1::UpdateRequest {
            object: Some(object),
            request_id: Some(self.request_id()),
            ..v1::UpdateRequest::default()
        };
        let response =
            self.registry.update(self.session.request(message)).await.map_err(operation_error)?;
        self.observe(response.get_ref().revision);
        Ok(())
    }

    async fn get(
        &mut self,
        namespace: &str,
        name: String,
        consistency: v1::Consistency,
    ) -> Result<(), OperationError> {
        let key = v1::ObjectKey {
            kind: Kind::ConfigMap.to_string(),
            namespace: namespace.to_owned(),
            name,
        };
        let message = v1::GetRequest {
            key: Some(key),
            consistency: consistency.into(),
            ..v1::GetRequest::default()
        };
        self.registry.get(self.session.request(message)).await.map_err(operation_error)?;
        Ok(())
    }

    /// Fetches a page without decoding its objects. Decoding ten thousand would cost the client
    /// more than sending them costs the server.
    async fn list(
        &mut self,
        request: Request<v1::ListRequest>,
    ) -> Result<encoded::ListResponse, OperationError> {
        let mut client =
            Grpc::new(self.session.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        client.ready().await.map_err(|error| OperationError(error.to_string()))?;
        let codec = ProstCodec::<v1::ListRequest, encoded::ListResponse>::default();
        let path = PathAndQuery::from_static("/boss.v1.Registry/List");
        Ok(client.unary(request, path, codec).await.map_err(operation_error)?.into_inner())
    }
}

/// Returns whether the same request may succeed a little later.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable)
}

fn operation_error(status: Status) -> OperationError {
    OperationError(format!(
        "{:?}: {}",
        status.code(),
        status.message().chars().take(80).collect::<String>()
    ))
}

fn config_map(namespace: &str, name: String, value: &str) -> v1::Object {
    let metadata = v1::ObjectMeta { name, namespace: namespace.to_owned(), ..Default::default() };
    let data = [("value".to_owned(), value.to_owned())].into();
    v1::ConfigMap { metadata: Some(metadata), data, ..Default::default() }.into()
}

/// Creates all objects of the target.
pub async fn fill(connections: &Connections, target: &Target) -> Summary {
    fill_from(connections, target, 0).await
}

/// Creates the objects of the target, starting with number `first`.
pub async fn fill_from(connections: &Connections, target: &Target, first: u64) -> Summary {
    // Ignore errors: the first create fails in the same way, and that failure is counted.
    drop(connections.observe_revision(&target.namespace).await);
    let next = Arc::new(AtomicU64::new(first));
    let callers = connections.callers(FILL_CONCURRENCY);
    let fillers = callers
        .map(|caller| Fill { caller, target: target.clone(), next: Arc::clone(&next) })
        .collect();
    let total = target.keys.len.saturating_sub(first);
    drive::<Fill>(fillers, Pace { stop: Stop::Total(total), rate: None }).await
}

struct Fill {
    caller: Caller,
    target: Target,
    next: Arc<AtomicU64>,
}

impl Worker for Fill {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let name = self.target.keys.name(self.next.fetch_add(1, Ordering::Relaxed));
        let value = random_value(self.target.value_bytes, &mut self.caller.random);
        self.caller.create(config_map(&self.target.namespace, name, &value)).await
    }
}

/// A worker that replaces objects of the target.
pub struct Put {
    caller: Caller,
    target: Target,
    value: String,
}

impl Put {
    /// Creates a worker that writes through `caller`.
    #[must_use]
    pub fn new(mut caller: Caller, target: Target) -> Self {
        let value = random_value(target.value_bytes, &mut caller.random);
        Self { caller, target, value }
    }

    fn next_object(&mut self) -> v1::Object {
        let name = self.target.keys.random_name(&mut self.caller.random);
        // Change the value each time, because an update that changes nothing is not written.
        let prefix = random_value(self.value.len().min(16), &mut self.caller.random);
        self.value.replace_range(..prefix.len(), &prefix);
        config_map(&self.target.namespace, name, &self.value)
    }
}

impl Worker for Put {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let object = self.next_object();
        self.caller.update(object).await
    }
}

/// A worker that replaces objects of the target through a shared write stream.
pub struct StreamPut {
    stream: WriteStream,
    put: Put,
}

impl Worker for StreamPut {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let to_error = |error: Error| OperationError(error.to_string().chars().take(80).collect());
        let pending = self.stream.update(self.put.next_object()).await.map_err(to_error)?;
        match pending.answer().await.map_err(to_error)?.outcome {
            Some(streamed_result::Outcome::Refused(refusal)) => {
                Err(OperationError(refusal.message.chars().take(80).collect()))
            }
            _ => Ok(()),
        }
    }
}

/// A worker that replaces objects of the target in transactions that require them to exist.
pub struct Txn(Put);

impl Txn {
    /// Creates a worker that writes through `caller`.
    #[must_use]
    pub fn new(caller: Caller, target: Target) -> Self {
        Self(Put::new(caller, target))
    }
}

impl Worker for Txn {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let object = self.0.next_object();
        let key = object.key().map(|key| key.to_proto());
        let update = v1::UpdateRequest { object: Some(object), ..v1::UpdateRequest::default() };
        let message = v1::TxnRequest {
            compare: vec![v1::Compare { key, condition: Some(compare::Condition::Exists(true)) }],
            success: vec![v1::TxnOperation {
                operation: Some(txn_operation::Operation::Update(update)),
            }],
            request_id: Some(self.0.caller.request_id()),
            ..v1::TxnRequest::default()
        };
        let caller = &mut self.0.caller;
        let response = caller
            .registry
            .txn(caller.session.request(message))
            .await
            .map_err(operation_error)?
            .into_inner();
        caller.observe(response.revision);
        if response.succeeded {
            Ok(())
        } else {
            Err(OperationError("the transaction's comparison failed".to_owned()))
        }
    }
}

/// A worker that reads single objects of the target.
pub struct Get {
    caller: Caller,
    target: Target,
    consistency: v1::Consistency,
}

impl Get {
    /// Creates a worker that reads with this consistency.
    #[must_use]
    pub fn new(caller: Caller, target: Target, consistency: v1::Consistency) -> Self {
        Self { caller, target, consistency }
    }
}

impl Worker for Get {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let name = self.target.keys.random_name(&mut self.caller.random);
        self.caller.get(&self.target.namespace, name, self.consistency).await
    }
}

/// A worker that reads or replaces single objects of the target.
pub struct Mixed {
    put: Put,
    reads_percent: u64,
}

impl Mixed {
    /// Creates a worker that reads in `reads_percent` percent of its operations.
    #[must_use]
    pub fn new(caller: Caller, target: Target, reads_percent: u8) -> Self {
        Self { put: Put::new(caller, target), reads_percent: reads_percent.into() }
    }
}

impl Worker for Mixed {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let Put { caller, target, .. } = &mut self.put;
        if caller.random.below(100) < self.reads_percent {
            let name = target.keys.random_name(&mut caller.random);
            return caller.get(&target.namespace, name, v1::Consistency::Linearizable).await;
        }
        self.put.run_once().await
    }
}

/// A worker that lists all objects of the target, page by page.
pub struct List {
    caller: Caller,
    target: Target,
}

impl List {
    /// Creates a worker that lists through `caller`.
    #[must_use]
    pub fn new(caller: Caller, target: Target) -> Self {
        Self { caller, target }
    }
}

impl Worker for List {
    async fn run_once(&mut self) -> Result<(), OperationError> {
        let mut listed_count = 0;
        let mut page_token = Default::default();
        loop {
            let message = v1::ListRequest {
                kind: Kind::ConfigMap.to_string(),
                namespace: self.target.namespace.to_string(),
                limit: u32::try_from(LIST_PAGE_MAX).unwrap_or(u32::MAX),
                page_token,
                ..v1::ListRequest::default()
            };
            let request = self.caller.session.request(message);
            let page = self.caller.list(request).await?;
            listed_count += page.items.len() as u64;
            if page.next_page_token.is_empty() {
                break;
            }
            page_token = page.next_page_token;
        }
        // Otherwise a fast but incomplete list would count as a success.
        if listed_count == self.target.keys.len {
            Ok(())
        } else {
            Err(OperationError("the list is not complete".to_owned()))
        }
    }
}

/// A watch of all objects of the target.
pub struct Feed(Streaming<v1::WatchResponse>);

impl Feed {
    /// Opens a watch from the latest observed revision.
    pub async fn open(mut caller: Caller, target: &Target) -> Result<Self, OperationError> {
        let message = v1::WatchRequest {
            kind: Kind::ConfigMap.to_string(),
            namespace: target.namespace.to_string(),
            from_revision: Some(caller.latest_revision.load(Ordering::Relaxed)),
            ..v1::WatchRequest::default()
        };
        let request = caller.session.request(message);
        Ok(Self(caller.registry.watch(request).await.map_err(operation_error)?.into_inner()))
    }
}

impl EventFeed for Feed {
    async fn next(&mut self) -> Result<u64, OperationError> {
        match self.0.message().await.map_err(operation_error)? {
            Some(v1::WatchResponse { body: Some(watch_response::Body::Event(_)) }) => Ok(1),
            Some(_) => Ok(0),
            None => Err(OperationError("the watch ended".to_owned())),
        }
    }
}
