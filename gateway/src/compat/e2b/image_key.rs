//! Selects a sandbox's image by its metadata, for clients such as slime that send no template.

use std::collections::BTreeMap;

use boss_compat::Settings;
use boss_proto::image::Reference;

use super::templates::DEFAULT_TEMPLATES;

/// The value of the setting with which metadata never refers to the sandbox's image.
const NONE: &str = "none";

/// Returns the template or image to start, and a warning if the request seems to name an image and
/// gets the default one. Metadata is free text in E2B, so that is no error.
pub(super) fn select(
    settings: &Settings,
    template: &str,
    metadata: &BTreeMap<String, String>,
) -> Result<(String, Option<String>), String> {
    let configured = settings.e2b_image_key.as_deref();
    if configured == Some(NONE) {
        return Ok((template.to_owned(), None));
    }
    let is_default = DEFAULT_TEMPLATES.contains(&template);
    if let Some((key, image)) = configured.and_then(|key| metadata.get_key_value(key)) {
        if image.is_empty() {
            return Err(format!("metadata.{key}: is empty; name an image, or omit the key"));
        }
        if !is_default && image != template {
            return Err(format!("metadata.{key}: differs from templateID; omit one of them"));
        }
        return Ok((image.clone(), None));
    }
    let ignored = metadata.iter().find(|(key, value)| {
        is_default && **value != settings.e2b_image && names_image(key, value)
    });
    let warning = ignored.map(|(key, _)| {
        format!(
            "the metadata {key:?} seems to name an image, but the sandbox gets the default one; set \
             `bossctl serve --e2b-image-key` or the servers' compat.e2b_image_key to that key to \
             use it, or to {NONE:?} to ignore it"
        )
    });
    Ok((template.to_owned(), warning))
}

/// Values such as `avatar` and `cat.png` are valid references too, so one without a tag or digest
/// needs more evidence.
fn names_image(key: &str, value: &str) -> bool {
    let key = key.to_ascii_lowercase().replace(['_', '-'], "");
    let stem = ["name", "ref", "uri"].iter().find_map(|suffix| key.strip_suffix(suffix));
    let stem = stem.unwrap_or(&key);
    let name = value.rsplit('/').next().unwrap_or_default();
    let is_likely = if name.contains(':') {
        stem.ends_with("image")
    } else {
        stem.ends_with("dockerimage")
            || stem.ends_with("containerimage")
            || (key.rsplit(['/', '.']).next() == Some("image") && !name.contains('.'))
    };
    is_likely && value.parse::<Reference>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_in_metadata_is_not_ignored_silently() {
        for (configured, template, key, value, expected) in [
            (Some("env"), "base", "env", "task:1", Some("task:1")),
            (Some("env"), "task:1", "env", "task:1", Some("task:1")),
            (Some("env"), "other", "env", "task:1", None),
            (Some("env"), "base", "env", "", None),
            (Some("env"), "base", "user", "alice", Some("base")),
            (Some("env"), "base", "image", "task:1", None),
            (None, "base", "example.com/image", "example.com/task:1.0", None),
            (None, "base", "image", "ubuntu", None),
            (None, "base", "image", "photos/cat.png", Some("base")),
            (None, "base", "image", Settings::E2B_IMAGE, Some("base")),
            (None, "base", "profile_image", "avatar", Some("base")),
            (None, "base", "task_image", "task:1", None),
            (None, "base", "image_name", "task:1", None),
            (None, "base", "image_name", "avatar", Some("base")),
            (None, "base", "docker_image", "swebench/sweb.eval.task", None),
            (None, "base", "containerImageRef", "ubuntu", None),
            (None, "other", "image", "task:1", Some("other")),
            (Some(NONE), "base", "image", "task:1", Some("base")),
        ] {
            let settings =
                Settings { e2b_image_key: configured.map(str::to_owned), ..Settings::default() };
            let selected =
                select(&settings, template, &[(key.to_owned(), value.to_owned())].into());
            assert_eq!(
                selected.ok().filter(|(_, warning)| warning.is_none()).unzip().0.as_deref(),
                expected,
                "{configured:?} {template} {key}={value}"
            );
        }
    }
}
