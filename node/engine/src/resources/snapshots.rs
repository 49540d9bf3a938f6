//! Images that come from other nodes: snapshots, and images that were imported there.

use std::time::Duration;

use boss_node_images::{Image, ImageGuard, Reference};
use boss_node_runtime::{Error, SandboxStore};
use boss_node_services::snapshots::RETRY_PERIOD;
use boss_proto::intent::{Reason, SandboxClass};
use boss_sandbox::{Spec, container::Container};

use super::PodResources;

/// How long a container that restarts, or has failed to pull, waits for the servers to resolve an
/// image.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

impl PodResources {
    /// Fetches the snapshot that the container names. If the snapshot is deleted or no server
    /// responds, a restarting container reuses the local copy from its previous execution.
    pub(super) async fn snapshot(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        container: &Container,
    ) -> Result<ImageGuard, boss_node_images::Error> {
        let no_server = || {
            boss_node_images::Error::Snapshot(
                "no server is available to resolve the snapshot".to_owned(),
            )
        };
        let fetcher = self.fetcher.as_ref().ok_or_else(no_server)?;
        let resolving = fetcher.resolve(&spec.namespace, &container.image);
        let source = match self.previous_image(store, spec, &container.image) {
            None => resolving.await?,
            Some(earlier) => match tokio::time::timeout(RESOLVE_TIMEOUT, resolving).await {
                Ok(Ok(source)) if !source.is_same_as(&earlier) => source,
                Ok(_) | Err(_) => return Ok(earlier),
            },
        };
        source.check_keys(&container.image_keys)?;
        fetcher.fetch_snapshot(&source, &container.pull_credentials).await
    }

    /// The image of this name that was imported on another node; `None` if there is none.
    pub(super) async fn fetch_imported(
        &self,
        spec: &Spec,
        name: &Reference,
    ) -> Option<Result<ImageGuard, boss_node_images::Error>> {
        let fetcher = self.fetcher.as_ref()?;
        let image = name.to_string();
        let resolving = fetcher.resolve(&spec.namespace, &image);
        let resolved = tokio::time::timeout(RESOLVE_TIMEOUT + RETRY_PERIOD, resolving);
        let source = resolved.await.ok()?.ok()?;
        Some(fetcher.fetch_imported(name, &source).await)
    }

    pub(super) fn previous_image(
        &self,
        store: &dyn SandboxStore,
        spec: &Spec,
        name: &str,
    ) -> Option<ImageGuard> {
        let ids = store.list(Some(&spec.id.pod_uid())).ok()?;
        let earlier = ids.iter().rev().filter(|id| id.attempt < spec.id.attempt);
        let mut images = earlier.filter_map(|id| store.inspect(id).ok()?.image);
        self.images.hold(&images.find(|image| image.name == name)?.digest.parse().ok()?)
    }
}

/// Checks the provider of a snapshot: only the provider that saved a sandbox's memory or disk can
/// read them.
pub(super) fn check_provider(store: &dyn SandboxStore, image: &Image) -> Result<(), Error> {
    let Some(saved) =
        image.saved.as_ref().filter(|saved| saved.provider != store.description().name())
    else {
        return Ok(());
    };
    let message = format!(
        "the snapshot was taken by provider {}, and provider {} cannot restore it: give the pod the sandbox class of the source",
        saved.provider,
        store.description().name()
    );
    Err(Error::sandbox(Reason::InvalidSpec, message))
}

/// Whether the provider copies the image's files into its own format, which expands sparse files.
pub(super) fn expands_holes(store: &dyn SandboxStore, image: &Image) -> bool {
    let provider = store.description();
    image.saved.is_none()
        && (provider.class() == SandboxClass::Microvm || provider.name() == "docker")
}
