//! The service that joins the life cycle log and the nodes' data into sandbox records.

mod summary;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use boss_base::clock::Clock;
use boss_proto::{
    hibernation::lasting_run_state,
    history::{self, DISABLED, FORBIDDEN, PAGE_RECORDS_MAX, RECORD_COMMANDS},
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifecycle::EventType,
    lifetime::{has_uid, unix_ms},
    object::Resource,
    selector::Selector,
    v1::{self, LifecycleEvent, SandboxRecord, history_server::History},
};
use boss_raft_state::View;
use boss_server_access::{
    audit::Subject,
    auth::Identity,
    error::{Error, Refusal},
};
use boss_server_admission::check_exec;
use boss_server_objects::nodes::{find_node, is_ready};
use boss_server_registry::{
    lifecycle::{LifecycleLog, Query},
    reads::{Consistency, Reads},
};
use boss_server_sessions::Sessions;
use futures_util::future::join_all;
use tonic::{Request, Response, Status};

use self::summary::{has_type, summarize};
use super::permissions::authorize;

const PAGE_RECORDS_DEFAULT: u32 = 100;
/// The number of a sandbox's latest events that a record has, besides its creation.
const EVENTS_MAX: usize = 200;
/// The same for a row of a list, which only needs them for the cause of termination.
const LISTED_EVENTS_MAX: usize = 16;
/// The number of a sandbox's latest pods whose nodes are queried.
const PODS_MAX: usize = 8;
/// A record that has waited this long for a second node is stored with one copy.
const COPY_WAIT_MS: u64 = 120_000;

/// Serves sandbox records.
pub(crate) struct HistoryService {
    pub(crate) reads: Reads,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) lifecycle: LifecycleLog,
    pub(crate) clock: Arc<dyn Clock>,
}

impl HistoryService {
    async fn list_records(
        &self,
        identity: &Identity,
        request: v1::ListHistoryRequest,
    ) -> Result<v1::ListHistoryResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        let all = authorized_query(&view, identity, &request.namespace)?;
        if request.limit > PAGE_RECORDS_MAX {
            let problem = format!("must be at most {PAGE_RECORDS_MAX}");
            return Err(Refusal::invalid("limit", problem, "read several pages").into());
        }
        let selector = Selector::parse(Kind::Pod, &request.label_selector, "")
            .map_err(|error| Refusal::invalid("labelSelector", error.to_string(), ""))?;
        let query = Query {
            labels: selector.labels,
            types: vec![EventType::Created.to_string(), EventType::Removed.to_string()],
            from_revision: request.from_revision,
            limit: if request.limit == 0 { PAGE_RECORDS_DEFAULT } else { request.limit } as usize,
            ..all.clone()
        };
        let mut page = self.lifecycle.query(query).await?;
        // A deleted sandbox is listed at its removal, because its creation may have expired.
        page.events.retain(|event| {
            has_type(event, EventType::Created) == existing_pod(&view, event).is_some()
        });
        let ids: Vec<_> = page.events.into_iter().map(|event| event.sandbox_uid).collect();
        let mut events =
            self.events(Query { sandboxes: ids.clone(), ..all }, LISTED_EVENTS_MAX).await?;
        let records =
            ids.iter().filter_map(|id| current_summary(&view, &events.remove(id)?)).collect();
        Ok(v1::ListHistoryResponse { records, next_revision: page.next_revision })
    }

    async fn get_record(
        &self,
        identity: &Identity,
        request: v1::GetHistoryRequest,
    ) -> Result<SandboxRecord, Error> {
        let v1::GetHistoryRequest { namespace, sandbox } = request;
        let view = self.reads.at(Consistency::Linearizable).await?;
        let all = authorized_query(&view, identity, &namespace)?;
        let not_found = || {
            Error::NotFound(format!(
                "namespace {namespace} has no record of sandbox {sandbox:.253}: see `bossctl history`"
            ))
        };
        let mut query = Query { sandboxes: vec![sandbox.clone()], ..all.clone() };
        let id = loop {
            let page = self.lifecycle.query(query.clone()).await?;
            match page.events.into_iter().next() {
                Some(event) => break event.sandbox_uid,
                None if page.next_revision == 0 => return Err(not_found()),
                None => query.from_revision = page.next_revision,
            }
        };
        let query = Query { sandboxes: vec![id.clone()], ..all };
        let events = self.events(query, EVENTS_MAX).await?.remove(&id).unwrap_or_default();
        let mut record = current_summary(&view, &events).ok_or_else(not_found)?;
        let mut seen = HashSet::new();
        let mut pods = Vec::new();
        for event in &events {
            if !event.node_name.is_empty() && seen.insert(event.pod_uid.as_str()) {
                pods.push(event);
            }
        }
        pods.drain(..pods.len().saturating_sub(PODS_MAX));
        let reads: Vec<_> =
            pods.iter().map(|event| self.read_part(&view, identity, event)).collect();
        for (part, event) in join_all(reads).await.into_iter().zip(pods) {
            match part {
                Some(part) => add_part(&view, identity, &mut record, part),
                None => record.warnings.push(format!(
                    "no usage, commands or output from node {}: the sandbox did not start there, or no reachable node has the data",
                    event.node_name
                )),
            }
        }
        record.warnings.dedup();
        Ok(SandboxRecord { events, ..record })
    }

    /// Returns the creation and the latest events of each sandbox of the query, oldest first.
    async fn events(
        &self,
        mut query: Query,
        events_max: usize,
    ) -> Result<HashMap<String, Vec<LifecycleEvent>>, Error> {
        let mut sandboxes: HashMap<String, Vec<LifecycleEvent>> = HashMap::new();
        while !query.sandboxes.is_empty() {
            query.limit = query.sandboxes.len() * events_max;
            let page = self.lifecycle.query(query.clone()).await?;
            for mut event in page.events {
                let is_creation = has_type(&event, EventType::Created);
                if is_creation {
                    query.sandboxes.retain(|id| *id != event.sandbox_uid);
                }
                let events = sandboxes.entry(event.sandbox_uid.clone()).or_default();
                if !events.is_empty() {
                    event.e2b = None;
                    event.labels.clear();
                }
                if is_creation || events.len() < events_max {
                    events.insert(0, event);
                }
            }
            if page.next_revision == 0 {
                break;
            }
            query.from_revision = page.next_revision;
            let is_full =
                |id: &String| sandboxes.get(id).is_some_and(|events| events.len() >= events_max);
            if query.sandboxes.iter().all(is_full) {
                query.types = vec![EventType::Created.to_string()];
            }
        }
        Ok(sandboxes)
    }

    /// Reads the node's part for the pod of an event.
    async fn read_part(
        &self,
        view: &View,
        identity: &Identity,
        event: &LifecycleEvent,
    ) -> Option<v1::PodRecord> {
        let pod = existing_pod(view, event)
            .filter(|pod| pod.metadata().is_some_and(|metadata| metadata.uid == event.pod_uid));
        let request = v1::ReadPodRecordRequest {
            namespace_uid: event.namespace_uid.clone(),
            pod_uid: event.pod_uid.clone(),
            node_name: event.node_name.clone(),
            since_ms: event.time.as_ref().map_or(0, unix_ms),
            exists: pod.is_some(),
        };
        let mut part = self.sessions.read_record(view, &identity.uid, &request).await?;
        if let Some(pod) = pod {
            history::set_pod(&mut part, pod);
        }
        Some(part)
    }

    async fn replicate_records(
        &self,
        node: &str,
        mut batch: v1::ReplicateRecordsRequest,
    ) -> Result<v1::ReplicateRecordsResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        let mut deleted: HashSet<String> = batch.namespace_uids.drain(..).collect();
        if !deleted.is_empty() {
            for namespace in view.list(Kind::Namespace, None) {
                deleted.remove(&namespace.metadata().uid);
            }
        }
        batch.records.retain_mut(|record| admit(&view, node, record));
        let mut retry = false;
        if let Some(oldest) = batch.records.first() {
            retry = !self.sessions.copy_records(&view, node, &batch).await
                && self.clock.unix_millis().abs_diff(oldest.captured_at_ms) < COPY_WAIT_MS;
        }
        let records = if retry { Vec::new() } else { batch.records };
        let deleted_namespace_uids = deleted.into_iter().collect();
        Ok(v1::ReplicateRecordsResponse { records, deleted_namespace_uids, retry })
    }
}

/// Returns the query for the newest event of a namespace, if the caller may read its events.
fn authorized_query(view: &View, identity: &Identity, name: &str) -> Result<Query, Error> {
    authorize(view, identity, "list", "pods", name, "")?;
    if name.is_empty() {
        return Err(Refusal::invalid("namespace", "is required", "name one namespace").into());
    }
    let namespace = namespace(view, name).ok_or_else(|| {
        Error::NotFound(format!(
            "namespace {name:.253} does not exist: see `bossctl get namespaces`"
        ))
    })?;
    Ok(Query {
        namespace_uid: namespace.uid.clone(),
        newest_first: true,
        limit: 1,
        ..Query::default()
    })
}

fn namespace<'a>(view: &'a View, name: &str) -> Option<&'a v1::ObjectMeta> {
    Some(view.get(&Key::cluster(Kind::Namespace, name))?.metadata())
}

/// Any value but `true` disables, so that a typo cannot leave commands recorded.
fn is_disabled(namespace: &v1::ObjectMeta) -> bool {
    namespace.annotations.get(RECORD_COMMANDS).is_some_and(|value| value != "true")
}

/// Returns the current pod of the event's sandbox.
fn existing_pod<'a>(view: &'a View, event: &LifecycleEvent) -> Option<&'a v1::Pod> {
    let record = view.get(&Key::new(Kind::Pod, &*event.namespace, &*event.name))?;
    record.pod().filter(|pod| has_uid(pod, &event.sandbox_uid))
}

fn current_summary(view: &View, events: &[LifecycleEvent]) -> Option<SandboxRecord> {
    let mut record = summarize(events)?;
    if let Some(pod) = existing_pod(view, events.last()?) {
        let phase = PodPhase::of(pod);
        let pause = lasting_run_state(pod)
            .filter(|state| *state != RunState::Running && !phase.is_terminal());
        record.state = pause.map_or(phase.as_str(), RunState::as_str).to_owned();
    }
    Some(record)
}

/// Prepares a node's record for storage. Returns false if its namespace has been deleted.
fn admit(view: &View, node: &str, record: &mut v1::PodRecord) -> bool {
    let Some(namespace) = namespace(view, &record.namespace) else { return false };
    record.namespace_uid.clone_from(&namespace.uid);
    // Readers accept a record only from the node that the pod was bound to.
    node.clone_into(&mut record.node_name);
    if is_disabled(namespace) {
        history::redact(record);
    }
    let created_ms = |metadata: &v1::ObjectMeta| metadata.creation_timestamp.as_ref().map(unix_ms);
    let pod = record.pod.as_ref().and_then(|pod| pod.metadata.as_ref());
    pod.is_none_or(|pod| created_ms(pod) >= created_ms(namespace))
}

/// Adds as much of a node's part as the caller may see.
fn add_part(view: &View, identity: &Identity, record: &mut SandboxRecord, mut part: v1::PodRecord) {
    let withheld = if part.is_redacted
        || namespace(view, &record.namespace).is_some_and(is_disabled)
    {
        let cause = format!(
            "they are not recorded for build steps, or if the namespace has {RECORD_COMMANDS}=false"
        );
        Some((DISABLED, cause))
    } else {
        let checked = authorize_exec(view, identity, record, part.pod.take());
        checked.err().map(|error| (FORBIDDEN, error.to_string()))
    };
    if let Some((reason, cause)) = withheld {
        history::redact(&mut part);
        reason.clone_into(&mut record.withheld);
        record.warnings.push(format!("commands and output are not shown: {cause}"));
    }
    for container in part.containers {
        history::add_container(&mut record.containers, container);
    }
    record.commands.extend(part.commands);
    history::truncate_commands(&mut record.commands);
    // The node has a count only for executions that have exited.
    for container in &mut record.containers {
        let own = record.commands.iter().filter(|entry| entry.container == container.name);
        let commands = own.filter_map(|entry| entry.command.as_ref());
        let killed = commands.filter(|command| command.state() == v1::command::State::OutOfMemory);
        container.oom_kills = container.oom_kills.max(killed.count() as u64);
    }
}

fn authorize_exec(
    view: &View,
    identity: &Identity,
    record: &SandboxRecord,
    pod: Option<v1::Pod>,
) -> Result<(), Error> {
    let namespace = &record.namespace;
    authorize(view, identity, "create", "pods/exec", namespace, &record.name)?;
    match pod {
        Some(pod) => Ok(check_exec(view, identity, &pod.into_object())?),
        // An unknown pod may have had access to anything.
        None => authorize(view, identity, "*", "*", namespace, ""),
    }
}

#[boss_service::grpc_service]
impl History for HistoryService {
    async fn list(
        &self,
        request: Request<v1::ListHistoryRequest>,
    ) -> Result<Response<v1::ListHistoryResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.list_records(&identity, request.into_inner()).await?))
    }

    async fn get(
        &self,
        request: Request<v1::GetHistoryRequest>,
    ) -> Result<Response<SandboxRecord>, Status> {
        Subject::set(&request, |get| format!("{:.253}/{:.253}", get.namespace, get.sandbox));
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.get_record(&identity, request.into_inner()).await?))
    }

    async fn replicate(
        &self,
        request: Request<v1::ReplicateRecordsRequest>,
    ) -> Result<Response<v1::ReplicateRecordsResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let forbidden = || Error::Forbidden("only node agents replicate records".to_owned());
        let node = identity.node().ok_or_else(forbidden)?;
        Ok(Response::new(self.replicate_records(node.as_str(), request.into_inner()).await?))
    }

    async fn evacuate(
        &self,
        request: Request<v1::EvacuateRecordsRequest>,
    ) -> Result<Response<v1::EvacuateRecordsResponse>, Status> {
        Subject::set(&request, |evacuate| format!("nodes/{:.253}", evacuate.node_name));
        let identity = Identity::from_request(&request)?;
        let v1::EvacuateRecordsRequest { node_name: node, dry_run } = request.get_ref();
        let view = self.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        authorize(&view, &identity, "patch", "nodes", "", node)?;
        if !find_node(&view, node).is_some_and(is_ready) {
            return Err(Error::Precondition(format!("node {node:.253} is not Ready")).into());
        }
        let is_kept = |record: &mut v1::PodRecord| {
            !record.namespace_uid.is_empty() || admit(&view, node, record)
        };
        let remaining = self.sessions.evacuate_records(&view, node, *dry_run, &is_kept).await?;
        Ok(Response::new(v1::EvacuateRecordsResponse { remaining }))
    }
}
