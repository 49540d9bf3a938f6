//! Mounts within a bind mount. What they cover is not part of the container, and is not synchronized.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use boss_proto::v1;

use super::Bind;

/// Replaces the links in mount paths that lie within a mounted directory. The node creates the
/// mount points before the links are copied, and would put directories in their place. Blocks.
pub(super) fn resolve_links(binds: &mut [Bind], others: &mut [v1::VolumeMount]) {
    // They are sorted by target, so each comes after those that contain it.
    for index in 0..binds.len() {
        let (outer, rest) = binds.split_at_mut(index);
        resolve(outer, &mut rest[0].target);
    }
    for mount in others {
        resolve(binds, &mut mount.mount_path);
    }
}

fn resolve(binds: &[Bind], target: &mut String) {
    let containing = binds.iter().filter_map(|bind| Some((bind, relative(bind, target)?)));
    let Some((outer, inner)) = containing.min_by_key(|(_, inner)| inner.len()) else { return };
    let resolved = Path::new(inner).ancestors().find_map(|existing| {
        let real = outer.source.join(existing).canonicalize().ok()?;
        Some(real.join(Path::new(inner).strip_prefix(existing).ok()?))
    });
    let within = resolved.as_deref().and_then(|path| path.strip_prefix(&outer.source).ok());
    let normalized: Option<PathBuf> = within.map(|path| path.components().collect());
    if let Some(path) = normalized.as_deref().and_then(Path::to_str).filter(|path| !path.is_empty())
    {
        *target = format!("{}/{path}", outer.target);
    }
}

/// Returns the paths in a mount at which the container has other mounts.
pub(super) fn covered(pod: &v1::Pod, binds: &[Bind], outer: &Bind) -> BTreeSet<String> {
    let main = pod.spec.iter().filter_map(|spec| spec.containers.first());
    let mounts = main.flat_map(|main| &main.volume_mounts).map(|mount| &mount.mount_path);
    let targets = mounts.chain(binds.iter().map(|bind| &bind.target));
    targets.filter_map(|target| relative(outer, target)).map(str::to_owned).collect()
}

fn relative<'t>(outer: &Bind, target: &'t str) -> Option<&'t str> {
    target.strip_prefix(&outer.target)?.strip_prefix('/').filter(|_| !outer.is_file)
}
