//! A process provider over real launchers and monitors, in a folder of its own.

use std::path::{Path, PathBuf};

use boss_node::runtime::process::{ProcessRuntime, Settings};
use boss_sandbox::{Spec, User};

use crate::support::sandboxes::settings;
pub(crate) use crate::support::sandboxes::spec;

/// A provider that keeps its sandboxes below `root`. Dropping it ends its launcher, as the end of an agent does.
pub(crate) fn provider(root: &Path) -> ProcessRuntime {
    provider_as(root, None)
}

/// The same, whose sandboxes run as somebody else.
pub(crate) fn provider_as(root: &Path, user: Option<User>) -> ProcessRuntime {
    // The monitor's own, which is boss-node: others may not be allowed to where it lies.
    ProcessRuntime::new(Settings { user, ..settings(root) }, PathBuf::from("/proc/self/exe"))
}

/// A shell script as a sandbox.
pub(crate) fn script(uid: &str, text: &str) -> Spec {
    spec(uid, "sh", &["-c", text])
}
