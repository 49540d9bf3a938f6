//! Runs the Builds that create images.

use boss_client::build::{Build, BuildRequest};
use boss_proto::{image::Reference, v1};
use futures_util::FutureExt;

use super::{catalog::Image, node_selector};
use crate::{
    engine::Engine,
    error::{Error, Result},
};

/// How long a Build keeps an image that has no name.
pub(super) const UNTAGGED_TTL_SECONDS: u32 = 24 * 3_600;

/// A Build that is deleted on drop, so that a client cancels it by disconnecting.
pub(super) struct BuildGuard {
    pub(super) build: Build,
    pub(super) is_kept: bool,
    engine: Engine,
}

impl BuildGuard {
    pub(super) async fn start(engine: &Engine, request: Box<BuildRequest>) -> Result<Self> {
        let build = Build::start(&engine.client, &engine.namespace, *request).boxed().await?;
        Ok(Self { build, is_kept: false, engine: engine.clone() })
    }

    /// Waits for the image, and tags it as the caller. Also returns whether one of the names is new.
    pub(super) async fn finish(&mut self, names: &[Reference]) -> Result<(Image, bool)> {
        let status = self.build.wait().boxed().await.map_err(Error::internal)?;
        let image = Image::in_snapshot(&self.engine, &status.snapshot_name).await?;
        let image = image.ok_or_else(|| Error::conflict("the image was removed: try again"))?;
        let mut is_new = false;
        for name in names {
            is_new |= image.tag(&self.engine, name, status.pulled.clone()).boxed().await?;
        }
        Ok((image, is_new))
    }
}

impl Drop for BuildGuard {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let build = Build::named(&self.engine.client, &self.engine.namespace, self.build.name());
        self.engine.spawn("docker-build-delete", async move {
            if let Err(error) = build.cancel().boxed().await {
                tracing::debug!(%error, "cannot delete a build");
            }
        });
    }
}

/// Returns a request for a build on a node of this platform.
pub(super) fn request(engine: &Engine, platform: Option<&str>) -> Result<Box<BuildRequest>> {
    let pod = v1::PodSpec {
        containers: vec![v1::Container { name: "step".to_owned(), ..Default::default() }],
        node_selector: node_selector(platform)?,
        sandbox_class: engine.class.to_string(),
        ..Default::default()
    };
    let mut request = Box::<BuildRequest>::default();
    request.spec.template = Some(v1::PodTemplateSpec { metadata: None, spec: Some(pod) });
    Ok(request)
}

/// Starts the Build that stores the source of the request.
pub(super) async fn start(engine: &Engine, mut request: Box<BuildRequest>) -> Result<BuildGuard> {
    request.spec.ttl_seconds_after_finished = Some(UNTAGGED_TTL_SECONDS);
    BuildGuard::start(engine, request).boxed().await
}

/// Stores the source of the request under these names. Also returns whether one of them is new.
pub(super) async fn store(
    engine: &Engine,
    request: Box<BuildRequest>,
    names: &[Reference],
) -> Result<(Image, bool)> {
    let mut guard = start(engine, request).await?;
    let (image, is_new) = guard.finish(names).await?;
    guard.is_kept = names.is_empty();
    Ok((image, is_new))
}
