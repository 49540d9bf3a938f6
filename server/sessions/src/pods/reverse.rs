//! Serves `ReverseForward`: keeps a stream to the node of each selected pod, and relays the nodes'
//! announcements. Nothing is stored, so a client continues on any server.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::tasks::OnExit;
use boss_client::tunnel::{Frames, Refusal, Socket as PodConnection};
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    limits::EXEC_MESSAGE_BYTES_MAX,
    selector::Selector,
    v1::{
        PortForwardRequest, PortForwardResponse, ReverseConnection, ReverseForwardEvent,
        ReverseForwardRequest,
    },
};
use boss_raft_state::{Record, View, WatchFilter, rbac::Attributes};
use boss_server_access::{audit::Subject, error::Error};
use boss_server_admission::authorize;
use boss_server_registry::reads::parse_selection;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::{io::AsyncWriteExt, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{
    AuthorizedPod, Caller, PodRequirement, PodsService, ResponseStream, get_pod,
    port_forward::dial_error_to_status, webhooks::Connection,
};
use crate::{
    access::{PodAccess, PodOperation},
    tunnels::{DialError, OpenPath},
};

/// A stopped pod may start again, and must then find its listener.
const ACCESS: PodRequirement = PodRequirement { subresource: "exec", must_be_active: false };
const QUEUED_EVENTS_MAX: usize = 64;
/// The first delay before a broken stream to a node is opened again.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// Gives the last data time to reach the pod before a reset.
const RESET_DELAY: Duration = Duration::from_millis(100);
/// The delay after a refusal, and the longest delay during an outage.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);

/// One `ReverseForward` call.
struct Forward {
    service: PodsService,
    caller: Caller,
    /// The name is empty for a selector.
    key: Key,
    selector: Selector,
    port: u16,
    id: String,
    events: mpsc::Sender<Result<ReverseForwardEvent, Status>>,
    /// Cancelled if the client will reconnect, so that the nodes keep listening.
    interrupted: CancellationToken,
}

/// The selected pods, each with its uid and node, and the guard of its task.
type Selected = BTreeMap<Key, ((String, NodeName), DropGuard)>;

pub(super) async fn start(
    service: PodsService,
    request: Request<ReverseForwardRequest>,
) -> Result<ResponseStream<ReverseForwardEvent>, Status> {
    let mut caller = Caller::from_request(&request)?;
    let ReverseForwardRequest { namespace, name, label_selector, port, id, confirm } =
        request.get_ref().clone();
    let key = Key::new(Kind::Pod, &*namespace, &*name);
    let labels = if name.is_empty() { label_selector.as_str() } else { "" };
    Subject::set(&request, |_| format!("{key}{labels} reverse port {port}"));
    let view = service.view().await?;
    let operation = PodOperation::Interact { subresource: "exec", pod: view.get(&key).cloned() };
    let mut access = PodAccess::new(Arc::clone(&caller.identity), key.clone(), operation);
    access.check(&view).map_err(Error::from)?;
    let port = check(port, &id)?;
    let (_, selector) = parse_selection("Pod", &label_selector, "").map_err(Error::from)?;
    let accepted = stream::iter([Ok(ReverseForwardEvent::default())]);
    if !name.is_empty() {
        let record = get_pod(&view, &key, caller.pod_uid.as_deref())?;
        caller.pod_uid = Some(record.stable_uid().as_bytes().to_vec());
        let is_pending = record.bound_to().is_none()
            && crate::waking::unavailable_sandbox(&view, &key).is_none();
        if confirm && (is_pending || !record.matches(&selector)) {
            return Ok(accepted.boxed());
        }
    } else if confirm || selector.is_empty() || namespace.is_empty() {
        let hint = "specify a namespace, and a pod or a label selector";
        return Err(Error::invalid("name", "is missing", hint).into());
    } else {
        let pods = Attributes::for_collection("list", Kind::Pod, &namespace);
        authorize(&view, &caller.identity, &pods).map_err(Error::from)?;
    }
    drop(view);
    let (events, receiver) = mpsc::channel(QUEUED_EVENTS_MAX);
    let tasks = service.sessions.tasks().clone();
    let interrupted = tasks.token().child_token();
    let forward = Forward { service, caller, key, selector, port, id, events, interrupted };
    if confirm {
        forward.confirm().await?;
    } else {
        tasks.spawn("reverse forward", OnExit::Log, Arc::new(forward).run(access));
    }
    Ok(accepted.chain(ReceiverStream::new(receiver)).boxed())
}

fn check(port: u32, id: &str) -> Result<u16, Error> {
    if !(16..=64).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Error::invalid("id", "is not valid", "use 16 to 64 random letters and digits"));
    }
    u16::try_from(port).ok().filter(|port| *port != 0).ok_or_else(|| {
        Error::invalid("port", format!("{port} is not a valid port"), "use a port from 1 to 65535")
    })
}

/// Whether the error is a decision, and not an outage.
fn is_refusal(status: &Status) -> bool {
    !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unauthenticated)
}

impl Forward {
    async fn confirm(&self) -> Result<(), Status> {
        let Self { service, caller, key, .. } = self;
        let pod = service.authorize_pod(caller.clone(), key, &mut String::new(), ACCESS).await?;
        self.open(&pod, "confirm").await.map(drop)
    }

    async fn open(&self, pod: &AuthorizedPod, call: &str) -> Result<PodConnection, Status> {
        self.service.check_webhooks(pod, Connection::PortForward { port: self.port }).await?;
        self.service.call_reverse(pod, self.port, &self.id, call).await
    }

    async fn run(self: Arc<Self>, access: PodAccess) {
        let mut selected = Selected::new();
        let status = Status::from(tokio::select! {
            biased;
            () = self.interrupted.cancelled() => Error::Unavailable("this server is stopping".to_owned()),
            error = self.service.until_revoked(access) => error,
            () = self.events.closed() => return,
            error = self.follow(&mut selected) => error,
        });
        if !is_refusal(&status) {
            self.interrupted.cancel();
        }
        drop(selected);
        let _ = self.events.send(Err(status)).await;
    }

    /// Keeps one task for each selected pod. Returns when a named pod is deleted, or the watch ends.
    async fn follow(self: &Arc<Self>, selected: &mut Selected) -> Error {
        let handle = &self.service.sessions.deps.handle;
        let Key { namespace, name, .. } = &self.key;
        let filter = WatchFilter {
            namespace: Some(namespace.clone()),
            name: (!name.is_empty()).then(|| name.clone()),
            ..WatchFilter::in_kind(Kind::Pod)
        };
        let mut view = handle.view();
        let mut watcher = handle.watch(filter, view.revision());
        let mut changed: Vec<Key> = if name.is_empty() {
            view.list(Kind::Pod, Some(namespace.as_str())).map(|pod| pod.key.clone()).collect()
        } else {
            vec![self.key.clone()]
        };
        loop {
            if !name.is_empty()
                && let Err(error) = get_pod(&view, &self.key, self.caller.pod_uid.as_deref())
            {
                return error;
            }
            for key in changed {
                self.update(selected, &view, key);
            }
            drop(view);
            changed = match watcher.next().await {
                Ok(events) => events.iter().map(|event| event.key().clone()).collect(),
                Err(error) => return Error::Unavailable(error.to_string()),
            };
            view = handle.view();
        }
    }

    fn update(self: &Arc<Self>, selected: &mut Selected, view: &View, key: Key) {
        let record = view.get(&key).filter(|record| record.matches(&self.selector));
        let place = |record: &Arc<Record>| Some((record.uid().to_string(), record.bound_to()?));
        let Some((record, place)) = record.zip(record.and_then(place)) else {
            selected.remove(&key);
            return;
        };
        if selected.get(&key).is_some_and(|(current, _)| *current == place) {
            return;
        }
        let deselected = CancellationToken::new();
        selected.insert(key.clone(), (place, deselected.clone().drop_guard()));
        let serving = Arc::clone(self).serve_pod(key, record.stable_uid().to_owned(), deselected);
        self.service.sessions.tasks().spawn("reverse forward of a pod", OnExit::Log, serving);
    }

    async fn serve_pod(
        self: Arc<Self>,
        key: Key,
        sandbox_id: String,
        deselected: CancellationToken,
    ) {
        let mut last =
            ReverseForwardEvent { name: key.name.clone(), sandbox_id, ..Default::default() };
        let mut delay = RECONNECT_DELAY;
        while !deselected.is_cancelled() {
            let mut stream = None;
            let relaying = Box::pin(self.relay(&key, &mut last, &mut stream));
            let error = deselected.run_until_cancelled(relaying).await.and_then(Result::err);
            delay = if stream.is_some() { RECONNECT_DELAY } else { (delay * 2).min(REFUSAL_DELAY) };
            let refusal = error.filter(is_refusal);
            if let Some(mut stream) = stream
                && (refusal.is_some() || deselected.is_cancelled())
                && !self.interrupted.is_cancelled()
            {
                // Tells the node to close the port.
                let _ = stream.write_u8(0).await;
            }
            let pause = async {
                let Some(refusal) = refusal.filter(|status| status.code() != Code::NotFound) else {
                    return tokio::time::sleep(delay).await;
                };
                self.report(&mut last, refusal.message().to_owned()).await;
                tokio::time::sleep(REFUSAL_DELAY).await;
            };
            deselected.run_until_cancelled(pause).await;
        }
    }

    /// Opens `stream`, and relays its events until it breaks or the access to the pod is revoked.
    async fn relay(
        &self,
        key: &Key,
        last: &mut ReverseForwardEvent,
        stream: &mut Option<PodConnection>,
    ) -> Result<(), Status> {
        let caller =
            Caller { pod_uid: Some(last.sandbox_id.clone().into_bytes()), ..self.caller.clone() };
        let reads = &self.service.reads;
        let pod =
            PodsService::authorize_pod_at(&reads.view(), caller, key, &mut String::new(), ACCESS)?;
        let stream = stream.insert(self.open(&pod, "listen").await?);
        let mut frames = Frames::new(stream, EXEC_MESSAGE_BYTES_MAX);
        let relaying = async {
            while let Ok(ReverseForwardEvent { connection, problem, .. }) = frames.next().await {
                if connection != 0 {
                    let event =
                        ReverseForwardEvent { connection, problem: String::new(), ..last.clone() };
                    let _ = self.events.send(Ok(event)).await;
                } else if problem.is_empty() {
                    self.report(last, problem).await;
                } else {
                    self.report(last, cannot_listen(self.port, &problem)).await;
                }
            }
        };
        tokio::select! {
            () = relaying => Ok(()),
            error = self.service.until_revoked(pod.access) => Err(error.into()),
        }
    }

    /// Reports the state of a listener if it has changed.
    async fn report(&self, last: &mut ReverseForwardEvent, problem: String) {
        if last.problem != problem {
            last.problem = problem;
            let _ = self.events.send(Ok(last.clone())).await;
        }
    }
}

fn cannot_listen(port: u16, problem: &str) -> String {
    format!("cannot listen on port {port}: {problem}")
}

impl PodsService {
    /// Serves a `PortForward` call that accepts an announced connection.
    pub(super) async fn accept_reverse(
        &self,
        caller: Caller,
        ReverseConnection { namespace, name, port, id, connection }: ReverseConnection,
        request: Request<Streaming<PortForwardRequest>>,
    ) -> Result<Response<ResponseStream<PortForwardResponse>>, Status> {
        let key = Key::new(Kind::Pod, &*namespace, &*name);
        Subject::set(&request, |_| format!("{key} reverse port {port}"));
        let caller = caller.reconnecting(true);
        let pod = self.authorize_pod(caller, &key, &mut String::new(), ACCESS).await?;
        let port = check(port, &id)?;
        let connection = self.call_reverse(&pod, port, &id, &connection.to_string()).await?;
        let mut call = self.port_call(pod, connection, request);
        // Input that stops without `end` resets the connection: the response may be truncated.
        call.connection.reset_on_drop();
        let truncated = CancellationToken::new();
        let trigger = truncated.clone();
        let reset = stream::once(async move {
            tokio::time::sleep(RESET_DELAY).await;
            trigger.cancel();
            std::future::pending::<PortForwardRequest>().await
        });
        call.requests = call.requests.chain(reset).boxed();
        let revoked = call.revoked;
        call.revoked = Box::pin(async move {
            let error = truncated.run_until_cancelled(revoked).await;
            error.unwrap_or_else(|| Error::Unavailable("the connection was reset".to_owned()))
        });
        Ok(Response::new(call.start(self.sessions.tasks())))
    }

    async fn call_reverse(
        &self,
        pod: &AuthorizedPod,
        port: u16,
        id: &str,
        call: &str,
    ) -> Result<PodConnection, Status> {
        let uid = &pod.holder.pod_uid;
        let open = OpenPath {
            caller: pod.holder.caller_uid.clone(),
            namespace: pod.holder.namespace.clone(),
            // A listener and its first connection each get a reserved slot, and leave the pod's own
            // to its command. The number of sandboxes is then not limited by the caller's budget.
            pod_uid: format!("{uid}/{port}/{}", if call == "listen" { call } else { "" }),
            node: pod.node.clone(),
            path: format!("/reverse/{uid}/{port}/{id}/{call}"),
            head: Bytes::new(),
        };
        self.sessions.open_path(&open).await.map_err(|error| match error {
            DialError::Refused(Refusal::Failed(problem)) => {
                Error::Precondition(cannot_listen(port, &problem)).into()
            }
            DialError::Refused(Refusal::TimedOut) => {
                Error::Unavailable(cannot_listen(port, "the sandbox does not respond")).into()
            }
            error => dial_error_to_status(error, &pod.pod, port),
        })
    }
}
