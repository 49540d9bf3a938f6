//! Starts and removes a container through the Engine API of Docker or podman.

mod api;
mod images;

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_guest::server::Connection;
use boss_sandbox::{
    SandboxId,
    container::{
        Identity, Mount, Network, Security, UPPER,
        external::{self, Root},
    },
    files,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use self::api::Api;
use super::{
    name,
    shim::{AGENT, CPU_PERIOD_US, ContainerSpec, STEP_TIMEOUT, Started, with_timeout},
};
use crate::config::Docker;

/// The subdirectory of a sandbox that represents its writable layer, which the daemon holds. It
/// passes to the next sandbox of a stopped pod.
pub(super) const LAYER_DIR: &str = "docker";
const LAYER_FILE: &str = "layer.json";
/// The path at which the network holder container finds the pod's network namespace.
const NETNS_PATH: &str = "/dev/.boss-network";
/// The timeout for each request of a removal, which the pod's deletion waits for.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The location of a container's writable layer in the daemon.
#[derive(Serialize, Deserialize)]
pub(super) struct Layer {
    container: String,
    /// The image with the files of earlier sandboxes, if there were any.
    image: Option<String>,
    /// The container's overlayfs upper directory, once it has started.
    pub(super) upper: Option<PathBuf>,
}

impl Layer {
    pub(super) fn read(dir: &Path) -> Option<Self> {
        files::read(&dir.join(LAYER_DIR), LAYER_FILE).ok().flatten()
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        files::write(&dir.join(LAYER_DIR), LAYER_FILE, self)
    }
}

pub(super) async fn start(docker: &Docker, spec: &ContainerSpec<'_>) -> io::Result<Started> {
    let api = Api { socket: &docker.socket, timeout: STEP_TIMEOUT };
    let started = create_and_start(api, spec).await;
    // The container has its own mounts by now. On failure, the removal of the sandbox retries.
    let _ = external::unstage(&spec.launch.staging);
    started
}

async fn create_and_start(api: Api<'_>, spec: &ContainerSpec<'_>) -> io::Result<Started> {
    let dir = spec.dir;
    let name = &spec.name;
    let is_podman = api.get("/version").await?["Components"].to_string().contains("Podman");
    let root = mount_root(spec)?;
    let image = images::import(api, &spec.launch.root, &root).await?;
    let previous_layer = Layer::read(dir);
    let committed = match &previous_layer {
        Some(previous_layer) => Some(commit(api, previous_layer).await?),
        None => None,
    };

    let mut mounts = spec.mounts();
    let volumes = mounts.len();
    if spec.container.network == Network::Nat {
        let source = spec.launch.root.network.clone().ok_or(io::ErrorKind::NotFound)?;
        mounts.push(Mount { source, target: NETNS_PATH.into(), ..Mount::default() });
    }
    let staged = mounts.iter().zip(external::stage(&mounts, &spec.launch.staging)?);
    let binds: Vec<Value> = staged
        .map(|(mount, source)| json!({"Type": "bind", "Source": source, "Target": mount.target, "ReadOnly": mount.read_only}))
        .collect();
    let mut config = config(spec, committed.as_ref().unwrap_or(&image), &root.identity, is_podman)?;
    config["HostConfig"]["Mounts"] = json!(binds[..volumes]);
    // The systemd driver accepts only a slice as the parent.
    if api.get("/info").await?["CgroupDriver"] == "cgroupfs" {
        config["HostConfig"]["CgroupParent"] = json!(spec.cgroup_parent);
    }
    // The network holder needs only the last two bind mounts: the guest agent binary and the pod's
    // network namespace.
    let holder = match spec.container.network {
        Network::Nat => Some(start_network_holder(api, spec, &image, &binds[volumes - 1..]).await?),
        Network::None | Network::Host => None,
    };
    api.post(&format!("/containers/create?name={name}"), Some(&config)).await?;
    let mut layer = Layer { container: name.clone(), image: committed, upper: None };
    layer.write(dir)?;
    let stream = api.attach(name).await?;
    api.post(&format!("/containers/{name}/start"), None).await?;
    drop(holder);
    if let Some(previous_layer) = previous_layer {
        // If this fails, the previous container is removed later, with its sandbox or by garbage
        // collection.
        let _ = remove_container(api, &previous_layer.container).await;
    }

    let inspected = api.get(&format!("/containers/{name}/json")).await?;
    let pid = inspected["State"]["Pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    let (Some(pid @ 1..), Some(id)) = (pid, inspected["Id"].as_str().filter(|id| !id.is_empty()))
    else {
        return Err(io::Error::other(format!(
            "the guest agent has exited with {}",
            inspected["State"]["ExitCode"]
        )));
    };
    // With the containerd image store, the default since Docker 29, there is no `GraphDriver`.
    let mountinfo = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let reported = inspected["GraphDriver"]["Data"]["UpperDir"].as_str();
    let Some(upper) = upper_dir(&mountinfo).or(reported) else {
        return Err(io::Error::other(
            "Docker's containers are not on overlayfs, without which disk limits cannot be \
             enforced: set \"storage-driver\" to \"overlay2\" in its daemon.json",
        ));
    };
    layer.upper = Some(upper.into());
    layer.write(dir)?;
    Ok(Started { stream, pid, id: id.to_owned() })
}

/// The upper directory of the root file system in a process's `mountinfo`, unless the path is
/// relative or escaped.
fn upper_dir(mountinfo: &str) -> Option<&str> {
    let root = mountinfo.lines().rfind(|line| line.split(' ').nth(4) == Some("/"))?;
    let mut options = root.rsplit(' ').next()?.split(',');
    let upper = options.find_map(|option| option.strip_prefix("upperdir="))?;
    (upper.starts_with('/') && !upper.contains('\\')).then_some(upper)
}

/// Mounts the image on a separate thread, since this one must stay in the daemon's mount namespace.
fn mount_root(spec: &ContainerSpec<'_>) -> io::Result<Root> {
    let root = &spec.launch.root;
    fs::create_dir_all(root.files.join(UPPER))?;
    let security = Security { read_only_root: false, ..spec.container.security.clone() };
    let mounted = std::thread::scope(|scope| scope.spawn(|| Root::mount(root, &security)).join());
    mounted.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Commits the pod's stopped container as an image with its files.
async fn commit(api: Api<'_>, previous_layer: &Layer) -> io::Result<String> {
    let path = format!("/commit?container={}&pause=false", previous_layer.container);
    let response = Api { timeout: images::COPY_TIMEOUT, ..api }.post(&path, Some(&json!({}))).await;
    let id = response.and_then(|body| {
        body["Id"].as_str().map(str::to_owned).ok_or(io::ErrorKind::InvalidData.into())
    });
    id.map_err(|error| {
        io::Error::other(format!("cannot take over the files of the stopped container: {error}"))
    })
}

/// Starts the network holder. Docker cannot put a container into an existing network namespace,
/// only into that of another container. So a container that runs only the guest agent enters the
/// pod's namespace, and exits when the returned connection is dropped.
async fn start_network_holder(
    api: Api<'_>,
    spec: &ContainerSpec<'_>,
    image: &str,
    mounts: &[Value],
) -> io::Result<Connection> {
    let name = holder_name(&spec.name);
    let mut config = base_config(spec, image, &[AGENT, boss_guest::HOLD_NETWORK, NETNS_PATH]);
    config["Hostname"] = json!(spec.container.hostname);
    let host = &mut config["HostConfig"];
    (host["NetworkMode"], host["CapAdd"]) = (json!("none"), json!(["CAP_SYS_ADMIN"]));
    host["Mounts"] = json!(mounts);
    api.post(&format!("/containers/create?name={name}"), Some(&config)).await?;
    let mut stream = api.attach(&name).await?;
    api.post(&format!("/containers/{name}/start"), None).await?;
    with_timeout("the guest agent", stream.read_u8()).await.map_err(|error| {
        io::Error::other(format!("a container cannot enter the pod's network namespace: {error}"))
    })?;
    Ok(stream)
}

fn holder_name(container: &str) -> String {
    format!("{container}-network")
}

fn base_config(spec: &ContainerSpec<'_>, image: &str, entrypoint: &[&str]) -> Value {
    json!({
        "Image": image,
        "Entrypoint": entrypoint,
        "Labels": {images::POD_LABEL: images::label(spec.dir.parent().unwrap_or(spec.dir))},
        "AttachStdin": true,
        "OpenStdin": true,
        "StdinOnce": true,
        // The container's output is the guest protocol, so it must not be logged.
        "HostConfig": {"LogConfig": {"Type": "none"}, "CapDrop": ["ALL"], "IpcMode": "private"},
    })
}

fn config(
    spec: &ContainerSpec<'_>,
    image: &str,
    identity: &Identity,
    is_podman: bool,
) -> io::Result<Value> {
    let container = spec.container;
    let security = &spec.container.security;
    let mut config = base_config(spec, image, &[AGENT, boss_guest::STDIO]);
    config["User"] = json!(format!("{}:{}", identity.uid, identity.gid));
    config["WorkingDir"] = json!(spec.working_dir);
    // Docker uses the host name of the container whose network is shared, and rejects another.
    if is_podman || container.network != Network::Nat {
        config["Hostname"] = json!(container.hostname);
    }
    let profile = match external::seccomp_profile(security)? {
        None => "unconfined".to_owned(),
        Some(profile) if is_podman => {
            let file = spec.dir.join("seccomp.json");
            fs::write(&file, profile.to_string())?;
            file.display().to_string()
        }
        Some(profile) => profile.to_string(),
    };
    let mut options = vec![format!("seccomp={profile}")];
    options.extend(security.no_new_privileges.then(|| "no-new-privileges".to_owned()));
    // podman would make the capabilities ambient, so that a non-root user would have them.
    let capabilities =
        if is_podman && identity.uid != 0 { Vec::new() } else { external::capabilities(security)? };
    let network = match container.network {
        Network::None => "none".to_owned(),
        Network::Host => "host".to_owned(),
        Network::Nat => format!("container:{}", holder_name(&spec.name)),
    };
    let limits = &spec.resources;
    // Use the shim's `oom_score_adj`, which is as close to the pod's value as this host permits.
    // The runtime would fail on a value that it is not allowed to set.
    let oom_score_adj = fs::read_to_string("/proc/self/oom_score_adj")?.trim().parse::<i32>().ok();
    for (key, value) in [
        ("NetworkMode", json!(network)),
        ("GroupAdd", json!(identity.groups.iter().map(u32::to_string).collect::<Vec<_>>())),
        ("CapAdd", json!(capabilities)),
        ("SecurityOpt", json!(options)),
        ("MaskedPaths", json!(external::masked_paths())),
        ("ReadonlyPaths", json!(external::read_only_paths())),
        ("ReadonlyRootfs", json!(security.read_only_root)),
        ("Memory", json!(limits.memory_bytes)),
        ("MemorySwap", json!(limits.memory_bytes)),
        ("CpuShares", json!(limits.cpu_shares)),
        ("CpuQuota", json!(limits.cpu_quota_us)),
        ("CpuPeriod", json!(limits.cpu_quota_us.map(|_| CPU_PERIOD_US))),
        ("OomScoreAdj", json!(oom_score_adj)),
        ("PidsLimit", json!(limits.tasks)),
    ] {
        config["HostConfig"][key] = value;
    }
    Ok(config)
}

/// Removes the sandbox's container, unless a later sandbox needs its writable layer. Also removes
/// any earlier container whose writable layer this sandbox inherited.
pub(super) async fn remove(
    docker: &Docker,
    id: &SandboxId,
    dir: &Path,
    state_dir: &Path,
) -> io::Result<()> {
    let api = Api { socket: &docker.socket, timeout: REMOVE_TIMEOUT };
    let container_name = name(id, dir);
    let siblings = fs::read_dir(dir.parent().unwrap_or(dir))?.flatten().map(|entry| entry.path());
    let others: Vec<Layer> = siblings
        .filter(|sibling| sibling != dir)
        .filter_map(|sibling| Layer::read(&sibling))
        .collect();
    if others.iter().all(|layer| layer.container != container_name) {
        remove_container(api, &container_name).await?;
    }
    if let Some(layer) = Layer::read(dir) {
        remove_container(api, &layer.container).await?;
        if let Some(image) = layer.image {
            api.delete(&format!("/images/{image}")).await?;
        }
    }
    images::collect_garbage(api, state_dir).await
}

async fn remove_container(api: Api<'_>, name: &str) -> io::Result<()> {
    api.delete(&format!("/containers/{name}?force=1")).await?;
    // Remove the holder last: podman keeps it while the other container exists.
    api.delete(&format!("/containers/{}?force=1", holder_name(name))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writable_layer_is_found_in_the_mounts_of_the_container() {
        let volume = "9 8 0:51 / /data rw - overlay overlay rw,upperdir=/other\n";
        let root =
            "8 7 0:50 / / rw - overlay overlay rw,lowerdir=/s/1/fs,upperdir=/s/2/fs,workdir=/w\n";
        assert_eq!(upper_dir(&format!("{root}{volume}")), Some("/s/2/fs"));
        assert_eq!(upper_dir(&format!("8 7 0:50 /a / rw - btrfs /dev/sda rw\n{volume}")), None);
    }
}
