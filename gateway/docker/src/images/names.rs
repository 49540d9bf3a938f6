//! Image names as Docker clients write them. Pure.

use boss_proto::{builds, image::Reference};

use crate::{
    error::{Error, Result},
    request::Params,
};

pub(super) fn parse(name: &str) -> Result<Reference> {
    name.parse().map_err(|error| Error::invalid(format!("invalid reference format: {error}")))
}

/// Parses a name, and replaces its tag by `version`, which is a tag or a digest.
pub(super) fn with_version(name: &str, version: Option<&str>) -> Result<Reference> {
    let name = parse(name)?;
    let Some(version) = version else { return Ok(name) };
    let separator = if version.contains(':') { '@' } else { ':' };
    parse(&format!("{}{separator}{version}", repository(&name)))
}

/// Returns the new name in the parameters `repo` and `tag`, if there is one.
pub(super) fn target(params: &Params) -> Result<Option<Reference>> {
    let Some(repository) = params.get("repo") else { return Ok(None) };
    let name = with_version(repository, params.get("tag"))?;
    match builds::tag_name(&name.to_string()) {
        Some(_) => Ok(Some(name)),
        None => Err(Error::invalid(format!("cannot tag an image as {name}: use NAME[:TAG]"))),
    }
}

/// Returns the repository without the prefixes that Docker omits.
pub(super) fn repository(name: &Reference) -> String {
    let path = name.repository();
    let first = path.split_once('/').map_or("", |(first, _)| first);
    if name.registry() != "docker.io" || first.contains('.') || first == "localhost" {
        return format!("{}/{path}", name.registry());
    }
    path.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(path).to_owned()
}

pub(super) fn familiar(name: &Reference) -> String {
    let separator = if name.digest().is_some() { '@' } else { ':' };
    format!("{}{separator}{}", repository(name), name.version())
}

/// Whether the text has neither a tag nor a digest. Save and push then take all tags.
pub(super) fn is_repository(text: &str) -> bool {
    !text.rsplit('/').next().unwrap_or(text).contains(':')
}

/// Returns the name for an ImageTag, in which a digest becomes the tag `sha256-HEX`.
pub(super) fn stored(name: &Reference) -> String {
    format!("{}:{}", repository(name), name.version().replace(':', "-"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_familiar_name_means_the_same_image(
            text in "((docker\\.io|library|localhost|a\\.b|c)/){0,3}app(:v1|@sha256:a{64})?"
        ) {
            let name = parse(&text).unwrap();
            prop_assert_eq!(&parse(&familiar(&name)).unwrap(), &name);
            prop_assert!(builds::tag_name(&stored(&name)).is_some());
        }
    }
}
