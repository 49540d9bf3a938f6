//! Produces the result of one step: from the cache, from another build that is running the same
//! step, or by running it.

use std::{sync::Arc, time::Duration};

use boss_dockerfile::{CopySource, Operation};
use boss_proto::{
    builds::StepPhase,
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    quantity::Bytes,
    snapshots,
    v1::{self, BuildCacheEntrySpec, build_call::Body, step_call},
};
use boss_raft_state::Record;
use boss_server_controller::Write;
use boss_server_objects::builds::{entry_spec, is_pending, step_pod_key};
use futures_util::{FutureExt, future::BoxFuture};

use super::{
    builder::Builder,
    cache::{self, Snapshot},
    eviction,
    failure::Failure,
    is_unfinished,
    plan::{Plan, to_json},
};

/// A cache hit updates an entry's time of last use only if that is older than this.
const LAST_USED_PRECISION: Duration = Duration::from_secs(3_600);

/// A step whose inputs exist.
pub(super) struct Step<'a> {
    pub(super) builder: &'a Builder,
    pub(super) plan: &'a Plan,
    /// The index in `status.steps` that shows its progress.
    pub(super) index: usize,
    pub(super) parent: Snapshot,
    /// The other file systems that it reads.
    pub(super) inputs: Vec<Snapshot>,
    pub(super) action: Action,
}

/// What a step does.
pub(super) enum Action {
    /// Turns a pulled or imported image into a snapshot.
    Import(v1::BaseImageCall),
    /// Turns uploaded layers into a snapshot.
    Load(Vec<String>),
    /// Keeps only the parent's files, so that its configuration does not affect later steps' pods.
    ClearConfig,
    Operation(Operation),
}

impl<'a> Step<'a> {
    /// Returns the files after the step.
    pub(super) fn resolve(self) -> BoxFuture<'a, Result<Snapshot, Failure>> {
        Box::pin(async move {
            let engine = &self.builder.engine;
            let started_ms = engine.now_ms();
            let entry = self.finished_entry().await;
            let elapsed_ms = u32::try_from(engine.now_ms().saturating_sub(started_ms));
            self.report(|step| step.duration_ms = elapsed_ms.unwrap_or(u32::MAX));
            let entry = entry?;
            self.use_entry(&entry).await
        })
    }

    async fn finished_entry(&self) -> Result<Arc<Record>, Failure> {
        let prefix = self.cache_prefix();
        let started_ms = self.builder.engine.now_ms();
        let has_succeeded =
            |spec: &BuildCacheEntrySpec| spec.content.is_some() && spec.failure.is_empty();
        if let Some(entry) = self.find_entry(&prefix, has_succeeded) {
            return Ok(entry);
        }
        self.report(|step| {
            step.phase = StepPhase::Running.to_string();
            "another build is running this step".clone_into(&mut step.message);
        });
        let scope = if self.is_shared() { "" } else { self.builder.uid.as_str() };
        let lock_key = self.builder.key_of(prefix.kind, &format!("{}{scope}", prefix.name));
        let _lock = self.builder.engine.lock_for(&lock_key).lock_owned().await;
        self.report(|step| step.message.clear());
        let finished = self.find_entry(&prefix, |spec| {
            has_succeeded(spec) || self.shares_failure(spec, started_ms)
        });
        if let Some(entry) = finished {
            return Ok(entry);
        }
        let entry = match self.find_entry(&prefix, |spec| self.can_resume(spec)) {
            Some(entry) => entry,
            None => self.create_entry(&prefix).await?,
        };
        self.builder.lease(&entry);
        let result = self.run(&entry).boxed().await;
        if result.is_err() {
            self.builder.engine.write(vec![Write::delete_unchanged(&entry)]).await?;
        }
        result
    }

    /// Whether the entry is a failure of this build, or one that it waited for and would repeat.
    fn shares_failure(&self, entry: &BuildCacheEntrySpec, since_ms: u64) -> bool {
        let own = &self.builder.spec;
        let has_same_settings = |record: Arc<Record>| {
            let spec = v1::Build::from_object(&record.object).and_then(|build| build.spec.as_ref());
            spec.is_some_and(|spec| {
                spec.template == own.template
                    && spec.build_args == own.build_args
                    && spec.step_timeout_seconds == own.step_timeout_seconds
            })
        };
        !entry.failure.is_empty()
            && (entry.build_uid == self.builder.uid
                || (cache::last_used_ms(entry) >= since_ms && self.builder.secrets.ids.is_empty()))
            && self.creator(entry).is_some_and(has_same_settings)
    }

    /// Whether the entry is a step that an earlier attempt or leader has left running.
    fn can_resume(&self, entry: &BuildCacheEntrySpec) -> bool {
        is_pending(entry)
            && entry.inputs.iter().eq(self.snapshots().map(|snapshot| &snapshot.image))
            && (entry.node_name.is_empty() || entry.node_name == self.plan.node)
            && self.creator(entry).is_some_and(|build| is_unfinished(&build))
    }

    fn creator(&self, entry: &BuildCacheEntrySpec) -> Option<Arc<Record>> {
        let view = self.builder.engine.view();
        let mut builds = view.list(Kind::Build, Some(self.builder.key.namespace.as_str()));
        builds.find(|build| build.has_uid(&entry.build_uid)).cloned()
    }

    async fn create_entry(&self, prefix: &Key) -> Result<Arc<Record>, Failure> {
        let spec = BuildCacheEntrySpec {
            text: self.builder.steps.borrow()[self.index].text.clone(),
            build_uid: self.builder.uid.clone(),
            node_name: if self.pod_operation().is_some() {
                String::new()
            } else {
                self.plan.node.clone()
            },
            inputs: self.snapshots().map(|snapshot| snapshot.image.clone()).collect(),
            ..BuildCacheEntrySpec::default()
        };
        let random = boss_raft_state::Digest::of(&[Uid::random().as_str().as_bytes()]).to_string();
        let metadata = Some(self.builder.new_metadata(format!("{}{random:.8}", prefix.name)));
        let entry = v1::BuildCacheEntry { metadata, spec: Some(spec), ..Default::default() };
        self.builder.engine.store(vec![Write::create(entry)]).await
    }

    /// Runs the step, and records its result or its command's failure in the entry.
    async fn run(&self, entry: &Record) -> Result<Arc<Record>, Failure> {
        let engine = &self.builder.engine;
        let mut spec = entry_spec(entry).cloned().unwrap_or_default();
        if let Some(operation) = self.pod_operation() {
            self.run_pod(entry, operation, &mut spec).boxed().await?;
        }
        let call = self.call(entry, &spec.pod_uid);
        let answer = engine.call(&spec.node_name, &entry.key.namespace, call).boxed();
        spec.content = match self.builder.with_timeout(answer).await {
            Ok(answer) => answer.content,
            Err(_) if !spec.failure.is_empty() => None,
            Err(failure) => {
                return Err(Failure { debug_image: self.parent.image.clone(), ..failure });
            }
        };
        self.save(entry, spec).await
    }

    /// Stores the result within the limits, and deletes the step's pod.
    async fn save(
        &self,
        entry: &Record,
        mut spec: BuildCacheEntrySpec,
    ) -> Result<Arc<Record>, Failure> {
        let engine = &self.builder.engine;
        let bytes = spec.content.as_ref().map_or(0, |content| self.added_bytes(content));
        spec.size = Bytes(bytes).to_string();
        // A short step ends before its node notices the excess.
        if let Some(limit) = self.disk_limit().filter(|limit| bytes > limit.0) {
            spec.exit_code = 0;
            spec.failure = format!(
                "the step exceeded its disk limit of {limit}: write less, or raise the limit"
            );
        }
        let _room = eviction::make_room(engine, &entry.key.namespace, bytes).await?;
        if !spec.failure.is_empty() && !eviction::fits(&engine.view(), &entry.key.namespace, bytes)
        {
            // The command's failure matters more than its debug snapshot.
            return Err(Failure::of_step(&spec, self.parent.image.clone()));
        }
        let mut writes = vec![cache::update(entry, spec, engine.now_ms())];
        writes.extend(engine.get(&step_pod_key(entry)).map(|pod| Write::delete(&pod)));
        engine.store(writes).await
    }

    fn disk_limit(&self) -> Option<Bytes> {
        self.pod_operation()?;
        let pod = &self.builder.pod;
        let resources =
            pod.containers.iter().flat_map(|container| &container.resources).chain(&pod.resources);
        let limits = resources.flat_map(|resources| &resources.limits);
        let sizes = limits.flat_map(|limits| [&limits.disk, &limits.ephemeral_storage]);
        sizes
            .filter_map(|size| size.parse::<Bytes>().ok())
            .filter(|size| size.0 > 0)
            .min_by_key(|size| size.0)
    }

    fn added_bytes(&self, content: &v1::ImageContent) -> u64 {
        let added = content.layers.iter().skip(self.parent.layer_count).filter(|layer| !layer.base);
        added.map(snapshots::blob_bytes).fold(0, u64::saturating_add)
    }

    fn call(&self, entry: &Record, pod_uid: &str) -> Body {
        let context = self.builder.spec.context.as_ref();
        let snapshot_uid = entry.metadata().uid.clone();
        let bytes_max = eviction::bytes_max(&self.builder.engine.view(), &entry.key.namespace);
        let action = match &self.action {
            Action::Import(image) => step_call::Action::Base(image.clone()),
            Action::ClearConfig => step_call::Action::Config("{}".to_owned()),
            Action::Operation(operation) => step_call::Action::Operation(to_json(operation)),
            Action::Load(layers) => {
                let layers = layers.clone();
                return Body::LoadLayers(v1::LoadLayersCall { snapshot_uid, layers, bytes_max });
            }
        };
        Body::Step(v1::StepCall {
            snapshot_uid,
            parent: self.parent.image.clone(),
            input_uids: self
                .snapshots()
                .map(|input| (input.image.clone(), input.uid.clone()))
                .collect(),
            context_digest: context.map(|context| context.digest.clone()).unwrap_or_default(),
            pod_uid: pod_uid.to_owned(),
            bytes_max: Some(bytes_max),
            action: Some(action),
        })
    }

    async fn use_entry(&self, entry: &Record) -> Result<Snapshot, Failure> {
        self.builder.lease(entry);
        let spec = entry_spec(entry).cloned().unwrap_or_default();
        if spec.build_uid == self.builder.uid || !spec.failure.is_empty() {
            self.report_output(&spec.node_name, &spec.pod_uid);
        }
        let snapshot = match spec.content.as_ref().map(|content| Snapshot::new(entry, content)) {
            Some(snapshot) if spec.failure.is_empty() => snapshot,
            saved => {
                let debug_image = saved.as_ref().unwrap_or(&self.parent).image.clone();
                return Err(Failure::of_step(&spec, debug_image));
            }
        };
        let now_ms = self.builder.engine.now_ms();
        if Duration::from_millis(now_ms.saturating_sub(cache::last_used_ms(&spec)))
            > LAST_USED_PRECISION
        {
            self.builder.engine.write(vec![cache::update(entry, spec, now_ms)]).await?;
        }
        Ok(snapshot)
    }

    fn snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        std::iter::once(&self.parent)
            .chain(&self.inputs)
            .filter(|snapshot| !snapshot.image.is_empty())
    }

    /// Returns the operation if it runs in a pod, as commands and downloads do.
    pub(super) fn pod_operation(&self) -> Option<&Operation> {
        let Action::Operation(operation) = &self.action else { return None };
        let has_url =
            copy_sources(operation).iter().any(|source| matches!(source, CopySource::Url { .. }));
        (has_url || matches!(operation, Operation::Run(_))).then_some(operation)
    }

    /// Whether the step may use the results of other builds. A URL without a checksum may have changed.
    pub(super) fn is_shared(&self) -> bool {
        let Action::Operation(operation) = &self.action else { return true };
        let is_unpinned = |source: &CopySource| matches!(source, CopySource::Url { checksum, .. } if checksum.is_empty());
        !self.builder.spec.no_cache && !copy_sources(operation).iter().any(is_unpinned)
    }

    pub(super) fn report(&self, update: impl FnOnce(&mut v1::BuildStepStatus)) {
        self.builder.update_step(self.index, update);
    }

    pub(super) fn report_output(&self, node: &str, pod_uid: &str) {
        self.report(|step| {
            node.clone_into(&mut step.node_name);
            pod_uid.clone_into(&mut step.pod_uid);
        });
    }
}

fn copy_sources(operation: &Operation) -> &[CopySource] {
    if let Operation::Copy(copy) = operation { &copy.sources } else { &[] }
}
