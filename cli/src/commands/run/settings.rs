//! Maps the less common options of `docker run` to pod fields. Pure. The servers validate the
//! values.

use boss_proto::v1::{
    Container, EmptyDirVolume, HostAlias, PodSpec, Rlimit, SeccompProfile, SecurityContext, Volume,
    VolumeMount,
};
use bossctl_args::ContainerSettings;
use bossctl_runtime::Failure;

use super::manifest::{bad_option, bytes};

/// Applies the settings to a single-container pod.
pub(super) fn apply(settings: &ContainerSettings, spec: &mut PodSpec) -> Result<(), Failure> {
    spec.hostname = settings.hostname.clone().unwrap_or_default();
    spec.host_users = settings.isolate_user.then_some(false);
    spec.host_aliases =
        settings.add_host.iter().map(|entry| host(entry)).collect::<Result<_, _>>()?;
    if !settings.group_add.is_empty() {
        let context = spec.security_context.get_or_insert_default();
        context.supplemental_groups.clone_from(&settings.group_add);
    }
    let shm = settings.shm_size.as_ref().map(|size| format!("/dev/shm:size={size}"));
    let in_memory = settings.tmpfs.iter().chain(&shm).enumerate();
    let in_memory = in_memory.map(|(index, text)| tmpfs(index, text));
    let (volumes, mounts): (Vec<_>, Vec<_>) = in_memory.collect::<Result<_, _>>()?;
    spec.volumes.extend(volumes);
    let Some(container) = spec.containers.first_mut() else { return Ok(()) };
    let mut credentials = spec.network.iter().flat_map(|network| &network.credentials);
    let is_set = |name: &String| container.env.iter().any(|variable| variable.name == *name);
    if let Some(credential) = credentials.find(|credential| is_set(&credential.env)) {
        let problem = format!(
            "--env would replace the placeholder of {} with a value that the sandbox can read: remove one of them",
            credential.env
        );
        return Err(Failure::bad_input("cannot use --credential", problem));
    }
    container.volume_mounts.extend(mounts);
    apply_to_container(settings, container)
}

fn apply_to_container(
    settings: &ContainerSettings,
    container: &mut Container,
) -> Result<(), Failure> {
    container.init = settings.init;
    container.rlimits =
        settings.ulimit.iter().map(|ulimit| rlimit(ulimit)).collect::<Result<_, _>>()?;
    if let Some(signal) = &settings.stop_signal {
        let name = signal.to_ascii_uppercase();
        container.lifecycle.get_or_insert_default().stop_signal =
            format!("SIG{}", name.trim_start_matches("SIG"));
    }
    let context = security(settings, container.security_context.take().unwrap_or_default())?;
    container.security_context =
        Some(context).filter(|context| *context != SecurityContext::default());
    Ok(())
}

fn security(
    settings: &ContainerSettings,
    mut context: SecurityContext,
) -> Result<SecurityContext, Failure> {
    context.privileged = settings.privileged.then_some(true);
    context.read_only_root_filesystem = settings.read_only.then_some(true);
    let normalize = |name: &String| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned();
    if !settings.cap_add.is_empty() || !settings.cap_drop.is_empty() {
        let capabilities = context.capabilities.get_or_insert_default();
        capabilities.add = settings.cap_add.iter().map(normalize).collect();
        capabilities.drop = settings.cap_drop.iter().map(normalize).collect();
    }
    let seccomp =
        |name: &str| Some(SeccompProfile { r#type: name.to_owned(), ..Default::default() });
    for option in &settings.security_opt {
        match &*option.replace(':', "=") {
            "no-new-privileges" | "no-new-privileges=true" => {
                context.allow_privilege_escalation = Some(false);
            }
            "seccomp=unconfined" => context.seccomp_profile = seccomp("Unconfined"),
            "seccomp=builtin" => context.seccomp_profile = seccomp("RuntimeDefault"),
            "run-as-non-root" => context.run_as_non_root = Some(true),
            _ => {
                let hint =
                    "use no-new-privileges, run-as-non-root, seccomp=builtin or seccomp=unconfined";
                return Err(
                    bad_option("--security-opt", format!("{option:?} is unknown")).with_hint(hint)
                );
            }
        }
    }
    Ok(context)
}

/// Parses `db:10.0.0.1` or `db=::1`.
fn host(text: &str) -> Result<HostAlias, Failure> {
    let (name, address) = text
        .split_once([':', '='])
        .ok_or_else(|| bad_option("--add-host", format!("{text:?} does not match NAME:ADDRESS")))?;
    let ip = address.trim_matches(['[', ']']).to_owned();
    Ok(HostAlias { ip, hostnames: vec![name.to_owned()] })
}

/// Parses `nofile=1024` or `nofile=1024:4096`. -1 means unlimited.
fn rlimit(text: &str) -> Result<Rlimit, Failure> {
    let number = |text: &str| if text == "-1" { Some(u64::MAX) } else { text.parse().ok() };
    let read = || {
        let (name, limits) = text.split_once('=')?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        Some(Rlimit { r#type: name.to_owned(), soft: number(soft)?, hard: number(hard)? })
    };
    read()
        .ok_or_else(|| bad_option("--ulimit", format!("{text:?} does not match NAME=SOFT[:HARD]")))
}

/// Parses `/run` or `/run:rw,size=64m`.
fn tmpfs(index: usize, text: &str) -> Result<(Volume, VolumeMount), Failure> {
    let (dir, options) = text.split_once(':').unwrap_or((text, ""));
    let mut memory = EmptyDirVolume { medium: "Memory".to_owned(), ..EmptyDirVolume::default() };
    for option in options.split(',').filter(|option| !matches!(*option, "" | "rw" | "exec")) {
        let size = option.strip_prefix("size=").ok_or_else(|| {
            bad_option("--tmpfs", format!("{option:?} is not supported: only size=BYTES is"))
        })?;
        memory.size_limit = bytes(size);
    }
    let name = format!("memory-{}", index + 1);
    let mount =
        VolumeMount { name: name.clone(), mount_path: dir.to_owned(), ..VolumeMount::default() };
    Ok((Volume { name, empty_dir: Some(memory), ..Volume::default() }, mount))
}
