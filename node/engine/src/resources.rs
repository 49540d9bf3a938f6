//! The images, networks and DNS of pods: prepares them, hands them to whichever provider runs the pod, and releases them.

mod command;
mod directory;
mod etc_files;
mod image_volumes;
mod images;
mod lazy_images;
mod pull_progress;
mod snapshots;
mod wake;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_node_host::pod_network::Network;
use boss_node_images::{ImageGuard, Images, UseGuard};
use boss_node_network::{NetworkRequest, Networks};
use boss_node_runtime::{Error, Resources, Runtime, WaitReason};
use boss_node_services::{Builds, metrics::PhaseTimer, snapshots::Fetcher};
use boss_proto::{
    ids::Uid,
    intent::{Reason, SandboxClass},
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    container::{self, Container, POD_ADDRESS},
    files::ImageRef,
};

use self::{image_volumes::VolumeImages, images::Pull};

/// The resources of all pods of a node. Clones share them.
#[derive(Clone)]
pub struct PodResources {
    images: Images,
    /// `None` on a node without pod networks.
    pub(super) networks: Option<Networks>,
    /// `None` on a node without a connection to servers.
    fetcher: Option<Fetcher>,
    pub(super) builds: Option<Arc<Builds>>,
    sandboxes: Arc<Mutex<BTreeMap<SandboxId, Allocation>>>,
    volume_images: Arc<Mutex<VolumeImages>>,
    /// The pods of workloads, whose images are fetched completely.
    workloads: Arc<Mutex<BTreeSet<Uid>>>,
}

/// The resources of one sandbox.
#[derive(Default)]
struct Allocation {
    container: String,
    /// Protects the image from garbage collection.
    image: Option<ImageGuard>,
    /// Protects the layers of an adopted sandbox.
    layers: Option<UseGuard>,
    /// The pull, if the image was not on the node.
    pull: Option<Pull>,
    ready: ReadyTimes,
}

/// The times at which a sandbox's resources became ready, in Unix microseconds; 0 for one that is
/// not ready or not needed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReadyTimes {
    pub(crate) image_us: u64,
    pub(crate) network_us: u64,
}

impl PodResources {
    /// Creates the set with no pods.
    #[must_use]
    pub fn new(images: Images, networks: Option<Networks>) -> Self {
        Self {
            images,
            networks,
            fetcher: None,
            builds: None,
            sandboxes: Arc::default(),
            volume_images: Arc::default(),
            workloads: Arc::default(),
        }
    }

    /// Enables snapshots, and images that were imported on other nodes.
    #[must_use]
    pub fn with_fetcher(self, fetcher: Fetcher) -> Self {
        Self { fetcher: Some(fetcher), ..self }
    }

    /// Enables the pods of build steps.
    #[must_use]
    pub fn with_builds(self, builds: Builds) -> Self {
        Self { builds: Some(Arc::new(builds)), ..self }
    }

    /// Prepares the sandbox's resources, then has `runtime` prepare the sandbox. The first
    /// container of a pod claims the network, and the others share it.
    pub async fn prepare(&self, runtime: &dyn Runtime, spec: &Spec) -> Result<(), Error> {
        let mut timer = PhaseTimer::start(runtime.description().class());
        self.prepare_phases(runtime, spec, &mut timer).await?;
        timer.finish("create");
        Ok(())
    }

    /// Whether the sandbox's image is a snapshot with a provider's own files, such as memory.
    pub(crate) async fn has_saved_state(
        &self,
        runtime: &dyn Runtime,
        spec: &Spec,
    ) -> Result<bool, Error> {
        let Workload::Container(container) = &spec.workload else { return Ok(false) };
        Ok(Box::pin(self.image(runtime, spec, container)).await?.saved.is_some())
    }

    async fn prepare_phases(
        &self,
        runtime: &dyn Runtime,
        spec: &Spec,
        timer: &mut PhaseTimer,
    ) -> Result<(), Error> {
        let container = match &spec.workload {
            Workload::Process => return runtime.prepare(spec, &Resources::default()).await,
            // The remote cluster provides the image and DNS. The local address forwards to the
            // sandbox.
            Workload::Container(container)
                if runtime.description().class() == SandboxClass::Remote =>
            {
                let network = self.network(spec, container).await?;
                timer.finish("network");
                return runtime.prepare(spec, &Resources { network, ..Resources::default() }).await;
            }
            Workload::Container(container) => container,
        };
        let image = if !container.image.is_empty() {
            Some(self.image(runtime, spec, container).await?)
        } else if runtime.description().class() == SandboxClass::Container {
            Some(directory::image(container)?)
        } else {
            None
        };
        timer.finish("image");
        let links = self.service_links(spec, container)?;
        let network = self.network(spec, container).await?;
        if network.is_some() {
            self.allow_resolved(runtime, spec, image.as_ref()).await;
        }
        timer.finish("network");
        let etc_files = etc_files::build(&spec.namespace, container, network.as_ref());
        let network = network.filter(|_| container.network == container::Network::Nat);

        let mut spec = spec.clone();
        // The pod's own variables override the service link variables, and may refer to them.
        spec.env.splice(..0, links);
        fill_in_host(&mut spec, network.as_ref());
        if let Some(image) = image.as_ref().filter(|_| container.boot_disk.is_none()) {
            command::apply_image_defaults(&mut spec, &image.config)?;
        }
        runtime.prepare(&spec, &Resources { image, network, etc_files }).await
    }

    /// Stops the sandbox once no Service routes to its pod, or immediately if the grace period is
    /// zero.
    pub async fn stop(
        &self,
        runtime: &dyn Runtime,
        id: &SandboxId,
        grace: Duration,
    ) -> Result<(), Error> {
        if let Some(networks) = self.networks.as_ref().filter(|_| !grace.is_zero()) {
            networks.leave_services(&id.pod_uid()).await;
        }
        runtime.stop(id, grace).await
    }

    /// The address of a pod that has a network of its own.
    #[must_use]
    pub fn address(&self, pod: &Uid) -> Option<IpAddr> {
        Some(self.networks.as_ref()?.addresses(pod)?.v4.into())
    }

    /// The name of the host end of the pod's link.
    pub(crate) fn link(&self, pod: &Uid) -> Option<String> {
        self.networks.as_ref()?.link(pod)
    }

    /// Passes the current object of a pod, or its deletion, to the pod's network.
    pub(crate) fn set_desired(&self, uid: &Uid, pod: Option<&Arc<boss_proto::v1::Pod>>) {
        self.track_workload(uid, pod.map(|pod| &**pod));
        if let Some(networks) = &self.networks {
            networks.set_desired(uid, pod);
        }
    }

    /// Frees the address and host ports of a pod that has nothing running.
    pub fn release_network(&self, pod: &Uid) {
        if let Some(networks) = &self.networks {
            networks.release(pod);
        }
    }

    /// Releases everything of a pod whose sandboxes are removed.
    pub fn release(&self, pod: &Uid) {
        self.lock().retain(|id, _| id.uid != pod.as_str());
        self.lock_volume_images().remove(pod);
        self.release_network(pod);
    }

    /// Releases the images of the container's sandboxes that are older than `current`, except for
    /// the sandboxes in `remaining`.
    pub(crate) fn release_older(&self, current: &Spec, remaining: &[SandboxId]) {
        self.lock().retain(|id, allocation| {
            let is_older = id.uid == current.id.uid && id.attempt < current.id.attempt;
            !is_older || allocation.container != current.container || remaining.contains(id)
        });
    }

    /// Holds the image of a sandbox that a previous agent prepared. Must be called before image
    /// garbage collection starts.
    pub(crate) fn adopt(&self, id: &SandboxId, container: &str, image: Option<&ImageRef>) {
        let digest = image.and_then(|image| image.digest.parse().ok());
        if let Some(guard) = digest.and_then(|digest| self.images.hold(&digest)) {
            let container = container.to_owned();
            let allocation = Allocation { container, image: Some(guard), ..Allocation::default() };
            self.lock().insert(id.clone(), allocation);
        }
    }

    /// Holds the layers of an adopted sandbox. Its image may have been replaced since the sandbox
    /// was prepared, or lost with a corrupt index.
    pub(crate) fn adopt_layers(&self, spec: &Spec, layers: &[PathBuf]) {
        self.update(spec, |allocation| allocation.layers = Some(self.images.hold_layers(layers)));
    }

    pub(crate) fn ready_times(&self, id: &SandboxId) -> ReadyTimes {
        self.lock().get(id).map(|allocation| allocation.ready).unwrap_or_default()
    }

    fn service_links(
        &self,
        spec: &Spec,
        container: &Container,
    ) -> Result<Vec<(String, String)>, Error> {
        let Some(networks) = self.networks.as_ref().filter(|_| container.service_links) else {
            return Ok(Vec::new());
        };
        networks.service_links(&spec.namespace).ok_or_else(|| {
            let message =
                "the node has not yet received the services, which enableServiceLinks needs";
            Error::Waiting(WaitReason::new(
                Reason::ConfigMissing,
                "ContainerCreating",
                message.to_owned(),
            ))
        })
    }

    /// Allocates the pod's network. A pod on the host network gets an allocation only if it uses
    /// the cluster DNS.
    async fn network(&self, spec: &Spec, container: &Container) -> Result<Option<Network>, Error> {
        let _span = boss_trace::Span::start("sandbox.network");
        // A node without pod networks has no cluster DNS either.
        let has_dns = || {
            self.networks.as_ref().is_some_and(|networks| networks.unavailable_reason().is_none())
        };
        match container.network {
            container::Network::Nat => {
                let network = self.claim_network(spec, container).await?;
                self.update(spec, |allocation| allocation.ready.network_us = self.images.now_us());
                Ok(Some(network))
            }
            container::Network::Host if container.with_services && has_dns() => {
                self.claim_network(spec, container).await.map(Some)
            }
            container::Network::None | container::Network::Host => Ok(None),
        }
    }

    async fn claim_network(&self, spec: &Spec, container: &Container) -> Result<Network, Error> {
        let result = match (&self.networks, &container.network_owner) {
            (Some(networks), Some(owner)) => networks.join(&spec.namespace, &Uid::from(&**owner)),
            (Some(networks), None) => {
                networks.claim(&spec.id.pod_uid(), NetworkRequest::from_spec(spec, container)).await
            }
            (None, _) => Err(io::Error::other("this node does not create pod networks")),
        };
        result.map_err(|error| {
            let message = format!("the pod has no network yet: {error}");
            let reason = Reason::NetworkUnavailable;
            Error::Waiting(WaitReason::new(reason, reason.as_str(), message))
        })
    }

    fn update(&self, spec: &Spec, change: impl FnOnce(&mut Allocation)) {
        let new = || Allocation { container: spec.container.clone(), ..Allocation::default() };
        change(self.lock().entry(spec.id.clone()).or_insert_with(new));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SandboxId, Allocation>> {
        self.sandboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fills in the host name and the pod's address, which were unknown when the spec was built.
fn fill_in_host(spec: &mut Spec, network: Option<&Network>) {
    if let Workload::Container(container) = &mut spec.workload {
        etc_files::default_hostname(container, &mut spec.env);
    }
    let Some(network) = network else { return };
    for (_, value) in spec.env.iter_mut().filter(|(_, value)| value == POD_ADDRESS) {
        *value = network.addresses.v4.to_string();
    }
}
