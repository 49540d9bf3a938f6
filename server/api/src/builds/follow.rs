//! Merges the status changes of a Build with the output of its steps, which nodes store.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};

use boss_proto::{
    builds::{Phase, StepPhase},
    ids::Revision,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, build_call, build_progress::Body},
};
use boss_raft::WatchError;
use boss_raft_state::{WatchFilter, rbac::Attributes};
use boss_server_access::{
    auth::Identity,
    error::{Error, Refusal},
};
use boss_server_admission::authorize;
use boss_server_registry::reads::Consistency;
use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryFutureExt,
    stream::{self, BoxStream},
};
use tokio::io::AsyncReadExt;
use tokio_stream::StreamMap;
use tokio_util::io::ReaderStream;
use tonic::Status;

use super::BuildsService;

/// The maximum number of steps whose output is read at once.
const OUTPUTS_MAX: usize = 8;
/// How long a finished build waits for output from a node that is silent.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the output of a step is requested again, for example while its agent restarts.
const RETRIES_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The output of a step. `None` marks its end.
type Output = BoxStream<'static, Option<io::Result<Bytes>>>;

struct Follower {
    service: BuildsService,
    identity: Arc<Identity>,
    key: Key,
    uid: String,
    /// The latest status, and the registry's revision when it was read.
    status: v1::BuildStatus,
    revision: Revision,
    is_finished: bool,
    /// The open outputs, by step index and pod uid.
    outputs: StreamMap<(usize, String), Output>,
    /// The bytes that the caller has, by pod uid.
    offsets: BTreeMap<String, u64>,
    failures: BTreeMap<String, u32>,
    /// The pods whose output has ended.
    ended: HashSet<String>,
}

/// Returns the progress of a build, up to its final status.
pub(super) async fn start(
    service: BuildsService,
    identity: Arc<Identity>,
    key: Key,
    offsets: BTreeMap<String, u64>,
) -> Result<BoxStream<'static, Result<v1::BuildProgress, Status>>, Error> {
    let view = service.reads.at(Consistency::Linearizable).await?;
    authorize(&view, &identity, &Attributes::for_object("get", &key))?;
    let record = view.get(&key).ok_or_else(|| Refusal::NotFound { key: key.clone() })?;
    let follower = Box::new(Follower {
        service,
        identity,
        uid: record.metadata().uid.clone(),
        key,
        status: v1::BuildStatus::default(),
        revision: view.revision(),
        is_finished: false,
        outputs: StreamMap::new(),
        offsets,
        failures: BTreeMap::new(),
        ended: HashSet::new(),
    });
    let messages = stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        let (message, follower) = match follower.next().boxed().await {
            Ok(Some(body)) => (Ok(body), Some(follower)),
            Ok(None) => (Ok(Body::Status(follower.status)), None),
            Err(error) => (Err(Status::from(error)), None),
        };
        Some((message.map(|body| v1::BuildProgress { body: Some(body) }), follower))
    });
    Ok(messages.boxed())
}

impl Follower {
    /// Returns `None` when only the final status remains to be sent.
    async fn next(&mut self) -> Result<Option<Body>, Error> {
        loop {
            if !self.is_finished && self.refresh()? {
                // Callers stop reading at the final phase, so that comes after all output.
                let (phase, steps) = (Phase::Running.to_string(), self.status.steps.clone());
                return Ok(Some(Body::Status(v1::BuildStatus {
                    phase,
                    steps,
                    ..Default::default()
                })));
            }
            self.open_outputs();
            if self.is_finished && self.outputs.is_empty() {
                return Ok(None);
            }
            let filter = WatchFilter {
                namespace: Some(self.key.namespace.clone()),
                name: Some(self.key.name.clone()),
                ..WatchFilter::in_kind(Kind::Build)
            };
            let mut watcher = self.service.raft.watch(filter, self.revision);
            let (step, chunk) = tokio::select! {
                Some(output) = self.outputs.next() => output,
                change = watcher.next(), if !self.is_finished => match change {
                    Err(WatchError::Closed) => return Err(Error::Unavailable("the server is stopping".to_owned())),
                    _ => continue,
                },
                () = tokio::time::sleep(DRAIN_TIMEOUT), if self.is_finished => return Ok(None),
                error = self.service.reads.lost_contact() => return Err(error.into()),
            };
            if let Some(output) = self.receive(step, chunk) {
                return Ok(Some(Body::Output(output)));
            }
        }
    }

    /// Reads the status, and returns whether it has changed.
    fn refresh(&mut self) -> Result<bool, Error> {
        let view = self.service.raft.view();
        authorize(&view, &self.identity, &Attributes::for_object("get", &self.key))?;
        self.revision = view.revision();
        let record =
            view.get(&self.key).filter(|build| build.has_uid(&self.uid) && !build.is_terminating());
        let build = record.and_then(|record| v1::Build::from_object(&record.object));
        let build =
            build.ok_or_else(|| Error::NotFound(format!("build {} was deleted", self.key.name)))?;
        let Some(status) = build.status.as_ref().filter(|status| **status != self.status) else {
            return Ok(false);
        };
        self.status = status.clone();
        self.is_finished = Phase::of(build) != Phase::Running;
        Ok(true)
    }

    /// Opens the first unread output of each stage, so that a stage's output stays in order.
    fn open_outputs(&mut self) {
        let pods = Key::new(Kind::Pod, &*self.key.namespace, "");
        let logs = Attributes::for_object("get", &pods).with_subresource("log");
        let may_read = authorize(&self.service.raft.view(), &self.identity, &logs).is_ok();
        let mut previous = std::mem::take(&mut self.outputs);
        let (mut stages, mut pod_uids) = (HashSet::new(), HashSet::new());
        for (index, step) in self.status.steps.iter().enumerate().filter(|_| may_read) {
            let is_unread = !step.pod_uid.is_empty()
                && !self.ended.contains(&step.pod_uid)
                && step.phase != StepPhase::Canceled.as_str();
            if is_unread
                && stages.len() < OUTPUTS_MAX
                && stages.insert(&step.stage)
                && pod_uids.insert(&step.pod_uid)
            {
                let key = (index, step.pod_uid.clone());
                let output = previous.remove(&key).unwrap_or_else(|| self.open(step));
                self.outputs.insert(key, output);
            }
        }
    }

    fn open(&self, step: &v1::BuildStepStatus) -> Output {
        let (sessions, caller) = (self.service.sessions.clone(), self.identity.uid.clone());
        let (node, namespace) = (step.node_name.clone(), self.key.namespace.clone());
        let offset = self.offsets.get(&step.pod_uid).copied().unwrap_or(0);
        let failures = self.failures.get(&step.pod_uid).copied();
        let call = build_call::Body::Output(step.pod_uid.clone());
        let opening = async move {
            if let Some(failures) = failures {
                tokio::time::sleep(RETRY_DELAY * failures).await;
            }
            let response = sessions.build_rpc(&caller, &node, &namespace, call).await;
            let mut reader = response.map_err(io::Error::other)?.1.into_remainder();
            tokio::io::copy(&mut (&mut reader).take(offset), &mut tokio::io::sink()).await?;
            io::Result::Ok(ReaderStream::new(reader))
        };
        opening.try_flatten_stream().map(Some).chain(stream::iter([None])).boxed()
    }

    fn receive(
        &mut self,
        step: (usize, String),
        chunk: Option<io::Result<Bytes>>,
    ) -> Option<v1::BuildOutput> {
        let pod_uid = step.1.clone();
        if let Some(Ok(data)) = chunk {
            let offset = self.offsets.entry(pod_uid.clone()).or_default();
            *offset = offset.saturating_add(data.len() as u64);
            return Some(v1::BuildOutput { step: u32::try_from(step.0).ok()?, pod_uid, data });
        }
        self.outputs.remove(&step);
        let failures = self.failures.entry(pod_uid.clone()).or_default();
        *failures += 1;
        if chunk.is_none() || *failures > RETRIES_MAX {
            self.ended.insert(pod_uid);
        }
        None
    }
}
