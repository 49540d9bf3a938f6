//! Keeps what the agent knows about saved processes beside their checkpoint, so that it moves with
//! them: the names of their start-time variables, the addresses that they have resolved, and their images.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use boss_node_images::{Digest, Image, PulledImage};
use boss_node_network::ResolvedName;
use boss_node_runtime::{Runtime, SandboxStore};
use boss_node_services::snapshots::RESOLVED_FILE;
use boss_proto::ids::Uid;
use boss_sandbox::{SandboxId, Spec, checkpoint::Checkpoint, files};
use serde::{Deserialize, Serialize};

use super::PodResources;

/// The file of a checkpoint with the [`WakeState`].
const FILE: &str = "wake.json";

/// The agent's part of a checkpoint. It has no values of the pod's variables.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WakeState {
    /// The names of the start-time variables, by container.
    variables: BTreeMap<String, BTreeSet<String>>,
    resolved: Vec<ResolvedName>,
    /// The images of containers and volumes that have come from a registry.
    images: BTreeMap<Digest, PulledImage>,
}

impl WakeState {
    /// Returns the start-time variables that the saved container had, and that `spec` lacks.
    pub(crate) fn missing_variables(&self, spec: &Spec) -> Vec<String> {
        let saved = self.variables.get(&spec.container).into_iter().flatten();
        saved.filter(|name| !spec.start_time_variables.contains(name)).cloned().collect()
    }
}

impl PodResources {
    /// Returns the state for a wake, or `None` if the pod has no checkpoint.
    pub(crate) fn wake_state(&self, runtime: &dyn Runtime, pod: &Uid) -> Option<WakeState> {
        let saved = files::read(checkpoint(runtime, pod)?.dir(), FILE).ok().flatten();
        // An earlier release, or an agent that crashed, has not written the file.
        Some(saved.unwrap_or_else(|| self.collect_wake_state(runtime, pod)))
    }

    /// Adds the state to the pod's checkpoint, if it has one without it.
    pub(crate) fn save_wake_state(&self, runtime: &dyn Runtime, pod: &Uid) {
        let Some(checkpoint) = checkpoint(runtime, pod) else { return };
        if checkpoint.dir().join(FILE).exists() {
            return;
        }
        let state = self.collect_wake_state(runtime, pod);
        if let Err(error) = files::write_without_sync(checkpoint.dir(), FILE, &state) {
            tracing::warn!(%pod, %error, "cannot save the pod's resolved addresses");
        }
    }

    fn collect_wake_state(&self, runtime: &dyn Runtime, pod: &Uid) -> WakeState {
        let ids = runtime.list(Some(pod)).unwrap_or_default();
        let records: Vec<_> = ids.iter().filter_map(|id| runtime.inspect(id).ok()).collect();
        let mut digests: Vec<Digest> = records
            .iter()
            .filter_map(|record| record.image.as_ref()?.digest.parse().ok())
            .collect();
        if let Some(volumes) = self.lock_volume_images().get(pod) {
            digests.extend(volumes.images.keys().cloned());
        }
        let describe = |digest| self.images.describe_pulled(&digest).map(|image| (digest, image));
        let images = digests.into_iter().filter_map(describe).collect();
        let specs = records.into_iter().filter_map(|record| record.spec);
        let variables = specs.map(|spec| {
            let names = spec.start_time_variables.into_iter().chain(spec.saved_variables);
            (spec.container, names.collect())
        });
        let resolved = self.networks.iter().flat_map(|networks| networks.resolved_names(pod));
        WakeState { variables: variables.collect(), resolved: resolved.collect(), images }
    }

    /// Lets the saved processes that the sandbox continues reach the addresses that they resolved.
    pub(super) async fn allow_resolved(
        &self,
        runtime: &dyn Runtime,
        spec: &Spec,
        image: Option<&Image>,
    ) {
        let Some(networks) = &self.networks else { return };
        let pod = spec.id.pod_uid();
        let of_snapshot = || {
            let file = image?.saved.as_ref()?.files.get(RESOLVED_FILE)?;
            serde_json::from_slice(&fs::read(&file.path).ok()?).ok()
        };
        let own = self.wake_state(runtime, &pod).map(|state| state.resolved);
        let Some(resolved) = own.or_else(of_snapshot) else { return };
        if let Err(error) = networks.inherit_resolved(&pod, resolved).await {
            tracing::warn!(%pod, %error, "cannot allow the addresses that the pod has resolved");
        }
    }
}

/// Returns what the pod's checkpoint says about one of its images.
pub(super) fn saved_image(
    store: &dyn SandboxStore,
    pod: &Uid,
    digest: &Digest,
) -> Option<PulledImage> {
    let mut state: WakeState = files::read(checkpoint(store, pod)?.dir(), FILE).ok()??;
    state.images.remove(digest)
}

fn checkpoint(store: &dyn SandboxStore, pod: &Uid) -> Option<Checkpoint> {
    let dir = store.description().dir(&SandboxId::new(pod, SandboxId::CREATED))?;
    Some(Checkpoint::of_pod(&dir)).filter(Checkpoint::is_usable)
}
