//! Builds that store an existing image: one that is pulled, uploaded, or a snapshot. Unlike `FROM`,
//! they keep its configuration as it is, and run no `ONBUILD` instruction.

use boss_dockerfile::{ImageConfig, Source, Stage};
use boss_proto::{kind::Kind, snapshots, v1};
use boss_server_controller::Write;

use super::{
    builder::Builder,
    cache::Snapshot,
    failure::Failure,
    plan::{ARCHITECTURE_LABEL, BaseImage, Plan},
};

/// The name of uploaded layers in the build's progress.
const UPLOAD: &str = "upload";

impl Builder {
    /// Completes the plan with one stage that has no steps.
    pub(super) async fn plan_source(
        &self,
        mut plan: Plan,
        source: &v1::ImageSource,
    ) -> Result<Plan, Failure> {
        let (base, mut config) = self.resolve_source(&mut plan, source).await?;
        if !source.config.is_empty() {
            config = serde_json::from_str(&source.config).map_err(|error| {
                Failure::new("InvalidBaseImage", format!("spec.source.config is invalid: {error}"))
            })?;
        }
        let name = if source.image.is_empty() { UPLOAD } else { source.image.as_str() };
        plan.images.insert(name.to_owned(), base);
        plan.stages.push(Stage {
            name: "source".to_owned(),
            line: 0,
            base: Source::Image(name.to_owned()),
            steps: Vec::new(),
            config,
        });
        Ok(plan)
    }

    async fn resolve_source(
        &self,
        plan: &mut Plan,
        source: &v1::ImageSource,
    ) -> Result<(BaseImage, ImageConfig), Failure> {
        if source.image.is_empty() {
            // The upload has chosen the node before the image's architecture was known.
            let wanted = self.pod.node_selector.get(ARCHITECTURE_LABEL);
            if let Some(wanted) = wanted.filter(|wanted| **wanted != plan.architecture) {
                let message = format!(
                    "the image is for {wanted}, and node {} is {}: pull it from a registry",
                    plan.node, plan.architecture
                );
                return Err(Failure::new("InvalidBaseImage", message));
            }
            return Ok((BaseImage::Layers(source.layers.clone()), ImageConfig::default()));
        }
        if let Some(name) = snapshots::name_of(&source.image) {
            return self.resolve_snapshot(name).await;
        }
        let (base, config, pulled) = self.pull_image(&plan.node, &source.image).await?;
        plan.pulled = pulled;
        Ok((base, config))
    }

    /// Deletes the build's own cache entry, so that removing the image frees its disk space.
    pub(super) async fn discard_entry(&self, files: &Snapshot) -> Result<(), Failure> {
        let name = snapshots::name_of(&files.image).unwrap_or_default();
        if let Some(entry) = self.engine.get(&self.key_of(Kind::BuildCacheEntry, name)) {
            self.engine.write(vec![Write::delete(&entry)]).await?;
        }
        Ok(())
    }
}
