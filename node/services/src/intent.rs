//! Translates a pod into the sandbox spec for a provider. Pure: no I/O and no clock.

mod container;
mod fields;
mod oom_score;
mod tmpfs;

use boss_proto::{
    annotations,
    disk_speed::DiskSpeed,
    features,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, RestartPolicy, RunState, SandboxClass},
    limits::GRACE_PERIOD_SECONDS_DEFAULT,
    quantity::Amounts,
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    spec::{Attachment, Limits, Rlimit},
};
use std::{collections::BTreeMap, time::Duration};

use fields::FieldContext;

/// The `PATH` used unless the pod sets one.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The reason why this node cannot run a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// A stable, machine-readable reason.
    pub reason: Reason,
    /// The details, and how to fix the problem.
    pub message: String,
}

impl Refusal {
    fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    /// Whether the refusal is due to the node's current state. A pod whose restart policy allows it
    /// waits for that to change.
    pub fn is_temporary(&self) -> bool {
        is_temporary(self.reason)
    }
}

/// See [`Refusal::is_temporary`].
pub fn is_temporary(reason: Reason) -> bool {
    matches!(reason, Reason::ProviderUnavailable | Reason::InsufficientResources)
}

/// The class that the pod asks for.
pub fn class(spec: &v1::PodSpec) -> Result<SandboxClass, Refusal> {
    use boss_proto::intent::ClassProblem;
    SandboxClass::resolve(spec).map_err(|problem| match problem {
        ClassProblem::Unsupported { .. } => {
            Refusal::new(Reason::UnsupportedClass, problem.to_string())
        }
        ClassProblem::Disagree { .. } => Refusal::new(Reason::InvalidSpec, problem.to_string()),
    })
}

/// Checks that `provider` is healthy and supports the pod's artifact, isolation level, seccomp
/// profiles and network mode.
pub fn check_provider(spec: &v1::PodSpec, provider: &v1::Provider) -> Result<(), Refusal> {
    let name = &provider.name;
    if !provider.healthy {
        let message = format!("provider {name} is not healthy: {}", provider.reason);
        return Err(Refusal::new(Reason::ProviderUnavailable, message));
    }
    check_artifact(spec, provider)?;
    check_isolation(spec, provider)?;
    // A server of an earlier release schedules the pod without this check.
    if let Some(needed) = features::localhost_seccomp_of(spec)
        && !needed.feature.is_offered_by(provider)
    {
        let message =
            format!("{} names a profile, which provider {name} cannot apply", needed.field);
        return Err(Refusal::new(Reason::InvalidSpec, message));
    }
    let mode = spec.network.as_ref().map(|network| network.mode.as_str()).unwrap_or_default();
    if !mode.is_empty() && !provider.network_modes.iter().any(|supported| supported == mode) {
        return Err(match mode.parse::<NetworkMode>() {
            // The node supported the mode when the pod was bound.
            Ok(_) => {
                let modes = provider.network_modes.join(", ");
                let problem = format!("provider {name} has no network mode {mode}, only {modes}");
                Refusal::new(Reason::ProviderUnavailable, problem)
            }
            Err(error) => Refusal::new(Reason::InvalidSpec, error.to_string()),
        });
    }
    Ok(())
}

fn check_artifact(spec: &v1::PodSpec, provider: &v1::Provider) -> Result<(), Refusal> {
    let requested =
        spec.artifact.as_ref().map(|artifact| artifact.r#type.as_str()).unwrap_or_default();
    if requested.is_empty()
        || provider.artifact_types.iter().any(|supported| supported == requested)
    {
        return Ok(());
    }
    let problem = match requested.parse::<ArtifactType>() {
        Ok(_) => {
            let supported = provider.artifact_types.join(", ");
            format!(
                "provider {} cannot run artifacts of type {requested}, only {supported}",
                provider.name
            )
        }
        Err(error) => error.to_string(),
    };
    Err(Refusal::new(Reason::UnsupportedArtifact, problem))
}

fn check_isolation(spec: &v1::PodSpec, provider: &v1::Provider) -> Result<(), Refusal> {
    if spec.isolation.is_empty() {
        return Ok(());
    }
    let mismatch = |message: String| Refusal::new(Reason::IsolationMismatch, message);
    let required: Isolation =
        spec.isolation.parse().map_err(|error| mismatch(format!("{error}")))?;
    let best =
        provider.isolation_levels.iter().filter_map(|level| level.parse::<Isolation>().ok()).max();
    match best {
        Some(best) if best >= required => Ok(()),
        _ => {
            let best = best.map_or("nothing", Isolation::as_str);
            Err(mismatch(format!(
                "the pod requires isolation {required} or higher, but provider {} offers {best}",
                provider.name
            )))
        }
    }
}

/// Returns the pod's restart policy; `Never` if it is unknown.
#[must_use]
pub fn restart_policy(spec: &v1::PodSpec) -> RestartPolicy {
    spec.restart_policy.parse().unwrap_or(RestartPolicy::Never)
}

/// Returns the pod's termination grace period.
#[must_use]
pub fn grace_period(pod: &v1::Pod) -> Duration {
    let from_spec = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let annotations = pod.metadata.as_ref().map(|metadata| &metadata.annotations);
    let requested = annotations
        .and_then(|annotations| annotations.get(annotations::GRACE)?.parse::<u32>().ok());
    Duration::from_secs(requested.or(from_spec).unwrap_or(GRACE_PERIOD_SECONDS_DEFAULT).into())
}

/// Returns the signal that the request to stop the pod has chosen.
pub fn stop_signal(pod: &v1::Pod) -> Option<i32> {
    let metadata =
        pod.metadata.as_ref().filter(|metadata| metadata.deletion_timestamp.is_none())?;
    let spec = pod.spec.as_ref().filter(|spec| RunState::of(spec) == Ok(RunState::Stopped))?;
    // Kill only the program: a microVM that is killed as a whole loses its page cache.
    let kill = (spec.keep_files_on_restart && grace_period(pod).is_zero()).then_some("KILL");
    let chosen = metadata.annotations.get(annotations::STOP_SIGNAL).map(String::as_str);
    Some(boss_sandbox::stop_signal::parse(chosen.or(kill)?)?.as_raw())
}

/// The properties of the node that are exposed to pods.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    /// The node's name.
    pub name: &'a str,
    /// The node's address; empty if it has none.
    pub address: &'a str,
    /// The resources available to pods.
    pub allocatable: Amounts,
}

/// One run of a container.
#[derive(Debug, Clone)]
pub struct Execution<'a> {
    /// The id of the execution's sandbox.
    pub id: SandboxId,
    /// The container's name.
    pub container: &'a str,
    /// The number of earlier executions.
    pub restarts: u32,
    /// The number of consecutive quick failures before this execution.
    pub failures_before: u32,
}

/// The role of a container in its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Runs to completion before the main containers.
    Init,
    /// Starts before the main containers and stops after them.
    Sidecar,
    /// Runs the pod's workload.
    Main,
    /// Was added for debugging. It runs once, and has no effect on the pod's phase.
    Ephemeral,
}

impl Role {
    /// Returns the role of an entry of `initContainers`.
    fn for_init_container(container: &v1::Container) -> Self {
        if container.restart_policy == "Always" { Self::Sidecar } else { Self::Init }
    }

    /// Whether the container is an entry of `initContainers`.
    pub fn is_init(self) -> bool {
        matches!(self, Self::Init | Self::Sidecar)
    }

    /// Returns the effective restart policy of this role, given the pod's policy.
    pub fn restart_policy(self, pod_policy: RestartPolicy) -> RestartPolicy {
        match (self, pod_policy) {
            (Self::Ephemeral, _) => RestartPolicy::Never,
            (Self::Sidecar, _) => RestartPolicy::Always,
            // An init container only needs to succeed once.
            (Self::Init, RestartPolicy::Always) => RestartPolicy::OnFailure,
            (Self::Init | Self::Main, pod_policy) => pod_policy,
        }
    }
}

/// The containers of a pod, in start order.
pub fn containers(spec: &v1::PodSpec) -> impl Iterator<Item = (Role, &v1::Container)> {
    let init = spec
        .init_containers
        .iter()
        .map(|container| (Role::for_init_container(container), container));
    init.chain(spec.containers.iter().map(|container| (Role::Main, container)))
        .chain(spec.ephemeral_containers.iter().map(|container| (Role::Ephemeral, container)))
}

/// The container of that name.
pub fn find_container<'a>(spec: &'a v1::PodSpec, name: &str) -> Option<&'a v1::Container> {
    containers(spec).map(|(_, container)| container).find(|container| container.name == name)
}

/// Builds the sandbox spec for one execution of a container of `pod`.
pub fn sandbox(pod: &v1::Pod, execution: Execution<'_>, node: Node<'_>) -> Result<Spec, Refusal> {
    let invalid = |message: &str| Refusal::new(Reason::InvalidSpec, message);
    let metadata = pod.metadata.clone().unwrap_or_default();
    let spec = pod.spec.as_ref().ok_or_else(|| invalid("the pod has no spec"))?;
    let default_container = v1::Container::default();
    let Execution { id, container, restarts, failures_before } = execution;
    let entry = containers(spec).find(|(_, candidate)| candidate.name == container);
    let (role, container) = entry.unwrap_or((Role::Main, &default_container));
    let has_own_link = !matches!(class(spec)?, SandboxClass::Process | SandboxClass::Remote)
        && container::network(spec) != boss_sandbox::container::Network::Host;
    if !has_own_link && boss_node_host::pod_network::bandwidth_limit(spec).is_some() {
        return Err(invalid("networkBandwidth cannot be limited on the host network or remotely"));
    }
    let workload = match class(spec)? {
        SandboxClass::Process => Workload::Process,
        // All of these have a container's network, volumes and /etc files.
        SandboxClass::Container
        | SandboxClass::Microvm
        | SandboxClass::Vm
        | SandboxClass::Wasm
        | SandboxClass::Remote => {
            Workload::Container(Box::new(container::container(&metadata, spec, container)?))
        }
    };
    let (program, mut args) = match workload {
        Workload::Process => program(spec, container)?,
        Workload::Container(_) => command(container).unwrap_or_default(),
    };
    args.extend(container.args.iter().cloned());
    check_no_nul(&program, &args, container)?;
    // An ephemeral container cannot have resources, and must not be a way around the pod's limits.
    let limited = spec.containers.first().filter(|_| role == Role::Ephemeral).unwrap_or(container);
    Ok(Spec {
        generation: metadata.generation,
        env: environment(FieldContext { metadata: &metadata, spec, container, node }, &workload)?,
        start_time_variables: Vec::new(),
        saved_variables: Vec::new(),
        id,
        namespace: metadata.namespace,
        name: metadata.name,
        container: container.name.clone(),
        program,
        args,
        working_dir: Some(container.working_dir.clone()).filter(|dir| !dir.is_empty()),
        rlimits: container.rlimits.iter().map(rlimit).collect(),
        stop_signal: container
            .lifecycle
            .as_ref()
            .map(|lifecycle| lifecycle.stop_signal.clone())
            .unwrap_or_default(),
        limits: limits(pod, &metadata.annotations, spec, limited, node)?,
        restart_policy: role.restart_policy(restart_policy(spec)).to_string(),
        failures_before,
        restarts: Some(restarts),
        keeps_files: spec.keep_files_on_restart,
        attachment: Attachment {
            terminal: container.tty,
            input: container.stdin,
            input_once: container.stdin && container.stdin_once,
            is_awaited: role != Role::Ephemeral
                && metadata.annotations.contains_key(annotations::AWAITS_ATTACH),
        },
        workload,
    })
}

/// Returns the contents of a downward API file.
pub(crate) fn downward_api_file(
    pod: &v1::Pod,
    node: Node<'_>,
    file: &v1::DownwardApiFile,
) -> Result<String, Refusal> {
    let metadata = pod.metadata.clone().unwrap_or_default();
    let spec = pod.spec.clone().unwrap_or_default();
    let container = spec.containers.first().cloned().unwrap_or_default();
    FieldContext { metadata: &metadata, spec: &spec, container: &container, node }.file(file)
}

/// Returns the program and arguments of a process sandbox: the container's command or, failing
/// that, the artifact.
fn program(
    spec: &v1::PodSpec,
    container: &v1::Container,
) -> Result<(String, Vec<String>), Refusal> {
    if let Some(command) = command(container) {
        return Ok(command);
    }
    let artifact = spec.artifact.as_ref();
    let path = artifact.map(|artifact| artifact.path.as_str()).filter(|path| !path.is_empty());
    let uri = artifact.and_then(|artifact| artifact.uri.strip_prefix("file://"));
    match path.or(uri) {
        Some(program) => Ok((program.to_owned(), Vec::new())),
        None => Err(Refusal::new(
            Reason::InvalidSpec,
            "no command specified: set the container's command, or spec.artifact.path to a program on the node",
        )),
    }
}

fn command(container: &v1::Container) -> Option<(String, Vec<String>)> {
    let Some((program, args)) = container.command.split_first() else {
        let module = container.wasm.as_ref().filter(|module| !module.path.is_empty())?;
        return Some((module.path.clone(), Vec::new()));
    };
    (!program.is_empty()).then(|| (program.clone(), args.to_vec()))
}

/// Rejects NUL characters, at which the kernel would silently truncate a string, and invalid
/// variable names.
fn check_no_nul(program: &str, args: &[String], container: &v1::Container) -> Result<(), Refusal> {
    let env = container.env.iter().flat_map(|variable| [&variable.name, &variable.value]);
    let mut texts =
        args.iter().chain(env).map(String::as_str).chain([program, &container.working_dir]);
    if texts.any(|text| text.contains('\0')) {
        return Err(Refusal::new(
            Reason::InvalidSpec,
            "a command, argument, variable or path contains a NUL character",
        ));
    }
    match container
        .env
        .iter()
        .find(|variable| variable.name.is_empty() || variable.name.contains('='))
    {
        Some(variable) => Err(Refusal::new(
            Reason::InvalidSpec,
            format!("{:?} is not a valid variable name", variable.name),
        )),
        None => Ok(()),
    }
}

fn environment(
    context: FieldContext<'_>,
    workload: &Workload,
) -> Result<Vec<(String, String)>, Refusal> {
    let metadata = context.metadata;
    let identity = [
        ("BOSS_POD_NAMESPACE", &*metadata.namespace),
        ("BOSS_POD_NAME", &*metadata.name),
        ("BOSS_POD_UID", &*metadata.uid),
        ("BOSS_NODE_NAME", context.node.name),
    ];
    let first = match workload {
        Workload::Process => ("PATH", DEFAULT_PATH),
        // A container gets its `PATH` from the image.
        Workload::Container(container) => ("HOSTNAME", &*container.hostname),
    };
    let built_in = std::iter::once(first).chain(identity);
    let built_in = built_in.map(|(name, value)| Ok((name.to_owned(), value.to_owned())));
    let declared = context.container.env.iter().filter_map(|variable| {
        let value = match &variable.value_from {
            None => Ok(variable.value.clone()),
            Some(source) => context.value(source)?,
        };
        Some(value.map(|value| (variable.name.clone(), value)))
    });
    built_in.chain(declared).collect()
}

fn rlimit(limit: &v1::Rlimit) -> Rlimit {
    Rlimit { resource: limit.r#type.clone(), soft: limit.soft, hard: limit.hard }
}

/// Resolves the limits. A container's values override the pod's per resource: a CPU limit on the
/// container does not remove the pod's memory limit, which quotas count.
fn limits(
    pod: &v1::Pod,
    annotations: &BTreeMap<String, String>,
    spec: &v1::PodSpec,
    container: &v1::Container,
    node: Node<'_>,
) -> Result<Limits, Refusal> {
    let amounts = |pick: fn(&v1::Resources) -> Option<&v1::ResourceList>| {
        let parse = |resources: &Option<v1::Resources>| {
            let list = resources.as_ref().and_then(pick);
            let read = list.map_or(Ok(Amounts::default()), Amounts::try_from);
            read.map_err(|error| Refusal::new(Reason::InvalidSpec, format!("resources: {error}")))
        };
        let container_level = parse(&container.resources)?;
        let pod_level = parse(&spec.resources)?;
        Ok::<_, Refusal>(move |pick: fn(&Amounts) -> u64| {
            [pick(&container_level), pick(&pod_level)].into_iter().find(|amount| *amount > 0)
        })
    };
    let limit = amounts(|resources| resources.limits.as_ref())?;
    let request = amounts(|resources| resources.requests.as_ref())?;
    // `disk` and `ephemeral-storage` are aliases.
    let disk = [limit(|amounts| amounts.disk.0), limit(|amounts| amounts.ephemeral_storage.0)];
    let speed = DiskSpeed::of(annotations).map_err(|error| {
        Refusal::new(Reason::InvalidSpec, format!("annotation {}: {error}", error.annotation))
    })?;
    let memory = |amounts: &Amounts| amounts.memory.0;
    let memory_request = request(memory).or(limit(memory)).unwrap_or(0);
    let memory_request = memory_request.max(oom_score::request_floor(spec, container));
    let qos_class = pod.status.as_ref().map_or("", |status| &status.qos_class);
    Ok(Limits {
        oom_score_adj: oom_score::adjustment(qos_class, memory_request, node.allocatable.memory.0),
        cpu_millis_max: limit(|amounts| amounts.cpu.0),
        cpu_millis_requested: request(|amounts| amounts.cpu.0),
        memory_bytes_max: limit(|amounts| amounts.memory.0),
        memory_bytes_requested: request(|amounts| amounts.memory.0),
        tasks_max: None,
        disk_bytes_max: disk.into_iter().flatten().min(),
        disk_bytes_per_second_max: speed.bytes_max,
        disk_operations_per_second_max: speed.operations_max,
    })
}

#[cfg(test)]
mod tests;
