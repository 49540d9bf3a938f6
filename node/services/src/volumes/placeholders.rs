//! Replaces the volumes of a stopped sandbox whose Secret or ConfigMap is missing. Without a
//! read-only mount in their place, a copy to their paths would succeed, and the next start would
//! hide its files. Pure: no I/O.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use boss_node_host::volumes::{Content, File, Files, Medium};
use boss_proto::v1::{Container, PodSpec, Volume};
use boss_sandbox::variables;
use bytes::Bytes;

use super::Contents;

/// The implicit volume that holds one empty file, which has the same name.
const FILE: &str = "@missing";

/// Points each mount whose volume is not in `contents` to an empty file or directory, and adds the
/// volumes for those. The mount point must be of the kind that the real volume needs later.
pub(super) fn replace_missing(
    spec: &PodSpec,
    container: &mut Container,
    contents: &mut Contents,
    variables: &BTreeMap<String, String>,
) {
    let has = |contents: &Contents, name: &str| contents.iter().any(|(other, _)| other == name);
    for mount in &mut container.volume_mounts {
        let volume = spec.volumes.iter().find(|volume| volume.name == mount.name);
        let Some(volume) = volume.filter(|volume| !has(contents, &volume.name)) else { continue };
        let sub_path = match &*std::mem::take(&mut mount.sub_path_expr) {
            "" => std::mem::take(&mut mount.sub_path),
            expression => variables::expand(expression, variables),
        };
        let mut files = Files::new();
        if is_directory(volume, Path::new(&sub_path)) {
            mount.name = format!("{FILE}-{}", volume.name);
        } else {
            (mount.name, mount.sub_path) = (FILE.to_owned(), FILE.to_owned());
            files.insert(PathBuf::from(FILE), File { bytes: Bytes::new(), mode: 0o444 });
        }
        if !has(contents, &mount.name) {
            contents.push((mount.name.clone(), Content::Files { medium: Medium::Disk, files }));
        }
    }
}

/// A key has no slash, so only the paths in the pod's spec can create subdirectories.
fn is_directory(volume: &Volume, sub_path: &Path) -> bool {
    let mut items = Vec::new();
    items.extend(volume.secret.iter().flat_map(|source| &source.items));
    items.extend(volume.config_map.iter().flat_map(|source| &source.items));
    let mut paths = Vec::new();
    for source in volume.projected.iter().flat_map(|projected| &projected.sources) {
        items.extend(source.secret.iter().flat_map(|source| &source.items));
        items.extend(source.config_map.iter().flat_map(|source| &source.items));
        let fields = source.downward_api.iter().flat_map(|source| &source.items);
        paths.extend(fields.map(|field| &field.path));
        paths.extend(source.service_account_token.iter().map(|token| &token.path));
    }
    paths.extend(items.iter().map(|item| &item.path));
    let is_below = |path: &Path| path != sub_path && path.starts_with(sub_path);
    sub_path.as_os_str().is_empty() || paths.into_iter().map(Path::new).any(is_below)
}
