//! Takes a snapshot: the state that a provider saves of a sandbox, on top of the sandbox's image.
//! The provider only copies; digests are computed afterwards, when the sandbox is running again.

mod variables;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use boss_node_host::disk::Reservation;
use boss_proto::{
    quantity::Bytes,
    snapshots::{self, LAYERS_MAX},
    v1,
};
use tokio_util::sync::CancellationToken;

use super::{
    Digest, Error, ImageConfig, Images, Reference,
    blobs::LocatedBlob,
    index::{Access, Record},
    layers::Staged,
    platform::Platform,
    snapshots::snapshot_digest,
};

/// A snapshot in progress. Its files are removed unless it is completed.
pub struct Capture {
    store: Images,
    /// The remaining quota of the namespace.
    quota: Option<u64>,
    /// The size of the sandbox's files.
    estimate: u64,
    layers: Vec<Staged>,
    /// The staged files, with their names in the snapshot.
    files: Vec<(String, PathBuf)>,
    version: String,
    cpu_features: Vec<String>,
    cancelled: CancellationToken,
    /// Set for a build step.
    mount_points: Option<BTreeSet<PathBuf>>,
    /// The open files whose inode numbers the saved processes rely on.
    pub inodes_in_use: Option<String>,
}

/// The source of a snapshot.
pub struct Origin {
    /// The UID of the Snapshot object.
    pub snapshot_uid: String,
    /// The provider that ran the sandbox.
    pub provider: String,
    /// The image name, as written in the pod.
    pub image_name: String,
    /// The digest of the sandbox's image.
    pub image: Digest,
    /// The container, whose command and variables override the image's.
    pub container: v1::Container,
    /// The names of the variables that the container got from Secrets and ConfigMaps.
    pub start_time_variables: Vec<String>,
}

impl Capture {
    /// Returns the path at which to create the named file, on the store's file system. The file may
    /// be sparse.
    pub fn file(&mut self, name: &str) -> PathBuf {
        let path = self.store.staging_path();
        self.files.push((name.to_owned(), path.clone()));
        path
    }

    /// Whether the provider has saved files beside the layer, which hold the sandbox's memory.
    pub fn has_memory(&self) -> bool {
        !self.files.is_empty()
    }

    /// Copies the upper directory of an overlay as a layer above the image's. `root_host_uid` is the
    /// host uid of the container's root, if the container has a user namespace.
    pub async fn add_layer(
        &mut self,
        upper: &Path,
        root_host_uid: Option<u32>,
    ) -> Result<(), Error> {
        let store = self.store.clone();
        let upper = upper.to_owned();
        let limit = store.options().unpacked_bytes_max;
        let quota = self.quota.filter(|quota| *quota < limit);
        let cancelled = self.cancelled.clone();
        let mount_points = self.mount_points.clone().unwrap_or_default();
        let copy = move || {
            store.layers().stage_copy(
                &upper,
                root_host_uid,
                &mount_points,
                quota.unwrap_or(limit),
                cancelled,
            )
        };
        // Return immediately on cancellation, so that the sandbox can be thawed while the thread is
        // still removing its partial copy.
        let copying = self.store.run_blocking("snapshot-copy", copy);
        let copied = self.cancelled.run_until_cancelled(copying).await;
        match (copied.ok_or_else(cancelled_error)?, quota) {
            (Err(Error::TooLarge { .. }), Some(remaining)) => {
                return Err(Error::OverQuota(Bytes(remaining)));
            }
            (staged, _) => self.layers.push(staged?),
        }
        Ok(())
    }

    /// Makes this the result of a build step. Its layer leaves out the mount points that are empty.
    pub fn set_build_step(&mut self, mount_points: BTreeSet<PathBuf>) {
        self.mount_points = Some(mount_points);
    }

    /// Reserves `bytes`, if the disk has room for them besides the sandbox's files.
    pub async fn reserve(&self, bytes: u64) -> Result<Reservation, Error> {
        self.store.make_room(self.estimate.saturating_add(bytes)).await?;
        let dir = &self.store.settings().dir;
        self.store.ledger().reserve(dir, bytes).await.map_err(Error::io("write", dir))
    }

    /// Cancelling this token aborts the copy of a layer, and keeps the snapshot from being stored.
    pub fn cancellation(&self) -> CancellationToken {
        self.cancelled.clone()
    }

    /// Records the provider version and the CPU features that the files require, for
    /// [`SavedState::check`](super::SavedState::check).
    pub fn set_requirements(&mut self, version: &str, cpu_features: Vec<String>) {
        version.clone_into(&mut self.version);
        self.cpu_features = cpu_features;
    }

    /// Stores the snapshot. It is not synced to disk yet.
    pub async fn complete(self, origin: Origin) -> Result<v1::ImageContent, Error> {
        if self.cancelled.is_cancelled() {
            return Err(cancelled_error());
        }
        let store = self.store.clone();
        let completed = store.run_blocking("snapshot-seal", move || self.seal(&origin)).await;
        if completed.is_err() {
            store.remove_unused_layers().await;
        }
        completed
    }

    fn seal(&self, origin: &Origin) -> Result<v1::ImageContent, Error> {
        let store = &self.store;
        let parent = store.index().get(&origin.image).cloned().ok_or_else(|| {
            Error::Snapshot(format!("the node no longer has the image {}", origin.image_name))
        })?;
        let mut blobs = Vec::new();
        let mut content = store.image_content(&parent, &mut blobs)?;
        let inherited_bytes = snapshots::own_bytes(&content);
        if parent.snapshot.is_none() && parent.access != Access::Public {
            let name: Reference = origin.image_name.parse()?;
            content.private_base = name.at(parent.digest.clone()).to_string();
        }
        for staged in &self.layers {
            let layer = store.store_private(staged)?;
            content.layers.push(layer.to_proto("", false));
            blobs.push(layer);
        }
        self.store_files(&mut content, &mut blobs)?;
        self.check_limits(&content, inherited_bytes)?;
        content.config = config_json(&with_container(parent.config, origin))?;
        if let Some(files) = &self.inodes_in_use {
            boss_proto::inodes::add_to_content(&mut content, files);
        }
        content.provider.clone_from(&origin.provider);
        content.provider_version.clone_from(&self.version);
        content.cpu_features.clone_from(&self.cpu_features);
        content.digest = snapshot_digest(&origin.snapshot_uid).to_string();
        match self.mount_points {
            Some(_) => store.put_build_step(&origin.snapshot_uid, &content, &blobs)?,
            None => store.put_snapshot(&origin.snapshot_uid, &content, &blobs)?,
        }
        Ok(content)
    }

    fn store_files(
        &self,
        content: &mut v1::ImageContent,
        blobs: &mut Vec<LocatedBlob>,
    ) -> Result<(), Error> {
        let store = &self.store;
        for (name, path) in &self.files {
            let staged = store.layers().stage_file()?;
            staged.take_file(path)?;
            let file = store.store_private(&staged)?;
            content.files.push(file.to_proto(name, false));
            blobs.push(file);
        }
        Ok(())
    }

    /// The quota may count the inherited layers already, which only the servers know.
    fn check_limits(&self, content: &v1::ImageContent, inherited_bytes: u64) -> Result<(), Error> {
        if content.layers.len() > LAYERS_MAX {
            return Err(Error::Snapshot(format!(
                "it would have more than {LAYERS_MAX} layers, one for each snapshot that the pod descends from: \
                 copy the files to a new pod with `bossctl cp`"
            )));
        }
        match self.quota {
            Some(remaining)
                if snapshots::own_bytes(content) > remaining.saturating_add(inherited_bytes) =>
            {
                Err(Error::OverQuota(Bytes(remaining)))
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        for (_, path) in &self.files {
            // Files that were stored have already been moved away.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl Images {
    /// Begins a snapshot of about `bytes`. Fails immediately if the disk lacks the space.
    pub async fn begin_capture(&self, bytes: u64, quota: Option<u64>) -> Result<Capture, Error> {
        self.make_room(bytes).await?;
        Ok(Capture {
            store: self.clone(),
            quota,
            estimate: bytes,
            layers: Vec::new(),
            files: Vec::new(),
            version: String::new(),
            cpu_features: Vec::new(),
            cancelled: CancellationToken::new(),
            mount_points: None,
            inodes_in_use: None,
        })
    }

    /// The layers and the configuration of an image or a snapshot. Appends the located layers to
    /// the given list. Blocks.
    pub(super) fn image_content(
        &self,
        record: &Record,
        blobs: &mut Vec<LocatedBlob>,
    ) -> Result<v1::ImageContent, Error> {
        let mut content = v1::ImageContent {
            config: config_json(&record.config)?,
            architecture: Platform::host().architecture,
            digest: record.digest.to_string(),
            ..v1::ImageContent::default()
        };
        let Some(snapshot) = &record.snapshot else {
            for layer in &record.layers {
                let layer = self.exportable_layer(layer)?;
                content.layers.push(layer.to_proto("", true));
                blobs.push(layer);
            }
            return Ok(content);
        };
        for blob in &snapshot.content.layers {
            let layer = blob.digest.parse().ok().and_then(|digest| self.locate(&digest, false));
            blobs.push(layer.ok_or_else(|| Error::damaged(&blob.digest))?);
        }
        content.layers.clone_from(&snapshot.content.layers);
        content.private_base.clone_from(&snapshot.content.private_base);
        Ok(content)
    }
}

fn cancelled_error() -> Error {
    Error::Snapshot("the snapshot was cancelled".to_owned())
}

pub(super) fn config_json(config: &ImageConfig) -> Result<String, Error> {
    serde_json::to_string(config).map_err(|error| Error::malformed("the configuration", error))
}

/// Applies a container's settings to an image configuration, as `docker commit` does. A command
/// that overrides the entrypoint becomes the default arguments, so that
/// `run --from NAME -- COMMAND` overrides it in turn.
fn with_container(mut config: ImageConfig, origin: &Origin) -> ImageConfig {
    let container = &origin.container;
    variables::apply(&mut config, container, &origin.start_time_variables);
    if !container.working_dir.is_empty() {
        config.working_dir.clone_from(&container.working_dir);
    }
    if let Some(context) = &container.security_context {
        config.user = effective_user(&config.user, context);
    }
    config
}

/// The user that a container runs as, in the form `USER[:GROUP]` of an image.
fn effective_user(image_user: &str, context: &v1::SecurityContext) -> String {
    let user = match (context.run_as_user, context.run_as_user_name.as_str()) {
        (Some(uid), _) => uid.to_string(),
        (None, "") => image_user.to_owned(),
        (None, name) => name.to_owned(),
    };
    let Some(gid) = context.run_as_group else { return user };
    let user = user.split(':').next().filter(|user| !user.is_empty()).unwrap_or("0");
    format!("{user}:{gid}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_inherits_the_user_and_group_of_its_container() {
        for (image, run_as_user, name, run_as_group, expected) in [
            ("app:staff", None, "", None, "app:staff"),
            ("app:staff", Some(0), "", None, "0"),
            ("app:staff", None, "", Some(7), "app:7"),
            ("", None, "", Some(7), "0:7"),
            ("", Some(1_000), "", Some(7), "1000:7"),
            ("app", None, "web:www", None, "web:www"),
        ] {
            let run_as_user_name = name.to_owned();
            let context = v1::SecurityContext {
                run_as_user,
                run_as_user_name,
                run_as_group,
                ..Default::default()
            };
            assert_eq!(effective_user(image, &context), expected);
        }
    }
}
