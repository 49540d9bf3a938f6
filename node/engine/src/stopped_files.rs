//! Access to the files of a container that has never started, and of a stopped microVM.
//!
//! Both use a sandbox without a program or a network, which is created on demand and is not an
//! execution. [`SandboxId::CREATED`] holds the files until the first execution takes them over.
//! [`SandboxId::FILE_SERVER`] is a microVM that boots with the stopped one's disk for one operation,
//! because the host never mounts a disk that a guest has written to.

use std::{sync::Arc, time::Duration};

use boss_guest::IDLE_COMMAND;
use boss_node_runtime::{self as runtime, Error, Runtime, monitored::is_imported};
use boss_node_services::{
    FileAccess, FileRequest, FileResponder, Sandbox,
    intent::{self, Execution, Node},
    objects::Start,
};
use boss_proto::{
    containers::default_container,
    intent::{Reason, SandboxClass},
    snapshots, v1,
};
use boss_sandbox::{SandboxId, Spec, Values, Workload, container::Network, spec::Attachment};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use super::{Engine, lifecycle::Phase, pod::Pod, resources::PodResources, sources::Sources};

/// The time in which a microVM must flush its disk.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The delay before a failed removal is retried.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum duration of one operation on a stopped microVM.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(600);

/// Limits the temporary microVMs, because the scheduler reserves no memory for stopped pods.
static FILE_SERVERS: Semaphore = Semaphore::const_new(4);

fn is_vm(runtime: &dyn Runtime) -> bool {
    runtime.description().class() == SandboxClass::Microvm
}

impl Engine {
    pub(super) fn handle_file_request(
        &self,
        FileRequest { uid, container, is_watch, response }: FileRequest,
    ) {
        let Some((pod, desired)) = self.pods.get(&uid).zip(self.desired.get(&uid)) else {
            return drop(response.send(None));
        };
        let container = if container.is_empty() { pod.main_container_name() } else { &container };
        let Some(id) = self.sandbox_with_files(pod, desired, container) else { return };
        match pod.phase() {
            _ if pod.hibernation.holds_files() => {}
            Phase::Running | Phase::Halting if pod.containers.len() == 1 => {
                drop(response.send(None))
            }
            Phase::Halted | Phase::Ended => {
                let execution = Execution { id, container, restarts: 0, failures_before: 0 };
                let task = self.file_task(pod, desired, execution);
                if let Some(task) = task.filter(|task| !(is_watch && is_vm(&*task.runtime))) {
                    self.deps.index.register(&uid, task.spec.keeps_files);
                    self.sandbox_tasks.spawn("stopped files", Box::pin(task.run(response)));
                }
            }
            _ => {}
        }
    }

    /// Returns the sandbox that can hold a container's files before its first execution on this node.
    fn sandbox_with_files(
        &self,
        pod: &Pod,
        desired: &v1::Pod,
        container: &str,
    ) -> Option<SandboxId> {
        let entry = self.deps.index.follow(&pod.uid);
        let imported =
            entry.and_then(|entry| Some(entry.borrow().imported_files(container)?.id.clone()));
        // An injected sidecar may precede the default container.
        let is_main = container == pod.main_container_name()
            || default_container(desired).is_some_and(|spec| spec.name == container);
        imported.or_else(|| is_main.then(|| SandboxId::new(&pod.uid, SandboxId::CREATED)))
    }

    fn file_task(
        &self,
        pod: &Pod,
        desired: &Arc<v1::Pod>,
        execution: Execution<'_>,
    ) -> Option<Task> {
        let runtime = self.deps.providers.choose(desired).ok()?;
        let is_new = pod.attempt == 0;
        let is_supported = is_vm(&*runtime)
            || (is_new && runtime.description().name() == runtime::container::NAME);
        let node = Node {
            name: self.deps.node.as_str(),
            address: &self.deps.host_ip,
            allocatable: self.deps.allocatable,
        };
        Some(Task {
            spec: intent::sandbox(desired, execution, node).ok().filter(|_| is_supported)?,
            pod: Arc::clone(desired),
            is_new,
            runtime,
            serial: Arc::clone(&pod.serial),
            cancel: pod.file_access.child_token(),
            sources: self.sandbox_tasks.sources().clone(),
            resources: self.deps.resources.clone(),
        })
    }
}

/// Serves one request under the pod's lock, so that no execution starts on a disk that is in use.
struct Task {
    pod: Arc<v1::Pod>,
    spec: Spec,
    /// The pod has never started.
    is_new: bool,
    runtime: Arc<dyn Runtime>,
    serial: Arc<Mutex<()>>,
    /// Cancelled when the operation ends, or the pod is started or deleted.
    cancel: CancellationToken,
    sources: Sources,
    resources: PodResources,
}

impl Task {
    async fn run(self, response: FileResponder) {
        let _guard = self.serial.lock().await;
        if self.cancel.is_cancelled() || response.is_closed() || self.is_for_other_container() {
            return;
        }
        match Box::pin(self.resumes_snapshot()).await {
            Ok(false) => {}
            Ok(true) => return,
            Err(error) => return drop(response.send(Some(Err(error)))),
        }
        match self.create_files().await {
            Ok(()) if is_vm(&*self.runtime) => self.serve_from_vm(response).await,
            created => {
                let sandbox = self.sandbox(self.spec.id.attempt);
                let access = created.map(|()| FileAccess { sandbox, _file_server: None });
                let _ = response.send(Some(access));
            }
        }
    }

    /// Whether [`SandboxId::CREATED`] already holds the files of another container.
    fn is_for_other_container(&self) -> bool {
        let kept = self.runtime.inspect(&self.spec.id).ok().filter(|record| record.is_kept);
        kept.and_then(|record| record.spec)
            .is_some_and(|spec| spec.container != self.spec.container)
    }

    /// Whether the first start of a microVM resumes the processes of a snapshot. A built image is a
    /// snapshot too, but has only files.
    async fn resumes_snapshot(&self) -> Result<bool, Error> {
        let uses_snapshot = self.pod.spec.iter().flat_map(snapshots::used_by).next().is_some();
        if !(self.is_new && uses_snapshot && is_vm(&*self.runtime)) {
            return Ok(false);
        }
        let spec = self.spec_of(&self.spec.id).await?;
        let checking = self.resources.has_saved_state(&*self.runtime, &spec);
        self.cancel.run_until_cancelled(checking).await.ok_or_else(interrupted)?
    }

    /// Creates the writable layer of a new container, unless an earlier request has.
    async fn create_files(&self) -> Result<(), Error> {
        let id = &self.spec.id;
        if !self.is_new {
            return Ok(());
        }
        if self.runtime.inspect(id)?.is_kept {
            // Files from another node still need their image and their volumes.
            let is_import = self.runtime.description().dir(id).is_some_and(|dir| is_imported(&dir));
            let needs_root = is_import && !is_vm(&*self.runtime);
            return if needs_root { self.prepare(id).await } else { Ok(()) };
        }
        discard(&*self.runtime, id).await?;
        self.prepare(id).await?;
        if !is_vm(&*self.runtime) {
            // A start creates the working directory and the mount points, and populates the volumes.
            self.runtime.start(id, &Values::default()).await?;
            self.runtime.stop(id, Duration::ZERO).await?;
        }
        self.runtime.keep(id).await
    }

    async fn serve_from_vm(&self, response: FileResponder) {
        let Some(_permit) = self.cancel.run_until_cancelled(FILE_SERVERS.acquire()).await else {
            return;
        };
        let sandbox = self.sandbox(SandboxId::FILE_SERVER);
        let id = sandbox.id.clone();
        let access = FileAccess { sandbox, _file_server: Some(self.cancel.clone().drop_guard()) };
        let started = async {
            self.prepare(&id).await?;
            self.runtime.start(&id, &Values::default()).await
        };
        let result = started.await.map(|_| access);
        let _ = response.send(Some(result));
        let _ = tokio::time::timeout(OPERATION_TIMEOUT, self.cancel.cancelled()).await;
        while let Err(error) = discard(&*self.runtime, &id).await {
            tracing::warn!(sandbox = %id, %error, "cannot remove the temporary microVM; retrying");
            tokio::time::sleep(REMOVAL_RETRY_DELAY).await;
        }
    }

    async fn prepare(&self, id: &SandboxId) -> Result<(), Error> {
        let spec = self.spec_of(id).await?;
        let preparing = Box::pin(self.resources.prepare(&*self.runtime, &spec));
        self.cancel.run_until_cancelled(preparing).await.ok_or_else(interrupted)?
    }

    /// Returns the spec of one of these sandboxes, with its volumes and credentials.
    async fn spec_of(&self, id: &SandboxId) -> Result<Spec, Error> {
        let Self { pod, sources, runtime, cancel, .. } = self;
        let mut spec = Spec { id: id.clone(), ..self.spec.clone() };
        let reading = Box::pin(sources.read(pod, &spec, Start::Files));
        let read = cancel.run_until_cancelled(reading).await;
        let inputs = read.ok_or_else(interrupted)?.map_err(failed)?;
        sources.raise_format(pod, runtime.description().name()).map_err(failed)?;
        sources.materialize(pod, &self.serial, inputs, &mut spec).await.map_err(failed)?;
        reduce_to_files(&mut spec);
        Ok(spec)
    }

    fn sandbox(&self, attempt: u32) -> Sandbox {
        Sandbox {
            runtime: Arc::clone(&self.runtime),
            id: SandboxId { attempt, ..self.spec.id.clone() },
            container: self.spec.container.clone(),
        }
    }
}

/// Removes the program, and everything that a stopped pod has released.
fn reduce_to_files(spec: &mut Spec) {
    let [program, argument] = IDLE_COMMAND.map(str::to_owned);
    (spec.program, spec.args) = (program, vec![argument]);
    spec.env.clear();
    spec.start_time_variables.clear();
    spec.stop_signal.clear();
    spec.attachment = Attachment::default();
    spec.keeps_files |= spec.id.attempt == SandboxId::FILE_SERVER;
    if let Workload::Container(container) = &mut spec.workload {
        container.network = Network::None;
        container.sysctls.clear();
        container.service_links = false;
        container.gpus = 0;
        // Only an init of its own can stand in for the program.
        container.without_init = false;
        container.shares_processes = false;
        container.has_host_pid = false;
    }
}

/// Stops and removes one of these sandboxes, if it exists.
pub(super) async fn discard(runtime: &dyn Runtime, id: &SandboxId) -> Result<(), Error> {
    runtime.stop(id, GRACE_PERIOD).await?;
    runtime.remove(id).await
}

fn interrupted() -> Error {
    failed("the pod was started or deleted meanwhile: try again")
}

fn failed(cause: impl ToString) -> Error {
    Error::sandbox(Reason::CreateFailed, cause.to_string())
}
