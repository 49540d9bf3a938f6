//! Cache keys and lookups. An entry is named `step.KEY.RANDOM`, so that a step that runs again never
//! changes what an image name means to a build that is using it.

use std::{collections::BTreeMap, sync::Arc};

use boss_dockerfile::{Copy, Mount, Operation, Source};
use boss_proto::{
    builds::{CACHE_ENTRY_PREFIX, SECRETS_VOLUME},
    key::Key,
    kind::Kind,
    lifetime, snapshots,
    v1::{self, BuildCacheEntrySpec, build_call, snapshot_call::Body},
};
use boss_raft_state::{Digest, Record};
use boss_server_controller::Write;
use boss_server_objects::builds::entry_spec;
use futures_util::FutureExt;

use super::{
    builder::Builder,
    engine::is_node_ready,
    failure::Failure,
    plan::to_json,
    step::{Action, Step},
};

/// The number of checksums that the leader remembers.
const CHECKSUMS_MAX: usize = 10_000;

/// A file system that steps read. The default is the empty one.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    /// The name by which nodes fetch it.
    pub(super) image: String,
    pub(super) uid: String,
    /// Identifies its layers, or the files that a step reads of them, in cache keys.
    pub(super) digest: String,
    pub(super) layer_count: usize,
    /// For a cache entry, its node and the build that created it.
    pub(super) node: String,
    pub(super) build_uid: String,
}

impl Snapshot {
    /// Describes a PodSnapshot or a cache entry.
    pub(super) fn new(record: &Record, content: &v1::ImageContent) -> Self {
        let layers = content.layers.iter().map(|layer| &layer.digest);
        let parts: Vec<_> = layers.chain([&content.private_base]).map(String::as_bytes).collect();
        let entry = entry_spec(record);
        Self {
            image: snapshots::image(&record.key.name),
            uid: record.metadata().uid.clone(),
            digest: Digest::of(&parts).to_string(),
            layer_count: content.layers.len(),
            node: entry.map(|entry| entry.node_name.clone()).unwrap_or_default(),
            build_uid: entry.map(|entry| entry.build_uid.clone()).unwrap_or_default(),
        }
    }

    pub(super) fn to_source(&self) -> Source {
        if self.image.is_empty() { Source::Scratch } else { Source::Image(self.image.clone()) }
    }
}

impl Step<'_> {
    /// Returns the common prefix of the keys of this step's entries.
    pub(super) fn cache_prefix(&self) -> Key {
        let mut parts = vec![self.plan.architecture.clone(), self.parent.digest.clone()];
        parts.extend(self.inputs.iter().map(|input| input.digest.clone()));
        // A build with a source discards its entry, so no other build may use that.
        parts.extend(self.builder.spec.source.iter().map(|_| self.builder.uid.clone()));
        match &self.action {
            Action::ClearConfig | Action::Load(_) => {}
            Action::Import(image) => parts.extend([image.image.clone(), image.digest.clone()]),
            Action::Operation(operation) => {
                parts.push(to_json(&cache_relevant(operation.clone())));
                parts.extend(self.plan.checksums.get(&to_json(operation)).cloned());
            }
        }
        if let (Some(_), Some(container)) =
            (self.pod_operation(), self.builder.pod.containers.first())
        {
            // A build with access to the node must not run what a less privileged one has produced.
            parts.push(boss_policy::profile::has_node_access(&self.builder.pod).to_string());
            parts.push(to_json(&(&container.env, &container.env_from, &container.volume_mounts)));
            let pod = &self.builder.pod;
            let volumes: Vec<_> =
                pod.volumes.iter().filter(|volume| volume.name != SECRETS_VOLUME).collect();
            parts.push(to_json(&(volumes, &pod.security_context, &container.security_context)));
        }
        let digest = Digest::of(&parts.iter().map(String::as_bytes).collect::<Vec<_>>());
        self.builder.key_of(Kind::BuildCacheEntry, &format!("{CACHE_ENTRY_PREFIX}{digest}."))
    }

    /// Returns the latest matching entry that this step may use.
    pub(super) fn find_entry(
        &self,
        prefix: &Key,
        is_match: impl Fn(&BuildCacheEntrySpec) -> bool,
    ) -> Option<Arc<Record>> {
        let view = self.builder.engine.view();
        let is_usable = |spec: &BuildCacheEntrySpec| {
            (self.is_shared() || spec.build_uid == self.builder.uid)
                && (spec.node_name.is_empty() || is_node_ready(&view, &spec.node_name))
                && is_match(spec)
        };
        view.list_after(prefix, prefix.kind, Some(prefix.namespace.as_str()))
            .take_while(|entry| entry.key.name.starts_with(&prefix.name))
            .filter(|entry| !entry.is_terminating() && entry_spec(entry).is_some_and(is_usable))
            .max_by_key(|entry| entry_spec(entry).map(last_used_ms))
            .cloned()
    }
}

impl Builder {
    /// Identifies an input by the files that `copy` reads of it. If its node cannot hash them, the
    /// layers identify it: the agent may be older, and the step itself reports missing files.
    pub(super) async fn with_checksum(&self, input: Snapshot, copy: Copy) -> Snapshot {
        if input.node.is_empty() {
            return input;
        }
        // A node may look up the name of a cache entry only for a running step, so send the uid.
        let from = Source::Image(input.uid.clone());
        let operation = to_json(&Operation::Copy(Copy { from, ..copy }));
        let key = Digest::of(&[operation.as_bytes()]).to_string();
        let known = self.engine.checksums().get(&key).cloned();
        if let Some(digest) = known {
            return Snapshot { digest, ..input };
        }
        let call = v1::ChecksumCall { operations: vec![operation], ..Default::default() };
        let call = build_call::Body::Checksum(call);
        let answer = self.engine.call(&input.node, &self.key.namespace, call).boxed();
        let answer = self.with_timeout(answer).await;
        let Some(digest) = answer.unwrap_or_default().digests.pop() else { return input };
        let mut checksums = self.engine.checksums();
        if checksums.len() == CHECKSUMS_MAX {
            checksums.clear();
        }
        checksums.insert(key, digest.clone());
        Snapshot { digest, ..input }
    }

    /// Protects an entry from eviction while this build runs.
    pub(super) fn lease(&self, entry: &Record) {
        let uid = entry.metadata().uid.clone();
        self.engine.leases().entry(self.uid.clone()).or_default().insert(uid);
    }

    /// Deletes the entries that this build has used and that their nodes no longer have, for example
    /// after a power cut or a restore from a backup.
    pub(super) async fn remove_lost_entries(&self) -> Result<(), Failure> {
        for (node, mut entries) in self.leased_by_node() {
            let list = Body::List(v1::SnapshotUids::default());
            let Ok(intact) = self.engine.call_snapshots(&node, list).await else { continue };
            entries.retain(|entry| !intact.uids.contains(&entry.metadata().uid));
            let deletions = entries.iter().map(|entry| Write::delete(entry)).collect();
            self.engine.write(deletions).await?;
        }
        Ok(())
    }

    fn leased_by_node(&self) -> BTreeMap<String, Vec<Arc<Record>>> {
        let leased = self.engine.leases().get(&self.uid).cloned().unwrap_or_default();
        let mut by_node: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for entry in
            self.engine.view().list(Kind::BuildCacheEntry, Some(self.key.namespace.as_str()))
        {
            if let Some(spec) = entry_spec(entry).filter(|spec| spec.content.is_some())
                && leased.contains(&entry.metadata().uid)
            {
                by_node.entry(spec.node_name.clone()).or_default().push(entry.clone());
            }
        }
        by_node
    }
}

/// Removes proxy variables, and the names of inputs, for which the key has digests.
fn cache_relevant(mut operation: Operation) -> Operation {
    match &mut operation {
        Operation::Copy(copy) => copy.from = Source::Scratch,
        Operation::Run(run) => {
            run.proxy_env.clear();
            for mount in &mut run.mounts {
                if let Mount::Bind { from, .. } = mount {
                    *from = Source::Scratch;
                }
            }
        }
        Operation::Mkdir { .. } => {}
    }
    operation
}

pub(super) fn last_used_ms(entry: &BuildCacheEntrySpec) -> u64 {
    entry.last_used_time.as_ref().map_or(0, lifetime::unix_ms)
}

/// Returns the write that replaces an entry's spec and marks it as used.
pub(super) fn update(entry: &Record, mut spec: BuildCacheEntrySpec, now_ms: u64) -> Write {
    spec.last_used_time = Some(lifetime::timestamp(now_ms));
    let metadata = Some(entry.metadata().clone());
    Write::update(entry, v1::BuildCacheEntry { metadata, spec: Some(spec), ..Default::default() })
}
