//! A container's mounts: volumes are claims, bind mounts are `hostPath` volumes or
//! [synchronized](crate::binds), and tmpfs mounts are `emptyDir` volumes in memory.

mod agent;
mod parse;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use boss_policy::profile::ALLOW_HOST_PATH_ANNOTATION;
use boss_proto::{annotations::POPULATE_VOLUMES, v1};
use http::StatusCode;
use serde_json::{Value, json};

pub(crate) use self::parse::parse_size;
use self::parse::{HostConfig, Mount, Mounts, Source};
use crate::{
    annotations,
    binds::{self, Bind},
    container::Container,
    engine::Engine,
    error::{Error, Result},
    ids, local_node, request,
    volumes::{self, Volume},
};

const ANNOTATION: &str = "boss.dev/docker-mounts";
const PROJECT_LABEL: &str = "com.docker.compose.project";
const MOUNTS_MAX: usize = 64;

/// The bind mounts that a container gets from others, with `VolumesFrom`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum InheritedBinds {
    None,
    /// All are `hostPath` volumes of their pods, so admission has allowed them.
    Admitted,
    /// One is only in an annotation, which every editor of the namespace can write.
    Unverified,
}

/// Adds the mounts of a new container to its pod, and creates the volumes that do not exist. Returns
/// the bind mounts that must be synchronized.
pub(crate) async fn configure(engine: &Engine, container: &mut Container) -> Result<Vec<Bind>> {
    let (mounts, inherited) = requested(engine, &container.config).await?;
    if mounts.is_empty() {
        // A service with volumes may join this one's network, and then needs the same node.
        prefer_nodes_of_volumes(engine, container).await;
        return Ok(Vec::new());
    }
    let metadata = container.pod.metadata.get_or_insert_default();
    annotations::write(metadata, ANNOTATION, &mounts);
    if populates_volumes(&mounts)? {
        metadata.annotations.insert(POPULATE_VOLUMES.to_owned(), "true".to_owned());
    }
    let (bound, others): (Mounts, Mounts) =
        mounts.into_iter().partition(|(_, mount)| matches!(mount.source, Source::Bind { .. }));
    for (path, mount) in &others {
        add_to_pod(container.pod.spec.get_or_insert_default(), path, mount)?;
    }
    let mut binds = Vec::new();
    if !bound.is_empty() && !add_host_paths(engine, &mut container.pod, &bound, inherited).await? {
        // The other container's record could name any path on this machine.
        if inherited != InheritedBinds::None {
            let next_step = "give this container the bind mounts themselves";
            return Err(Error::unsupported("VolumesFrom with bind mounts", next_step));
        }
        let mut spec = Box::new(container.pod.spec.take().unwrap_or_default());
        let added = boss_base::tasks::spawn_blocking(move || {
            let mut binds = bound.iter().map(to_bind).collect::<Result<Vec<Bind>>>()?;
            binds::add_to_pod(&mut spec, &mut binds);
            Ok::<_, Error>((spec, binds))
        });
        (spec, binds) = added.await.map_err(Error::internal)??;
        container.pod.spec = Some(*spec);
    }
    prefer_node_of_project(container);
    prefer_nodes_of_volumes(engine, container).await;
    for settings in others.values().filter_map(Mount::volume) {
        Volume::ensure(engine, settings).await?;
    }
    Ok(binds)
}

fn to_bind((target, mount): (&String, &Mount)) -> Result<Bind> {
    match &mount.source {
        Source::Bind { path, propagation, create } if !propagation.ends_with("shared") => {
            Bind::new(path, target, mount.read_only, *create)
        }
        _ => Err(Error::unsupported(format!("shared propagation at {target}"), "remove it")),
    }
}

/// Collects the mounts of a request. Explicit ones take precedence over those of other containers,
/// and these over the image's volumes.
async fn requested(engine: &Engine, config: &Value) -> Result<(Mounts, InheritedBinds)> {
    let host: HostConfig = request::parse(&config["HostConfig"])?;
    if !matches!(host.volume_driver.as_str(), "" | "local") {
        return Err(Error::unsupported("HostConfig.VolumeDriver", "use local"));
    }
    check_count(host.volumes_from.len())?;
    let mut mounts = Mounts::new();
    for path in config["Volumes"].as_object().into_iter().flat_map(|paths| paths.keys()) {
        mounts.insert(parse::normalize(&format!("/{path}"))?, Mount::of_volume(""));
    }
    let mut inherited = InheritedBinds::None;
    for entry in &host.volumes_from {
        let (reference, mode) = entry.split_once(':').unwrap_or((entry, "rw"));
        // A 404 would make the client pull the image.
        let other = Container::find(engine, reference).await;
        let other =
            other.map_err(|error| Error::invalid(format!("HostConfig.VolumesFrom: {error}")))?;
        for (path, mut mount) in recorded(&other) {
            inherited = inherited.max(inheritance(&other.pod, &path, &mount));
            mount.read_only |= mode.split(',').any(|option| option == "ro");
            if !matches!(mount.source, Source::Tmpfs { .. }) {
                mounts.insert(path, mount);
            }
        }
    }
    mounts.extend(host.mounts()?);
    check_count(mounts.len())?;
    if mounts.contains_key("/") {
        return Err(Error::invalid("invalid mount: the destination can't be '/'"));
    }
    for mount in mounts.values_mut() {
        if let Source::Volume { settings, .. } = &mut mount.source {
            settings.name_if_anonymous(engine);
            settings.validate()?;
        }
    }
    Ok((mounts, inherited))
}

/// Compares a recorded mount with the spec of its pod.
fn inheritance(pod: &v1::Pod, target: &str, mount: &Mount) -> InheritedBinds {
    let Source::Bind { path, .. } = &mount.source else { return InheritedBinds::None };
    let is_admitted = pod.spec.iter().any(|spec| {
        let is_source = |name: &str| {
            let named = spec.volumes.iter().filter(|volume| volume.name == name);
            named.flat_map(|volume| &volume.host_path).any(|source| source.path == *path)
        };
        spec.containers.iter().flat_map(|container| &container.volume_mounts).any(|actual| {
            (&*actual.mount_path, actual.read_only) == (target, mount.read_only)
                && is_source(&actual.name)
        })
    });
    if is_admitted { InheritedBinds::Admitted } else { InheritedBinds::Unverified }
}

fn check_count(count: usize) -> Result<()> {
    if count > MOUNTS_MAX {
        return Err(Error::invalid(format!(
            "the container has {count} mounts, the limit is {MOUNTS_MAX}"
        )));
    }
    Ok(())
}

fn add_to_pod(spec: &mut v1::PodSpec, path: &str, mount: &Mount) -> Result<()> {
    let mut volume = v1::Volume { name: ids::object_name(path), ..Default::default() };
    let mut target = v1::VolumeMount {
        mount_path: path.to_owned(),
        read_only: mount.read_only,
        ..Default::default()
    };
    match &mount.source {
        Source::Volume { settings, subpath, .. } => {
            volume.name = ids::object_name(&settings.name);
            volume.persistent_volume_claim = Some(v1::PersistentVolumeClaimVolume {
                claim_name: volume.name.clone(),
                read_only: false,
            });
            target.sub_path.clone_from(subpath);
        }
        Source::Bind { path, propagation, create } => {
            volume.host_path = Some(host_path(path, *create)?);
            let propagation = match propagation.as_str() {
                "" | "private" | "rprivate" => "",
                "slave" | "rslave" => "HostToContainer",
                "shared" | "rshared" => "Bidirectional",
                other => return Err(Error::invalid(format!("invalid propagation mode {other:?}"))),
            };
            target.mount_propagation = propagation.to_owned();
        }
        Source::Tmpfs { bytes, options } => {
            let size_limit = if *bytes == 0 { String::new() } else { bytes.to_string() };
            volume.empty_dir = Some(v1::EmptyDirVolume {
                medium: "Memory".to_owned(),
                size_limit,
                mount_options: options.clone(),
            });
        }
    }
    target.name.clone_from(&volume.name);
    if !spec.volumes.contains(&volume) {
        spec.volumes.push(volume);
    }
    if let Some(main) = spec.containers.first_mut() {
        main.volume_mounts.push(target);
    }
    Ok(())
}

fn host_path(path: &str, create: bool) -> Result<v1::HostPathVolume> {
    let kind = match Path::new(path).try_exists() {
        Ok(false) if create => "DirectoryOrCreate",
        Ok(false) => {
            return Err(Error::invalid(format!("bind source path does not exist: {path}")));
        }
        // Without a type, the node would create a source that is deleted before the start.
        Ok(true) if !create && Path::new(path).is_dir() => "Directory",
        Ok(true) if !create && Path::new(path).is_file() => "File",
        // The node may see a path that this user cannot.
        Ok(true) | Err(_) => "",
    };
    Ok(v1::HostPathVolume { path: path.to_owned(), r#type: kind.to_owned() })
}

/// Whether empty volumes get the image's files. A pod has one setting for all of its volumes.
fn populates_volumes(mounts: &Mounts) -> Result<bool> {
    let choice = |mount: &Mount| match mount.source {
        Source::Volume { populate, .. } => Some(populate),
        Source::Bind { .. } | Source::Tmpfs { .. } => None,
    };
    let choices: BTreeSet<bool> = mounts.values().filter_map(choice).collect();
    if choices.len() > 1 {
        return Err(Error::unsupported("nocopy for only some volumes", "set it for all or none"));
    }
    Ok(choices.contains(&true))
}

/// Adds bind mounts as `hostPath` volumes if this machine is a node and policy allows them, and returns
/// whether it has.
async fn add_host_paths(
    engine: &Engine,
    pod: &mut v1::Pod,
    binds: &Mounts,
    inherited: InheritedBinds,
) -> Result<bool> {
    let mut candidate = Box::new(pod.clone());
    for (path, mount) in binds {
        add_to_pod(candidate.spec.get_or_insert_default(), path, mount)?;
    }
    let nodes = match local_node::require(engine, &mut candidate, "a hostPath", "").await {
        Err(error) if error.status == StatusCode::BAD_REQUEST => return Ok(false),
        found => found?,
    };
    let spec = candidate.spec.get_or_insert_default();
    let sources = spec.volumes.iter().flat_map(|volume| &volume.host_path);
    let paths: Vec<PathBuf> = sources.map(|source| PathBuf::from(&source.path)).collect();
    let is_shared = boss_base::tasks::spawn_blocking(move || agent::shares(&paths));
    if is_shared.await.map_err(Error::internal)?
        && inherited != InheritedBinds::Unverified
        && !Box::pin(local_node::needs_other_node(engine, spec, &nodes)).await?
    {
        let annotations = &mut candidate.metadata.get_or_insert_default().annotations;
        annotations.insert(ALLOW_HOST_PATH_ANNOTATION.to_owned(), "true".to_owned());
    }
    if local_node::is_denied(engine, pod, &candidate, "hostPath").await {
        return Ok(false);
    }
    *pod = *candidate;
    Ok(true)
}

/// Keeps the mounts of a Compose project on one node, because a later service may need several.
fn prefer_node_of_project(container: &mut Container) {
    let Some(project) = container.config["Labels"][PROJECT_LABEL].as_str() else { return };
    let label = ("boss.dev/docker-project".to_owned(), ids::object_name(project));
    container.pod.metadata.get_or_insert_default().labels.extend([label.clone()]);
    let term = v1::PodAffinityTerm {
        label_selector: Some(v1::LabelSelector {
            match_labels: [label].into(),
            ..Default::default()
        }),
        topology_key: local_node::HOSTNAME_LABEL.to_owned(),
        ..Default::default()
    };
    let affinity = container.pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    let preferred = &mut affinity.pod_affinity.get_or_insert_default().preferred;
    preferred.push(v1::PreferredPodTerm { weight: 100, pod_affinity_term: Some(term) });
}

/// Prefers the nodes that have the volumes of a Compose project, which outlive its containers.
async fn prefer_nodes_of_volumes(engine: &Engine, container: &mut Container) {
    let Some(project) = container.config["Labels"][PROJECT_LABEL].as_str() else { return };
    // A caller without volumes may not be allowed to list them.
    let nodes = Volume::nodes_with(engine, PROJECT_LABEL, project).await.unwrap_or_default();
    if !nodes.is_empty() {
        let affinity = container.pod.spec.get_or_insert_default().affinity.get_or_insert_default();
        let match_expressions = vec![v1::LabelRequirement {
            key: local_node::HOSTNAME_LABEL.to_owned(),
            operator: "In".to_owned(),
            values: nodes.into_iter().collect(),
        }];
        let preference = Some(v1::NodeSelectorTerm { match_expressions });
        affinity.preferred.push(v1::PreferredTerm { weight: 100, preference });
    }
}

/// Deletes the anonymous volumes of a removed container, unless other containers mount them.
pub(crate) async fn remove_anonymous(engine: &Engine, container: &Container) -> Result<()> {
    let mounts = recorded(container);
    let mut anonymous: Vec<_> = mounts.values().filter_map(Mount::volume).collect();
    anonymous.retain(|settings| settings.is_anonymous());
    if anonymous.is_empty() {
        return Ok(());
    }
    let mut users = volumes::users(engine).await?;
    for settings in anonymous {
        let users = users.remove(&settings.name).unwrap_or_default();
        if users.iter().all(|id| *id == container.id)
            && let Some(volume) = Volume::find(engine, &settings.name).await?
        {
            volume.delete(engine).await?;
        }
    }
    Ok(())
}

pub(crate) fn volume_names(container: &Container) -> BTreeSet<String> {
    recorded(container).values().filter_map(|mount| Some(mount.volume()?.name.clone())).collect()
}

/// Returns a container's `Mounts`.
pub(crate) fn describe(container: &Container) -> Value {
    let describe = |(path, Mount { source, read_only }): (String, Mount)| {
        let mut description = match source {
            Source::Volume { settings, .. } => json!({
                "Type": "volume", "Name": settings.name, "Driver": "local", "Source": "", "Propagation": "",
            }),
            Source::Bind { path, propagation, .. } => {
                let propagation = if propagation.is_empty() { "rprivate" } else { &propagation };
                json!({"Type": "bind", "Source": path, "Propagation": propagation})
            }
            Source::Tmpfs { .. } => json!({"Type": "tmpfs", "Source": "", "Propagation": ""}),
        };
        description["Destination"] = json!(path);
        description["Mode"] = json!(if read_only { "ro" } else { "rw" });
        description["RW"] = json!(!read_only);
        description
    };
    recorded(container).into_iter().map(describe).collect()
}

fn recorded(container: &Container) -> Mounts {
    annotations::read(container.pod.metadata.as_ref(), ANNOTATION).unwrap_or_default()
}
