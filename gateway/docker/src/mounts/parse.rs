//! Parses the mount options of a create request into one form. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    error::{Error, Result},
    filters::Labels,
    request,
    volumes::Settings,
};

/// The size of `/dev/shm` in both Docker and Boss.
const SHM_BYTES_DEFAULT: u64 = 64 << 20;
const TMPFS_MODE: u32 = 0o1777;

/// Mounts by their path in the container.
pub(super) type Mounts = BTreeMap<String, Mount>;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Mount {
    pub(super) source: Source,
    pub(super) read_only: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Source {
    Volume {
        settings: Settings,
        subpath: String,
        populate: bool,
    },
    Bind {
        path: String,
        propagation: String,
        create: bool,
    },
    /// A size of 0 means no limit.
    Tmpfs {
        bytes: u64,
        options: Vec<String>,
    },
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HostConfig {
    binds: Vec<String>,
    mounts: Vec<MountRequest>,
    tmpfs: Labels,
    shm_size: u64,
    pub(super) volume_driver: String,
    pub(super) volumes_from: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct MountRequest {
    r#type: String,
    source: String,
    target: String,
    read_only: bool,
    bind_options: Value,
    volume_options: VolumeOptions,
    tmpfs_options: TmpfsOptions,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VolumeOptions {
    no_copy: bool,
    subpath: String,
    labels: Labels,
    driver_config: DriverConfig,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DriverConfig {
    name: String,
    options: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TmpfsOptions {
    size_bytes: u64,
    mode: u32,
}

impl HostConfig {
    pub(super) fn mounts(&self) -> Result<Mounts> {
        let binds = self.binds.iter().map(|text| parse_bind(text));
        let requests = self.mounts.iter().map(|mount| Ok((mount.target.as_str(), mount.parse()?)));
        let tmpfs =
            self.tmpfs.iter().map(|(path, options)| Ok((path.as_str(), parse_tmpfs(options)?)));
        let mut mounts = Mounts::new();
        for parsed in binds.chain(requests).chain(tmpfs) {
            let (path, mount) = parsed?;
            if mounts.insert(normalize(path)?, mount).is_some() {
                return Err(Error::invalid(format!("Duplicate mount point: {path}")));
            }
        }
        if ![0, SHM_BYTES_DEFAULT].contains(&self.shm_size) {
            let source = Source::Tmpfs { bytes: self.shm_size, options: Vec::new() };
            mounts.entry("/dev/shm".to_owned()).or_insert(Mount { source, read_only: false });
        }
        Ok(mounts)
    }
}

impl Mount {
    /// Returns the mount of a volume, which is anonymous if the name is empty.
    pub(super) fn of_volume(name: &str) -> Self {
        let settings = Settings { name: name.to_owned(), ..Settings::default() };
        Self {
            source: Source::Volume { settings, subpath: String::new(), populate: true },
            read_only: false,
        }
    }

    pub(super) fn volume(&self) -> Option<&Settings> {
        match &self.source {
            Source::Volume { settings, .. } => Some(settings),
            Source::Bind { .. } | Source::Tmpfs { .. } => None,
        }
    }
}

impl MountRequest {
    fn parse(&self) -> Result<Mount> {
        for name in ["NonRecursive", "ReadOnlyNonRecursive"] {
            if request::is_set(&self.bind_options[name]) {
                return Err(Error::unsupported(format!("BindOptions.{name}"), "remove it"));
            }
        }
        let VolumeOptions { no_copy, subpath, labels, driver_config } = &self.volume_options;
        let source = match self.r#type.as_str() {
            "volume" => {
                let settings = Settings {
                    name: self.source.clone(),
                    driver: driver_config.name.clone(),
                    driver_opts: driver_config.options.clone(),
                    labels: labels.clone(),
                };
                Source::Volume { settings, subpath: subpath.clone(), populate: !no_copy }
            }
            "bind" => Source::Bind {
                path: normalize(&self.source)?,
                propagation: self.bind_options["Propagation"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                create: self.bind_options["CreateMountpoint"] == true,
            },
            "tmpfs" => {
                let TmpfsOptions { size_bytes, mode } = self.tmpfs_options;
                let mode = (![0, TMPFS_MODE].contains(&mode)).then(|| format!("mode={mode:o}"));
                Source::Tmpfs { bytes: size_bytes, options: Vec::from_iter(mode) }
            }
            other => {
                return Err(Error::unsupported(
                    format!("the mount type {other:?}"),
                    "use volume, bind or tmpfs",
                ));
            }
        };
        Ok(Mount { source, read_only: self.read_only })
    }
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
fn parse_bind(text: &str) -> Result<(&str, Mount)> {
    let invalid =
        |problem: &str| Error::invalid(format!("invalid volume specification {text:?}: {problem}"));
    let (source, target, options) = match text.splitn(4, ':').collect::<Vec<_>>()[..] {
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(invalid("use SOURCE:TARGET[:OPTIONS]")),
    };
    let mut mount = Mount::of_volume(source);
    if source.starts_with('/') {
        mount.source =
            Source::Bind { path: normalize(source)?, propagation: String::new(), create: true };
    }
    for option in options.split(',') {
        match (option, &mut mount.source) {
            ("ro", _) => mount.read_only = true,
            // These have no effect in Docker either, except with SELinux or on macOS.
            ("" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent", _) => {}
            ("nocopy", Source::Volume { populate, .. }) => *populate = false,
            (
                "private" | "rprivate" | "slave" | "rslave" | "shared" | "rshared",
                Source::Bind { propagation, .. },
            ) => option.clone_into(propagation),
            _ => return Err(invalid(&format!("unknown option {option:?}"))),
        }
    }
    Ok((target, mount))
}

fn parse_tmpfs(text: &str) -> Result<Mount> {
    let (mut read_only, mut bytes, mut options) = (false, 0, Vec::new());
    for option in text.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("ro", "") => read_only = true,
            ("size", size) => bytes = parse_size(size)?,
            ("" | "rw" | "exec" | "nosuid" | "nodev", "") | ("mode", "1777") => {}
            ("noexec" | "mode" | "uid" | "gid", _) => options.push(option.to_owned()),
            _ => {
                let option = format!("the HostConfig.Tmpfs option {option:?}");
                return Err(Error::unsupported(option, "use ro, size, noexec, mode, uid or gid"));
            }
        }
    }
    Ok(Mount { source: Source::Tmpfs { bytes, options }, read_only })
}

/// Parses a number of bytes with an optional binary unit, such as `64m`.
pub(crate) fn parse_size(text: &str) -> Result<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = text[number.len()..].to_ascii_lowercase();
    let unit = unit.trim_end_matches(['i', 'b']);
    let power = ["", "k", "m", "g", "t"].into_iter().position(|known| known == unit);
    power
        .and_then(|power| number.parse::<u64>().ok()?.checked_mul(1 << (10 * power)))
        .ok_or_else(|| Error::invalid(format!("{text:?} is not a valid size: use one such as 64m")))
}

/// Removes repeated slashes, `.` and `..` from an absolute path.
pub(super) fn normalize(path: &str) -> Result<String> {
    if !path.starts_with('/') {
        return Err(Error::invalid(format!("invalid mount path {path:?}: it must be absolute")));
    }
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            part => parts.push(part),
        }
    }
    Ok(format!("/{}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_normalized_path_has_no_relative_parts(path in "/[a./]{0,20}") {
            let normal = normalize(&path).unwrap();
            prop_assert!(normal.split('/').all(|part| part != "." && part != ".."));
            prop_assert_eq!(normalize(&normal).unwrap(), normal);
        }

        #[test]
        fn a_size_is_exact_or_refused(number: u64, shift in 0..64u32, unit in "[mM](i?B)?") {
            let number = number >> shift;
            let text = format!("{number}{unit}");
            prop_assert_eq!(parse_size(&text).ok(), number.checked_mul(1 << 20));
        }
    }
}
