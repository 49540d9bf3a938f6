//! A process provider with real launchers and monitors, in its own directory.

use std::path::Path;

use boss_node_engine::PodResources;
use boss_node_runtime::{config, monitored::Settings, registry::Options};
use boss_sandbox::{Spec, User};

pub(crate) use crate::support::sandboxes::spec;
use crate::support::{
    harness::{self, Harness},
    sandboxes::settings,
};

/// Returns a provider that keeps its sandboxes below `root`. Dropping it stops the launcher, as an
/// agent's exit does.
pub(crate) fn provider(root: &Path) -> Harness {
    provider_as(root, None)
}

/// Like `provider`, with sandboxes that run as `user`.
pub(crate) fn provider_as(root: &Path, user: Option<User>) -> Harness {
    provider_with(root, settings(root), user)
}

/// Like `provider_as`, with custom settings.
pub(crate) fn provider_with(root: &Path, settings: Settings, user: Option<User>) -> Harness {
    let options = Options {
        process: config::Process { user, ..config::Process::default() },
        ..harness::options()
    };
    Harness {
        runtime: harness::runtime("process", &options, settings),
        resources: PodResources::new(harness::images(root), None),
    }
}

/// Builds the spec of a sandbox that runs a shell script.
pub(crate) fn script(uid: &str, text: &str) -> Spec {
    spec(uid, "sh", &["-c", text])
}
