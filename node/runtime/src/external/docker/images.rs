//! Imports images from the Boss store into the daemon, and removes those that the store no longer
//! has. The daemon never pulls: that would bypass the checks of pull credentials.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_guest::pack::{Owners, Pack};
use boss_sandbox::container::{RootFs, external::Root};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::json;

use super::{super::short_hash, api::Api};

/// The label of an image that names its top layer in the store.
const LAYER_LABEL: &str = "dev.boss.layer";
/// The label of a container that names its pod's directory.
pub(super) const POD_LABEL: &str = "dev.boss.pod-directory";
/// The timeout for copying an image, which allows for a large one on a slow disk.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Returns the image's name in the daemon, after importing it as one layer if it is missing.
pub(super) async fn import(api: Api<'_>, root_fs: &RootFs, root: &Root) -> io::Result<String> {
    let layer = root_fs.layers.last().ok_or_else(|| io::Error::other("the image has no layers"))?;
    let key = format!("{} {}", root_fs.image, layer.display());
    let name = format!("localhost/boss-{}", short_hash(key.as_bytes(), 16));
    // Other sandboxes of this image wait for one import.
    let lock = File::open(layer)?;
    lock.lock()?;
    match api.get(&format!("/images/{name}/json")).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => return result.map(|_| name),
    }
    let change = escape(format!("LABEL {LAYER_LABEL}={}", label(layer)).as_bytes());
    let path = format!("/images/create?fromSrc=-&repo={name}&changes={change}");
    Api { timeout: COPY_TIMEOUT, ..api }
        .upload(&path, Pack::open(&root.path(), Owners::Host)?)
        .await?;
    Ok(name)
}

/// Removes this node's containers whose pods are deleted, and its images that have left the store.
/// Such containers stay behind when the daemon is down during a pod's deletion.
pub(super) async fn collect_garbage(api: Api<'_>, state_dir: &Path) -> io::Result<()> {
    for (kind, key, options) in [("containers", POD_LABEL, "?force=1"), ("images", LAYER_LABEL, "")]
    {
        let filters = escape(json!({"label": [key]}).to_string().as_bytes());
        let all = if kind == "containers" { "all=1&" } else { "" };
        let listing = api.get(&format!("/{kind}/json?{all}filters={filters}")).await?;
        for object in listing.as_array().map_or(&[][..], Vec::as_slice) {
            let (Some(id), Some(path)) = (object["Id"].as_str(), object["Labels"][key].as_str())
            else {
                continue;
            };
            let path = PathBuf::from(&*percent_decode_str(path).decode_utf8_lossy());
            if path.starts_with(state_dir) && matches!(path.try_exists(), Ok(false)) {
                // An object that another still needs is removed in a later round.
                let _ = api.delete(&format!("/{kind}/{id}{options}")).await;
            }
        }
    }
    Ok(())
}

/// Encodes a path as a label value that needs no quotes in a Dockerfile.
pub(super) fn label(path: &Path) -> String {
    escape(path.as_os_str().as_encoded_bytes()).replace("%2F", "/")
}

fn escape(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}
