//! The provider interface, and the resources that the engine passes to a provider.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_node_host::pod_network::Network;
use boss_node_images::{Capture, Image};
use boss_proto::{intent::SandboxClass, v1};
use boss_sandbox::{SandboxId, Spec, cgroup::Freezer, files::Plan, spec::Limits};
use futures_util::future::BoxFuture;

use super::{Error, Suspension, guest::Guest};

/// A container that is frozen together with the others of its pod.
pub struct FrozenContainer {
    /// The directory of its sandbox.
    pub dir: PathBuf,
    /// The plan of its sandbox.
    pub plan: Plan,
    /// The cgroup in which it is frozen.
    pub(crate) freezer: Freezer,
}

/// A back end that runs sandboxes of one class. It turns a spec into a program for a monitor to run; starting, stopping, logs, exit
/// codes, cgroups and adoption are the same for all providers.
///
/// Only optional capabilities have default implementations, so that an omitted method can never run
/// something on the host or leak it. `dir` is always the sandbox's directory.
pub trait Provider: Send + Sync + 'static {
    /// The provider's name: a DNS label, unique on a node. Bindings and sandboxes record it, so it
    /// never changes.
    fn name(&self) -> &str;

    /// The class that it runs. A class may have several providers.
    fn class(&self) -> SandboxClass;

    /// Returns the provider's artifact types, network modes, isolation levels, features,
    /// unsupported operations and concurrency limit. Called after each self-test, and without one
    /// to generate the manual. The engine withdraws the mode `nat` while the node has no pod
    /// networks.
    fn capabilities(&self) -> BoxFuture<'_, v1::Provider>;

    /// Returns a trial sandbox that exits with 0 if the provider works, and needs nothing from a
    /// registry. An error, such as a missing back end, is reported as the reason why the provider
    /// is unhealthy.
    fn trial(&self, id: SandboxId, dir: &Path) -> Result<(Spec, Resources), Error>;

    /// Whether the self-test should be repeated although the provider is healthy, because its
    /// capabilities may have changed.
    fn is_trial_due(&self) -> bool {
        false
    }

    /// Creates what the sandbox needs in `dir`, and completes the plan that its monitor carries out. Must refuse a workload
    /// that it does not know.
    fn prepare<'a>(
        &'a self,
        plan: Plan,
        dir: &'a Path,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>>;

    /// Restores the provider's in-memory state for a sandbox that a previous agent prepared.
    fn adopt(&self, _plan: &Plan) {}

    /// Returns the interface to the sandbox: exec, attach, ports, files and usage.
    fn guest(&self, dir: &Path) -> Arc<dyn Guest>;

    /// Returns the limits for the cgroups of a running sandbox that is resized to `limits`, or why it
    /// cannot have them. Only called if the provider declares the feature `resize`.
    fn cgroup_limits(&self, _dir: &Path, limits: Limits) -> std::io::Result<Limits> {
        Ok(limits)
    }

    /// Returns the provider's suspension method. The feature `suspend` is derived from this, not
    /// from [`Provider::capabilities`].
    fn suspension(&self) -> Suspension<'_> {
        Suspension::Unsupported
    }

    /// Saves the sandbox for a snapshot, if the provider declares the feature `snapshots`. With
    /// [`Suspension::Freezer`] its processes are frozen during the call; otherwise the provider
    /// pauses and resumes the sandbox itself. The future is never cancelled. On restore, named
    /// files are available in the image of [`Resources`].
    fn capture<'a>(
        &'a self,
        _plan: &'a Plan,
        _dir: &'a Path,
        _capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::snapshots_unsupported(self.name()))))
    }

    /// Adds the memory of a sandbox that is frozen in `freezer` to a snapshot, before
    /// [`Provider::capture`]. `thaws` says whether the sandbox continues afterwards.
    fn capture_memory<'a>(
        &'a self,
        _dir: &'a Path,
        _freezer: Freezer,
        _thaws: bool,
        _capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::hibernation_unsupported(self.name()))))
    }

    /// Whether [`Provider::hibernate`] works on this node. The features `hibernate` and
    /// `snapshots.memory` are derived from this.
    fn can_hibernate(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Writes the pod's [checkpoint](boss_sandbox::checkpoint), which [`Provider::prepare`] must use
    /// for its next sandbox. The processes must not run afterwards. With [`Suspension::Freezer`],
    /// they are frozen in `freezer`.
    fn hibernate<'a>(
        &'a self,
        _dir: &'a Path,
        _freezer: Option<Freezer>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::hibernation_unsupported(self.name()))))
    }

    /// Like [`Provider::hibernate`], for several containers of a pod: either all are saved, or none.
    fn hibernate_pod(&self, _containers: Vec<FrozenContainer>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::hibernation_unsupported(self.name()))))
    }

    /// Completes the plan of a sandbox that never runs, and holds a writable layer from another node.
    fn plan_import(&self, _plan: &mut Plan) -> Result<(), Error> {
        Ok(())
    }

    /// Adapts that layer to this node. `first_host_id` is the host ID that the container's root had.
    fn import_layer<'a>(
        &'a self,
        _plan: &'a Plan,
        _layer: &'a Path,
        _first_host_id: Option<u32>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the directory below `dir` that holds everything the sandbox writes, if there is one.
    /// It is created after [`Provider::prepare`]: empty, or with the files that the container had
    /// when its pod was stopped.
    fn writable_layer(&self, dir: &Path) -> Option<PathBuf>;

    /// Returns the directory of the sandbox's writable layer if it is outside `dir`. This directory
    /// is also synced to disk when the sandbox is stopped.
    fn external_files(&self, _dir: &Path) -> Option<PathBuf> {
        None
    }

    /// Returns the number of bytes that the sandbox has written, or `None` if its files cannot be
    /// distinguished from others. May block.
    fn disk_usage(&self, plan: &Plan, dir: &Path) -> Option<u64>;

    /// Terminates the parts of the sandbox that run outside its monitor's process tree, and
    /// confirms that they are gone. Called whenever the monitor is found to have exited. Until it
    /// succeeds, the sandbox counts as running.
    fn ensure_absent<'a>(
        &'a self,
        id: &'a SandboxId,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Releases the sandbox's resources outside `dir`, which is removed next. Also called after a
    /// failed `prepare`, and again after an error.
    fn remove<'a>(&'a self, id: &'a SandboxId, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>>;
}

/// The resources that the engine prepares for a sandbox and holds until it is removed. The pod's
/// volumes are the mounts in the spec, whose command and environment are already merged with the
/// image's.
#[derive(Debug, Clone, Default)]
pub struct Resources {
    /// The image, pulled and unpacked.
    pub image: Option<Image>,
    /// The pod's network, in the mode `nat`.
    pub network: Option<Network>,
    /// The sandbox's `hostname`, `hosts` and `resolv.conf`.
    pub etc_files: Vec<EtcFile>,
}

/// A file that replaces the image's file of that name in `/etc`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcFile {
    /// The file name, without the directory.
    pub name: &'static str,
    /// The complete file content.
    pub content: String,
}
