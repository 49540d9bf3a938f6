//! The providers that this build has.

use std::path::PathBuf;

use super::{Provider, container::Containers, process::Processes};
use crate::config::{self, Config};

/// What providers are created from.
#[derive(Debug, Clone)]
pub struct Options {
    /// The `boss-node` program, which is also the helper that copies files.
    pub program: PathBuf,
    /// The section `[process]`.
    pub process: config::Process,
}

impl Options {
    /// The default configuration.
    #[must_use]
    pub fn new(program: PathBuf) -> Self {
        Self { program, process: config::Process::default() }
    }

    /// The agent's own.
    #[must_use]
    pub fn of(config: &Config) -> Self {
        Self { program: "/proc/self/exe".into(), process: config.process }
    }
}

/// All of them, also those whose back end is missing: they report that as their health.
#[must_use]
pub fn providers(options: &Options) -> Vec<Box<dyn Provider>> {
    vec![
        // One line for each provider.
        Box::new(Processes::new(options)),
        Box::new(Containers::new(options)),
    ]
}
