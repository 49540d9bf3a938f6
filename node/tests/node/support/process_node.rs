//! A process provider over real launchers and monitors, in a folder of its own.

use std::path::Path;

use boss_node::{
    agent::engine::resources::PodResources,
    config,
    runtime::{monitored::Settings, registry::Options},
};
use boss_sandbox::{Spec, User};

pub(crate) use crate::support::sandboxes::spec;
use crate::support::{
    harness::{self, Harness},
    sandboxes::settings,
};

/// A provider that keeps its sandboxes below `root`. Dropping it ends its launcher, as the end of an agent does.
pub(crate) fn provider(root: &Path) -> Harness {
    provider_as(root, None)
}

/// The same, whose sandboxes run as somebody else.
pub(crate) fn provider_as(root: &Path, user: Option<User>) -> Harness {
    provider_with(root, settings(root), user)
}

/// The same, with other settings.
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

/// A shell script as a sandbox.
pub(crate) fn script(uid: &str, text: &str) -> Spec {
    spec(uid, "sh", &["-c", text])
}
