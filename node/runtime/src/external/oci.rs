//! Starts and deletes a container through the command line of an OCI runtime.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use boss_sandbox::container::{
    Identity, Mount, Network,
    external::{self, Root},
};
use serde_json::{Value, json};
use tokio::{io::AsyncReadExt, process::Command};

use super::shim::{AGENT, CPU_PERIOD_US, ContainerSpec, Started, with_timeout};
use crate::config::OciRuntime;

/// The subdirectories of a sandbox for the bundle and for the runtime's own state.
const BUNDLE: &str = "bundle";
const STATE: &str = "runtime";
/// The maximum length of a runtime's error message.
const MESSAGE_BYTES_MAX: u64 = 2_048;
/// The timeout for reading that message: a process that the runtime left behind may keep its
/// standard error open.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn start(runtime: &OciRuntime, spec: &ContainerSpec<'_>) -> io::Result<Started> {
    let root_fs = &spec.launch.root;
    let security = &spec.container.security;
    let root = Root::mount(root_fs, security)?;
    root.install_ca(spec.container)?;
    let mut mounts = spec.mounts();
    if runtime.is_gvisor && mounts.iter().all(|mount| mount.target != Path::new("/tmp")) {
        // gVisor would keep an empty /tmp in memory, where a stopped pod loses it.
        root.create_tmp()?;
        let source = root_fs.files.clone();
        let read_only = security.read_only_root;
        let tmp = Mount {
            source,
            sub_path: "tmp".into(),
            target: "/tmp".into(),
            read_only,
            ..Mount::default()
        };
        mounts.insert(0, tmp);
    }
    let staged = external::stage(&mounts, &spec.launch.staging)?;
    let bundle = spec.dir.join(BUNDLE);
    fs::create_dir_all(&bundle)?;
    let config = config(runtime, spec, &root.identity, mounts.iter().zip(staged))?;
    fs::write(bundle.join("config.json"), config.to_string())?;

    // Not `run`, which removes the cgroups before OOM kills can be read from them.
    let mut create = command(runtime, spec.dir, spec.container.network);
    create.arg("create").arg("--bundle").arg(&bundle).arg("--pid-file").arg(bundle.join("pid"));
    let mut child = create.arg(&spec.name).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let pipes = child.stdout.take().zip(child.stdin.take());
    let (output, input) = pipes.expect("stdin and stdout are piped");
    wait_for_success(runtime, child).await?;
    let pid = fs::read_to_string(bundle.join("pid"))?.trim().parse().map_err(io::Error::other)?;
    let mut start = command(runtime, spec.dir, spec.container.network);
    wait_for_success(runtime, start.arg("start").arg(&spec.name).spawn()?).await?;
    let stream = Box::new(tokio::io::join(output, input));
    Ok(Started { stream, pid, id: spec.name.clone() })
}

/// Removes the runtime's state and cgroups.
pub(super) async fn delete(runtime: &OciRuntime, name: &str, dir: &Path) -> io::Result<()> {
    if !dir.join(STATE).exists() {
        return Ok(());
    }
    let mut delete = command(runtime, dir, Network::None);
    wait_for_success(runtime, delete.args(["delete", "--force", name]).spawn()?).await
}

fn command(runtime: &OciRuntime, dir: &Path, network: Network) -> Command {
    let mut command = Command::new(&runtime.program);
    command.arg("--root").arg(dir.join(STATE));
    if runtime.is_gvisor {
        // gVisor's own network stack would remove the pod's addresses from the namespace, which
        // outlives this container.
        let network = if network == Network::None { "none" } else { "host" };
        command.arg(format!("--network={network}")).arg("--overlay2=none");
    }
    command.args(&runtime.args).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn wait_for_success(
    runtime: &OciRuntime,
    mut child: tokio::process::Child,
) -> io::Result<()> {
    let status = with_timeout(&runtime.name, child.wait()).await?;
    if status.success() {
        return Ok(());
    }
    let mut message = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        let mut stderr = stderr.take(MESSAGE_BYTES_MAX);
        let _ = tokio::time::timeout(MESSAGE_TIMEOUT, stderr.read_to_end(&mut message)).await;
    }
    let message = String::from_utf8_lossy(&message);
    Err(io::Error::other(format!("{} failed ({status}): {}", runtime.name, message.trim())))
}

fn config<'a>(
    runtime: &OciRuntime,
    spec: &ContainerSpec<'_>,
    identity: &Identity,
    staged: impl Iterator<Item = (&'a Mount, PathBuf)>,
) -> io::Result<Value> {
    let container = spec.container;
    let security = &spec.container.security;
    let bounding = external::capabilities(security)?;
    let granted = if identity.uid == 0 { &bounding[..] } else { &[][..] };
    let mut mounts = system_mounts();
    mounts.extend(staged.map(|(mount, source)| {
        let options = ["rbind", "nosuid", "nodev", if mount.read_only { "ro" } else { "rw" }];
        json!({"destination": mount.target, "type": "bind", "source": source, "options": options})
    }));
    let mut namespaces =
        ["pid", "ipc", "uts", "mount", "cgroup"].map(|kind| json!({"type": kind})).to_vec();
    let mut sysctl = json!({});
    match container.network {
        Network::Host => {}
        Network::None => {
            namespaces.push(json!({"type": "network"}));
            sysctl["net.ipv4.ip_unprivileged_port_start"] = json!("0");
        }
        Network::Nat => {
            let path = spec.launch.root.network.as_ref().ok_or(io::ErrorKind::NotFound)?;
            namespaces.push(json!({"type": "network", "path": path}));
        }
    }
    let limits = &spec.resources;
    let mut config = json!({
        "ociVersion": "1.0.2",
        "hostname": container.hostname,
        "root": {"path": spec.launch.root.files, "readonly": security.read_only_root},
        "process": {
            "args": [AGENT, boss_guest::STDIO],
            "env": [],
            "cwd": spec.working_dir,
            "user": {"uid": identity.uid, "gid": identity.gid, "additionalGids": identity.groups},
            "capabilities": {"bounding": bounding, "permitted": granted, "effective": granted},
            "noNewPrivileges": security.no_new_privileges,
        },
        "mounts": mounts,
        "linux": {
            "namespaces": namespaces,
            "sysctl": sysctl,
            "cgroupsPath": spec.cgroup_parent.clone().unwrap_or_default().join(&spec.name),
            "resources": {
                "devices": [{"allow": false, "access": "rwm"}],
                "memory": {"limit": limits.memory_bytes, "swap": limits.memory_bytes},
                "cpu": {
                    "shares": limits.cpu_shares,
                    "quota": limits.cpu_quota_us,
                    "period": limits.cpu_quota_us.map(|_| CPU_PERIOD_US),
                },
                "pids": limits.tasks.map(|limit| json!({"limit": limit})),
            },
        },
    });
    // gVisor has its own /proc, /sys and system calls.
    if !runtime.is_gvisor {
        config["linux"]["maskedPaths"] = json!(external::masked_paths());
        config["linux"]["readonlyPaths"] = json!(external::read_only_paths());
        config["linux"]["seccomp"] = json!(external::seccomp_profile(security)?);
    }
    if spec.launch.root.has_apparmor_profile {
        config["process"]["apparmorProfile"] = json!(boss_base::apparmor::PROFILE);
    }
    Ok(config)
}

fn system_mounts() -> Vec<Value> {
    let mounts = [
        ("/proc", "proc", "nosuid,noexec,nodev"),
        ("/sys", "sysfs", "nosuid,noexec,nodev,ro"),
        ("/dev", "tmpfs", "nosuid,mode=755,size=64m"),
        ("/dev/pts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5,max=1024"),
        ("/dev/shm", "tmpfs", "nosuid,noexec,nodev,mode=1777,size=64m"),
    ];
    let mount = |(path, kind, options): (&str, &str, &str)| {
        let options: Vec<&str> = options.split(',').collect();
        json!({"destination": path, "type": kind, "source": kind, "options": options})
    };
    mounts.map(mount).into()
}
