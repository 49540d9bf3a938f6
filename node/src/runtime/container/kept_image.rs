//! Finds the image that a stopped container must start on again. Its writable layer fits only the image that it was written
//! on, whatever the tag means by now and whatever the pull policy is.

use std::path::Path;

use boss_sandbox::Workload;

use super::Containers;
use crate::{artifacts::Digest, runtime::monitored::predecessor};

/// The digest for the sandbox in `dir`; none if it starts without earlier files, or if the pod names another image by now.
pub(super) fn digest(dir: &Path, container: &str, image: &str) -> Option<Digest> {
    let earlier = predecessor::<Containers>(dir, container)?;
    let is_same = matches!(&earlier.spec.workload, Workload::Container(it) if it.image == image);
    earlier.root.filter(|_| is_same)?.image.parse().ok()
}
