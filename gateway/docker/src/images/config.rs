//! Image configurations: the form in which snapshots store them, and `--change`. Pure.

use std::collections::BTreeMap;

use boss_dockerfile::{Dockerfile, ImageConfig, Options, Planned, StoredConfig};
use boss_proto::v1;
use serde_json::json;

use crate::error::{Error, Result};

pub(super) fn of(content: &v1::ImageContent) -> Option<ImageConfig> {
    serde_json::from_str::<StoredConfig>(&content.config).ok().map(ImageConfig::from)
}

/// Returns the OCI image configuration. Its digest is the id of the image.
pub(super) fn document(content: &v1::ImageContent, config: &ImageConfig) -> String {
    let layers: Vec<_> = content.layers.iter().map(|layer| &layer.digest).collect();
    json!({
        "architecture": content.architecture,
        "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": layers },
    })
    .to_string()
}

/// Applies Dockerfile instructions that change no files.
pub(super) fn with_changes(mut config: ImageConfig, changes: &[&str]) -> Result<ImageConfig> {
    if changes.is_empty() {
        return Ok(config);
    }
    let triggers = std::mem::take(&mut config.on_build);
    let bases = BTreeMap::from([("base".to_owned(), config)]);
    let planned = Dockerfile::parse(&format!("FROM base\n{}", changes.join("\n")))
        .and_then(|dockerfile| dockerfile.plan(&Options::default(), &bases))
        .map_err(|error| Error::invalid(format!("changes: {}", error.message)))?;
    let stage = match planned {
        Planned::Ready(mut plan) => plan.stages.pop().filter(|stage| stage.line == 1),
        Planned::NeedsImages(_) => None,
    };
    let is_workdir = |step: &boss_dockerfile::Step| {
        matches!(step.operation, boss_dockerfile::Operation::Mkdir { .. })
    };
    let Some(stage) = stage.filter(|stage| stage.steps.iter().all(is_workdir)) else {
        return Err(Error::invalid("changes: FROM, RUN, COPY and ADD need `docker build`"));
    };
    let mut config = stage.config;
    config.on_build = [triggers, config.on_build].concat();
    Ok(config)
}
