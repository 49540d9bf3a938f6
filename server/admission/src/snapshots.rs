//! Admission of PodSnapshots, and of pods that start from them. A snapshot contains everything that
//! its source could read, so taking one requires the permissions of exec on the source, and using
//! one requires `get` on the snapshot.

use boss_proto::{
    features::Feature,
    hibernation,
    intent::SandboxClass,
    key::Key,
    kind::Kind,
    object::Resource,
    references,
    snapshots::{self, Phase, REPLICAS_MAX},
    storage_snapshots::mounted_by,
    v1::{Container, Object, Pod, PodSnapshot, PodSnapshotSpec, PodSpec},
};
use boss_raft_state::{ApplyVersion, Record, rbac::Attributes};
use boss_server_access::error::Refusal;
use boss_server_objects::{
    snapshots::Placement,
    uses::{Use, Uses},
};

use super::{AdmissionContext, Report, check_exec, pod_security};

impl AdmissionContext<'_> {
    /// Rejects snapshot images in a pod or template until all servers support them.
    pub(super) fn check_snapshot_images(
        &self,
        old: Option<&Object>,
        object: &Object,
    ) -> Result<(), Refusal> {
        if self.view.apply_version() < ApplyVersion::WITH_QUEUES
            && newly_referenced(old, object).iter().any(|key| key.kind == Kind::StorageSnapshot)
        {
            let feature = "StorageSnapshots as image volumes".to_owned();
            return Err(Refusal::NotYetSupported { feature });
        }
        let has_snapshots = self.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS;
        if !has_snapshots && !newly_referenced(old, object).is_empty() {
            return Err(Refusal::NotYetSupported { feature: "snapshots as images".to_owned() });
        }
        Ok(())
    }

    /// Binds a new snapshot to its source, and keeps a stored one bound to it.
    pub(super) fn bind_snapshot(
        &self,
        key: &Key,
        old: Option<&PodSnapshot>,
        snapshot: &mut PodSnapshot,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let spec = snapshot.spec.get_or_insert_default();
        if spec.replicas.is_some_and(|count| !(1..=REPLICAS_MAX).contains(&count)) {
            report.add("spec.replicas", "is out of range", format!("use 1 to {REPLICAS_MAX}"));
        }
        if !spec.location.is_empty()
            && spec.location.parse::<boss_proto::storage_snapshots::Location>().is_err()
        {
            report.add("spec.location", "is not a snapshot location", "use Peers or Bucket");
        }
        match old.and_then(|old| old.spec.as_ref()) {
            Some(stored) => keep_source(stored, spec, report),
            None if spec.pod_name.is_empty() => {
                report.add("spec.podName", "is missing", "specify the pod to snapshot");
            }
            None => {
                pod_security::check_snapshot_name(self.view, self.caller, key)?;
                self.bind_source(&key.namespace, spec, report)?;
            }
        }
        Ok(())
    }

    fn bind_source(
        &self,
        namespace: &str,
        spec: &mut PodSnapshotSpec,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let key = Key::new(Kind::Pod, namespace, &*spec.pod_name);
        self.authorize(&Attributes::for_object("create", &key).with_subresource("exec"))?;
        let uid = &spec.pod_uid;
        let Some(source) = self.view.get(&key).filter(|pod| uid.is_empty() || pod.has_uid(uid))
        else {
            report.add("spec.podName", format!("{key} does not exist"), "see `bossctl get pods`");
            return Ok(());
        };
        check_exec(self.view, self.identity, &source.object)?;
        spec.pod_uid.clone_from(&source.metadata().uid);
        if let Some(provider) = source.pod().and_then(|pod| self.provider_without_snapshots(pod)) {
            let problem =
                format!("{key} runs on provider {provider}, which does not support snapshots");
            report.add("spec.podName", problem, "use `bossctl cp`, or another sandbox class");
        }
        if spec.memory && source.pod().is_some_and(hibernation::is_requested) {
            report.add("spec.podName", format!("{key} is hibernated"), "resume it first");
        }
        if let Some(obstacle) = self.memory_obstacle(source).filter(|_| spec.memory) {
            let problem = format!("the memory of {key} cannot be saved: {obstacle}");
            report.add("spec.memory", problem, "take a snapshot without memory");
        }
        let pod = references::spec_of(&source.object);
        let mut names =
            pod.iter().flat_map(|pod| &pod.containers).map(|container| container.name.as_str());
        match names.find(|name| spec.container.is_empty() || spec.container == *name) {
            Some(name) => name.clone_into(&mut spec.container),
            None => {
                let problem = format!("{key} has no container {:?}", spec.container);
                report.add("spec.container", problem, "omit the field to use the first container");
            }
        }
        Ok(())
    }

    /// Explains why a snapshot of the pod cannot include its memory. An older agent would ignore the
    /// request, and save only the files.
    fn memory_obstacle(&self, source: &Record) -> Option<String> {
        let spec = source.pod()?.spec.as_ref()?;
        if matches!(SandboxClass::resolve(spec), Ok(SandboxClass::Microvm | SandboxClass::Vm)) {
            return None;
        }
        match self.provider_of(source) {
            None => Some("it is not running".to_owned()),
            Some(provider) if !Feature::MemorySnapshots.is_offered_by(provider) => Some(format!(
                "provider {} lacks the feature snapshots.memory (see bossctl doctor on its node)",
                provider.name
            )),
            Some(_) if hibernation::has_several_containers(spec) => {
                Some("it has more than one container, or a sidecar".to_owned())
            }
            Some(_) => hibernation::obstacle(spec).map(str::to_owned),
        }
    }

    /// Returns the pod's provider if its node reports that it lacks snapshots. An unhealthy
    /// provider may not have reported its features yet.
    fn provider_without_snapshots(&self, pod: &Pod) -> Option<String> {
        let node = self.view.get(&Key::cluster(Kind::Node, &*pod.spec.as_ref()?.node_name))?;
        let providers = &node.node()?.status.as_ref()?.runtime_capabilities.as_ref()?.providers;
        let name = &pod.status.as_ref()?.provider;
        let provider =
            providers.iter().find(|provider| provider.name == *name && provider.healthy)?;
        let has_snapshots =
            provider.features.iter().any(|feature| feature == Feature::Snapshots.as_str());
        (!has_snapshots).then(|| name.clone())
    }

    /// A restore terminates the pod, so it is rejected unless the successor can start from the
    /// snapshot.
    pub(super) fn check_restore(
        &self,
        key: &Key,
        stored: &Pod,
        pod: &Pod,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let (Some(before), Some(spec)) = (&stored.spec, &pod.spec) else { return Ok(()) };
        if !is_reset(spec) || is_reset(before) {
            return Ok(());
        }
        let provider = stored.status.as_ref().map_or("", |status| &status.provider);
        for (index, container) in spec.containers.iter().enumerate() {
            let Some(name) = snapshots::name_of(&container.image) else { continue };
            let key = Key::new(Kind::PodSnapshot, &*key.namespace, name);
            self.authorize(&Attributes::for_object("get", &key))?;
            let snapshot =
                self.view.get(&key).and_then(|record| PodSnapshot::from_object(&record.object));
            let content = snapshot.and_then(|snapshot| snapshot.status.as_ref()?.content.as_ref());
            let foreign_content = content.filter(|content| {
                !content.files.is_empty() && !provider.is_empty() && content.provider != provider
            });
            let problem = match (snapshot, foreign_content) {
                (None, _) => {
                    Some(format!("snapshot {name} not found: see `bossctl get snapshots`"))
                }
                (_, Some(content)) => Some(format!(
                    "only provider {} can restore snapshot {name}: use `bossctl run --from`",
                    content.provider
                )),
                (Some(snapshot), None) => snapshots::obstacle(snapshot),
            };
            if let Some(problem) = problem {
                report.add(format!("spec.containers[{index}].image"), problem, "");
            }
        }
        Ok(())
    }

    /// Rejects the deletion of a snapshot that has the only copy of the data of a pod or a claim.
    pub(super) fn check_snapshot_delete(&self, key: &Key) -> Result<(), Refusal> {
        let is_snapshot = matches!(key.kind, Kind::PodSnapshot | Kind::StorageSnapshot);
        let Some(record) = self.view.get(key).filter(|_| is_snapshot && !self.is_server()) else {
            return Ok(());
        };
        if matches!(Placement::of(&record.object).phase(), Phase::Failed | Phase::Lost) {
            return Ok(());
        }
        let uses = Uses::in_namespace(self.view, &key.namespace);
        let Some(Use { user, .. }) = uses.find(record).filter(|used| used.is_only_copy) else {
            return Ok(());
        };
        let pod = self.view.get(user).and_then(|user| references::spec_of(&user.object));
        let (problem, hint) = if pod.into_iter().flat_map(mounted_by).any(|name| name == key.name) {
            (format!("pod {} mounts this snapshot", user.name), "delete the pod first")
        } else if user.kind == Kind::Pod {
            (
                format!("pod {} cannot wake without this snapshot", user.name),
                "resume or delete the pod first",
            )
        } else {
            (
                format!("claim {} has its files only in this snapshot", user.name),
                "start a pod with the claim, or delete the claim first",
            )
        };
        Err(Refusal::invalid("metadata.name", problem, hint))
    }

    /// Only servers may write a snapshot's status, because it determines the snapshot's blobs and
    /// the nodes that receive them.
    pub(super) fn check_snapshot_status(&self) -> Result<(), Refusal> {
        if !self.is_server() {
            let reason = "the status of a snapshot is written by the servers only".to_owned();
            return Err(Refusal::Forbidden { reason });
        }
        Ok(())
    }
}

fn is_reset(spec: &PodSpec) -> bool {
    spec.recovery.as_ref().is_some_and(|recovery| recovery.reset)
}

/// Returns the new containers with snapshot images reverted to the stored images, for the
/// immutability check. A reset to a snapshot is the only allowed change to a bound pod's
/// containers.
pub(super) fn before_restore(stored: &PodSpec, new: &PodSpec) -> Vec<Container> {
    let mut containers = new.containers.clone();
    for (container, before) in containers.iter_mut().zip(&stored.containers) {
        if is_reset(new) && !is_reset(stored) && snapshots::name_of(&container.image).is_some() {
            container.image.clone_from(&before.image);
        }
    }
    containers
}

fn keep_source(stored: &PodSnapshotSpec, spec: &mut PodSnapshotSpec, report: &mut Report) {
    for (field, stored, new) in [
        ("spec.podName", &stored.pod_name, &mut spec.pod_name),
        ("spec.podUid", &stored.pod_uid, &mut spec.pod_uid),
        ("spec.container", &stored.container, &mut spec.container),
    ] {
        if new.is_empty() {
            new.clone_from(stored);
        } else if *new != *stored {
            report.add(field, "cannot change", "create another snapshot");
        }
    }
    // Older clients drop the field.
    if spec.memory && !stored.memory {
        report.add("spec.memory", "cannot change", "create another snapshot");
    }
    spec.memory = stored.memory;
}

/// Returns the snapshots on which the author of a pod or template needs `get`; none if the
/// containers and their snapshots are unchanged.
pub(super) fn newly_referenced(old: Option<&Object>, object: &Object) -> Vec<Key> {
    let (Some(spec), Some(metadata)) = (references::spec_of(object), object.metadata()) else {
        return Vec::new();
    };
    let key = |name: &str| Key::new(Kind::PodSnapshot, &*metadata.namespace, name);
    let mut used: Vec<Key> = snapshots::used_by(spec).map(key).collect();
    let volume_key = |name: &str| Key::new(Kind::StorageSnapshot, &*metadata.namespace, name);
    used.extend(mounted_by(spec).map(volume_key));
    let before = old.and_then(references::spec_of).filter(|_| !used.is_empty());
    if before.is_some_and(|before| {
        before.containers == spec.containers
            && before.init_containers == spec.init_containers
            && snapshots::used_by(before).eq(snapshots::used_by(spec))
            && mounted_by(before).eq(mounted_by(spec))
    }) {
        used.clear();
    }
    used
}
