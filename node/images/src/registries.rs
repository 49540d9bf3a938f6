//! The node's configuration of registries: transport, mirrors and credentials.

use std::{collections::BTreeMap, fs, path::PathBuf};

use boss_base::text;

use super::{Credentials, Error, Reference};

/// Docker Hub's name in image references, and the host that serves it.
const DOCKER_HUB: (&str, &str) = ("docker.io", "registry-1.docker.io");

/// The settings of all registries. One that is not listed is reached over HTTPS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registries {
    /// The settings by registry name, as in image references: `docker.io`, `localhost:5000`.
    pub by_name: BTreeMap<String, Registry>,
    /// A Docker `config.json` with this node's logins. It is read for each pull, because some
    /// logins expire within hours.
    pub credentials: Option<PathBuf>,
}

/// The settings of one registry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registry {
    /// Use plain HTTP: names, images and passwords cross the network unencrypted.
    pub plain_http: bool,
    /// A PEM file with CA certificates, trusted in addition to the system's.
    pub ca: Option<PathBuf>,
    /// The mirrors to try first, in order.
    pub mirrors: Vec<String>,
}

impl Registries {
    /// The registries to try for an image, in order: the mirrors, then its own registry.
    #[must_use]
    pub(crate) fn candidates(&self, image: &Reference) -> Vec<String> {
        let mirrors = self.by_name.get(image.registry()).map(|registry| registry.mirrors.clone());
        mirrors.unwrap_or_default().into_iter().chain([image.registry().to_owned()]).collect()
    }

    /// Whether `text` is a valid registry name in an image reference.
    #[must_use]
    pub fn is_valid_name(text: &str) -> bool {
        format!("{text}/image").parse::<Reference>().is_ok_and(|image| image.registry() == text)
    }

    /// The base URL of a registry.
    #[must_use]
    pub(crate) fn url(&self, registry: &str) -> String {
        let scheme = if self.is_plain_http(registry) { "http" } else { "https" };
        let host = if registry == DOCKER_HUB.0 { DOCKER_HUB.1 } else { registry };
        format!("{scheme}://{host}")
    }

    /// Whether a registry may be reached without TLS.
    #[must_use]
    pub fn is_plain_http(&self, registry: &str) -> bool {
        self.by_name.get(registry).is_some_and(|registry| registry.plain_http)
    }

    /// Reads this node's current logins. Blocks to read a small file.
    pub fn read_credentials(&self) -> Result<Credentials, Error> {
        let Some(path) = &self.credentials else {
            return Ok(Credentials::default());
        };
        let text = fs::read(path)
            .map(text::normalize)
            .map_err(Error::io("read the registries' credentials in", path))?;
        Credentials::parse(&text)
            .map_err(|error| Error::malformed(path.display().to_string(), error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_come_first_and_only_configured_registries_use_plain_http() {
        let plain = Registry { plain_http: true, ..Registry::default() };
        let hub = Registry { mirrors: vec!["near:5000".to_owned()], ..Registry::default() };
        let by_name = [("docker.io".to_owned(), hub), ("near:5000".to_owned(), plain)].into();
        let registries = Registries { by_name, credentials: None };
        assert_eq!(registries.candidates(&"debian".parse().unwrap()), ["near:5000", "docker.io"]);
        assert_eq!(registries.candidates(&"far/debian".parse().unwrap()).len(), 2);
        assert_eq!(registries.url("near:5000"), "http://near:5000");
        assert_eq!(registries.url("docker.io"), "https://registry-1.docker.io");
        assert_eq!(registries.url("localhost:5000"), "https://localhost:5000");
    }
}
