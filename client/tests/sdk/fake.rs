//! Fake servers that respond from a script shared by the whole cluster: the n-th request gets the
//! n-th step, whichever server it reaches.
#![expect(
    clippy::disallowed_methods,
    reason = "the fake servers return the errors that a test scripts"
)]

use std::{
    collections::VecDeque,
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use boss_base::{
    pki::{CertificateAuthority, Subject},
    tasks::Tasks,
    tls::{ClientAuth, Identity, Limits, Listener, Pem, server_acceptor},
};
use boss_client::{Client, Config, Credentials, Deadlines, Endpoint, Source};
use boss_proto::{
    SERVER_DNS_NAME,
    limits::{REQUEST_BYTES_MAX, STREAMS_PER_CONNECTION_MAX},
    object::Resource,
    v1::{
        self,
        auth_server::{Auth, AuthServer},
        pods_server::{Pods, PodsServer},
        registry_server::{Registry, RegistryServer},
        streamed_result::Outcome,
        watch_event::Type,
        watch_response::Body,
    },
};
use prost::Message;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt;
use tonic::{
    Code, Request, Response, Status,
    metadata::{MetadataMap, MetadataValue},
    transport::Server,
};

pub(crate) const CLUSTER: &str = "c1";
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A scripted response to one request.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    /// Responds with this object at this revision.
    Object(Box<v1::Object>, u64),
    /// One page of a list.
    Page(v1::ListResponse),
    /// A stream that ends after its messages.
    Stream(Vec<v1::WatchResponse>),
    /// A stream that ends with an error. A write stream fails at this write.
    Broken(Vec<v1::WatchResponse>, Box<Status>),
    /// A stream that stays open.
    Open(Vec<v1::WatchResponse>),
    Refuse(Box<Status>),
    /// Rejects an exec or a write stream after this delay.
    RefuseAfter(Duration, Box<Status>),
    Hang,
}

/// A request that a fake server received.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RecordedRequest {
    pub(crate) server: usize,
    pub(crate) method: &'static str,
    pub(crate) token: String,
    pub(crate) request_id: Option<v1::RequestId>,
    pub(crate) from_revision: Option<u64>,
    pub(crate) page_token: Vec<u8>,
}

#[derive(Default)]
struct Script {
    steps: VecDeque<Step>,
    requests: Vec<RecordedRequest>,
    /// The revision that `WhoAmI` reports. Those requests consume no step and are only counted.
    revision: u64,
    revision_lookups: usize,
}

/// A set of fake servers with one CA.
pub(crate) struct Cluster {
    pub(crate) ca: CertificateAuthority,
    pub(crate) servers: Vec<FakeServer>,
    script: Arc<Mutex<Script>>,
    pub(crate) directory: tempfile::TempDir,
}

pub(crate) struct FakeServer {
    pub(crate) address: SocketAddr,
    /// A separate runtime, so that shutting it down closes all connections at once, as a kill
    /// would.
    runtime: Option<Runtime>,
}

impl Cluster {
    pub(crate) fn start(servers: usize, steps: impl IntoIterator<Item = Step>) -> Self {
        let ca = CertificateAuthority::generate(CLUSTER).unwrap();
        let script = Arc::new(Mutex::new(Script {
            steps: steps.into_iter().collect(),
            ..Script::default()
        }));
        let servers = (0..servers)
            .map(|number| FakeServer::start(number, &ca, Arc::clone(&script)))
            .collect();
        let cluster = Self { ca, servers, script, directory: tempfile::tempdir().unwrap() };
        std::fs::write(cluster.token_path(), "token-1").unwrap();
        cluster
    }

    pub(crate) fn token_path(&self) -> std::path::PathBuf {
        self.directory.path().join("token")
    }

    /// Returns a client configuration with deadlines short enough for tests.
    pub(crate) fn config(&self) -> Config {
        let servers: Vec<Endpoint> =
            self.servers.iter().map(|server| server.address.to_string().parse().unwrap()).collect();
        let ca = Source::Inline(self.ca.cert_pem().to_owned());
        let mut config =
            Config::new(servers, ca, Credentials::Token(Source::File(self.token_path())));
        config.deadlines = Deadlines {
            connect: TEST_TIMEOUT,
            attempt: Duration::from_secs(3),
            overall: Duration::from_secs(30),
        };
        config
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.config()).unwrap()
    }

    pub(crate) fn requests(&self) -> Vec<RecordedRequest> {
        self.script.lock().unwrap().requests.clone()
    }

    /// Sets the revision that the servers report.
    pub(crate) fn set_revision(&self, revision: u64) {
        self.script.lock().unwrap().revision = revision;
    }

    /// Returns how often a client has looked up the revision.
    pub(crate) fn revision_lookups(&self) -> usize {
        self.script.lock().unwrap().revision_lookups
    }

    pub(crate) fn add(&self, step: Step) {
        self.script.lock().unwrap().steps.push_back(step);
    }

    pub(crate) fn kill(&mut self, server: usize) {
        self.servers[server].kill();
    }
}

impl FakeServer {
    fn start(number: usize, ca: &CertificateAuthority, script: Arc<Mutex<Script>>) -> Self {
        let subject = Subject {
            common_name: format!("server-{number}"),
            uris: vec![format!("boss://{CLUSTER}/server/{number}")],
            dns_names: vec![SERVER_DNS_NAME.to_owned()],
            server_auth: true,
            client_auth: true,
            lifetime: Duration::from_secs(3_600),
            ..Subject::default()
        };
        let issued = ca.issue(&subject).unwrap();
        let own = Some((issued.cert_pem.into_bytes(), issued.key_pem.into_bytes()));
        let identity = Identity::from_pem(Pem { own, ca: ca.cert_pem().into() }).unwrap();
        let acceptor = server_acceptor(identity, ClientAuth::Optional);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let limits = Limits {
            connections_max: 64,
            connections_per_source_max: 64,
            handshake_timeout: TEST_TIMEOUT,
        };
        // The test's runtime must not block on another runtime, so bind on a separate thread.
        let bind = Listener::bind(SocketAddr::from(([127, 0, 0, 1], 0)), acceptor, limits);
        let listener = std::thread::scope(|scope| scope.spawn(|| runtime.block_on(bind)).join())
            .unwrap()
            .unwrap();
        let address = listener.local_address();
        runtime.spawn(async move {
            let tasks = Tasks::new();
            let fake = FakeRegistry { number, script };
            let server = Server::builder().max_concurrent_streams(STREAMS_PER_CONNECTION_MAX);
            let services = { server }.add_service(PodsServer::new(fake.clone()));
            let services = services.add_service(AuthServer::new(fake.clone()));
            let registry = RegistryServer::new(fake).max_decoding_message_size(REQUEST_BYTES_MAX);
            let services = services.add_service(registry);
            services.serve_with_incoming(listener.accept(&tasks)).await.unwrap();
        });
        Self { address, runtime: Some(runtime) }
    }

    fn kill(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        runtime.shutdown_background();
        // The runtime shuts down in the background, and the kernel keeps accepting connections
        // until its socket is closed.
        let killed_at = Instant::now();
        while TcpStream::connect(self.address).is_ok() {
            assert!(killed_at.elapsed() < TEST_TIMEOUT, "{} still listens", self.address);
            std::thread::yield_now();
        }
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.kill();
    }
}

#[derive(Clone)]
struct FakeRegistry {
    number: usize,
    script: Arc<Mutex<Script>>,
}

impl FakeRegistry {
    /// Records the request and takes the next step. Without one, the request hangs.
    fn next_step<T>(&self, request: &Request<T>, recorded: RecordedRequest) -> Step {
        let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        let token =
            header.and_then(|header| header.strip_prefix("Bearer ")).unwrap_or_default().to_owned();
        let mut script = self.script.lock().unwrap();
        script.requests.push(RecordedRequest { server: self.number, token, ..recorded });
        script.steps.pop_front().unwrap_or(Step::Hang)
    }

    async fn object<T>(
        &self,
        request: &Request<T>,
        recorded: RecordedRequest,
    ) -> Result<(Option<v1::Object>, u64), Status> {
        match self.next_step(request, recorded) {
            Step::Object(object, revision) => Ok((Some(*object), revision)),
            Step::Refuse(status) => Err(*status),
            Step::Hang => std::future::pending().await,
            step => panic!("{step:?} is not valid for this request"),
        }
    }
}

impl FakeRegistry {
    /// Handles one write of a stream. Scripts use only updates.
    async fn handle_streamed_write(
        &self,
        request: &Request<()>,
        write: v1::StreamedWrite,
    ) -> Result<v1::StreamedResult, Status> {
        let Some(v1::streamed_write::Operation::Update(update)) = write.operation else {
            panic!("{write:?}")
        };
        let recorded = RecordedRequest { request_id: update.request_id, ..request_for("streamed") };
        let (revision, outcome) = match self.next_step(request, recorded) {
            Step::Object(_, revision) => {
                (revision, Outcome::Written(v1::WriteResponse { object: None, revision }))
            }
            Step::Refuse(status) => {
                let info = status
                    .metadata()
                    .get_bin("boss-error-bin")
                    .and_then(|info| info.to_bytes().ok());
                let info = info.map(|info| v1::ErrorInfo::decode(info).unwrap());
                let message = status.message().to_owned();
                (
                    0,
                    Outcome::Refused(v1::WriteRefusal {
                        code: status.code().into(),
                        message,
                        info,
                    }),
                )
            }
            Step::Broken(_, status) => return Err(*status),
            Step::RefuseAfter(delay, status) => {
                tokio::time::sleep(delay).await;
                return Err(*status);
            }
            step => panic!("{step:?} is not valid for this request"),
        };
        Ok(v1::StreamedResult {
            sequence: write.sequence,
            revision,
            outcome: Some(outcome),
            ..Default::default()
        })
    }
}

fn request_for(method: &'static str) -> RecordedRequest {
    RecordedRequest { method, ..RecordedRequest::default() }
}

type WriteStream = std::pin::Pin<
    Box<dyn tokio_stream::Stream<Item = Result<v1::WriteStreamResponse, Status>> + Send>,
>;
type WatchStream =
    std::pin::Pin<Box<dyn tokio_stream::Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Registry for FakeRegistry {
    async fn create(
        &self,
        request: Request<v1::CreateRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let recorded = RecordedRequest {
            request_id: request.get_ref().request_id.clone(),
            ..request_for("create")
        };
        let (object, revision) = self.object(&request, recorded).await?;
        Ok(Response::new(v1::WriteResponse { object, revision }))
    }

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::GetResponse>, Status> {
        let (object, revision) = self.object(&request, request_for("get")).await?;
        Ok(Response::new(v1::GetResponse { object, revision }))
    }

    async fn list(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListResponse>, Status> {
        let recorded = RecordedRequest {
            page_token: request.get_ref().page_token.to_vec(),
            ..request_for("list")
        };
        match self.next_step(&request, recorded) {
            Step::Page(page) => Ok(Response::new(page)),
            Step::Refuse(status) => Err(*status),
            step => panic!("{step:?} is not valid for this request"),
        }
    }

    async fn update(
        &self,
        request: Request<v1::UpdateRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let recorded = RecordedRequest {
            request_id: request.get_ref().request_id.clone(),
            ..request_for("update")
        };
        let (object, revision) = self.object(&request, recorded).await?;
        Ok(Response::new(v1::WriteResponse { object, revision }))
    }

    async fn update_status(
        &self,
        request: Request<v1::UpdateRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let recorded = RecordedRequest {
            request_id: request.get_ref().request_id.clone(),
            ..request_for("update_status")
        };
        let (object, revision) = self.object(&request, recorded).await?;
        Ok(Response::new(v1::WriteResponse { object, revision }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        let recorded = RecordedRequest {
            request_id: request.get_ref().request_id.clone(),
            ..request_for("delete")
        };
        let (object, revision) = self.object(&request, recorded).await?;
        Ok(Response::new(v1::DeleteResponse { object, revision, gone: true }))
    }

    async fn patch(
        &self,
        request: Request<v1::PatchRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let recorded = RecordedRequest {
            request_id: request.get_ref().request_id.clone(),
            ..request_for("patch")
        };
        let (object, revision) = self.object(&request, recorded).await?;
        Ok(Response::new(v1::WriteResponse { object, revision }))
    }

    async fn apply(
        &self,
        request: Request<v1::ApplyRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let recorded = RecordedRequest {
            request_id: request.get_ref().request_id.clone(),
            ..request_for("apply")
        };
        let (object, revision) = self.object(&request, recorded).await?;
        Ok(Response::new(v1::WriteResponse { object, revision }))
    }

    async fn delete_collection(
        &self,
        _: Request<v1::DeleteCollectionRequest>,
    ) -> Result<Response<v1::DeleteCollectionResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn txn(&self, _: Request<v1::TxnRequest>) -> Result<Response<v1::TxnResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    type WriteStreamStream = WriteStream;

    async fn write_stream(
        &self,
        request: Request<tonic::Streaming<v1::WriteStreamRequest>>,
    ) -> Result<Response<WriteStream>, Status> {
        let script = self.clone();
        let metadata = request.metadata().clone();
        let responses = request.into_inner().then(move |message| {
            let script = script.clone();
            let mut caller = Request::new(());
            caller.metadata_mut().clone_from(&metadata);
            async move {
                let mut results = Vec::new();
                for write in message?.writes {
                    results.push(script.handle_streamed_write(&caller, write).await?);
                }
                Ok(v1::WriteStreamResponse { results })
            }
        });
        Ok(Response::new(Box::pin(responses)))
    }

    type WatchStream = WatchStream;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<WatchStream>, Status> {
        let recorded = RecordedRequest {
            from_revision: request.get_ref().from_revision,
            ..request_for("watch")
        };
        let messages =
            |messages: Vec<v1::WatchResponse>| tokio_stream::iter(messages.into_iter().map(Ok));
        let stream: WatchStream = match self.next_step(&request, recorded) {
            Step::Stream(list) => Box::pin(messages(list)),
            Step::Broken(list, status) => {
                Box::pin(messages(list).chain(tokio_stream::once(Err(*status))))
            }
            Step::Open(list) => Box::pin(messages(list).chain(tokio_stream::pending())),
            Step::Refuse(status) => return Err(*status),
            Step::Hang => std::future::pending().await,
            step => panic!("{step:?} is not valid for this request"),
        };
        Ok(Response::new(stream))
    }
}

#[tonic::async_trait]
impl Auth for FakeRegistry {
    async fn who_am_i(
        &self,
        _: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let mut script = self.script.lock().unwrap();
        script.revision_lookups += 1;
        Ok(Response::new(v1::WhoAmIResponse { revision: script.revision, ..Default::default() }))
    }

    async fn can_i(
        &self,
        _: Request<v1::CanIRequest>,
    ) -> Result<Response<v1::CanIResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn list_rights(
        &self,
        _: Request<v1::ListRightsRequest>,
    ) -> Result<Response<v1::ListRightsResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn explain(
        &self,
        _: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::ExplainResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }
}

#[tonic::async_trait]
impl Pods for FakeRegistry {
    type LogsStream = tokio_stream::Iter<std::iter::Repeat<Result<v1::LogRecord, Status>>>;

    /// Streams an endless log.
    async fn logs(
        &self,
        _: Request<v1::LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let record = v1::LogRecord { content: vec![b'x'; 1 << 14].into(), ..Default::default() };
        Ok(Response::new(tokio_stream::iter(std::iter::repeat(Ok(record)))))
    }

    type ExecStream = std::pin::Pin<
        Box<dyn tokio_stream::Stream<Item = Result<v1::ExecResponse, Status>> + Send>,
    >;

    async fn exec(
        &self,
        request: Request<tonic::Streaming<v1::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        match self.next_step(&request, request_for("exec")) {
            // Keep the input open without reading it.
            Step::Open(_) => Ok(Response::new(Box::pin(
                tokio_stream::once(request.into_inner()).then(async |_unread| {
                    std::future::pending::<Result<v1::ExecResponse, Status>>().await
                }),
            ))),
            Step::Refuse(status) => Err(*status),
            Step::RefuseAfter(time, status) => {
                tokio::time::sleep(time).await;
                Err(*status)
            }
            step => panic!("{step:?} is not valid for this request"),
        }
    }

    type AttachStream = tokio_stream::Pending<Result<v1::AttachResponse, Status>>;

    async fn attach(
        &self,
        _: Request<tonic::Streaming<v1::AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn usage(
        &self,
        _: Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    type CopyStream = tokio_stream::Pending<Result<v1::CopyResponse, Status>>;

    async fn copy(
        &self,
        _: Request<tonic::Streaming<v1::CopyRequest>>,
    ) -> Result<Response<Self::CopyStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    type ReverseForwardStream = tokio_stream::Pending<Result<v1::ReverseForwardEvent, Status>>;

    async fn reverse_forward(
        &self,
        _: Request<v1::ReverseForwardRequest>,
    ) -> Result<Response<Self::ReverseForwardStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    type PortForwardStream = tokio_stream::Pending<Result<v1::PortForwardResponse, Status>>;

    async fn port_forward(
        &self,
        _: Request<tonic::Streaming<v1::PortForwardRequest>>,
    ) -> Result<Response<Self::PortForwardStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }
}

/// Builds an error status as the real servers do.
pub(crate) fn refusal(
    code: Code,
    reason: &str,
    current_revision: u64,
    retryable: bool,
) -> Box<Status> {
    let info = v1::ErrorInfo {
        reason: reason.into(),
        current_revision,
        retryable,
        ..v1::ErrorInfo::default()
    };
    let mut metadata = MetadataMap::new();
    metadata.insert_bin("boss-error-bin", MetadataValue::from_bytes(&info.encode_to_vec()));
    Box::new(Status::with_metadata(code, format!("refused: {reason}"), metadata))
}

/// Builds the error of a server by whose clock the credential is not yet valid.
pub(crate) fn not_yet_valid() -> Box<Status> {
    refusal(Code::Unauthenticated, "CREDENTIALS_NOT_YET_VALID", 0, true)
}

/// Builds the error of an overloaded server, with its retry-after delay.
pub(crate) fn busy(retry_after_ms: u32) -> Box<Status> {
    let info = v1::ErrorInfo {
        reason: "BUSY".into(),
        retryable: true,
        retry_after_ms,
        ..v1::ErrorInfo::default()
    };
    let mut metadata = MetadataMap::new();
    metadata.insert_bin("boss-error-bin", MetadataValue::from_bytes(&info.encode_to_vec()));
    Box::new(Status::with_metadata(Code::ResourceExhausted, "too many pending writes", metadata))
}

pub(crate) fn no_leader() -> Step {
    Step::Refuse(refusal(Code::Unavailable, "NO_LEADER", 0, true))
}

pub(crate) fn pod(name: &str) -> v1::Pod {
    let metadata = v1::ObjectMeta {
        name: name.into(),
        namespace: "default".into(),
        ..v1::ObjectMeta::default()
    };
    v1::Pod { metadata: Some(metadata), ..v1::Pod::default() }
}

pub(crate) fn object(name: &str) -> v1::Object {
    pod(name).into_object()
}

pub(crate) fn respond_with(name: &str, revision: u64) -> Step {
    Step::Object(Box::new(object(name)), revision)
}

pub(crate) fn event(kind: Type, revision: u64, name: &str) -> v1::WatchResponse {
    let event = v1::WatchEvent { r#type: kind.into(), object: Some(object(name)), revision };
    v1::WatchResponse { body: Some(Body::Event(event)) }
}

pub(crate) fn bookmark(revision: u64) -> v1::WatchResponse {
    v1::WatchResponse {
        body: Some(Body::Bookmark(v1::Bookmark { revision, initial_list_end: false })),
    }
}

/// Builds the messages of a complete initial list.
pub(crate) fn initial_list(revision: u64, names: &[&str]) -> Vec<v1::WatchResponse> {
    let end = v1::Bookmark { revision, initial_list_end: true };
    let mut messages: Vec<_> =
        names.iter().map(|name| event(Type::Added, revision, name)).collect();
    messages.push(v1::WatchResponse { body: Some(Body::Bookmark(end)) });
    messages
}
