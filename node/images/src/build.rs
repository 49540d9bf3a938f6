//! The store's part of image builds: build contexts, and the steps that need no sandbox. The result
//! of each step is a snapshot. See decision 0140.

mod checksum;
mod context;
mod copy;
pub mod download;
mod extract;
mod layer;
mod owner;
mod select;
mod source;
mod storage;
mod tree;

use std::{
    collections::BTreeSet,
    fmt::Display,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use boss_dockerfile::Operation;
use boss_proto::v1;
use tokio_util::sync::CancellationToken;

pub use self::storage::{Area, children};
use self::{extract::TempFiles, tree::Tree};
use super::{
    Error, ImageConfig, ImageGuard, Images, blobs::LocatedBlob, capture::config_json,
    index::Access, layers::Staged, platform::Platform, snapshots::snapshot_digest,
};

/// A step without a sandbox.
#[derive(Default)]
pub struct Step {
    /// The snapshot that the step produces.
    pub snapshot_uid: String,
    /// `None` for an empty file system.
    pub parent: Option<ImageGuard>,
    /// A `COPY`, `ADD` or `WORKDIR`; `None` adds no layer.
    pub operation: Option<Operation>,
    /// Where the step copies files from.
    pub source: CopyFrom,
    /// The writable layer of the exited sandbox that has downloaded the URLs.
    pub downloads: Option<PathBuf>,
    /// The resulting image's configuration.
    pub config: ImageConfig,
    /// The size limit of the step's layer.
    pub bytes_max: Option<u64>,
}

/// The file system that a step copies from.
#[derive(Default)]
pub enum CopyFrom {
    /// No files.
    #[default]
    Scratch,
    /// An uploaded build context.
    Context {
        /// The namespace that uploaded it.
        namespace: String,
        /// The digest of its manifest.
        manifest: String,
    },
    /// An image or an earlier stage.
    Image(Box<ImageGuard>),
}

impl Images {
    /// Runs a step and stores its snapshot, without syncing it. Dropping the future cancels it.
    pub async fn build_step(&self, step: Step) -> Result<v1::ImageContent, Error> {
        let _permit = self.unpacking().await?;
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let store = self.clone();
        self.run_blocking("build-step", move || store.store_step(&step, cancelled)).await
    }

    /// Copies `source` of an image into the new directory `dir`, for a bind mount. Returns the path
    /// of the copy, which is never a symbolic link.
    pub async fn copy_for_mount(
        &self,
        image: Option<ImageGuard>,
        source: PathBuf,
        dir: PathBuf,
    ) -> Result<PathBuf, Error> {
        let _permit = self.unpacking().await?;
        self.run_build_task(move |store| {
            let selected = select::all(&tree_of(image.as_ref()), &source)?;
            let root = Path::new("source");
            let mut tree = Tree::default();
            tree.insert(root, selected.entry)?;
            for (path, entry) in selected.contents.entries() {
                tree.insert(&root.join(path), entry.clone())?;
            }
            let files = store.layers().unpack_into(layer::archive(&tree), &dir);
            Ok(files.map_err(io::Error::other)?.join(root))
        })
        .await
    }

    /// Unpacks the layer that a microVM has exported below `dir`, and returns the root of its files.
    pub async fn unpack_export(&self, archive: File, dir: PathBuf) -> Result<PathBuf, Error> {
        let _permit = self.unpacking().await?;
        let store = self.clone();
        let dir = dir.join(format!("{:016x}", rand::random::<u64>()));
        let unpack = move || store.layers().unpack_into(io::BufReader::new(archive), &dir);
        self.run_blocking("build-export", unpack).await
    }

    /// Runs blocking work whose errors are meant for the user of a build.
    pub async fn run_build_task<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.clone();
        self.run_blocking("build", move || work(&store).map_err(build_error)).await
    }

    fn store_step(
        &self,
        step: &Step,
        cancelled: CancellationToken,
    ) -> Result<v1::ImageContent, Error> {
        let mut blobs = Vec::new();
        let mut content = self.inherited_content(step.parent.as_ref(), &mut blobs)?;
        if let CopyFrom::Image(source) = &step.source {
            let private_base = self.inherited_content(Some(source), &mut Vec::new())?.private_base;
            if private_base != content.private_base && !private_base.is_empty() {
                return Err(Error::Snapshot(
                    "the source is a snapshot of a private image: name it in a FROM instruction"
                        .into(),
                ));
            }
        }
        if let Some(staged) = self.stage_layer(step, blobs.is_empty(), cancelled)? {
            let layer = self.store_private(&staged)?;
            content.layers.push(layer.to_proto("", false));
            blobs.push(layer);
        }
        content.config = config_json(&step.config)?;
        content.digest = snapshot_digest(&step.snapshot_uid).to_string();
        self.put_build_step(&step.snapshot_uid, &content, &blobs)?;
        Ok(content)
    }

    fn inherited_content(
        &self,
        image: Option<&ImageGuard>,
        blobs: &mut Vec<LocatedBlob>,
    ) -> Result<v1::ImageContent, Error> {
        let Some(image) = image else {
            return Ok(v1::ImageContent { architecture: architecture(), ..Default::default() });
        };
        let record = self.index().get(&image.digest).cloned();
        let record = record.ok_or_else(|| Error::NotFound(image.digest.to_string()))?;
        let mut content = self.image_content(&record, blobs)?;
        // Base layers go to the store that all pulls on a node share. Those of a private image are
        // stored with the namespace's own layers instead, so only its pods get them, without credentials.
        if record.access != Access::Public {
            content.layers.iter_mut().for_each(|layer| layer.base = false);
        }
        Ok(content)
    }

    /// Writes the step's layer. An empty one is omitted unless it is the first, which overlayfs needs.
    fn stage_layer(
        &self,
        step: &Step,
        is_first: bool,
        cancelled: CancellationToken,
    ) -> Result<Option<Staged>, Error> {
        let bytes_max = step.bytes_max.unwrap_or(u64::MAX).min(self.options().unpacked_bytes_max);
        let mut temp_files = TempFiles::new(
            self.staging_path(),
            bytes_max,
            self.ledger().clone(),
            cancelled.clone(),
        );
        let tree = self.changed_files(step, &mut temp_files).map_err(build_error)?;
        if tree.entries().is_empty() && !is_first {
            return Ok(None);
        }
        self.layers().stage_archive(layer::archive(&tree), bytes_max, cancelled).map(Some)
    }

    fn changed_files(&self, step: &Step, temp_files: &mut TempFiles) -> io::Result<Tree> {
        let parent = tree_of(step.parent.as_ref());
        let now_s = self.now_s().cast_signed();
        let instruction = match &step.operation {
            None | Some(Operation::Run(_)) => return Ok(parent),
            Some(Operation::Mkdir { path, owner }) => {
                return copy::mkdir(parent, path, owner, now_s);
            }
            Some(Operation::Copy(instruction)) => instruction,
        };
        let source = match &step.source {
            CopyFrom::Scratch => Tree::default(),
            CopyFrom::Image(image) => Tree::from_layers(&image.layers),
            CopyFrom::Context { namespace, manifest } => {
                context::open(&self.build_dir(Area::Contexts, namespace), manifest)?
            }
        };
        let downloads = Tree::from_layers(step.downloads.as_slice());
        let inputs = copy::Inputs { source: &source, downloads: &downloads, now_s };
        let tree = copy::apply(parent, instruction, &inputs, temp_files)?;
        context::check_present(&tree)?;
        Ok(tree)
    }
}

/// This node's architecture, as OCI images name it.
pub fn architecture() -> String {
    Platform::host().architecture
}

/// The files and directories that a runtime creates in order to mount at `targets`, relative to the
/// root.
pub fn mount_points(layers: &[PathBuf], targets: &[PathBuf]) -> BTreeSet<PathBuf> {
    let image = Tree::from_layers(layers);
    let mut created = BTreeSet::new();
    for target in targets.iter().filter_map(|target| image.resolve(target).ok()) {
        let missing = target.ancestors().take_while(|path| matches!(image.get(path), Ok(None)));
        created.extend(missing.map(Path::to_owned));
    }
    created
}

fn tree_of(image: Option<&ImageGuard>) -> Tree {
    image.map(|image| Tree::from_layers(&image.layers)).unwrap_or_default()
}

fn path_error(path: &Path, problem: impl Display) -> io::Error {
    io::Error::other(format!("{:?}: {problem}", Path::new("/").join(path)))
}

fn build_error(error: io::Error) -> Error {
    Error::Snapshot(match error.kind() {
        io::ErrorKind::StorageFull => {
            "the node's disk is full: copy less, or free some space".into()
        }
        _ => error.to_string(),
    })
}
