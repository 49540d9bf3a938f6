//! Finds a pod's module: in a volume, in its image, on the node, or at a URL.

use std::{
    fs::File,
    io,
    path::{Component, Path, PathBuf},
};

use boss_sandbox::{
    Spec,
    container::{Container, Network},
};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, open, openat2};

use crate::runtime::Resources;

/// Where a module comes from.
pub(super) enum Source<'a> {
    /// A regular file, open.
    File(File),
    Url(Download<'a>),
}

pub(super) struct Download<'a> {
    pub(super) url: &'a str,
    pub(super) digest: &'a str,
    /// Of the pod. To know a digest does not entitle other tenants to the module.
    pub(super) namespace: &'a str,
    /// With the pod's network, unless that is the host's.
    pub(super) resources: &'a Resources,
}

/// Why a pod has no module.
#[derive(Debug, thiserror::Error)]
pub(super) enum Missing {
    #[error("{path} of the node: {cause}")]
    OnNode { path: String, cause: io::Error },
    #[error("spec.artifact.uri has no digest: end it with #sha256=HEX")]
    NoDigest,
    #[error("a pod without a network cannot download it: set spec.network.mode to nat")]
    NoNetwork,
    #[error(
        "neither the image nor a volume has this file; for a file of the node, set spec.artifact.path"
    )]
    InContainer,
}

impl<'a> Source<'a> {
    pub(super) fn of(
        spec: &'a Spec,
        container: &'a Container,
        resources: &'a Resources,
    ) -> Result<Self, Missing> {
        match &container.artifact {
            Some(artifact) if !artifact.path.is_empty() => {
                let file = regular(CWD, Path::new(&artifact.path), ResolveFlags::empty());
                file.map(Self::File)
                    .map_err(|cause| Missing::OnNode { path: artifact.path.clone(), cause })
            }
            Some(artifact) if artifact.digest.is_empty() => Err(Missing::NoDigest),
            Some(_) if container.network == Network::None => Err(Missing::NoNetwork),
            Some(artifact) => {
                let (url, digest, namespace) =
                    (&*artifact.uri, &*artifact.digest, &*spec.namespace);
                Ok(Self::Url(Download { url, digest, namespace, resources }))
            }
            None => {
                in_container(spec, container, resources).map(Self::File).ok_or(Missing::InContainer)
            }
        }
    }
}

/// The file that the container will see as its program. Links are followed within one volume or layer.
fn in_container(spec: &Spec, container: &Container, resources: &Resources) -> Option<File> {
    let path = Path::new("/").join(spec.working_dir.as_deref().unwrap_or("/")).join(&spec.program);
    let path: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
    let below = |root: &Path, path: &Path| {
        let root = open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        regular(&root, path, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
    };
    let mounts = container.mounts.iter().filter(|mount| path.starts_with(&mount.target));
    if let Some(mount) = mounts.max_by_key(|mount| mount.target.as_os_str().len()) {
        let inside = path.strip_prefix(&mount.target).ok()?;
        let inside: PathBuf = mount.part.components().chain(inside.components()).collect();
        return match inside.as_os_str().is_empty() {
            // The volume is one file of the node.
            true => regular(CWD, &mount.source, ResolveFlags::empty()).ok(),
            false => below(&mount.source, &inside).ok(),
        };
    }
    let mut found = resources.image.as_ref()?.layers.iter().rev().map(|layer| below(layer, &path));
    // Anything else of that name, such as a whiteout, hides the files below it.
    found.find(|it| !it.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound))?.ok()
}

/// Looks before it opens: a layer may have device nodes and pipes.
fn regular(dir: impl std::os::fd::AsFd, path: &Path, resolve: ResolveFlags) -> io::Result<File> {
    let place =
        File::from(openat2(dir, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)?);
    if !place.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&place)))
}
