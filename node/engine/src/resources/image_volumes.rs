//! Pulls and mounts the images of a container's image volumes, and protects them from garbage
//! collection until the pod is removed.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{MutexGuard, PoisonError},
};

use boss_guest::root_dir::open_in_root;
use boss_node_host::volumes::{ImageVolume, Volumes};
use boss_node_images::{Digest, Image, ImageGuard, UseGuard};
use boss_node_runtime::{Error, SandboxStore, WaitReason};
use boss_node_services::volumes::PodVolumes;
use boss_proto::{ids::Uid, intent::Reason, snapshots, storage_snapshots, v1};
use boss_sandbox::{Spec, Workload, container::Container};
use rustix::{
    fs::{Mode, OFlags, open},
    io::Errno,
};

use super::{PodResources, images::pull_failure_reason};

/// What protects each pod's volumes.
pub(super) type VolumeImages = BTreeMap<Uid, VolumeGuards>;

/// The guards of one pod's volumes.
#[derive(Default)]
pub(super) struct VolumeGuards {
    pub(super) images: BTreeMap<Digest, ImageGuard>,
    /// All layers of the node, if the index no longer says which ones a volume has mounted.
    layers: Option<UseGuard>,
}

impl PodResources {
    /// Points the container's mounts of image volumes at the images' files. The caller must hold the
    /// pod's lock.
    pub(crate) async fn mount_image_volumes(
        &self,
        store: &dyn SandboxStore,
        volumes: &PodVolumes,
        pod: &v1::Pod,
        spec: &mut Spec,
    ) -> Result<(), Error> {
        let Some(pod_spec) = &pod.spec else { return Ok(()) };
        for v1::Volume { name, image, .. } in &pod_spec.volumes {
            let (Some(source), Workload::Container(container)) = (image, &spec.workload) else {
                continue;
            };
            let uid = spec.id.pod_uid();
            let volume = volumes.store().image(&uid, name);
            let placeholder = volume.placeholder();
            if !container.mounts.iter().any(|mount| mount.source == placeholder) {
                continue;
            }
            let waiting = |wait: WaitReason| {
                let message = format!("volume {name:?}: {}", wait.message);
                Error::Waiting(WaitReason { message, ..wait })
            };
            let request = Box::new(Container {
                image: source.reference.clone(),
                image_pull_policy: source.pull_policy.clone(),
                ..Container::clone(container)
            });
            let pulled = self.volume_image(store, spec, &request, volume.digest()).await;
            let guard = pulled.map_err(waiting)?;
            if guard.saved.is_some() {
                let message = format!(
                    "volume {name:?}: the snapshot of a virtual machine cannot be mounted: use an image, or the snapshot of a container"
                );
                return Err(Error::sandbox(Reason::InvalidSpec, message));
            }
            let files = self.volume_files(volumes, &volume, &guard).await;
            self.hold_for_volume(uid, guard);
            let files = files.map_err(|error| waiting(mount_failure_reason(&error)))?;
            if let Workload::Container(container) = &mut spec.workload {
                for mount in container.mounts.iter_mut().filter(|mount| mount.source == placeholder)
                {
                    check_sub_path(name, &files, &mount.sub_path)?;
                    mount.source.clone_from(&files);
                }
            }
        }
        Ok(())
    }

    /// Holds the images of the volumes that a previous agent mounted. Must be called before image
    /// garbage collection starts.
    pub(crate) fn adopt_image_volumes(&self, volumes: &Volumes) {
        for (pod, digest) in volumes.pinned_images() {
            if let Some(guard) = self.images.hold(&digest) {
                self.hold_for_volume(pod, guard);
            } else {
                let guard = self.images.hold_all_layers();
                self.lock_volume_images().entry(pod).or_default().layers = Some(guard);
            }
        }
    }

    async fn volume_image(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        request: &Container,
        pinned_digest: Option<Digest>,
    ) -> Result<ImageGuard, WaitReason> {
        if let Some(guard) = pinned_digest.as_ref().and_then(|digest| self.images.hold(digest)) {
            return Ok(guard);
        }
        if let Some(name) = request.image.strip_prefix(storage_snapshots::IMAGE_PREFIX) {
            let fetched = self.images.volume_snapshot(&spec.namespace, name).await;
            return fetched.map_err(|error| pull_failure_reason(&error));
        }
        if snapshots::name_of(&request.image).is_some() {
            let fetched = self.snapshot(store, spec, request).await;
            return fetched.map_err(|error| pull_failure_reason(&error));
        }
        let pulled = self.pull(spec, request, pinned_digest.clone()).await;
        let Some(pinned) = pinned_digest.filter(|_| pulled.is_err()) else { return pulled };
        self.fetch_pinned(store, spec, &request.image, &pinned).await.map_or(pulled, Ok)
    }

    /// Returns the directory with the image's files.
    async fn volume_files(
        &self,
        volumes: &PodVolumes,
        volume: &ImageVolume,
        image: &Image,
    ) -> io::Result<PathBuf> {
        if volume.digest().as_ref() != Some(&image.digest) {
            volume.pin(&image.digest)?;
        }
        if volume.copy_path().is_dir() {
            return Ok(volume.copy_path());
        }
        if rustix::process::geteuid().is_root() {
            // Not on another thread: after a cancellation, the mount could outlive the pod.
            match volume.mount(&image.layers) {
                Ok(files) => return Ok(files),
                Err(error) => {
                    tracing::warn!(image = %image.digest, %error, "cannot mount an image volume; copying its files");
                }
            }
        }
        let target = volume.clone();
        let staging = volumes.run_blocking(move || target.begin_copy()).await?;
        let guard = self.images.hold(&image.digest);
        let copied = self.images.copy_for_mount(guard, "/".into(), staging).await;
        volume.finish_copy(&copied.map_err(io::Error::other)?)
    }

    fn hold_for_volume(&self, pod: Uid, guard: ImageGuard) {
        let mut pods = self.lock_volume_images();
        pods.entry(pod).or_default().images.insert(guard.digest.clone(), guard);
    }

    pub(super) fn lock_volume_images(&self) -> MutexGuard<'_, VolumeImages> {
        self.volume_images.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Rejects a subPath that the image lacks, because it cannot be created in a read-only volume.
fn check_sub_path(volume: &str, files: &Path, sub_path: &Path) -> Result<(), Error> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let opened =
        open(files, flags, Mode::empty()).and_then(|root| open_in_root(root, sub_path, flags));
    if sub_path.as_os_str().is_empty() || !matches!(opened, Err(Errno::NOENT)) {
        return Ok(());
    }
    let message = format!("volume {volume:?}: the image has no {sub_path:?}: correct the subPath");
    Err(Error::sandbox(Reason::InvalidSpec, message))
}

fn mount_failure_reason(error: &io::Error) -> WaitReason {
    WaitReason::new(
        Reason::ConfigMissing,
        "CreateContainerConfigError",
        format!("cannot write the volume on the node: {error}"),
    )
}
