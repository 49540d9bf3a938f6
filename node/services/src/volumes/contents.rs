//! Computes the contents of a pod's volumes from the pod and the fetched objects. Pure: no I/O.

use std::{collections::BTreeMap, path::PathBuf};

use boss_node_host::volumes::{Content, File, Files, Medium};
use boss_proto::{
    ids::Uid,
    kind::Kind,
    quantity::Bytes as Amount,
    v1::{self, KeyToPath, ServiceAccountTokenProjection, Volume, VolumeProjection},
};
use bytes::Bytes;

use crate::{
    config_error::ConfigError,
    intent::{self, Node},
    objects::{self, FetchedObjects, Reference, Start},
};

/// The default file mode, as in Kubernetes.
const MODE_DEFAULT: u32 = 0o644;

/// The inputs from which volumes are filled.
pub(super) struct Sources<'a> {
    pub(super) pod: &'a v1::Pod,
    pub(super) node: Node<'a>,
    pub(super) fetched: &'a FetchedObjects,
    /// The tokens of the pod's projected volumes.
    pub(super) tokens: &'a [(ServiceAccountTokenProjection, String)],
    /// The uids of the pod's claims, by name.
    pub(super) claims: &'a BTreeMap<String, Uid>,
}

/// Keys of one object that become files.
struct Keys<'a> {
    reference: Reference<'a>,
    items: &'a [KeyToPath],
    mode: u32,
}

/// Returns the contents of every volume by name. The error names what is missing.
pub(super) fn resolve_all(
    sources: &Sources<'_>,
    start: Start,
) -> Result<Vec<(String, Content)>, ConfigError> {
    let Some(spec) = &sources.pod.spec else { return Ok(Vec::new()) };
    let is_needed = |volume: &&Volume| match start {
        Start::New => true,
        Start::Wake => {
            boss_proto::hibernation::is_mounted_after_wake(spec, &volume.name)
                || sources.volume(volume).is_ok()
        }
        Start::Files => !matches!(
            sources.volume(volume),
            Err(ConfigError::NoObject { .. } | ConfigError::NoKey { .. })
        ),
    };
    let volumes = spec.volumes.iter().filter(is_needed);
    let resolve = |volume: &Volume| {
        let content = sources.volume(volume);
        let content = content.map_err(|error| ConfigError::Volume {
            name: volume.name.clone(),
            source: error.into(),
        })?;
        Ok((volume.name.clone(), content))
    };
    volumes.map(resolve).collect()
}

/// Returns the volumes of projected files, skipping those with a missing source.
pub(super) fn files(sources: &Sources<'_>) -> Vec<(String, Content)> {
    let volumes = sources.pod.spec.iter().flat_map(|spec| &spec.volumes);
    let resolved =
        volumes.filter_map(|volume| Some((volume.name.clone(), sources.volume(volume).ok()?)));
    resolved.filter(|(_, content)| matches!(content, Content::Files { .. })).collect()
}

/// Returns the pod's emptyDir volumes.
pub(super) fn empty_dirs(pod: &v1::Pod) -> Vec<(String, Content)> {
    let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
    let resolve = |volume: &Volume| {
        Some((volume.name.clone(), empty_dir_content(pod, volume.empty_dir.as_ref()?).ok()?))
    };
    volumes.filter_map(resolve).collect()
}

fn empty_dir_content(pod: &v1::Pod, source: &v1::EmptyDirVolume) -> Result<Content, ConfigError> {
    let medium = if source.medium == "Memory" { Medium::Memory } else { Medium::Disk };
    let parse_limit = |text: &str| match text {
        "" => Ok(None),
        text => text.parse::<Amount>().map(|bytes| Some(bytes.0)),
    };
    let size_limit = parse_limit(&source.size_limit)
        .map_err(|error| ConfigError::SizeLimit(error.to_string()))?;
    // A memory-backed volume is capped at the pod's memory limit.
    let pod_limit = match medium {
        Medium::Memory => memory_limit(pod),
        Medium::Disk => None,
    };
    Ok(Content::Empty {
        medium,
        bytes_max: size_limit.into_iter().chain(pod_limit).min(),
        options: source.mount_options.clone(),
    })
}

fn memory_limit(pod: &v1::Pod) -> Option<u64> {
    let spec = pod.spec.as_ref()?;
    let per_container = spec.containers.iter().map(|container| container.resources.as_ref());
    let limits = per_container.map(|resources| {
        let limits = resources.or(spec.resources.as_ref())?.limits.as_ref()?;
        limits.memory.parse::<Amount>().ok().map(|bytes| bytes.0).filter(|bytes| *bytes > 0)
    });
    limits.sum()
}

impl Sources<'_> {
    fn volume(&self, volume: &Volume) -> Result<Content, ConfigError> {
        let Volume {
            name: _,
            empty_dir,
            host_path,
            config_map,
            secret,
            projected,
            downward_api,
            persistent_volume_claim,
            image,
        } = volume;
        if image.is_some() {
            return Ok(Content::Image);
        }
        if let Some(source) = persistent_volume_claim {
            let claim = self.claims.get(&source.claim_name).cloned();
            let claim = claim.ok_or(ConfigError::NotFetched("claim"))?;
            let metadata = self.pod.metadata.clone().unwrap_or_default();
            let holder = format!("{}/{}", metadata.namespace, metadata.name);
            return Ok(Content::Claimed { claim, holder, read_only: source.read_only });
        }
        if let Some(source) = empty_dir {
            return empty_dir_content(self.pod, source);
        }
        if let Some(source) = host_path {
            return Ok(Content::Host {
                path: PathBuf::from(&source.path),
                kind: source.r#type.parse()?,
            });
        }
        let mut files = Files::new();
        let mut medium = Medium::Disk;
        if let Some(source) = config_map {
            let keys = Keys {
                reference: object_reference(Kind::ConfigMap, &source.name, source.optional),
                items: &source.items,
                mode: source.default_mode.unwrap_or(MODE_DEFAULT),
            };
            self.add_keys(&keys, &mut files)?;
        } else if let Some(source) = secret {
            let keys = Keys {
                reference: object_reference(Kind::Secret, &source.secret_name, source.optional),
                items: &source.items,
                mode: source.default_mode.unwrap_or(MODE_DEFAULT),
            };
            self.add_keys(&keys, &mut files)?;
            medium = Medium::Memory;
        } else if let Some(source) = downward_api {
            let mode = source.default_mode.unwrap_or(MODE_DEFAULT);
            self.add_downward_api_files(&source.items, mode, &mut files)?;
        } else if let Some(source) = projected {
            let mode = source.default_mode.unwrap_or(MODE_DEFAULT);
            for volume_projection in &source.sources {
                self.add_projection(volume_projection, mode, &mut files)?;
            }
            medium = Medium::Memory;
        } else {
            return Err(ConfigError::UnsupportedVolume);
        }
        check_paths(&files)?;
        Ok(Content::Files { medium, files })
    }

    fn add_projection(
        &self,
        volume_projection: &VolumeProjection,
        mode: u32,
        files: &mut Files,
    ) -> Result<(), ConfigError> {
        let VolumeProjection { secret, config_map, downward_api, service_account_token } =
            volume_projection;
        if let Some(source) = secret {
            let reference = object_reference(Kind::Secret, &source.name, source.optional);
            self.add_keys(&Keys { reference, items: &source.items, mode }, files)?;
        }
        if let Some(source) = config_map {
            let reference = object_reference(Kind::ConfigMap, &source.name, source.optional);
            self.add_keys(&Keys { reference, items: &source.items, mode }, files)?;
        }
        if let Some(source) = downward_api {
            self.add_downward_api_files(&source.items, mode, files)?;
        }
        if let Some(source) = service_account_token {
            let token = self.tokens.iter().find(|(projection, _)| projection == source);
            let (_, token) = token.ok_or(ConfigError::NotFetched("token"))?;
            let file = File { bytes: Bytes::from(token.clone()), mode };
            files.insert(PathBuf::from(&source.path), file);
        }
        Ok(())
    }

    /// Adds a file for each key, or for each of the listed items.
    fn add_keys(&self, keys: &Keys<'_>, files: &mut Files) -> Result<(), ConfigError> {
        let Keys { reference, items, mode } = keys;
        let namespace = self.pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
        let Some(content) = objects::lookup(namespace, reference, self.fetched)? else {
            return Ok(());
        };
        if items.is_empty() {
            let entries = content.iter().map(|(key, bytes)| {
                (PathBuf::from(key), File { bytes: bytes.clone(), mode: *mode })
            });
            files.extend(entries);
        }
        for item in *items {
            match content.get(&item.key) {
                Some(bytes) => {
                    let mode = item.mode.unwrap_or(*mode);
                    files.insert(PathBuf::from(&item.path), File { bytes: bytes.clone(), mode });
                }
                None if reference.optional => {}
                None => return Err(reference.missing_key_error(&item.key)),
            }
        }
        Ok(())
    }

    fn add_downward_api_files(
        &self,
        items: &[v1::DownwardApiFile],
        mode: u32,
        files: &mut Files,
    ) -> Result<(), ConfigError> {
        for item in items {
            let text = intent::downward_api_file(self.pod, self.node, item)
                .map_err(|refusal| ConfigError::DownwardApi(refusal.message))?;
            let mode = item.mode.unwrap_or(mode);
            files.insert(PathBuf::from(&item.path), File { bytes: Bytes::from(text), mode });
        }
        Ok(())
    }
}

fn object_reference(kind: Kind, name: &str, optional: bool) -> Reference<'_> {
    Reference { kind, name, key: None, optional }
}

/// Rejects a path that is both a file and a directory, which several sources together can cause.
fn check_paths(files: &Files) -> Result<(), ConfigError> {
    for path in files.keys() {
        if let Some(ancestor) = path.ancestors().skip(1).find(|parent| files.contains_key(*parent))
        {
            return Err(ConfigError::PathConflict {
                file: ancestor.to_owned(),
                below: path.clone(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
