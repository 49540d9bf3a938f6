//! Finds or pulls the image of a container, by its pull policy.

use boss_node_images::{Digest, Image, ImageGuard, Progress, PullPolicy, Reference};
use boss_node_runtime::{Error, Record, SandboxStore, WaitReason, monitored::is_imported};
use boss_node_services::metrics::count_image_request;
use boss_proto::{
    image::copy_name,
    intent::{Reason, SandboxClass},
    snapshots,
};
use boss_sandbox::{SandboxId, Spec, container::Container};

use super::{
    PodResources,
    pull_progress::PullProgress,
    snapshots::{check_provider, expands_holes},
    wake::saved_image,
};

/// A pull for one sandbox.
pub(super) struct Pull {
    image: String,
    progress: Progress,
}

impl PodResources {
    /// The progress of a sandbox's pull, if it needed one.
    pub(crate) fn pull_progress(&self, id: &SandboxId) -> Option<PullProgress> {
        let sandboxes = self.lock();
        let Pull { image, progress } = sandboxes.get(id)?.pull.as_ref()?;
        let current = progress.snapshot();
        Some(PullProgress {
            image: image.clone(),
            bytes: current.bytes,
            bytes_done: current.bytes_done,
            duration: progress.duration(),
        })
    }

    /// The digest of a sandbox's image, if it has one.
    pub(crate) fn image_id(&self, id: &SandboxId) -> Option<String> {
        Some(self.lock().get(id)?.image.as_ref()?.digest.to_string())
    }

    /// Finds or pulls the sandbox's image, and protects it from garbage collection.
    pub(super) async fn image(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        container: &Container,
    ) -> Result<Image, Error> {
        let _span = boss_trace::Span::start("sandbox.image");
        let pinned_digest = restart_digest(store, spec, &container.image);
        let mut guard = match pinned_digest.as_ref().and_then(|digest| self.images.hold(digest)) {
            Some(guard) => guard,
            None => {
                let pinned = pinned_digest.as_ref();
                self.fetch_image(store, spec, container, pinned).await.map_err(Error::Waiting)?
            }
        };
        if let Some(pinned) = pinned_digest.filter(|pinned| *pinned != guard.digest) {
            let message = format!(
                "the container's files are on top of the image {pinned}, which {} no longer names: \
                 import that image on this node, or reset the pod",
                container.image
            );
            let reason = Reason::ArtifactFetchFailed;
            return Err(Error::Waiting(WaitReason::new(reason, "ErrImagePull", message)));
        }
        check_provider(store, &guard)?;
        if snapshots::name_of(&container.image).is_some() && expands_holes(store, &guard) {
            let reserved = self.images.reserve_for_holes(&guard.digest).await;
            reserved.map_err(|error| Error::Waiting(pull_failure_reason(&error)))?;
        }
        self.pin_for_workload(&spec.id.pod_uid(), &mut guard);
        // Docker gets a copy of all files, and the agent itself reads modules and boot disks.
        let provider = store.description();
        if provider.class() == SandboxClass::Wasm
            || provider.name() == "docker"
            || container.boot_disk.is_some()
        {
            self.images.pin_content(&mut guard);
            let completed = self.images.complete_image(&guard).await;
            completed.map_err(|error| Error::Waiting(pull_failure_reason(&error)))?;
        }
        let image = Image::clone(&guard);
        self.update(spec, |allocation| {
            allocation.image = Some(guard);
            allocation.ready.image_us = self.images.now_us();
        });
        Ok(image)
    }

    /// Fetches the image by its name. If that fails, a sandbox that has already run on the image gets
    /// it from the cluster: its registry login may have expired since.
    async fn fetch_image(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        container: &Container,
        pinned: Option<&Digest>,
    ) -> Result<ImageGuard, WaitReason> {
        let result = if snapshots::name_of(&container.image).is_some() {
            let fetched = self.snapshot(store, spec, container).await;
            fetched.map_err(|error| pull_failure_reason(&error))
        } else {
            match self.pull(spec, container, pinned.cloned()).await {
                // Other nodes offer an imported image by its name only.
                Err(wait) if pinned.is_some() => {
                    self.pull(spec, container, None).await.map_err(|_| wait)
                }
                pulled => pulled,
            }
        };
        let Some(pinned) = pinned else {
            return result.or_else(|wait| self.previous_copy(store, spec, container).ok_or(wait));
        };
        if result.as_ref().is_ok_and(|guard| guard.digest == *pinned) {
            return result;
        }
        self.fetch_pinned(store, spec, &container.image, pinned).await.map_or(result, Ok)
    }

    /// Fetches an image that the sandbox has run on, without its registry: from its index, or else from
    /// another node.
    pub(super) async fn fetch_pinned(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        name: &str,
        digest: &Digest,
    ) -> Option<ImageGuard> {
        if let Some(saved) = saved_image(store, &spec.id.pod_uid(), digest)
            && let Ok(name) = name.parse::<Reference>().map(|name| name.at(digest.clone()))
            && let Some(guard) = Box::pin(self.images.load_copy(&name, saved)).await
        {
            return Some(guard);
        }
        let fetched = self.fetcher.as_ref()?.fetch_pinned(&spec.namespace, name, digest).await;
        fetched
            .inspect_err(|error| {
                tracing::info!(image = name, %error, "cannot copy the image from another node");
            })
            .ok()
    }

    /// Returns the image of the container's previous execution, if that was copied from another node
    /// and the pull policy would have let that node reuse it.
    fn previous_copy(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        container: &Container,
    ) -> Option<ImageGuard> {
        let name: Reference = container.image.parse().ok()?;
        let previous = self.previous_image(store, spec, &container.image)?;
        let is_copy = previous.names.contains(&copy_name(name.at(previous.digest.clone())));
        (is_copy && pull_policy(container, &name) != PullPolicy::Always).then_some(previous)
    }

    /// Pulls the image. As in Kubernetes, an invalid image name also makes the container wait: the
    /// rest of the pod may be valid.
    pub(super) async fn pull(
        &self,
        spec: &Spec,
        container: &Container,
        digest: Option<Digest>,
    ) -> Result<ImageGuard, WaitReason> {
        let name: Reference = container
            .image
            .parse()
            .map_err(|problem| pull_failure_reason(&boss_node_images::Error::from(problem)))?;
        let name = digest.map_or_else(|| name.clone(), |digest| name.at(digest));
        let policy = pull_policy(container, &name);
        let progress = Progress::default();
        let pull = Pull { image: container.image.clone(), progress: progress.clone() };
        self.update(spec, |allocation| allocation.pull = Some(pull));
        let Container { pull_credentials, image_keys, .. } = container;
        let mut result =
            self.images.ensure_signed(&name, policy, pull_credentials, image_keys, &progress).await;
        // After a failure, the image can still come from another node.
        let is_fetched = result.is_err() || progress.snapshot().layers > 0;
        // Try imported images after the registry, so that no node can replace an image that a
        // registry serves.
        if result.is_err()
            && image_keys.is_empty()
            && policy != PullPolicy::Always
            && !self.images.has(&name)
        {
            result = self.fetch_imported(spec, &name).await.unwrap_or(result);
        }
        count_image_request(result.is_ok().then_some(is_fetched));
        if result.is_err() || progress.snapshot().layers == 0 {
            self.update(spec, |allocation| allocation.pull = None);
        }
        result.map_err(|error| {
            let mut wait = pull_failure_reason(&error);
            if matches!(policy, PullPolicy::Always)
                && image_keys.is_empty()
                && self.images.has(&name)
            {
                let hint =
                    "the node has an image of this name: imagePullPolicy IfNotPresent uses it";
                wait.message = format!("{}; {hint}", wait.message);
            }
            wait
        })
    }
}

fn pull_policy(container: &Container, name: &Reference) -> PullPolicy {
    match &*container.image_pull_policy {
        "Always" => PullPolicy::Always,
        "IfNotPresent" => PullPolicy::IfNotPresent,
        "Never" => PullPolicy::Never,
        _ => PullPolicy::default_for(name),
    }
}

pub(super) fn pull_failure_reason(error: &boss_node_images::Error) -> WaitReason {
    WaitReason::new(Reason::ArtifactFetchFailed, error.reason(), error.to_string())
}

/// The digest of the image that a stopped container must restart on. Its writable layer is only
/// valid on top of the original image, even if the tag has moved. `None` if the container starts
/// with a new writable layer, or if the pod now names another image.
fn restart_digest(store: &dyn SandboxStore, spec: &Spec, name: &str) -> Option<Digest> {
    let ids = store.list(Some(&spec.id.pod_uid())).ok()?;
    // The sandbox that holds files from another node is prepared on top of their image too.
    let holds_files = spec.id.attempt == SandboxId::CREATED
        || store.description().dir(&spec.id).is_some_and(|dir| is_imported(&dir));
    let is_earlier =
        |id: &&SandboxId| id.attempt < spec.id.attempt || (holds_files && **id == spec.id);
    let earlier = ids.iter().rev().filter(is_earlier);
    let is_predecessor = |record: &Record| {
        let is_same_container =
            record.spec.as_ref().is_none_or(|earlier| earlier.container == spec.container);
        is_same_container && (record.is_kept || spec.keeps_files) && record.writable_layer.is_some()
    };
    let image = earlier.filter_map(|id| store.inspect(id).ok()).find(is_predecessor)?.image?;
    (image.name == name).then_some(image.digest)?.parse().ok()
}
