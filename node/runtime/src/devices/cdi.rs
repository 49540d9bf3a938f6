//! Reads Container Device Interface (CDI) files, and converts each device into the edits that a
//! container needs to use it.
//!
//! Hooks are never run, since they are host programs that would work on a tenant's files. The
//! effects of NVIDIA's hooks are reproduced instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use boss_proto::manifest;
use boss_sandbox::container::{Link, Mount};
use serde::Deserialize;

use crate::config;

/// NVIDIA's name for all devices of a file together.
const ALL: &str = "all";
/// Hooks of NVIDIA's toolkit that a container works without.
const OPTIONAL_HOOKS: [&str; 4] = [
    "chmod",
    "enable-cuda-compat",
    "disable-device-node-modification",
    "update-application-profile",
];
/// The programs of NVIDIA's toolkit. New releases add hooks, so an unknown one is only a warning.
const NVIDIA_PROGRAMS: [&str; 2] = ["nvidia-cdi-hook", "nvidia-ctk"];

/// The result of reading the CDI files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Inventory {
    /// The usable devices by their qualified names, like `nvidia.com/gpu=0`.
    pub(super) devices: BTreeMap<String, Edits>,
    /// The files, devices and hooks that were skipped, each with the reason.
    pub(super) problems: BTreeSet<String>,
}

/// The changes that devices make to a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Edits {
    /// Device nodes.
    pub(crate) nodes: Vec<Mount>,
    /// The driver's files.
    pub(crate) mounts: Vec<Mount>,
    /// Symbolic links to the driver's files.
    pub(crate) links: Vec<Link>,
    /// Environment variables, as names and values.
    pub(crate) env: Vec<(String, String)>,
    /// The directories to add to `LD_LIBRARY_PATH`.
    pub(crate) library_dirs: Vec<String>,
    /// Supplementary groups.
    pub(crate) groups: Vec<u32>,
}

impl Edits {
    /// Merges `other`, skipping duplicates: the devices of one file share its driver.
    pub(super) fn add(&mut self, other: &Self) {
        fn merge<T: Clone + PartialEq>(target: &mut Vec<T>, items: &[T]) {
            for item in items {
                if !target.contains(item) {
                    target.push(item.clone());
                }
            }
        }
        merge(&mut self.nodes, &other.nodes);
        merge(&mut self.mounts, &other.mounts);
        merge(&mut self.links, &other.links);
        merge(&mut self.env, &other.env);
        merge(&mut self.library_dirs, &other.library_dirs);
        merge(&mut self.groups, &other.groups);
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: ContainerEdits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: ContainerEdits,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerEdits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<HostMount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    #[serde(default)]
    permissions: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct HostMount {
    host_path: PathBuf,
    container_path: PathBuf,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Deserialize)]
struct Hook {
    path: String,
    #[serde(default)]
    args: Vec<String>,
}

/// The reason why a file or a device is skipped.
#[derive(Debug, thiserror::Error)]
enum CdiError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Yaml(#[from] manifest::Problem),
    #[error(transparent)]
    Schema(#[from] serde_json::Error),
    #[error("env {0:?} is not of the form NAME=value")]
    Variable(String),
    #[error("{path}: {cause}")]
    MissingNode { path: PathBuf, cause: io::Error },
    #[error("{0} is not a device node")]
    NotADevice(PathBuf),
    #[error("{path}: permissions {granted:?} cannot be enforced, only rw and rwm")]
    Permissions { path: PathBuf, granted: String },
    #[error("--link {0:?} is not of the form TARGET::PATH")]
    Link(String),
    #[error("the hook {0} is not supported")]
    Hook(String),
}

/// The usable devices of the GPU kinds, by their qualified names.
pub(super) fn load(config: &config::Devices) -> Inventory {
    let mut devices = BTreeMap::new();
    let mut problems = BTreeSet::new();
    for path in config.cdi_dirs.iter().flat_map(|dir| files_in(dir)) {
        let file = match read(&path) {
            Ok(file) if config.gpu_kinds.contains(&file.kind) => file,
            Ok(_) => continue,
            Err(problem) => {
                problems.insert(format!("skipping {}: {problem}", path.display()));
                continue;
            }
        };
        // On WSL 2, `all` is the only device.
        let has_others = file.devices.iter().any(|device| device.name != ALL);
        for device in file.devices.iter().filter(|device| device.name != ALL || !has_others) {
            let name = format!("{}={}", file.kind, device.name);
            let shared = edits(&file.container_edits, &mut problems);
            let device_edits_result = edits(&device.container_edits, &mut problems);
            match shared.and_then(|shared| Ok((device_edits_result?, shared))) {
                Ok(pair) => drop(devices.insert(name, pair)),
                Err(problem) => {
                    problems.insert(format!("skipping {name} in {}: {problem}", path.display()));
                }
            }
        }
    }
    // NVIDIA lists each GPU by its index and by its UUID.
    let mut seen = BTreeSet::new();
    devices.retain(|_, (device_edits, _)| {
        let nodes: BTreeSet<PathBuf> =
            device_edits.nodes.iter().map(|node| node.source.clone()).collect();
        nodes.is_empty() || seen.insert(nodes)
    });
    let combine = |(name, (device_edits, mut shared)): (String, (Edits, Edits))| {
        shared.add(&device_edits);
        (name, shared)
    };
    Inventory { devices: devices.into_iter().map(combine).collect(), problems }
}

fn files_in(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths
        .filter(|path| {
            path.extension().is_some_and(|extension| extension == "json" || extension == "yaml")
        })
        .collect()
}

fn read(path: &Path) -> Result<File, CdiError> {
    let value = manifest::value_from_yaml(&fs::read_to_string(path)?)?;
    Ok(serde_json::from_value(value)?)
}

fn edits(spec: &ContainerEdits, warnings: &mut BTreeSet<String>) -> Result<Edits, CdiError> {
    let variable = |line: &String| {
        let (name, value) = line.split_once('=').ok_or_else(|| CdiError::Variable(line.clone()))?;
        Ok::<_, CdiError>((name.to_owned(), value.to_owned()))
    };
    let mount = |mount: &HostMount| Mount {
        source: mount.host_path.clone(),
        target: mount.container_path.clone(),
        read_only: mount.options.iter().any(|option| option == "ro"),
        ..Mount::default()
    };
    let mut edits = Edits {
        nodes: spec.device_nodes.iter().map(node).collect::<Result<_, _>>()?,
        mounts: spec.mounts.iter().map(mount).collect(),
        env: spec.env.iter().map(variable).collect::<Result<_, _>>()?,
        groups: spec.additional_gids.clone(),
        ..Edits::default()
    };
    spec.hooks.iter().try_for_each(|hook| emulate_hook(hook, &mut edits, warnings))?;
    Ok(edits)
}

fn node(node: &DeviceNode) -> Result<Mount, CdiError> {
    let source = node.host_path.clone().unwrap_or_else(|| node.path.clone());
    let kind = match fs::metadata(&source) {
        Ok(metadata) => metadata.file_type(),
        Err(cause) => return Err(CdiError::MissingNode { path: source, cause }),
    };
    if !kind.is_char_device() && !kind.is_block_device() {
        return Err(CdiError::NotADevice(source));
    }
    let granted = &node.permissions;
    if !granted.is_empty() && !['r', 'w'].iter().all(|access| granted.contains(*access)) {
        return Err(CdiError::Permissions { path: source, granted: granted.clone() });
    }
    // A read-only mount protects the host's node from chmod and chown; the device can still be
    // written.
    Ok(Mount { source, target: node.path.clone(), read_only: true, ..Mount::default() })
}

/// Reproduces a hook's effects. Its arguments are those of `nvidia-cdi-hook COMMAND` or
/// `nvidia-ctk hook COMMAND`.
fn emulate_hook(
    hook: &Hook,
    edits: &mut Edits,
    warnings: &mut BTreeSet<String>,
) -> Result<(), CdiError> {
    let mut args = hook.args.iter().skip(1).map(String::as_str).skip_while(|word| *word == "hook");
    let command = args.next().unwrap_or_default();
    // A flag's value is the next word, or follows an equals sign.
    let args: Vec<&str> = args
        .flat_map(|word| word.splitn(if word.starts_with("--") { 2 } else { 1 }, '='))
        .collect();
    let values = |flag: &str| -> Vec<&str> {
        args.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1]).collect()
    };
    match command {
        "create-symlinks" => {
            for link in values("--link") {
                let (target, path) =
                    link.split_once("::").ok_or_else(|| CdiError::Link(link.to_owned()))?;
                edits.links.push(Link { path: path.into(), target: target.into() });
            }
        }
        "update-ldcache" => {
            for dir in values("--folder") {
                edits.library_dirs.push(dir.to_owned());
                let links = library_links(Path::new(dir), &edits.mounts);
                edits.links.extend(links);
            }
        }
        _ if OPTIONAL_HOOKS.contains(&command) => {}
        _ if NVIDIA_PROGRAMS.iter().any(|program| Path::new(&hook.path).ends_with(program)) => {
            warnings.insert(format!("the hook {} {command} is skipped", hook.path));
        }
        _ => return Err(CdiError::Hook(format!("{} {command}", hook.path))),
    }
    Ok(())
}

/// The links that `ldconfig` would create in `dir` for the mounted libraries: those that it has created on the host.
fn library_links(dir: &Path, mounts: &[Mount]) -> Vec<Link> {
    let libraries = || mounts.iter().filter(|mount| mount.target.parent() == Some(dir));
    let host_dirs: BTreeSet<&Path> =
        libraries().filter_map(|mount| mount.source.parent()).collect();
    let entries = host_dirs.into_iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten();
    let link = |entry: fs::DirEntry| {
        let link_target = entry.path().with_file_name(fs::read_link(entry.path()).ok()?);
        let library = libraries().find(|mount| mount.source == link_target)?;
        Some(Link { path: dir.join(entry.file_name()), target: library.target.clone() })
    };
    entries.flatten().filter_map(link).collect()
}
