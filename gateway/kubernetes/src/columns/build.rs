//! Table columns for builds, their cache, image tags and image indexes.

use boss_proto::{
    builds::{Phase, StepPhase},
    v1,
};

use super::{clean, namespace::name_and_age, snapshot::round_size};

pub(super) const BUILD: (&[&str], &[&str]) = (&["NAME", "STATUS", "STEPS", "TAGS", "AGE"], &[]);
pub(super) const CACHE_ENTRY: (&[&str], &[&str]) = (&["NAME", "NODE", "SIZE", "AGE", "STEP"], &[]);
pub(super) const IMAGE_INDEX: (&[&str], &[&str]) =
    (&["NAME", "STATUS", "SIZE", "STORED", "AGE", "IMAGE"], &[]);
pub(super) const IMAGE_TAG: (&[&str], &[&str]) = (&["NAME", "IMAGE", "SNAPSHOT", "AGE"], &[]);

pub(super) fn cells(build: &v1::Build, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(build.metadata.as_ref(), now);
    let steps = build.status.as_ref().map_or(&[][..], |status| &status.steps[..]);
    let done = steps
        .iter()
        .filter(|step| matches!(step.phase.parse(), Ok(StepPhase::Cached | StepPhase::Succeeded)));
    let tags = build.spec.as_ref().map(|spec| spec.tags.join(",")).unwrap_or_default();
    vec![name, Phase::of(build).to_string(), format!("{}/{}", done.count(), steps.len()), tags, age]
}

pub(super) fn cache_entry(entry: &v1::BuildCacheEntry, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(entry.metadata.as_ref(), now);
    let spec = entry.spec.clone().unwrap_or_default();
    vec![name, spec.node_name, round_size(&spec.size), age, clean(&spec.text)]
}

pub(super) fn image_index(index: &v1::ImageIndex, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(index.metadata.as_ref(), now);
    let mut spec = index.spec.clone().unwrap_or_default();
    spec.nodes.extend(spec.in_bucket.then(|| "(bucket)".to_owned()));
    let status = match (spec.indexer.is_empty(), spec.nodes.is_empty()) {
        (false, _) => "Indexing",
        (true, false) => "Ready",
        (true, true) => "Evicted",
    };
    let image = clean(&spec.image.unwrap_or_default().name);
    vec![name, status.to_owned(), round_size(&spec.size), spec.nodes.join(","), age, image]
}

pub(super) fn image_tag(tag: &v1::ImageTag, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(tag.metadata.as_ref(), now);
    let spec = tag.spec.clone().unwrap_or_default();
    vec![name, spec.image, spec.snapshot_name, age]
}
