//! Turns off the overlayfs features that some kernels enable by default. With them, a writable layer
//! refers to files of the image, so that it cannot become a layer of a build or a snapshot.

use std::{fs, io, path::Path};

use rustix::fs::lgetxattr;

const FEATURES_OFF: &str = ",index=off,metacopy=off,redirect_dir=nofollow";
/// Each feature's module parameter, and the extended attribute of the files that need the feature.
const FEATURES: [(&str, &str); 3] = [
    ("index", "trusted.overlay.nlink"),
    ("metacopy", "trusted.overlay.metacopy"),
    ("redirect_dir", "trusted.overlay.redirect"),
];

/// Returns the text to append to the mount options of an overlay with the writable layer `upper`.
///
/// A layer that Boss 0.4 wrote with these features keeps the kernel's defaults, because its files
/// cannot be opened otherwise.
#[must_use]
pub fn feature_options(upper: &Path) -> &'static str {
    let is_off = |name: &str| {
        fs::read(Path::new("/sys/module/overlay/parameters").join(name))
            .is_ok_and(|value| value.starts_with(b"N"))
    };
    let is_default = FEATURES.iter().all(|(name, _)| is_off(name));
    if is_default || matches!(needs_features(upper), Ok(false)) { FEATURES_OFF } else { "" }
}

fn needs_features(upper: &Path) -> io::Result<bool> {
    let mut directories = vec![upper.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let path = entry.path();
            if FEATURES.iter().any(|(_, name)| lgetxattr(&path, *name, &mut [0_u8; 0][..]).is_ok())
            {
                return Ok(true);
            }
            if entry.file_type()?.is_dir() {
                directories.push(path);
            }
        }
    }
    Ok(false)
}
