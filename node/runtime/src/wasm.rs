//! The wasm provider: each sandbox is a container in which only `boss-wasm` runs. Volumes,
//! networking, limits, file copies, stopping and starting therefore work as for containers. This
//! module finds the pod's Wasm module and compiles it with `boss-wasm`.

mod cache;
mod source;
mod tool;

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_node_images::{Capture, Image, ImageConfig, snapshot_digest};
use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    container::{Artifact, Container, Interpreter, Module},
    files::Plan,
};
use futures_util::future::BoxFuture;

use self::{cache::Cache, source::Source, tool::Tool};
use super::{
    Error, Provider, Resources, Suspension, container::ContainerProvider, guest::Guest,
    registry::Options,
};
use crate::config;

/// The container features that Wasm modules do not support.
const UNSUPPORTED_FEATURES: [Feature; 10] = [
    Feature::Credentials,
    Feature::EphemeralContainers,
    Feature::HostPid,
    Feature::LocalhostSeccomp,
    Feature::MountPropagation,
    Feature::Privileged,
    Feature::SharedProcesses,
    Feature::UserNamespace,
    Feature::Devices,
    Feature::Sysctls,
];
/// A link to the compiled module in the sandbox's directory, which survives eviction from the
/// cache.
const COMPILED: &str = "module.cwasm";

/// The wasm provider.
pub(super) struct WasmProvider {
    containers: ContainerProvider,
    /// The path of `boss-wasm`; by default it is next to `node_program`.
    program: Option<PathBuf>,
    node_program: PathBuf,
    cache: Cache,
}

impl WasmProvider {
    pub(super) fn new(config: &config::Wasm, options: &Options) -> Self {
        Self {
            containers: ContainerProvider::new(options),
            program: config.program.clone(),
            node_program: options.program.clone(),
            cache: Cache::new(
                options.state_dir.join(super::converted::WASM_MODULES),
                options.ledger(),
            ),
        }
    }

    fn tool(&self) -> Result<Tool, Error> {
        let default_path = || {
            // After an upgrade, /proc/self/exe points to a deleted file, but the directory is still
            // correct.
            let executable = fs::read_link(&self.node_program);
            executable.unwrap_or_else(|_| self.node_program.clone()).with_file_name("boss-wasm")
        };
        let program = self.program.clone().unwrap_or_else(default_path);
        Tool::new(&program).map_err(|error| {
            let message = format!(
                "{}: {error}; build it with `make wasm`, or set providers.wasm.program",
                program.display()
            );
            Error::sandbox(Reason::ProviderUnavailable, message)
        })
    }

    async fn complete_plan(
        &self,
        mut plan: Plan,
        dir: &Path,
        resources: &Resources,
    ) -> Result<Plan, Error> {
        let Workload::Container(container) = &plan.spec.workload else {
            return Err(Error::sandbox(
                Reason::InvalidSpec,
                "provider wasm does not support host processes",
            ));
        };
        let tool = self.tool()?;
        let source = Source::locate(&plan.spec, container, resources);
        let module = match source {
            Ok(source) => self.cache.link(&tool, source, dir, &dir.join(COMPILED)).await?,
            Err(error) => Module::Missing(error.to_string()),
        };
        let number =
            |number: Option<u64>| number.map(|value| value.to_string()).unwrap_or_default();
        let args = vec![
            container.wasm.function.clone(),
            number(container.wasm.port.map(u64::from)),
            number(plan.spec.limits.memory_bytes_max),
            container.termination_message.display().to_string(),
        ];
        if plan.spec.program.is_empty() {
            plan.spec.program = container.artifact.as_ref().map(file_name).unwrap_or_default();
        }
        if let Workload::Container(container) = &mut plan.spec.workload {
            // Disable process namespace sharing and privileged mode, which the scheduler also
            // rejects. Either would expose more than `boss-wasm` inside the container.
            (container.shares_processes, container.security.privileged) = (false, false);
        }
        let name = plan.spec.program.clone();
        let mut resources = resources.clone();
        if resources.image.is_none() {
            resources.image = Some(empty_image(dir).map_err(create_failed)?);
        }
        let mut plan = self.containers.prepare(plan, dir, &resources).await?;
        plan.set_interpreter(Interpreter { program: tool.program, args, module, name });
        Ok(plan)
    }
}

impl Provider for WasmProvider {
    fn name(&self) -> &str {
        "wasm"
    }

    fn class(&self) -> SandboxClass {
        SandboxClass::Wasm
    }

    fn capabilities(&self) -> BoxFuture<'_, v1::Provider> {
        Box::pin(async {
            let mut container_report = self.containers.capabilities().await;
            container_report.features.retain(|name| {
                UNSUPPORTED_FEATURES.iter().all(|feature| feature.to_string() != *name)
            });
            let types = [ArtifactType::WasmModule, ArtifactType::ContainerImage];
            v1::Provider {
                artifact_types: types.iter().map(ToString::to_string).collect(),
                isolation_levels: vec![Isolation::RuntimeSandboxed.to_string()],
                network_modes: container_report.network_modes,
                features: container_report.features,
                ..Default::default()
            }
        })
    }

    fn trial(&self, id: SandboxId, dir: &Path) -> Result<(Spec, Resources), Error> {
        self.tool()?;
        let path = dir.join("trial.wat");
        fs::write(&path, r#"(module (func (export "_start")))"#).map_err(create_failed)?;
        let artifact = Artifact { path: path.display().to_string(), ..Artifact::default() };
        let container = Container { artifact: Some(artifact), ..Container::default() };
        let workload = Workload::Container(Box::new(container));
        Ok((Spec { workload, ..Spec::empty(id) }, Resources::default()))
    }

    fn prepare<'a>(
        &'a self,
        plan: Plan,
        dir: &'a Path,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(self.complete_plan(plan, dir, resources))
    }

    fn guest(&self, dir: &Path) -> Arc<dyn Guest> {
        self.containers.guest(dir)
    }

    fn suspension(&self) -> Suspension<'_> {
        Suspension::Freezer
    }

    fn capture<'a>(
        &'a self,
        plan: &'a Plan,
        dir: &'a Path,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.containers.capture(plan, dir, capture_target)
    }

    fn writable_layer(&self, dir: &Path) -> Option<PathBuf> {
        self.containers.writable_layer(dir)
    }

    fn disk_usage(&self, plan: &Plan, dir: &Path) -> Option<u64> {
        self.containers.disk_usage(plan, dir)
    }

    fn ensure_absent<'a>(
        &'a self,
        id: &'a SandboxId,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.containers.ensure_absent(id, dir)
    }

    fn remove<'a>(&'a self, id: &'a SandboxId, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        self.containers.remove(id, dir)
    }
}

/// Returns the program name (first argument) of a module that comes from an artifact.
fn file_name(artifact: &Artifact) -> String {
    let location = if artifact.path.is_empty() { &artifact.uri } else { &artifact.path };
    let without_query = location.split('?').next().unwrap_or_default();
    without_query.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("module").to_owned()
}

/// The root file system of a module without an image.
fn empty_image(dir: &Path) -> io::Result<Image> {
    let layer = dir.join("empty");
    fs::create_dir_all(&layer)?;
    fs::set_permissions(&layer, fs::Permissions::from_mode(0o755))?;
    Ok(Image {
        digest: snapshot_digest(&[]),
        names: Vec::new(),
        config: ImageConfig::default(),
        layers: vec![layer],
        size_bytes: 0,
        is_imported: false,
        saved: None,
    })
}

fn create_failed(error: io::Error) -> Error {
    Error::sandbox(Reason::CreateFailed, format!("cannot prepare the module: {error}"))
}
