//! The `boss.v1.Pods` service: logs, exec, attach, copy and port forwarding. It authorizes the
//! caller, finds the pod's node, and passes the request to that node's session.

mod commands;
mod copy;
mod exec_options;
mod files;
mod node_calls;
mod pauses;
mod port_forward;
mod resumable_attach;
mod resumable_exec;
mod resumable_files;
mod reverse;
mod webhooks;

use std::{future, sync::Arc, time::Duration};

use boss_client::tunnel::{Socket as PodConnection, Target, quota::StreamHolder};
use boss_proto::{
    POD_UID_HEADER, annotations,
    ids::NodeName,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::{self, FLOW_CONTROL_HEADER, Purpose},
    v1::{
        self, AttachRequest, AttachResponse, CopyRequest, CopyResponse, ExecRequest, ExecResponse,
        ExecStart, LogBatch, LogRecord, LogsRequest, PortForwardRequest, PortForwardResponse,
        UsageRequest, UsageResponse, attach_request, copy_request, exec_request, pods_server::Pods,
        port_forward_request,
    },
};
use boss_raft_state::{Record, View, rbac::Attributes};
use boss_server_access::{
    audit::Subject,
    auth::{AccessChanges, Authenticator, Identity},
    error::{Error, status},
};
use boss_server_admission::{ExecUser, authorize};
use boss_server_registry::{
    reads::{Consistency, Reads},
    webhooks::Webhooks,
};
use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use self::port_forward::PortForward;
use super::{
    Sessions,
    access::{PodAccess, PodOperation, relay_until_revoked},
    exec_session::ExecSession,
    tunnels::Dial,
    waking::{self, IfHibernated},
};

/// How long to wait for the first message of a stream.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The capacity of an exec session's control channel. The node is told at most once that the caller
/// is away, and once to terminate the program.
const CONTROL_MESSAGES_MAX: usize = 2;

/// The highest standard signal, SIGSYS.
const SIGNAL_MAX: u32 = 31;

/// The `boss.v1.Pods` gRPC service.
#[derive(Clone)]
pub struct PodsService {
    sessions: Arc<Sessions>,
    reads: Reads,
    webhooks: Webhooks,
    access_changes: AccessChanges,
    authenticator: Authenticator,
}

impl PodsService {
    pub(super) fn new(
        sessions: Arc<Sessions>,
        reads: Reads,
        webhooks: Webhooks,
        access_changes: AccessChanges,
        authenticator: Authenticator,
    ) -> Self {
        Self { sessions, reads, webhooks, access_changes, authenticator }
    }
}

#[boss_service::grpc_service]
impl Pods for PodsService {
    type LogsStream = ResponseStream<LogRecord>;
    type ExecStream = ResponseStream<ExecResponse>;
    type AttachStream = ResponseStream<AttachResponse>;
    type CopyStream = ResponseStream<CopyResponse>;
    type PortForwardStream = ResponseStream<PortForwardResponse>;
    type ReverseForwardStream = ResponseStream<v1::ReverseForwardEvent>;

    async fn logs(
        &self,
        request: Request<LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let Caller { identity, pod_uid, .. } = Caller::from_request(&request)?;
        let mut message = request.into_inner();
        // Use a linearizable view: a log must not be served under a revoked permission, nor for an
        // earlier pod of the same name.
        let view = self.view().await?;
        let key = Key::new(Kind::Pod, &*message.namespace, &*message.name);
        let caller_uid = identity.uid.clone();
        let mut access = PodAccess::new(identity, key.clone(), PodOperation::Log);
        access.check(&view).map_err(Error::from)?;
        let (node, pod_uid) = resolve_target(
            get_pod(&view, &key, pod_uid.as_deref())?,
            &key,
            &mut message.container,
        )?;
        let holder = StreamHolder { caller_uid, namespace: key.namespace.clone(), pod_uid };
        let batches = self.stream::<streams::Logs>(&node, holder, &key, &message, stream::empty());
        let batches =
            relay_until_revoked(self.sessions.tasks(), self.until_revoked(access), batches.await?);
        Ok(Response::new(batches.flat_map(|batch| stream::iter(records(batch))).boxed()))
    }

    async fn exec(
        &self,
        mut request: Request<Streaming<ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let start = read_start(request.get_mut(), |request| match request.body {
            Some(
                exec_request::Body::Start(start) | exec_request::Body::StartWithOptions(start),
            ) => Some(start),
            _ => None,
        });
        let mut start =
            ExecStart { resume_id: String::new(), resume_offsets: None, ..start.await? };
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        // Arguments may be secrets.
        let program = start.command.first().map_or("", String::as_str);
        let user = start.options.as_ref().map(|options| options.user.clone()).unwrap_or_default();
        Subject::set(&request, |_| match &*user {
            "" => format!("{pod} {program}"),
            user => format!("{pod} {program} as {user}"),
        });
        // Attaching to an existing process from its first byte is a new use.
        let is_reconnect =
            start.after.is_some_and(|offset| offset > 0 || !start.command.is_empty());
        let caller = caller.reconnecting(is_reconnect);
        let authorized = self.authorize_pod(caller, &pod, &mut start.container, EXEC).await?;
        exec_options::check(&start)?;
        if !user.is_empty() {
            self.authorize_user(&authorized, &start.container, &user)?;
        }
        let exec = webhooks::Connection::Exec {
            container: &start.container,
            command: &start.command,
            tty: start.terminal,
        };
        self.check_webhooks(&authorized, exec).await?;
        let env = self.exec_env(&authorized);
        if !env.is_empty() {
            start.options.get_or_insert_default().env.splice(..0, env);
        }
        let input = after_start(request.into_inner(), is_input);
        match start.options {
            Some(_) => self.run::<streams::ExecWithOptions>(authorized, &start, input).await,
            None => self.run::<streams::Exec>(authorized, &start, input).await,
        }
    }

    async fn attach(
        &self,
        mut request: Request<Streaming<AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let start = read_start(request.get_mut(), |request| match request.body {
            Some(attach_request::Body::Start(start)) => Some(start),
            _ => None,
        });
        let mut start = start.await?;
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        Subject::set(&request, |_| match start.signal {
            0 => pod.to_string(),
            signal => format!("{pod} signal {signal}"),
        });
        let caller = caller.reconnecting(start.after.is_some());
        let authorized = self.authorize_pod(caller, &pod, &mut start.container, ATTACH).await?;
        check_signal(start.signal)?;
        self.check_webhooks(
            &authorized,
            webhooks::Connection::Attach { container: &start.container },
        )
        .await?;
        let input = after_start(request.into_inner(), |request| match &request.body {
            Some(attach_request::Body::Input(bytes)) => bytes.len() <= EXEC_MESSAGE_BYTES_MAX,
            Some(attach_request::Body::Signal(number)) => check_signal(*number).is_ok(),
            Some(
                attach_request::Body::InputEnd(_)
                | attach_request::Body::Resize(_)
                | attach_request::Body::Detach(_),
            ) => true,
            Some(attach_request::Body::Start(_)) | None => false,
        });
        if start.signal != 0 {
            return self.open::<streams::Attach>(authorized, &start, input).await;
        }
        let responses = resumable_attach::start(self, &authorized, start, input).await?;
        Ok(self.while_authorized(authorized, responses))
    }

    async fn copy(
        &self,
        mut request: Request<Streaming<CopyRequest>>,
    ) -> Result<Response<Self::CopyStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let start = read_start(request.get_mut(), |request| match request.body {
            Some(copy_request::Body::Start(start)) => Some(start),
            _ => None,
        });
        let mut start = start.await?;
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        let direction = if start.into_pod { "into" } else { "out of" };
        Subject::set(&request, |_| format!("{pod} {direction} {}", start.path));
        let authorized = self.authorize_pod(caller, &pod, &mut start.container, FILES).await?;
        self.check_webhooks(&authorized, webhooks::Connection::without_command(&start.container))
            .await?;
        if start.path.is_empty() || start.path.contains('\0') {
            let problem = "is empty or contains a NUL byte";
            return Err(
                Error::invalid("start.path", problem, "specify a file or a directory").into()
            );
        }
        let input = after_start(request.into_inner(), |request| match &request.body {
            Some(copy_request::Body::Archive(bytes)) => bytes.len() <= EXEC_MESSAGE_BYTES_MAX,
            Some(copy_request::Body::End(_)) => true,
            Some(copy_request::Body::Start(_)) | None => false,
        });
        self.copy_archive(authorized, start, input).await
    }

    async fn port_forward(
        &self,
        mut request: Request<Streaming<PortForwardRequest>>,
    ) -> Result<Response<Self::PortForwardStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let start = match read_start(request.get_mut(), |request| request.body).await? {
            port_forward_request::Body::Start(start) => start,
            port_forward_request::Body::Accept(accept) => {
                return self.accept_reverse(caller, accept, request).await;
            }
            _ => return Err(missing_start_error().into()),
        };
        let pod = Key::new(Kind::Pod, &*start.namespace, &*start.name);
        let is_udp = start.port == 0 && start.udp_port != 0;
        let (number, suffix) = if is_udp { (start.udp_port, "/udp") } else { (start.port, "") };
        Subject::set(&request, |_| format!("{pod} port {number}{suffix}"));
        // All containers share the pod's network, so any container will do.
        let mut container = String::new();
        let recent = self
            .reads
            .recent_view()
            .filter(|view| waking::unavailable_sandbox(view, &pod).is_none());
        let early_access = recent.and_then(|view| {
            Self::authorize_pod_at(&view, caller.clone(), &pod, &mut container, EXEC).ok()
        });
        let early_dial = early_access
            .filter(|_| !is_udp)
            .zip(u16::try_from(start.port).ok())
            .map(|(authorized, port)| authorized.dial(port));
        // The agent connects while the permission is being confirmed. Until then no data is
        // relayed, and the caller learns nothing.
        let early_connect = async {
            let Some(dial) = &early_dial else { return Ok(None) };
            Ok::<_, Error>(Some(self.sessions.dial(dial).await))
        };
        container.clear();
        let authorizing = self.authorize_pod(caller, &pod, &mut container, EXEC);
        let (connection_result, authorized) =
            futures_util::future::try_join(early_connect, authorizing).await?;
        let Ok(port @ 1..) = u16::try_from(number) else {
            let problem = format!("{number} is not a valid port");
            return Err(Error::invalid("start.port", problem, "use a port from 1 to 65535").into());
        };
        self.check_webhooks(&authorized, webhooks::Connection::PortForward { port }).await?;
        let dial = authorized.dial(port);
        let connection_result =
            match connection_result.filter(|_| early_dial.as_ref() == Some(&dial)) {
                Some(connection_result) => connection_result,
                None if is_udp => self.sessions.dial_udp(&dial).await,
                None => self.sessions.dial(&dial).await,
            };
        let connection = connection_result
            .map_err(|error| port_forward::dial_error_to_status(error, &pod, port))?;
        let call = self.port_call(authorized, connection, request);
        Ok(Response::new(call.start(self.sessions.tasks())))
    }

    async fn reverse_forward(
        &self,
        request: Request<v1::ReverseForwardRequest>,
    ) -> Result<Response<Self::ReverseForwardStream>, Status> {
        reverse::start(self.clone(), request).await.map(Response::new)
    }

    async fn usage(
        &self,
        request: Request<UsageRequest>,
    ) -> Result<Response<UsageResponse>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        let message = request.into_inner();
        let view = self.view().await?;
        let pods = Attributes::for_collection("list", Kind::Pod, &message.namespace);
        authorize(&view, &identity, &pods).map_err(Error::from)?;
        let node = Key::new(Kind::Node, "", &*message.node_name);
        if message.namespace.is_empty() {
            authorize(&view, &identity, &Attributes::for_object("get", &node))
                .map_err(Error::from)?;
        }
        get_record(&view, &node)?;
        let holder = StreamHolder { caller_uid: identity.uid.clone(), ..StreamHolder::default() };
        let no_input = stream::empty().boxed();
        let name = NodeName::new(&*message.node_name);
        let mut responses =
            self.sessions.stream::<streams::Usage>(&name, holder, &message, no_input).await?;
        let response = responses.next().await.ok_or_else(|| {
            Error::NodeRefused("the node did not report the resource usage of its pods".to_owned())
        })?;
        Ok(Response::new(response?))
    }
}

/// The caller, and the uid of the pod that it expects.
#[derive(Clone)]
struct Caller {
    identity: Arc<Identity>,
    /// If `None`, any pod with the requested name is accepted.
    pod_uid: Option<Vec<u8>>,
    if_hibernated: IfHibernated,
}

impl Caller {
    /// Keeps a caller that continues an interrupted stream from waking the pod.
    fn reconnecting(self, is_reconnect: bool) -> Self {
        if is_reconnect { Self { if_hibernated: IfHibernated::Fail, ..self } } else { self }
    }

    fn from_request<T>(request: &Request<T>) -> Result<Self, Error> {
        let pod_uid = request.metadata().get(POD_UID_HEADER).map(|uid| uid.as_bytes().to_vec());
        Ok(Self {
            identity: Identity::from_request(request)?,
            pod_uid,
            if_hibernated: IfHibernated::Wake,
        })
    }
}

/// The requirements of an operation on a pod.
#[derive(Debug, Clone, Copy)]
struct PodRequirement {
    /// The subresource on which the caller needs permission.
    subresource: &'static str,
    /// Whether the pod must not be in a terminal phase.
    must_be_active: bool,
}

const EXEC: PodRequirement = PodRequirement { subresource: "exec", must_be_active: true };
/// Files and command records exist until the pod is deleted, and a retried start must find them.
const FILES: PodRequirement = PodRequirement { subresource: "exec", must_be_active: false };
/// Attaching works on a terminated pod, because its node still has the program's last output and
/// exit status.
const ATTACH: PodRequirement = PodRequirement { subresource: "attach", must_be_active: false };

/// An authorized caller, with the pod and node that it may access.
#[derive(Clone)]
struct AuthorizedPod {
    access: PodAccess,
    pod: Key,
    node: NodeName,
    holder: StreamHolder,
}

impl AuthorizedPod {
    /// Returns the dial request for this port on the pod's loopback interface.
    fn dial(&self, port: u16) -> Dial {
        let StreamHolder { caller_uid, namespace, pod_uid } = self.holder.clone();
        let target = Target { pod_uid, address: None, port };
        Dial { caller: caller_uid, namespace, node: self.node.clone(), target }
    }
}

pub(crate) type ResponseStream<T> = BoxStream<'static, Result<T, Status>>;

impl PodsService {
    async fn view(&self) -> Result<View, Error> {
        Ok(self.reads.at(Consistency::Linearizable).await?)
    }

    /// Authorizes the caller to act in the pod's sandbox, wakes the pod if it is hibernated, and fills
    /// in the default container name.
    async fn authorize_pod(
        &self,
        caller: Caller,
        key: &Key,
        container: &mut String,
        requirement: PodRequirement,
    ) -> Result<AuthorizedPod, Error> {
        let mut view = self.view().await?;
        if let Some(sandbox_uid) = waking::unavailable_sandbox(&view, key) {
            let operation = PodOperation::Interact {
                subresource: requirement.subresource,
                pod: view.get(key).cloned(),
            };
            PodAccess::new(Arc::clone(&caller.identity), key.clone(), operation).check(&view)?;
            get_pod(&view, key, caller.pod_uid.as_deref())?;
            drop(view);
            tokio::select! {
                result = self.sessions.await_available(key, &sandbox_uid, caller.if_hibernated) => result?,
                error = self.reads.lost_contact() => return Err(error.into()),
            }
            view = self.view().await?;
        }
        let authorized = Self::authorize_pod_at(&view, caller, key, container, requirement)?;
        drop(view);
        let enforced =
            self.sessions.await_network_policies(key, &authorized.holder.caller_uid).await;
        enforced.map_err(|error| {
            Error::Unavailable(format!(
                "node {} has not confirmed the network policies of {key}: {error}",
                authorized.node
            ))
        })?;
        Ok(authorized)
    }

    fn authorize_pod_at(
        view: &View,
        Caller { identity, pod_uid, .. }: Caller,
        key: &Key,
        container: &mut String,
        PodRequirement { subresource, must_be_active }: PodRequirement,
    ) -> Result<AuthorizedPod, Error> {
        let caller_uid = identity.uid.clone();
        let operation = PodOperation::Interact { subresource, pod: view.get(key).cloned() };
        let mut access = PodAccess::new(identity, key.clone(), operation);
        access.check(view)?;
        let record = get_pod(view, key, pod_uid.as_deref())?;
        let (node, pod_uid) = resolve_target(record, key, container)?;
        if must_be_active {
            check_not_terminal(record, key)?;
        }
        let holder = StreamHolder { caller_uid, namespace: key.namespace.clone(), pod_uid };
        Ok(AuthorizedPod { access, pod: key.clone(), node, holder })
    }

    /// Returns the pod's `spec.execEnv` as `NAME=value` entries, which precede a command's own
    /// variables. The server adds them, because the agent may not yet have seen the claim that set
    /// them.
    fn exec_env(&self, authorized: &AuthorizedPod) -> Vec<String> {
        let view = self.reads.view();
        let record = view
            .get(&authorized.pod)
            .filter(|record| record.metadata().uid == authorized.holder.pod_uid);
        let spec = record.and_then(|record| record.pod()?.spec.as_ref());
        let env = spec.into_iter().flat_map(|spec| &spec.exec_env);
        env.map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Checks that the caller may run a program as this user in the container.
    fn authorize_user(
        &self,
        authorized: &AuthorizedPod,
        container: &str,
        user: &str,
    ) -> Result<(), Error> {
        let AuthorizedPod { access, pod, holder, .. } = authorized;
        let view = self.reads.view();
        let record = get_record(&view, pod)?;
        if record.metadata().uid != holder.pod_uid {
            return Err(Error::NotFound(format!("{pod} has been replaced")));
        }
        let exec_user = ExecUser { pod: &record.object, container, user };
        Ok(exec_user.check(&view, &access.identity(), self.reads.sealer())?)
    }

    /// Pairs the rest of a `PortForward` call with the connection.
    fn port_call(
        &self,
        authorized: AuthorizedPod,
        connection: PodConnection,
        request: Request<Streaming<PortForwardRequest>>,
    ) -> PortForward {
        let (header, credit) = FLOW_CONTROL_HEADER;
        let has_flow_control = request.metadata().get(header).is_some_and(|value| value == credit);
        let input = after_start(request.into_inner(), |request| match &request.body {
            Some(port_forward_request::Body::Data(bytes)) => bytes.len() <= EXEC_MESSAGE_BYTES_MAX,
            Some(port_forward_request::Body::End(_)) => true,
            Some(port_forward_request::Body::Start(_) | port_forward_request::Body::Accept(_))
            | None => false,
        });
        let revoked = self.until_revoked(authorized.access);
        PortForward { connection, requests: input, has_flow_control, revoked }
    }

    /// Runs a program, in an exec session if the request names one.
    async fn run<P>(
        &self,
        authorized: AuthorizedPod,
        start: &ExecStart,
        input: BoxStream<'static, ExecRequest>,
    ) -> Result<Response<ResponseStream<ExecResponse>>, Status>
    where
        P: Purpose<Request = ExecStart, ToNode = ExecRequest, FromNode = ExecResponse>,
    {
        let is_background = start.options.as_ref().is_some_and(|options| options.background);
        if start.session.is_empty() && !is_background {
            return resumable_exec::start::<P>(self, authorized, start, input).await;
        }
        if !start.terminal {
            return self.open::<P>(authorized, start, input).await;
        }
        let AuthorizedPod { access, pod, node, holder } = authorized;
        let (control, control_messages) = mpsc::channel(CONTROL_MESSAGES_MAX);
        // The caller's input ends with its permission. The control channel stays open, so that this
        // server can still terminate the program.
        let input = input.take_until(self.until_revoked(access.clone()));
        let input = stream::select(input, ReceiverStream::new(control_messages));
        let output = self.stream::<P>(&node, holder, &pod, start, input).await?;
        let keep_time = Duration::from_secs(start.keep_seconds.into());
        let session = ExecSession { revoked: self.until_revoked(access), control, keep_time };
        Ok(Response::new(session.relay(self.sessions.tasks(), output)))
    }

    /// Opens a stream to the node that lasts as long as the caller's permission.
    async fn open<P: Purpose>(
        &self,
        authorized: AuthorizedPod,
        request: &P::Request,
        input: BoxStream<'static, P::ToNode>,
    ) -> Result<Response<ResponseStream<P::FromNode>>, Status> {
        let AuthorizedPod { access, pod, node, holder } = authorized;
        // The output cannot end while its reader is stalled, because HTTP/2 does not poll it then.
        // End the input too, so that a caller who lost the permission can send no more commands.
        let input = input.take_until(self.until_revoked(access.clone()));
        let output = self.stream::<P>(&node, holder, &pod, request, input).await?;
        Ok(Response::new(relay_until_revoked(
            self.sessions.tasks(),
            self.until_revoked(access),
            output,
        )))
    }

    /// Opens a stream to the node, and adds a hint about the pod to its errors.
    async fn stream<P: Purpose>(
        &self,
        node: &NodeName,
        holder: StreamHolder,
        pod: &Key,
        request: &P::Request,
        input: impl Stream<Item = P::ToNode> + Send + 'static,
    ) -> Result<ResponseStream<P::FromNode>, Status> {
        let pod = pod.clone();
        match self.sessions.stream::<P>(node, holder, request, input.boxed()).await {
            Ok(output) => {
                let responses = output
                    .map(move |result| result.map_err(|error| status::with_pod_hint(error, &pod)));
                Ok(responses.boxed())
            }
            Err(refusal) => Err(status::with_pod_hint(refusal, &pod)),
        }
    }

    /// Resolves with the error when the caller's permission or credential is revoked, or may have
    /// been.
    fn until_revoked(&self, access: PodAccess) -> BoxFuture<'static, Error> {
        let Self { reads, access_changes, authenticator, .. } = self.clone();
        let identity = access.identity();
        Box::pin(async move {
            tokio::select! {
                refusal = access.until_revoked(reads, access_changes.clone()) => refusal,
                refusal = access_changes.wait(&authenticator, &identity) => refusal.into(),
            }
        })
    }
}

/// Reads the start message of a stream.
async fn read_start<T, S>(
    input: &mut Streaming<T>,
    start: impl FnOnce(T) -> Option<S>,
) -> Result<S, Error> {
    let message = tokio::time::timeout(START_TIMEOUT, input.message())
        .await
        .map_err(|_| missing_start_error())?;
    message.ok().flatten().and_then(start).ok_or_else(missing_start_error)
}

fn missing_start_error() -> Error {
    Error::invalid("start", "is missing", "send a start message first")
}

fn records(batch: Result<LogBatch, Status>) -> Vec<Result<LogRecord, Status>> {
    match batch {
        Ok(batch) => batch.records.into_iter().map(Ok).collect(),
        Err(status) => vec![Err(status)],
    }
}

/// Returns the messages after the start, up to the first error or message that `may_follow`
/// rejects.
fn after_start<T: Send + 'static>(
    input: Streaming<T>,
    may_follow: fn(&T) -> bool,
) -> BoxStream<'static, T> {
    input.scan((), move |(), message| future::ready(message.ok().filter(may_follow))).boxed()
}

/// Whether this message may follow the start of an exec stream. Any other message ends the input.
fn is_input(request: &ExecRequest) -> bool {
    match &request.body {
        Some(exec_request::Body::Input(bytes)) => bytes.len() <= EXEC_MESSAGE_BYTES_MAX,
        Some(
            exec_request::Body::InputEnd(_)
            | exec_request::Body::Resize(_)
            | exec_request::Body::Detach(_)
            | exec_request::Body::HangUp(_),
        ) => true,
        Some(
            exec_request::Body::Start(_)
            | exec_request::Body::StartWithOptions(_)
            | exec_request::Body::Away(_),
        )
        | None => false,
    }
}

/// Accepts the standard and the real-time signals, and 0 for none.
fn check_signal(number: u32) -> Result<(), Error> {
    if matches!(number, 0..=SIGNAL_MAX | 34..=64) {
        return Ok(());
    }
    let hint = format!("use a signal from 1 to {SIGNAL_MAX}, or from 34 to 64");
    Err(Error::invalid("start.signal", format!("is {number}, which is not a signal"), hint))
}

fn get_record<'v>(view: &'v View, key: &Key) -> Result<&'v Arc<Record>, Error> {
    view.get(key).ok_or_else(|| Error::NotFound(format!("{key} does not exist")))
}

/// Returns the pod with this name, provided that it has the uid that the caller expects.
fn get_pod<'v>(view: &'v View, key: &Key, uid: Option<&[u8]>) -> Result<&'v Arc<Record>, Error> {
    let record = get_record(view, key)?;
    if uid.is_some_and(|uid| !str::from_utf8(uid).is_ok_and(|uid| record.has_uid(uid))) {
        return Err(Error::NotFound(format!("{key} was deleted, and another pod has its name")));
    }
    Ok(record)
}

/// Returns the pod's node and uid, and fills in the default container name.
fn resolve_target(
    record: &Record,
    key: &Key,
    container: &mut String,
) -> Result<(NodeName, String), Error> {
    let pod = record.pod().ok_or_else(|| Error::NotFound(format!("{key} is not a pod")))?;
    *container = choose_container(pod, container)?.to_owned();
    let node = record.bound_to().ok_or_else(|| not_bound_error(key, pod))?;
    Ok((node, record.metadata().uid.clone()))
}

/// Rejects a pod in a terminal phase, of which only the output remains.
fn check_not_terminal(record: &Record, key: &Key) -> Result<(), Error> {
    match record.pod().map(PodPhase::of) {
        Some(phase) if phase.is_terminal() => Err(Error::PodEnded { key: key.clone(), phase }),
        _ => Ok(()),
    }
}

/// Returns the requested container, or else the one that the default-container annotation names, or
/// else the first.
fn choose_container<'a>(pod: &'a v1::Pod, requested: &'a str) -> Result<&'a str, Error> {
    let containers = pod.spec.iter().flat_map(|spec| {
        spec.containers.iter().chain(&spec.init_containers).chain(&spec.ephemeral_containers)
    });
    let names: Vec<&str> = containers.map(|container| &*container.name).collect();
    if names.contains(&requested) {
        return Ok(requested);
    }
    if requested.is_empty() {
        let annotations = pod.metadata.as_ref().map(|metadata| &metadata.annotations);
        let default = annotations.and_then(|map| map.get(annotations::DEFAULT_CONTAINER));
        let default = default.map(String::as_str).filter(|name| names.contains(name));
        return Ok(default.or(names.first().copied()).unwrap_or_default());
    }
    let names = names.join(", ");
    Err(Error::NotFound(format!("the pod has no container {requested:?}; it has: {names}")))
}

fn not_bound_error(key: &Key, pod: &v1::Pod) -> Error {
    let reason = pod.status.as_ref().map_or("", |status| &status.message);
    let reason = if reason.is_empty() { "waiting for the scheduler" } else { reason };
    // Clients match on the prefix "nothing of ".
    Error::Precondition(format!("nothing of {key} runs yet, because it is not scheduled: {reason}"))
}

#[cfg(test)]
mod tests;
