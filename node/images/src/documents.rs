//! Parses the indexes, manifests and configurations of OCI and Docker images. Unlike the
//! specification, it does not require `mediaType` and `schemaVersion`, which usable layouts omit.

use std::collections::BTreeMap;

use boss_dockerfile::ImageConfig as RuntimeConfig;
use serde::{
    Deserialize,
    de::{self, DeserializeOwned},
};

use super::{Digest, Error, ImageConfig, platform::Platform};

/// Real documents take a few KiB; the limit protects memory. Registries use the same one.
pub(super) const DOCUMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Overlayfs stacks at most 500 directories.
const LAYERS_MAX: usize = 500;

/// The media types accepted in a manifest request.
pub(super) const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

const CONFIG_TYPES: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
/// The length limit from RFC 6838.
const MEDIA_TYPE_CHARS_MAX: usize = 255;
/// The annotations with which containerd and BuildKit mark attachments.
const ATTACHMENT_ANNOTATIONS: [&str; 2] =
    ["io.containerd.manifest.subject", "vnd.docker.reference.type"];

/// Points to a document or a layer.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Descriptor {
    #[serde(default, rename = "mediaType")]
    pub(super) media_type: Option<String>,
    pub(super) digest: Digest,
    pub(super) size: u64,
    #[serde(default)]
    pub(super) platform: Option<Platform>,
    #[serde(default)]
    pub(super) annotations: Option<BTreeMap<String, String>>,
}

/// One image for one platform.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    pub(super) layers: Vec<Descriptor>,
}

/// Several images, or one for each platform.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Index {
    pub(super) manifests: Vec<Descriptor>,
}

/// An index or a manifest: registries and layouts use one name for either.
#[derive(Debug, Clone)]
pub(super) enum Document {
    Index(Index),
    Manifest(Manifest),
}

/// The configuration that a manifest names.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Configuration {
    #[serde(flatten)]
    platform: Platform,
    #[serde(default, deserialize_with = "super::oci_config::lenient")]
    config: Option<RuntimeConfig>,
    rootfs: RootFs,
}

#[derive(Debug, Clone, Deserialize)]
struct RootFs {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

/// One image of `manifest.json` in an archive of `docker save`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedImage {
    pub(super) config: String,
    #[serde(default)]
    pub(super) repo_tags: Option<Vec<String>>,
    pub(super) layers: Vec<String>,
}

impl Document {
    /// Parses a document. The type is detected from its fields, since media types in layouts are
    /// often missing or wrong.
    pub(super) fn parse(subject: &str, bytes: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Either {
            manifests: Option<de::IgnoredAny>,
            layers: Option<de::IgnoredAny>,
            #[serde(rename = "schemaVersion")]
            schema: Option<u32>,
        }
        let either: Either = parse(subject, bytes)?;
        match either {
            // Reject a document that is both an index and a manifest. Clients could interpret it
            // differently and run different images under one digest.
            Either { manifests: Some(_), layers: Some(_), .. } => {
                Err(Error::malformed(subject, "it is both an index and a manifest"))
            }
            Either { manifests: Some(_), .. } => Ok(Self::Index(parse(subject, bytes)?)),
            Either { layers: Some(_), .. } => {
                let manifest: Manifest = parse(subject, bytes)?;
                check_layer_count(subject, manifest.layers.len())?;
                Ok(Self::Manifest(manifest))
            }
            Either { schema: Some(1), .. } => Err(Error::malformed(
                subject,
                "it uses the obsolete Docker schema 1: push the image again with a newer tool",
            )),
            Either { .. } => {
                Err(Error::malformed(subject, "it is neither an index nor a manifest"))
            }
        }
    }
}

impl Configuration {
    /// Reads the configuration of an image, which must run on `machine`.
    pub(super) fn parse_for(
        subject: &str,
        bytes: &[u8],
        machine: &Platform,
    ) -> Result<Self, Error> {
        let configuration: Self = parse(subject, bytes)?;
        if configuration.platform.match_rank(machine).is_none() {
            let available = configuration.platform.to_string();
            return Err(Error::NoSuchPlatform { requested: machine.to_string(), available });
        }
        Ok(configuration)
    }

    /// The digests of the uncompressed layers, lowest first. Their count must match the manifest.
    pub(super) fn diff_ids(&self, subject: &str, layer_count: usize) -> Result<&[Digest], Error> {
        check_layer_count(subject, layer_count)?;
        if self.rootfs.diff_ids.len() == layer_count {
            return Ok(&self.rootfs.diff_ids);
        }
        let configured = self.rootfs.diff_ids.len();
        Err(Error::malformed(
            subject,
            format!(
                "its configuration lists {configured} layers, but its manifest lists {layer_count}"
            ),
        ))
    }

    pub(super) fn into_image_config(self) -> ImageConfig {
        self.config.unwrap_or_default().into()
    }
}

impl Descriptor {
    /// Whether the entry of an index is marked as a signature or an attestation of another entry.
    pub(super) fn is_attachment(&self) -> bool {
        let annotations = self.annotations.as_ref();
        annotations.is_some_and(|annotations| {
            ATTACHMENT_ANNOTATIONS.iter().any(|key| annotations.contains_key(*key))
        })
    }
}

impl Manifest {
    /// Returns the configuration of an image that runs the module, if this is a WebAssembly
    /// artifact.
    pub(super) fn as_module(&self) -> Option<Configuration> {
        let [layer] = &self.layers[..] else { return None };
        layer.media_type.as_deref().filter(|media_type| {
            *media_type == "application/wasm" || media_type.ends_with("+wasm")
        })?;
        let entrypoint = vec![format!("/{}", super::layers::module::FILE)];
        let config = RuntimeConfig { entrypoint, ..RuntimeConfig::default() };
        let platform = Platform { architecture: "wasm".into(), os: "wasi".into(), variant: None };
        let rootfs = RootFs { diff_ids: vec![layer.digest.clone()] };
        Some(Configuration { platform, config: Some(config), rootfs })
    }

    /// The error for a manifest whose media types are not those of an image. Only used to explain a
    /// failure to read it: usable images have wrong media types too often to reject them for that.
    pub(super) fn not_an_image_error(&self) -> Option<Error> {
        let config = self
            .config
            .media_type
            .as_ref()
            .filter(|media_type| !CONFIG_TYPES.contains(&media_type.as_str()));
        let mut layers = self.layers.iter().filter_map(|layer| layer.media_type.as_ref());
        let unexpected_type =
            config.or_else(|| layers.find(|media_type| !media_type.contains(".tar")))?;
        Some(Error::NotAnImage(unexpected_type.chars().take(MEDIA_TYPE_CHARS_MAX).collect()))
    }
}

impl Index {
    /// Chooses the image for `machine`. An entry without a platform is the fallback; its
    /// configuration is checked later.
    pub(super) fn choose(&self, machine: &Platform) -> Result<&Descriptor, Error> {
        let candidates = self.manifests.iter().enumerate().filter_map(|(position, entry)| {
            let rank = match &entry.platform {
                _ if entry.is_attachment() => return None,
                Some(platform) => platform.match_rank(machine)? + 1,
                None => 0,
            };
            // Ties go to the first entry, as in Docker.
            Some((rank, std::cmp::Reverse(position), entry))
        });
        let best = candidates.max_by_key(|(rank, position, _)| (*rank, *position));
        best.map(|(_, _, entry)| entry).ok_or_else(|| Error::NoSuchPlatform {
            requested: machine.to_string(),
            available: self.platforms(),
        })
    }

    fn platforms(&self) -> String {
        // Attestations beside images have the platform unknown/unknown.
        let platforms = self.manifests.iter().filter_map(|entry| entry.platform.as_ref());
        let names: Vec<_> = platforms
            .filter(|platform| platform.os != "unknown")
            .map(ToString::to_string)
            .collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    }
}

/// Parses a document. The error names the document and the position in it.
pub(super) fn parse<T: DeserializeOwned>(subject: &str, bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|error| Error::malformed(subject, error))
}

fn check_layer_count(subject: &str, count: usize) -> Result<(), Error> {
    if count <= LAYERS_MAX {
        return Ok(());
    }
    Err(Error::malformed(subject, format!("it has {count} layers, more than {LAYERS_MAX}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn choose(platforms: &[&str], machine: &str) -> Result<usize, String> {
        let platform = |text: &str| {
            let mut parts = text.split('/').map(str::to_owned);
            Some(Platform { os: parts.next()?, architecture: parts.next()?, variant: parts.next() })
        };
        let entry = |(size, text): (usize, &&str)| Descriptor {
            media_type: None,
            digest: format!("sha256:{HEX}").parse().unwrap(),
            size: size as u64,
            platform: platform(text),
            annotations: None,
        };
        let index = Index { manifests: platforms.iter().enumerate().map(entry).collect() };
        let chosen = index.choose(&platform(machine).unwrap());
        chosen.map(|entry| entry.size as usize).map_err(|error| error.to_string())
    }

    #[test]
    fn an_index_yields_the_image_for_the_machine() {
        let platforms = ["linux/arm/v7", "linux/amd64", "linux/arm64/v8", "unknown/unknown"];
        assert_eq!(choose(&platforms, "linux/amd64"), Ok(1));
        assert_eq!(choose(&platforms, "linux/arm64"), Ok(2));
        assert_eq!(choose(&["linux/amd64/v3", "linux/amd64"], "linux/amd64"), Ok(1));
        assert_eq!(choose(&["linux/amd64", "linux/amd64"], "linux/amd64"), Ok(0));
        let levels = ["linux/386", "linux/amd64/v4", "linux/amd64/v2", "linux/amd64"];
        assert_eq!(choose(&levels, "linux/amd64/v3"), Ok(2));
        assert_eq!(choose(&levels, "linux/amd64"), Ok(3));
        assert_eq!(choose(&levels[..3], "linux/amd64"), Ok(0));
        assert!(choose(&levels, "linux/arm64").is_err());
        assert_eq!(choose(&[""], "linux/amd64"), Ok(0));
        let error = choose(&platforms, "linux/riscv64").unwrap_err();
        assert!(
            error.contains("linux/riscv64, only for linux/arm/v7, linux/amd64, linux/arm64/v8:"),
            "{error}"
        );
    }

    #[test]
    fn the_type_of_a_document_is_detected_from_its_fields() {
        let config = format!("{{\"digest\":\"sha256:{HEX}\",\"size\":0}}");
        let manifest = format!("{{\"config\":{config},\"layers\":[]}}");
        assert!(matches!(Document::parse("m", manifest.as_bytes()), Ok(Document::Manifest(_))));
        assert!(matches!(Document::parse("m", b"{\"manifests\":[]}"), Ok(Document::Index(_))));
        for (text, expected) in [
            (format!("{{\"config\":{config},\"layers\":[],\"manifests\":[]}}"), "both"),
            ("{\"schemaVersion\":1,\"fsLayers\":[]}".to_owned(), "schema 1"),
            ("{}".to_owned(), "neither"),
            ("[".to_owned(), "line 1"),
            ("{\"layers\":[{\"digest\":\"sha256:../x\",\"size\":1}]}".to_owned(), "not a digest"),
        ] {
            let message = Document::parse("m", text.as_bytes()).unwrap_err().to_string();
            assert!(
                message.starts_with("m is damaged") && message.contains(expected),
                "{text}: {message}"
            );
        }
    }

    #[test]
    fn absent_and_null_settings_are_empty() {
        let text = format!(
            "{{\"os\":\"linux\",\"architecture\":\"amd64\",\"rootfs\":{{\"diff_ids\":[\"sha256:{HEX}\"]}},\
             \"config\":{{\"Shell\":7,\"Cmd\":null,\"Env\":[\"A=b=c\",\"D\"],\"ExposedPorts\":{{\"80/tcp\":{{}},\"53/udp\":null}}}}}}"
        );
        let configuration: Configuration = parse("c", text.as_bytes()).unwrap();
        assert!(configuration.diff_ids("c", 2).is_err());
        assert_eq!(configuration.diff_ids("c", 1).unwrap().len(), 1);
        let config = configuration.into_image_config();
        let env = [("A".to_owned(), "b=c".to_owned()), ("D".to_owned(), String::new())];
        assert_eq!(config.env, env);
        assert_eq!(config.exposed_ports, ["53/udp", "80/tcp"]);
        assert!(config.command.is_empty() && config.user.is_empty());
    }
}
