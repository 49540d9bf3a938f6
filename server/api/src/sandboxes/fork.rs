//! Forks a pod: takes a temporary snapshot of each container, and then creates all pods in one
//! transaction. Snapshots that no pod uses expire, so an interrupted fork needs no rollback.

use std::collections::HashMap;

use boss_base::bugs::{self, Bug};
use boss_proto::{
    annotations::MUTATED_BY,
    hibernation::last_move,
    ids::Revision,
    key::Key,
    kind::Kind,
    limits::{CONTAINERS_MAX, TXN_OPERATIONS_MAX, TXN_STORED_BYTES_MAX},
    object::Resource,
    queue::{GROUP, GROUP_SIZE},
    snapshots::{self, FORKED_FROM, FORKS_MAX, Phase},
    v1::{self, ForkRequest, ForkResponse, OwnerReference, Pod, compare::Condition, txn_result},
};
use boss_raft_state::{ApplyVersion, Digest, View, rbac::Attributes};
use boss_server_access::error::{Error, status::to_refusal};
use boss_server_admission::{Write, authorize};
use boss_server_objects::derived_pod::{self, Derivation};
use boss_server_objects::fnv1a;
use boss_server_registry::{
    reads::Consistency,
    writes::{IncomingWrite, Reply, ReplyWithWarnings},
};
use boss_server_sessions::waking::{self, IfHibernated};
use futures_util::future::join_all;
use prost::Message;
use serde_json::{Value, json};
use tonic::Code;

use super::{SandboxCall, WAIT_TIMEOUT, new_request_id, request_id_reused, uid_of};
use crate::registry::unexpected_reply;

/// How long the snapshots of an interrupted fork remain for a retry.
const SNAPSHOT_TTL_SECONDS: u32 = 900;
/// The maximum length of the source's name in the names of its forks and their snapshots.
const PREFIX_BYTES_MAX: usize = 50;
/// The number of attempts to update a pull Secret that concurrent forks update too.
const SECRET_ATTEMPTS_MAX: usize = 16;

/// How often a fork starts again because its source has moved.
const INTERRUPTIONS_MAX: u8 = 3;

/// The forks, and the warnings from admission policies.
type ForkResult = Result<(ForkResponse, Vec<String>), Error>;

/// The names of a fork's objects. They are unpredictable, but the same in every attempt.
struct ForkNames {
    prefix: String,
    seed: u128,
    count: u32,
    /// The number of captures that a move of the source has interrupted.
    interruptions: u8,
}

impl ForkNames {
    fn new(call: &SandboxCall<'_>, count: u32) -> Self {
        let prefix: String = call.key.name.chars().take(PREFIX_BYTES_MAX).collect();
        let digest = Digest::of(&[
            call.identity.uid.as_bytes(),
            &call.request_id.nonce,
            call.key.name.as_bytes(),
            &count.to_le_bytes(),
        ]);
        let prefix = prefix.trim_end_matches(['-', '.']).to_owned();
        Self { prefix, seed: u128::from_le_bytes(digest.to_bytes()), count, interruptions: 0 }
    }

    fn pods(&self) -> Vec<String> {
        let suffixes = (0..self.count).map(|index| (self.seed as u32).wrapping_add(index));
        suffixes.map(|suffix| format!("{}-{suffix:08x}", self.prefix)).collect()
    }

    fn snapshot(&self, container: usize) -> String {
        let variant = u128::from(self.interruptions) << 32 | container as u128;
        format!("{}-{:012x}", self.prefix, (self.seed >> 80) ^ variant)
    }
}

impl SandboxCall<'_> {
    pub(super) async fn fork(&self, request: &ForkRequest) -> ForkResult {
        if !(1..=FORKS_MAX).contains(&(request.count as usize)) {
            return Err(Error::invalid("count", format!("must be from 1 to {FORKS_MAX}"), ""));
        }
        if request.memory {
            self.check_hibernation_support("spec.memory")?;
        }
        let mut names = ForkNames::new(self, request.count);
        let previous = self.previous_effect(&self.view())?;
        let result = match previous {
            Some(effect) => self.previous_forks(&names, effect.revision),
            None => self.fork_despite_moves(request, &mut names).await,
        };
        let is_retryable = |error| to_refusal(error).info.is_some_and(|info| info.retryable);
        if !result.as_ref().is_err_and(is_retryable) {
            self.release_snapshots(&names).await;
        }
        result.map(|(response, warnings)| {
            (ForkResponse { memory: request.memory, ..response }, warnings)
        })
    }

    /// A move that pauses or replaces the source fails its snapshots, so they are taken again.
    async fn fork_despite_moves(&self, request: &ForkRequest, names: &mut ForkNames) -> ForkResult {
        loop {
            self.wake_source().await?;
            let source = self.pod()?;
            let result = Box::pin(self.capture_and_commit(request, names, &source)).await;
            if result.as_ref().is_err_and(|error| !has_code(error, Code::Unavailable))
                && names.interruptions < INTERRUPTIONS_MAX
                && self.has_moved_since(&source).await
            {
                self.release_snapshots(names).await;
                names.interruptions += 1;
                continue;
            }
            return result;
        }
    }

    async fn has_moved_since(&self, source: &Pod) -> bool {
        self.service.reads.at(Consistency::Linearizable).await.is_ok()
            && self.previous_effect(&self.view()).is_ok_and(|effect| effect.is_none())
            && self.pod().is_ok_and(|now| last_move(&now) != last_move(source))
    }

    async fn capture_and_commit(
        &self,
        request: &ForkRequest,
        names: &ForkNames,
        source: &Pod,
    ) -> ForkResult {
        if source.spec.iter().any(boss_proto::queue::is_unadmitted) {
            let problem = "it is queued, and has nothing to fork yet: wait until it runs";
            return Err(Error::Precondition(problem.to_owned()));
        }
        let mut template = template(source, request);
        check_size(&template, request.count as usize, self.view().apply_version())?;
        let has_queue = self.view().apply_version() >= ApplyVersion::WITH_QUEUES;
        if has_queue && request.queue.is_some() && request.count > 1 {
            let group = format!("fork-{:016x}", fnv1a(&[&names.snapshot(0)]));
            let labels = [(GROUP, group), (GROUP_SIZE, request.count.to_string())];
            let metadata = template.metadata.get_or_insert_default();
            metadata.labels.extend(labels.map(|(key, value)| (key.to_owned(), value)));
        }
        let spec = template.spec.get_or_insert_default();
        spec.queue = request.queue.clone().filter(|_| has_queue);
        let mut captures = Vec::new();
        for (index, container) in spec.containers.iter_mut().enumerate() {
            let name = names.snapshot(index);
            container.image = snapshots::image(&name);
            captures.push(Box::pin(self.capture(
                uid_of(source),
                container.name.clone(),
                name,
                request.memory,
            )));
        }
        let snapshots: Vec<_> = join_all(captures).await.into_iter().collect::<Result<_, _>>()?;
        for secret in &spec.image_pull_secrets {
            self.share_secret(&secret.name, uid_of(source), &snapshots).await;
        }
        // The capture may have taken longer than request ids are kept, so the id gets a newer
        // revision. Apply then only detects the duplicates after that revision.
        let view = self.view();
        if let Ok(Some(effect)) = self.previous_effect(&view) {
            return self.previous_forks(names, effect.revision);
        }
        let seen_revision = view.revision().0;
        let exists = |snapshot: OwnerReference| v1::Compare {
            key: Some(self.key_of(Kind::PodSnapshot, &snapshot.name).to_proto()),
            condition: Some(Condition::Uid(snapshot.uid)),
        };
        let mut forks = v1::CreateForks {
            request_id: Some(v1::RequestId { seen_revision, ..self.request_id.clone() }),
            compare: snapshots.into_iter().map(exists).collect(),
            template: Some(template),
            names: names.pods(),
            field_manager: request.field_manager.clone(),
        };
        while bugs::on(Bug::PartialFork) && forks.names.len() > 1 {
            let names = vec![forks.names.remove(0)];
            self.commit(v1::CreateForks { names, request_id: None, ..forks.clone() }).await?;
        }
        self.commit(forks).await
    }

    /// A fork is a use of its source, whose node saves the memory only of a running pod.
    async fn wake_source(&self) -> Result<(), Error> {
        self.pod()?;
        let Some(sandbox_uid) = waking::unavailable_sandbox(&self.view(), &self.key) else {
            return Ok(());
        };
        let exec = Attributes::for_object("create", &self.key).with_subresource("exec");
        authorize(&self.view(), &self.identity, &exec)?;
        self.service.sessions.await_available(&self.key, &sandbox_uid, IfHibernated::Wake).await
    }

    async fn commit(&self, forks: v1::CreateForks) -> ForkResult {
        let write = IncomingWrite::forks(forks, self.view().apply_version());
        let ReplyWithWarnings { reply, warnings } = self.submit(write).await?;
        let Reply::Txn(txn) = reply else { return Err(unexpected_reply()) };
        if !txn.succeeded {
            return Err(snapshot_deleted());
        }
        let pods = txn.results.into_iter().filter_map(|result| match result.result? {
            txn_result::Result::Written(written) => Pod::try_from_object(written.object?).ok(),
            _ => None,
        });
        Ok((ForkResponse { pods: pods.collect(), revision: txn.revision, memory: false }, warnings))
    }

    /// Returns the pods that an earlier attempt created at `revision`.
    fn previous_forks(&self, names: &ForkNames, revision: Revision) -> ForkResult {
        let view = self.view();
        let history = view.history();
        let events = history.at(revision).filter_map(|event| history.untrimmed(event));
        let created: HashMap<_, _> = events.map(|event| (event.key(), &event.record)).collect();
        let pods = names.pods().into_iter().map(|name| {
            let key = self.key_of(Kind::Pod, &name);
            let record = created.get(&key).copied().or_else(|| view.get(&key))?;
            record.inspect_pod(|pod| Some(pod.clone()))
        });
        let pods = pods.collect::<Option<_>>().ok_or_else(|| {
            if revision > history.floor() {
                return request_id_reused();
            }
            Error::Precondition("the forks were created, and some were deleted since".to_owned())
        })?;
        Ok((ForkResponse { pods, revision: revision.0, memory: false }, Vec::new()))
    }

    /// Creates the snapshot unless an earlier attempt has, and waits until pods can start from it.
    async fn capture(
        &self,
        pod_uid: &str,
        container: String,
        name: String,
        memory: bool,
    ) -> Result<OwnerReference, Error> {
        let key = self.key_of(Kind::PodSnapshot, &name);
        let metadata = Some(v1::ObjectMeta {
            namespace: key.namespace.clone(),
            name: name.clone(),
            labels: [(FORKED_FROM.to_owned(), self.key.name.clone())].into(),
            ..Default::default()
        });
        let spec = Some(v1::PodSnapshotSpec {
            pod_name: self.key.name.clone(),
            pod_uid: pod_uid.to_owned(),
            container,
            memory,
            ttl_seconds: Some(SNAPSHOT_TTL_SECONDS),
            ..Default::default()
        });
        let create = v1::CreateRequest {
            object: Some(v1::PodSnapshot { metadata, spec, ..Default::default() }.into()),
            request_id: Some(new_request_id(&self.view())),
            ..Default::default()
        };
        let created = match self.submit(Write::Create(create).into()).await.map(|done| done.reply) {
            Ok(Reply::Written(written)) => Consistency::Local(Revision(written.revision)),
            Err(error) if !has_code(&error, Code::AlreadyExists) => return Err(error),
            _ => Consistency::Linearizable,
        };
        self.service.reads.at(created).await?;
        let captured = |view: &View| {
            let record = view.get(&key).ok_or_else(snapshot_deleted)?;
            let snapshot = v1::PodSnapshot::from_object(&record.object)
                .filter(|snapshot| snapshot.spec.iter().any(|spec| spec.pod_uid == pod_uid))
                .ok_or_else(snapshot_deleted)?;
            match snapshots::obstacle(snapshot) {
                None => Ok(Some(record.metadata().uid.clone())),
                Some(_) if Phase::of(snapshot) == Phase::Pending => Ok(None),
                Some(problem) => Err(Error::Precondition(problem)),
            }
        };
        let uid = self.wait_for(&key, WAIT_TIMEOUT, captured).await?.ok_or_else(|| {
            let seconds = WAIT_TIMEOUT.as_secs();
            Error::Precondition(format!(
                "the pod was not captured within {seconds} s: use `bossctl snapshot create` and `run --from`"
            ))
        })?;
        Ok(OwnerReference { kind: key.kind.as_str().to_owned(), name, uid, ..Default::default() })
    }

    /// Adds the snapshots as owners of a pull Secret that would be deleted with the source. If the
    /// caller may not do that, the forks have the Secret only for as long as their source exists.
    async fn share_secret(&self, name: &str, source_uid: &str, snapshots: &[OwnerReference]) {
        let key = self.key_of(Kind::Secret, name);
        for _ in 0..SECRET_ATTEMPTS_MAX {
            let Ok(view) = self.service.reads.at(Consistency::Linearizable).await else { return };
            let Some(secret) = view.get(&key) else { return };
            let mut owners = secret.metadata().owner_references.clone();
            let snapshot_kind = Kind::PodSnapshot.as_str();
            if !owners.iter().any(|owner| owner.uid == source_uid || owner.kind == snapshot_kind) {
                return;
            }
            owners.retain(|owner| !snapshots.contains(owner));
            owners.extend_from_slice(snapshots);
            let patch = json!({ "metadata": { "ownerReferences": owners } });
            let patched = self.patch(&key, &patch, Some(secret.revision.0)).await;
            if !patched.is_err_and(|error| has_code(&error, Code::Aborted)) {
                return;
            }
        }
    }

    /// Lets the snapshots expire as soon as no pod uses them. If this fails, they expire later.
    async fn release_snapshots(&self, names: &ForkNames) {
        let patch = json!({ "spec": { "ttlSeconds": 0 } });
        for container in 0..CONTAINERS_MAX {
            let key = self.key_of(Kind::PodSnapshot, &names.snapshot(container));
            if self.view().get(&key).is_some() {
                let _ = self.patch(&key, &patch, None).await;
            }
        }
    }

    async fn patch(
        &self,
        key: &Key,
        patch: &Value,
        resource_version: Option<u64>,
    ) -> Result<(), Error> {
        let request = v1::PatchRequest {
            key: Some(key.to_proto()),
            request_id: Some(new_request_id(&self.view())),
            merge_patch: patch.to_string().into(),
            preconditions: Some(v1::Preconditions { resource_version, uid: None }),
            ..Default::default()
        };
        self.submit(Write::Patch(request).into()).await.map(drop)
    }
}

/// Derives the unnamed fork, with the request's additions.
fn template(source: &Pod, request: &ForkRequest) -> Pod {
    let mut pod = derived_pod::derive(source, Derivation::Fork);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.labels.extend(request.labels.clone());
    // Admission trusts a fork's list of webhooks.
    let added = request.annotations.iter().filter(|(key, _)| *key != MUTATED_BY);
    metadata.annotations.extend(added.map(|(key, value)| (key.clone(), value.clone())));
    metadata.owner_references.clone_from(&request.owner_references);
    let spec = pod.spec.get_or_insert_default();
    spec.expiry = request.expiry.clone().or(spec.expiry.take());
    spec.idle = request.idle.clone().or(spec.idle.take());
    pod
}

/// Rejects a fork that cannot fit in one transaction, before the source is paused for it.
fn check_size(template: &Pod, count: usize, version: ApplyVersion) -> Result<(), Error> {
    let containers = template.spec.as_ref().map_or(0, |spec| spec.containers.len());
    let max_before_upgrade = TXN_OPERATIONS_MAX.saturating_sub(containers);
    let max = TXN_STORED_BYTES_MAX / template.encoded_len().max(1);
    let problem = if version < ApplyVersion::WITH_SANDBOX_API && count > max_before_upgrade {
        format!("is limited to {max_before_upgrade} until the cluster has apply version 10")
    } else if count > max {
        format!("gives pods of more than {TXN_STORED_BYTES_MAX} bytes in total")
    } else {
        return Ok(());
    };
    Err(Error::invalid("count", problem, "create fewer forks at a time"))
}

/// Whether the error has this code, regardless of whether the write was forwarded.
fn has_code(error: &Error, code: Code) -> bool {
    to_refusal(error).code == i32::from(code)
}

fn snapshot_deleted() -> Error {
    Error::Precondition("the fork's snapshot was deleted or replaced: fork again".to_owned())
}
