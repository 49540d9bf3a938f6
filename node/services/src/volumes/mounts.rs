//! Computes a container's mounts from the volumes of its pod. Pure: no I/O.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use boss_node_host::volumes::{Content, Medium};
use boss_proto::{
    bind_mounts,
    intent::MountPropagation,
    v1::{Container, VolumeMount},
};
use boss_sandbox::{container::Mount, variables};

use crate::config_error::ConfigError;

/// A volume that has been created.
pub(super) struct PreparedVolume {
    pub(super) name: String,
    pub(super) content: Content,
    /// The path on the host.
    pub(super) source: PathBuf,
}

/// Returns the container's mounts, each directory before the mounts below it.
pub(super) fn for_container(
    container: &Container,
    volumes: &[PreparedVolume],
    variables: &BTreeMap<String, String>,
) -> Result<Vec<Mount>, ConfigError> {
    let resolve = |mount: &VolumeMount| {
        let volume = volumes.iter().find(|volume| volume.name == mount.name);
        let volume = volume.ok_or_else(|| ConfigError::NoVolume(mount.name.clone()))?;
        let part = sub_path(mount, variables)?;
        check_sub_path(volume, &part)?;
        let is_always_read_only = matches!(
            volume.content,
            Content::Files { .. } | Content::Image | Content::Claimed { read_only: true, .. }
        );
        Ok(Mount {
            source: volume.source.clone(),
            sub_path: part,
            target: PathBuf::from(&mount.mount_path),
            read_only: mount.read_only || is_always_read_only,
            populate: false,
            allows_setuid: false,
            is_bidirectional: mount.mount_propagation == MountPropagation::Bidirectional.as_str(),
        })
    };
    let mut mounts =
        container.volume_mounts.iter().map(resolve).collect::<Result<Vec<_>, ConfigError>>()?;
    mounts.sort_by_key(|mount| mount.target.components().count());
    Ok(mounts)
}

/// Marks claims and emptyDir volumes to be populated from the image. As in Docker, host paths and
/// memory-backed volumes are not.
pub(super) fn populate(mounts: &mut [Mount], volumes: &[PreparedVolume]) {
    for mount in mounts.iter_mut().filter(|mount| mount.sub_path.as_os_str().is_empty()) {
        let volume = volumes.iter().find(|volume| volume.source == mount.source);
        mount.populate = matches!(
            volume.map(|volume| &volume.content),
            Some(Content::Claimed { .. } | Content::Empty { medium: Medium::Disk, .. })
        );
    }
}

/// Lets setuid programs work on claims. They gain no more than those of the image, and other users
/// of the node cannot enter a claim's directory.
pub(super) fn allow_setuid(mounts: &mut [Mount], volumes: &[PreparedVolume]) {
    for mount in mounts {
        mount.allows_setuid = volumes.iter().any(|volume| {
            volume.source == mount.source && matches!(volume.content, Content::Claimed { .. })
        });
    }
}

/// Returns the mounts that lie inside a volume of projected files, each with that volume's
/// directory and its path there.
pub(super) fn nested(
    mounts: &[Mount],
    volumes: &[PreparedVolume],
) -> Vec<(PathBuf, PathBuf, Mount)> {
    let locate = |(index, inner): (usize, &Mount)| {
        let outer =
            mounts[..index].iter().rfind(|outer| inner.target.starts_with(&outer.target))?;
        let volume = volumes.iter().find(|volume| volume.source == outer.source)?;
        let is_projected = matches!(volume.content, Content::Files { .. });
        let path = inner.target.strip_prefix(&outer.target).ok()?;
        (is_projected && outer.sub_path.as_os_str().is_empty())
            .then(|| (outer.source.clone(), path.to_owned(), inner.clone()))
    };
    mounts.iter().enumerate().filter_map(locate).collect()
}

/// Returns what the volume of Docker's bind mounts needs before it is mounted and filled: the
/// mounted files, and the mount points in read-only mounts. Each path comes with whether it is a file.
pub(super) fn bind_mount_paths(mounts: &[Mount], volume: &Path) -> Vec<(PathBuf, bool)> {
    let is_file = |mount: &Mount| {
        mount.source == volume
            && mount.sub_path.extension().is_some_and(|name| name == bind_mounts::FILE_EXTENSION)
    };
    let mount_point = |(index, inner): (usize, &Mount)| {
        let outer =
            mounts[..index].iter().rfind(|outer| inner.target.starts_with(&outer.target))?;
        let path = outer.sub_path.join(inner.target.strip_prefix(&outer.target).ok()?);
        (outer.source == volume && outer.read_only).then(|| (path, is_file(inner)))
    };
    let files = mounts.iter().filter(|mount| is_file(mount));
    let files = files.map(|mount| (mount.sub_path.clone(), true));
    files.chain(mounts.iter().enumerate().filter_map(mount_point)).collect()
}

fn sub_path(
    mount: &VolumeMount,
    variables: &BTreeMap<String, String>,
) -> Result<PathBuf, ConfigError> {
    if mount.sub_path_expr.is_empty() {
        return Ok(PathBuf::from(&mount.sub_path));
    }
    let path = variables::expand(&mount.sub_path_expr, variables);
    let problem = match &*path {
        "" => "is empty".to_owned(),
        path if path.contains("$(") => {
            "references a variable that the container does not define".to_owned()
        }
        path if path.starts_with('/') || path.split('/').any(|part| part == "..") => {
            format!("becomes {path:?}, which is not a path inside the volume")
        }
        _ => return Ok(PathBuf::from(path)),
    };
    Err(ConfigError::SubPathExpr {
        volume: mount.name.clone(),
        expression: mount.sub_path_expr.clone(),
        problem,
    })
}

/// Rejects a subPath that is missing from projected files: it would become an empty directory,
/// which no program expects.
fn check_sub_path(volume: &PreparedVolume, sub_path: &Path) -> Result<(), ConfigError> {
    let Content::Files { files, .. } = &volume.content else { return Ok(()) };
    let exists = files.keys().any(|path| path.starts_with(sub_path));
    if exists || files.is_empty() || sub_path.as_os_str().is_empty() {
        return Ok(());
    }
    let entries = files.keys().map(|path| path.display().to_string()).collect();
    Err(ConfigError::NoSubPath { volume: volume.name.clone(), path: sub_path.to_owned(), entries })
}

#[cfg(test)]
mod tests;
