//! The overlayfs options for layers that `boss-imagefs` has mounted.

use std::path::{Path, PathBuf};

/// The beginning of the path of each such layer.
pub const MOUNTS_PREFIX: &str = "/run/boss-images-";

/// Returns the text to append to the option `lowerdir` of an overlay of these layers.
///
/// Each is a file system of its own, and without `xino` their files would have different device
/// numbers. The redirects of the lowest layer lead to the node's cache, or else to its FUSE mount.
#[must_use]
pub fn overlay_options(layers: &[PathBuf]) -> String {
    let is_mounts =
        |dir: &&Path| dir.as_os_str().as_encoded_bytes().starts_with(MOUNTS_PREFIX.as_bytes());
    match layers.iter().find_map(|layer| layer.ancestors().take_while(is_mounts).last()) {
        Some(mounts) if mounts.join("cached").exists() => {
            format!("::{0}/cached::{0}/remote,xino=on", mounts.display())
        }
        Some(_) => ",xino=on".to_owned(),
        None => String::new(),
    }
}
