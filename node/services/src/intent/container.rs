//! Translates a pod into the container settings of a sandbox spec, apart from the command. A field
//! of the container overrides the same field of the pod. Pure: no I/O.

use boss_client::sandbox::DEFAULT_USER_ANNOTATION;
use boss_node_host::pod_network::DOMAIN;
use boss_proto::{
    annotations::DOCKER_CONTAINER,
    intent::{ArtifactType, Isolation, NetworkMode, ProfileType, Reason, SandboxClass},
    quantity::Amounts,
    security::{self, Effective},
    shared_network, v1,
};
use boss_sandbox::container::{
    Artifact, BootDisk, Container, LocalhostProfile, Network, Port, Seccomp, Security, Wasm,
};

use super::{Refusal, Role};

/// The length limit of the kernel, and of a DNS label.
const HOSTNAME_BYTES_MAX: usize = 63;
/// The default `terminationMessagePath`.
const TERMINATION_MESSAGE: &str = "/dev/termination-log";

pub(super) fn container(
    metadata: &v1::ObjectMeta,
    spec: &v1::PodSpec,
    container: &v1::Container,
) -> Result<Container, Refusal> {
    let artifact_image = spec.artifact.as_ref().map(|artifact| &artifact.image);
    let image =
        Some(&container.image).into_iter().chain(artifact_image).find(|image| !image.is_empty());
    let artifact = spec.artifact.as_ref().filter(|_| image.is_none()).and_then(artifact);
    // A Wasm module can come from a volume instead of an image.
    let has_module =
        super::class(spec) == Ok(SandboxClass::Wasm) && super::command(container).is_some();
    if image.is_none() && artifact.is_none() && !has_module {
        let problem = "a container needs an image: set its image field";
        return Err(Refusal::new(Reason::InvalidSpec, problem));
    }
    Ok(Container {
        image: image.cloned().unwrap_or_default(),
        artifact,
        wasm: Wasm {
            function: container
                .wasm
                .as_ref()
                .map(|wasm| wasm.entrypoint.clone())
                .unwrap_or_default(),
            port: container
                .ports
                .iter()
                .find(|port| port.protocol != "UDP")
                .map(|port| port.container_port),
        },
        tmpfs: super::tmpfs::guest_mounts(spec, container),
        needs_kvm: spec
            .isolation
            .parse::<Isolation>()
            .is_ok_and(|level| level == Isolation::HardwareVirtualized),
        boot_disk: boot_disk(spec),
        has_default_user: matches!(
            super::class(spec),
            Ok(SandboxClass::Container | SandboxClass::Microvm | SandboxClass::Vm)
        ) && boot_disk(spec).is_none()
            && metadata
                .annotations
                .get(DEFAULT_USER_ANNOTATION)
                .is_some_and(|value| value == "true"),
        image_pull_policy: container.image_pull_policy.clone(),
        image_keys: spec.image_keys.clone(),
        // Filled in during preparation, with the environment values.
        pull_credentials: Vec::new(),
        trusted_ca: String::new(),
        sudo_variables: Vec::new(),
        image_bundles: Vec::new(),
        hostname: hostname(metadata, spec),
        domain: domain(metadata, spec),
        hosts: spec.host_aliases.iter().map(alias).collect(),
        resolver: resolver(&spec.dns_config.clone().unwrap_or_default()),
        without_host_resolver: spec.dns_policy == "None",
        without_services: spec.dns_policy == "Default",
        with_services: spec.dns_policy == "ClusterFirstWithHostNet",
        service_links: spec.enable_service_links == Some(true),
        network: network(spec),
        network_owner: shared_network::owner(spec).map(|owner| owner.uid.clone()),
        has_dockerenv: metadata.annotations.contains_key(DOCKER_CONTAINER),
        has_user_namespace: spec.host_users == Some(false),
        // The first container to start creates the network for the whole pod.
        ports: ports(spec)?,
        egress: spec.network.as_ref().map(|network| network.egress.clone()).unwrap_or_default(),
        gpus: gpus(spec, container)?,
        host_devices: spec
            .security
            .iter()
            .flat_map(|security| &security.host_devices)
            .map(Into::into)
            .collect(),
        allows_api_access: !spec.service_account_name.is_empty()
            && spec.automount_service_account_token != Some(false),
        without_init: container.init == Some(false),
        shares_processes: spec.share_process_namespace,
        has_host_pid: spec.host_pid,
        pid_target: Some(container.target_container_name.clone())
            .filter(|name| !name.is_empty() && !spec.host_pid && !spec.share_process_namespace),
        sysctls: sysctls(spec),
        security: security(spec, container),
        without_apparmor: is_apparmor_unconfined(spec, container),
        // Filled in when the volumes are created.
        mounts: Vec::new(),
        has_sibling_containers: super::containers(spec).count() > 1,
        termination_message: match container.termination_message_path.as_str() {
            "" => TERMINATION_MESSAGE.into(),
            path => path.into(),
        },
    })
}

/// Returns the container's GPU count. No container gets a GPU that the scheduler has not counted.
/// The scheduler counts the pod's GPUs, which go to the first container, and those of the main
/// containers; init containers borrow them.
fn gpus(spec: &v1::PodSpec, container: &v1::Container) -> Result<u32, Refusal> {
    let count = |resources: &Option<v1::Resources>| {
        let lists = resources
            .iter()
            .flat_map(|resources| resources.requests.iter().chain(&resources.limits));
        let mut counts =
            lists.filter_map(|list| Amounts::try_from(list).ok()).map(|amounts| amounts.gpu.0);
        u32::try_from(counts.find(|count| *count > 0).unwrap_or(0)).unwrap_or(u32::MAX)
    };
    let container_level = count(&container.resources);
    let pod_level = count(&spec.resources);
    let main = spec.containers.iter();
    let counted = main.fold(pod_level, |sum, other| sum.saturating_add(count(&other.resources)));
    match spec.containers.iter().position(|other| other.name == container.name) {
        Some(0) => Ok(container_level.saturating_add(pod_level)),
        Some(_) => Ok(container_level),
        None if container_level == 0 => Ok(0),
        None if container_level <= counted
            && Role::for_init_container(container) != Role::Sidecar =>
        {
            Ok(container_level)
        }
        None => Err(Refusal::new(
            Reason::InvalidSpec,
            "a sidecar cannot request GPUs, and an init container cannot request more than all main containers together",
        )),
    }
}

/// Returns `None` unless the artifact names a file or a URL.
fn artifact(source: &v1::Artifact) -> Option<Artifact> {
    let (uri, digest) = match source.uri.rsplit_once("#sha256=") {
        Some((uri, hex)) => (uri, format!("sha256:{hex}")),
        None => (source.uri.as_str(), String::new()),
    };
    let (uri, path) = match uri.strip_prefix("file://") {
        Some(path) if source.path.is_empty() => ("", path),
        _ => (uri, source.path.as_str()),
    };
    let kind = source.r#type.clone();
    let artifact = Artifact { kind, uri: uri.to_owned(), path: path.to_owned(), digest };
    (!uri.is_empty() || !path.is_empty()).then_some(artifact)
}

fn boot_disk(spec: &v1::PodSpec) -> Option<BootDisk> {
    let kind: ArtifactType = spec.artifact.as_ref()?.r#type.parse().ok()?;
    let machine = spec.virtual_machine.clone().unwrap_or_default();
    let kernel_args = match kind {
        ArtifactType::DiskImage => None,
        ArtifactType::KernelImage => Some(machine.kernel_args),
        _ => return None,
    };
    Some(BootDisk { format: machine.disk_format, user_data: machine.user_data, kernel_args })
}

fn sysctls(spec: &v1::PodSpec) -> Vec<(String, String)> {
    let sysctls = spec.security_context.iter().flat_map(|context| &context.sysctls);
    sysctls.map(|sysctl| (sysctl.name.clone(), sysctl.value.clone())).collect()
}

/// Returns the ports that have a `hostPort`.
fn ports(spec: &v1::PodSpec) -> Result<Vec<Port>, Refusal> {
    let declared = super::containers(spec).flat_map(|(_, container)| &container.ports);
    let published = declared.filter(|port| port.host_port != 0);
    let read = |port: &v1::ContainerPort| {
        let invalid = |field: &str| {
            let problem = format!("container ports: cannot publish a port with this {field}");
            Refusal::new(Reason::InvalidSpec, problem)
        };
        let number = |number: u32, field| u16::try_from(number).map_err(|_| invalid(field));
        let address = match port.host_ip.as_str() {
            "" | "0.0.0.0" | "::" => None,
            address => Some(address.parse().map_err(|_| invalid("hostIP"))?),
        };
        Ok(Port {
            host: number(port.host_port, "hostPort")?,
            container: number(port.container_port, "containerPort")?,
            is_udp: match port.protocol.as_str() {
                "" | "TCP" => false,
                "UDP" => true,
                _ => return Err(invalid("protocol")),
            },
            address,
        })
    };
    published.map(read).collect()
}

/// Returns the pod's host name; empty if it uses the node's.
fn hostname(metadata: &v1::ObjectMeta, spec: &v1::PodSpec) -> String {
    if spec.hostname.is_empty() && network(spec) == Network::Host {
        return String::new();
    }
    let name = if spec.hostname.is_empty() { &metadata.name } else { &spec.hostname };
    let mut end = name.len().min(HOSTNAME_BYTES_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    // A host name must not end with a hyphen or a dot.
    name[..end].trim_end_matches(['-', '.']).to_owned()
}

fn domain(metadata: &v1::ObjectMeta, spec: &v1::PodSpec) -> String {
    match spec.subdomain.as_str() {
        "" => String::new(),
        service => format!("{service}.{}.{DOMAIN}", metadata.namespace),
    }
}

fn alias(alias: &v1::HostAlias) -> String {
    format!("{}\t{}", alias.ip, alias.hostnames.join(" "))
}

/// Converts `dnsConfig` to lines of resolv.conf.
fn resolver(config: &v1::DnsConfig) -> Vec<String> {
    let mut lines: Vec<String> =
        config.nameservers.iter().map(|server| format!("nameserver {server}")).collect();
    if !config.searches.is_empty() {
        lines.push(format!("search {}", config.searches.join(" ")));
    }
    let option = |option: &v1::DnsOption| match option.value.as_str() {
        "" => format!("options {}", option.name),
        value => format!("options {}:{value}", option.name),
    };
    lines.extend(config.options.iter().map(option));
    lines
}

pub(super) fn network(spec: &v1::PodSpec) -> Network {
    let mode = spec.network.as_ref().and_then(|network| network.mode.parse().ok());
    match mode {
        Some(NetworkMode::Host) => Network::Host,
        _ if spec.host_network => Network::Host,
        Some(NetworkMode::Nat) => Network::Nat,
        _ => Network::None,
    }
}

fn is_apparmor_unconfined(spec: &v1::PodSpec, container: &v1::Container) -> bool {
    let own = || container.security_context.as_ref()?.app_armor_profile.as_ref();
    let profile = own().or_else(|| spec.security_context.as_ref()?.app_armor_profile.as_ref());
    profile.is_some_and(|profile| profile.r#type == ProfileType::Unconfined.as_str())
}

fn security(spec: &v1::PodSpec, container: &v1::Container) -> Security {
    let container_level = container.security_context.clone().unwrap_or_default();
    let pod_level = spec.security_context.clone().unwrap_or_default();
    let capabilities = container_level.capabilities.unwrap_or_default();
    let effective = Effective::of(spec, container);
    Security {
        user: container_level
            .run_as_user
            .or(pod_level.run_as_user.filter(|_| container_level.run_as_user_name.is_empty())),
        user_name: container_level.run_as_user_name,
        group: container_level.run_as_group.or(pod_level.run_as_group),
        groups: pod_level.supplemental_groups.into_iter().chain(pod_level.fs_group).collect(),
        never_root: container_level
            .run_as_non_root
            .or(pod_level.run_as_non_root)
            .unwrap_or_default(),
        read_only_root: effective.read_only_root,
        privileged: effective.privileged,
        add_capabilities: capabilities.add,
        drop_capabilities: capabilities.drop,
        no_new_privileges: container_level.allow_privilege_escalation == Some(false),
        seccomp: match effective.seccomp {
            security::Seccomp::Default | security::Seccomp::Localhost => Seccomp::Default,
            security::Seccomp::Unconfined => Seccomp::Unconfined,
        },
        localhost_profile: security::localhost_profile(spec, container)
            .map(|name| LocalhostProfile { name, ..LocalhostProfile::default() }),
    }
}
