//! Finds a pod's module: in a volume, in its image, on the node, or at a URL.

use std::{
    fs::File,
    io,
    path::{Component, Path, PathBuf},
};

use boss_guest::root_dir;
use boss_sandbox::{
    Spec,
    container::{Container, Network},
};
use rustix::fs::{Mode, OFlags, open};

use crate::Resources;

/// The source of a module.
pub(super) enum Source<'a> {
    /// An open regular file.
    File(File),
    Url(Download<'a>),
}

pub(super) struct Download<'a> {
    pub(super) url: &'a str,
    pub(super) digest: &'a str,
    /// The pod's namespace. It is part of the cache key, because knowing a digest must not give
    /// other tenants access to the module.
    pub(super) namespace: &'a str,
    /// Provides the pod's network, unless the pod uses the host's.
    pub(super) resources: &'a Resources,
}

/// The reason why a pod's module cannot be found.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("{path} of the node: {cause}")]
    OnNode { path: String, cause: io::Error },
    #[error("spec.artifact.uri has no digest: end it with #sha256=HEX")]
    NoDigest,
    #[error("a pod without a network cannot download the module: set spec.network.mode to nat")]
    NoNetwork,
    #[error(
        "neither the image nor a volume has this file; for a file of the node, set spec.artifact.path"
    )]
    InContainer,
}

impl<'a> Source<'a> {
    pub(super) fn locate(
        spec: &'a Spec,
        container: &'a Container,
        resources: &'a Resources,
    ) -> Result<Self, SourceError> {
        match &container.artifact {
            Some(artifact) if !artifact.path.is_empty() => {
                let file = open_on_node(Path::new(&artifact.path));
                file.map(Self::File)
                    .map_err(|cause| SourceError::OnNode { path: artifact.path.clone(), cause })
            }
            Some(artifact) if artifact.digest.is_empty() => Err(SourceError::NoDigest),
            Some(_) if container.network == Network::None => Err(SourceError::NoNetwork),
            Some(artifact) => {
                let url = &*artifact.uri;
                let digest = &*artifact.digest;
                let namespace = &*spec.namespace;
                Ok(Self::Url(Download { url, digest, namespace, resources }))
            }
            None => open_in_container(spec, container, resources)
                .map(Self::File)
                .ok_or(SourceError::InContainer),
        }
    }
}

/// Opens the file that the container will see as its program. Symlinks are followed within one
/// volume or layer.
fn open_in_container(spec: &Spec, container: &Container, resources: &Resources) -> Option<File> {
    let path = Path::new("/").join(spec.working_dir.as_deref().unwrap_or("/")).join(&spec.program);
    let path: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
    let open_in_root = |root: &Path, path: &Path| {
        let root = open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        open_regular_file(root_dir::open_in_root(root, path, OFlags::PATH)?.into())
    };
    let mounts = container.mounts.iter().filter(|mount| path.starts_with(&mount.target));
    if let Some(mount) = mounts.max_by_key(|mount| mount.target.as_os_str().len()) {
        let relative = path.strip_prefix(&mount.target).ok()?;
        let relative: PathBuf = mount.sub_path.components().chain(relative.components()).collect();
        return if relative.as_os_str().is_empty() {
            // The volume is a single file on the node.
            open_on_node(&mount.source).ok()
        } else {
            open_in_root(&mount.source, &relative).ok()
        };
    }
    let mut candidates =
        resources.image.as_ref()?.layers.iter().rev().map(|layer| open_in_root(layer, &path));
    // The topmost layer with an entry at this path wins. Even an entry that is not a regular file,
    // such as a whiteout, hides the file in lower layers.
    candidates
        .find(|opened| {
            !opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        })?
        .ok()
}

fn open_on_node(path: &Path) -> io::Result<File> {
    open_regular_file(open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Opens the file of an `O_PATH` handle. Checks the type first, because a layer may contain device
/// nodes and pipes.
fn open_regular_file(handle: File) -> io::Result<File> {
    if !handle.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&handle)))
}
