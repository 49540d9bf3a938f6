//! The registry of this build's providers. A node's configuration selects which of them are
//! enabled.

use std::{path::PathBuf, sync::Arc};

use boss_node_images::Images;
use boss_vm::hardware::MachineType;

use super::{
    Provider,
    container::{self, ContainerProvider},
    external::{Engine, External},
    process::{self, ProcessProvider},
    remote::RemoteProvider,
};
use crate::{config, devices::Devices};

/// The inputs for creating providers.
#[derive(Clone)]
pub struct Options {
    /// The `boss-node` binary, which is also the helper that copies files.
    pub program: PathBuf,
    /// The node's state directory, for provider data that outlives a sandbox.
    pub state_dir: PathBuf,
    /// The section `[providers.process]`.
    pub process: config::Process,
    /// The other sections of `[providers]`.
    pub providers: config::Providers,
    /// A client of this cluster, with the node's identity.
    pub client: Option<boss_client::Client>,
    /// The node's image store.
    pub images: Option<Images>,
    /// The node's GPUs.
    pub devices: Arc<Devices>,
}

impl Options {
    pub(super) fn ledger(&self) -> boss_node_host::disk::Ledger {
        self.images.as_ref().map(|images| images.ledger().clone()).unwrap_or_default()
    }

    /// Returns options for only the built-in providers, which need no state directory.
    #[must_use]
    pub fn new(program: PathBuf) -> Self {
        Self {
            program,
            state_dir: PathBuf::new(),
            process: config::Process::default(),
            providers: config::Providers::default(),
            client: None,
            images: None,
            devices: Arc::default(),
        }
    }
}

/// Whether every node has the provider of this name. The self-tests of these providers take
/// milliseconds.
#[must_use]
pub fn is_built_in(name: &str) -> bool {
    [process::NAME, container::NAME].contains(&name)
}

/// Returns the enabled providers, including those whose back end is missing: they report themselves
/// as unhealthy.
#[must_use]
pub fn providers(options: &Options) -> Vec<Box<dyn Provider>> {
    let mut enabled: Vec<Box<dyn Provider>> = vec![Box::new(ProcessProvider::new(options))];
    enabled.push(Box::new(ContainerProvider::new(options)));
    if let Some(config) = &options.providers.wasm {
        enabled.push(Box::new(super::wasm::WasmProvider::new(config, options)));
    }
    let docker = options.providers.docker.iter().cloned().map(Engine::Docker);
    for engine in docker.chain(options.providers.oci.iter().cloned().map(Engine::Oci)) {
        enabled.push(Box::new(External::new(engine, options)));
    }
    for (machine_type, config) in [
        (MachineType::Microvm, &options.providers.microvm),
        (MachineType::Q35, &options.providers.vm),
    ] {
        if let Some(config) = config {
            enabled.push(Box::new(super::vm::VmProvider::new(machine_type, config, options)));
        }
    }
    if let Some(config) = &options.providers.remote {
        enabled.push(Box::new(RemoteProvider::new(options, config)));
    }
    enabled
}

/// Returns every provider of this build. Only their names, classes and capabilities may be queried.
#[must_use]
pub fn declarations() -> Vec<Box<dyn Provider>> {
    providers(&Options { providers: config::Providers::all(), ..Options::new(PathBuf::new()) })
}
