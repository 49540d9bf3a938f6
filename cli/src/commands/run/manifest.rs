//! Builds a pod from the arguments of `bossctl run`. Pure: the caller passes in file contents and
//! environment variables.

use boss_client::sandbox::name_of;
pub(in crate::commands) use boss_gateway::options::bytes;
use boss_gateway::options::cores;
use boss_proto::{
    annotations,
    intent::{ArtifactType, NetworkMode, RestartPolicy, SandboxClass},
    v1::{
        Artifact, Container, EmptyDirVolume, EnvVar, HostPathVolume, Network, ObjectMeta,
        PersistentVolumeClaimVolume, Pod, PodSpec, ResourceList, Resources, SecurityContext,
        Volume, VolumeMount,
    },
};
use bossctl_args as args;
use bossctl_runtime::Failure;

use super::{ports, settings};
use crate::commands::variables;

/// Seconds between the stop signal and SIGKILL, as in `docker stop`.
const GRACE_SECONDS: u32 = 10;

/// The inputs that a pod needs besides the command line.
pub(super) struct RunContext<'a> {
    /// Looks up an environment variable of this process.
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
    /// The lines of every `--env-file`, each with its location.
    pub(super) env_lines: Vec<(String, String)>,
    /// A random number that makes the name unique and chooses node ports.
    pub(super) random: u64,
    /// Whether any node supports pod networking.
    pub(super) has_networks: bool,
}

/// Builds the pod that the command line describes.
pub(super) fn pod(args: &args::Run, context: &RunContext<'_>) -> Result<Pod, Failure> {
    // With only --isolation the class is empty, and the pod runs an image.
    let class = match &*args.class {
        "" => SandboxClass::Container,
        name => SandboxClass::from_user(name).map_err(|error| bad_option("--class", error))?,
    };
    let (image, command_args) = match (class, &args.image_and_command[..]) {
        (SandboxClass::Process, rest) => ("", rest),
        (_, [option, ..]) if option.starts_with('-') => {
            let reason = "bossctl run has no such option";
            return Err(bad_option(option, reason).with_hint("bossctl run --help"));
        }
        (_, rest) if args.rootfs.is_some() => ("", rest),
        (_, [name, option, ..]) if option == "--image" || option.starts_with("--image=") => {
            let image = option.strip_prefix("--image=").unwrap_or("IMAGE");
            let reason = "the image is a positional argument, as with docker";
            return Err(bad_option("--image", reason)
                .with_hint(format!("bossctl run --name {name} {image}")));
        }
        (_, [image, rest @ ..]) => (image.as_str(), rest),
        (_, []) => return Err(bad_option("IMAGE", "the argument is required")),
    };
    let name = match &args.name {
        Some(name) => name.clone(),
        None => name_of(args.image_and_command.first().map_or("", String::as_str), context.random),
    };
    let (volumes, volume_mounts) = volumes(&args.volume)?;
    let (command, program_args) = program(class, args.entrypoint.as_deref(), command_args);
    let container = Container {
        name: "main".to_owned(),
        image: image.to_owned(),
        command,
        args: program_args,
        env: environment(args, context)?,
        working_dir: args.workdir.clone().unwrap_or_default(),
        resources: resources(args),
        security_context: args.user.as_deref().map(user),
        image_pull_policy: pull_policy(args, image).to_owned(),
        stdin: args.interactive,
        // In the foreground, stdin is closed when the client disconnects.
        stdin_once: args.interactive && !args.detach,
        tty: args.tty,
        volume_mounts,
        ports: ports::from_args(args, context.random)?,
        ..Container::default()
    };
    let labels = args.label.iter().map(|label| {
        let (name, value) = label.split_once('=').unwrap_or((label, ""));
        (name.to_owned(), value.to_owned())
    });
    let mut spec = PodSpec {
        // Keep the user's spelling, so that the servers can warn about aliases.
        sandbox_class: if args.rootfs.is_some() { class.to_string() } else { args.class.clone() },
        node_selector: boss_client::platform::node_selector(args.platform.clone()),
        runtime_class_name: args.provider.runtime.clone().unwrap_or_default(),
        isolation: args.provider.isolation.clone().unwrap_or_default(),
        restart_policy: restart_policy(&args.restart)?.to_string(),
        termination_grace_period_seconds: Some(args.stop_timeout.unwrap_or(GRACE_SECONDS)),
        network: network(class, args, context.has_networks),
        ttl_seconds_after_finished: ttl(args),
        artifact: args.rootfs.as_deref().map(|dir| rootfs(class, dir)).transpose()?,
        containers: vec![container],
        volumes,
        ..PodSpec::default()
    };
    settings::apply(&args.settings, &mut spec)?;
    crate::commands::lifetime::apply(&args.lifetime, &mut spec);
    let flags = [
        (!args.detach && !args.dry_run.is_enabled()).then_some(annotations::AWAITS_ATTACH),
        args.rm.then_some(annotations::REMOVE_WHEN_STOPPED),
        (!args.volume.is_empty()).then_some(annotations::POPULATE_VOLUMES),
    ];
    let flags = flags.into_iter().flatten().map(|name| (name.to_owned(), "true".to_owned()));
    let metadata = ObjectMeta {
        name,
        labels: labels.collect(),
        annotations: flags.collect(),
        ..ObjectMeta::default()
    };
    Ok(Pod { metadata: Some(metadata), spec: Some(spec), ..Pod::default() })
}

fn rootfs(class: SandboxClass, dir: &str) -> Result<Artifact, Failure> {
    if !matches!(class, SandboxClass::Container | SandboxClass::Vm) {
        return Err(bad_option("--rootfs", format!("class {class} cannot run from a directory")));
    }
    if !dir.starts_with('/') {
        return Err(bad_option("--rootfs", "the path must be an absolute path on the node"));
    }
    let r#type = ArtifactType::RootFsImage.to_string();
    Ok(Artifact { r#type, path: dir.to_owned(), ..Artifact::default() })
}

pub(super) fn bad_option(option: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::bad_input(format!("cannot use {option}"), reason)
}

/// Returns the container's command and arguments. An empty command selects the image's entrypoint.
fn program(
    class: SandboxClass,
    entrypoint: Option<&str>,
    args: &[String],
) -> (Vec<String>, Vec<String>) {
    let args: Vec<String> = args.iter().map(|word| escape_variables(word)).collect();
    match entrypoint {
        Some("") => (args, Vec::new()),
        Some(program) => (vec![escape_variables(program)], args),
        None if class == SandboxClass::Process => (args, Vec::new()),
        None => (Vec::new(), args),
    }
}

/// Escapes `$`: a manifest expands `$(NAME)`, but on a command line it is literal text.
fn escape_variables(text: &str) -> String {
    if text.contains("$(") || text.contains("$$") {
        text.replace('$', "$$")
    } else {
        text.to_owned()
    }
}

fn environment(args: &args::Run, context: &RunContext<'_>) -> Result<Vec<EnvVar>, Failure> {
    let all = variables::merge(&context.env_lines, &args.env, context.variable)?.into_iter();
    Ok(all
        .map(|(name, value)| EnvVar { name, value: escape_variables(&value), ..EnvVar::default() })
        .collect())
}

fn resources(args: &args::Run) -> Option<Resources> {
    let limits = ResourceList {
        cpu: args.cpus.as_deref().map(cores).unwrap_or_default(),
        memory: args.memory.as_deref().map(bytes).unwrap_or_default(),
        gpu: args.gpus.map(|count| count.to_string()).unwrap_or_default(),
        ..ResourceList::default()
    };
    let has_limits = args.cpus.is_some() || args.memory.is_some() || args.gpus.is_some();
    has_limits.then(|| Resources { limits: Some(limits), ..Resources::default() })
}

/// Parses `--user`. User and group names are resolved later, from the image.
fn user(text: &str) -> SecurityContext {
    let (user, group) = match text.split_once(':') {
        Some((user, group)) => (user.parse(), group.parse().map(Some)),
        None => (text.parse(), Ok(None)),
    };
    match (user, group) {
        (Ok(user), Ok(run_as_group)) => {
            SecurityContext { run_as_user: Some(user), run_as_group, ..SecurityContext::default() }
        }
        _ => SecurityContext { run_as_user_name: text.to_owned(), ..SecurityContext::default() },
    }
}

fn pull_policy(args: &args::Run, image: &str) -> &'static str {
    match &*args.pull {
        _ if image.is_empty() => "",
        "always" => "Always",
        "never" => "Never",
        _ => "IfNotPresent",
    }
}

fn restart_policy(text: &str) -> Result<RestartPolicy, Failure> {
    match text.split(':').next().unwrap_or_default() {
        "no" => Ok(RestartPolicy::Never),
        "on-failure" => Ok(RestartPolicy::OnFailure),
        "always" | "unless-stopped" => Ok(RestartPolicy::Always),
        _ => Err(bad_option("--restart", format!("{text:?} must be no, on-failure or always"))),
    }
}

/// How long a finished `--rm` pod is kept, so that a disconnected client can still fetch the exit
/// code.
const RM_TTL_SECONDS: u32 = 300;

fn ttl(args: &args::Run) -> Option<u32> {
    match args.ttl {
        Some(ttl) => Some(u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)),
        None if args.rm && args.detach => Some(0),
        // This command deletes the pod on exit. The TTL covers the case that it is killed or
        // detaches.
        None => args.rm.then_some(RM_TTL_SECONDS),
    }
}

/// Chooses the network. As in Docker, containers can reach the internet by default.
fn network(class: SandboxClass, args: &args::Run, has_networks: bool) -> Option<Network> {
    let nat = || NetworkMode::Nat.to_string();
    let needs_network =
        !args.publish.is_empty() || !args.egress.is_empty() || args.outbound.is_set();
    let mode = match &args.network {
        // Docker's names for a private network with NAT.
        Some(mode) if matches!(&**mode, "bridge" | "default") => nat(),
        Some(mode) => mode.clone(),
        None if matches!(
            class,
            SandboxClass::Container | SandboxClass::Microvm | SandboxClass::Vm
        ) && (has_networks || needs_network) =>
        {
            nat()
        }
        None if class == SandboxClass::Wasm && needs_network => nat(),
        // Admission rejects them for other classes, instead of their being ignored.
        None if args.outbound.is_set() => nat(),
        None => return None,
    };
    Some(Network { mode, egress: args.egress.clone(), ..args.outbound.network() })
}

fn volumes(texts: &[String]) -> Result<(Vec<Volume>, Vec<VolumeMount>), Failure> {
    let parsed = texts.iter().enumerate().map(|(index, text)| volume(index, text));
    Ok(parsed.collect::<Result<Vec<_>, _>>()?.into_iter().unzip())
}

/// Parses one `--volume`. An absolute source is a host path, a name is a claim, and no source means
/// an emptyDir.
fn volume(index: usize, text: &str) -> Result<(Volume, VolumeMount), Failure> {
    let (source, rest) = match text.split_once(':') {
        Some((source, rest)) => (Some(source), rest),
        None => (None, text),
    };
    let (mount_path, options) = rest.split_once(':').unwrap_or((rest, ""));
    let is_absolute = |path: &str| path.starts_with('/');
    let read_only = options.split(',').any(|option| option == "ro");
    let is_unknown = |option: &str| !matches!(option, "" | "ro" | "rw" | "z" | "Z");
    if !is_absolute(mount_path) || options.split(',').any(is_unknown) {
        let reason =
            format!("{text:?} does not match [NAME:|/DIRECTORY:]/DIRECTORY, with an optional :ro");
        return Err(bad_option("--volume", reason));
    }
    let mut volume = Volume { name: format!("volume-{}", index + 1), ..Volume::default() };
    match source {
        None => volume.empty_dir = Some(EmptyDirVolume::default()),
        Some(path) if is_absolute(path) => {
            volume.host_path =
                Some(HostPathVolume { path: path.to_owned(), ..HostPathVolume::default() });
        }
        Some(path) if path.starts_with('.') || path.starts_with('~') => {
            let reason = format!("{path:?} is relative, and the directory is on the node");
            return Err(bad_option("--volume", reason).with_hint("use an absolute path"));
        }
        Some(claim) => {
            volume.persistent_volume_claim =
                Some(PersistentVolumeClaimVolume { claim_name: claim_name(claim), read_only });
        }
    }
    let mount = VolumeMount {
        name: volume.name.clone(),
        mount_path: mount_path.to_owned(),
        read_only,
        ..VolumeMount::default()
    };
    Ok((volume, mount))
}

/// Converts a Docker volume name, which may have capitals and underscores, to a claim name. The
/// hash keeps `my_data` and `my-data` apart.
fn claim_name(volume: &str) -> String {
    let plain = volume.to_ascii_lowercase().replace('_', "-");
    if plain == volume {
        return plain;
    }
    let digest = ring::digest::digest(&ring::digest::SHA256, volume.as_bytes());
    let hash = digest.as_ref().iter().take(4).fold(0, |hash, byte| hash << 8 | u32::from(*byte));
    format!("{plain}-{hash:08x}")
}

#[cfg(test)]
mod tests;
