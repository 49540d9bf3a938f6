//! The features that a pod uses beyond a program with its arguments, environment and resources. A
//! provider lists the features that it supports in `Provider.features`, and a pod is scheduled only
//! where all of its features are listed.
//!
//! Pure: no I/O and no clock. Apply also calls this module, so a released field or value can only
//! get a new feature together with a new apply version.

mod containers;
mod operations;

use std::fmt;

pub use self::operations::operations_of;
use crate::{
    intent::{DnsPolicy, OnPartition, RunState, SandboxClass, words},
    lifetime::ExpiryAction,
    security,
    v1::{PodSpec, Provider, Volume},
};

words! {
    /// A capability that a sandbox provider may or may not support.
    Feature, "feature" {
        /// Running commands next to the main process.
        Exec = "exec",
        /// Commands with a terminal.
        Terminal = "exec.tty",
        /// Terminal sessions that outlive their connection.
        Sessions = "exec.sessions",
        /// Attaching to the main process.
        Attach = "attach",
        /// Copying files in and out.
        Files = "cp",
        /// Copying files after the sandbox has exited.
        StoppedFiles = "cp.stopped",
        /// Connections to the sandbox's ports.
        PortForward = "portForward",
        /// CPU and memory usage.
        Usage = "top",
        /// Devices that the node describes by CDI.
        Devices = "resources.gpu",
        /// More than one container in a pod.
        Containers = "containers",
        /// Containers that run to completion before the others start.
        InitContainers = "initContainers",
        /// Init containers that keep running alongside the others.
        Sidecars = "initContainers.restartPolicy",
        /// Containers that are added to a running pod.
        EphemeralContainers = "ephemeralContainers",
        /// emptyDir volumes, which the containers of a pod share.
        EmptyDir = "volumes.emptyDir",
        /// Mount options of emptyDir volumes in memory.
        TmpfsOptions = "volumes.emptyDir.mountOptions",
        /// hostPath volumes.
        HostPath = "volumes.hostPath",
        /// ConfigMap volumes.
        ConfigMaps = "volumes.configMap",
        /// Secret volumes.
        Secrets = "volumes.secret",
        /// Projected volumes, which combine several sources in one directory.
        Projected = "volumes.projected",
        /// Downward API volumes.
        DownwardApi = "volumes.downwardAPI",
        /// Persistent volume claims.
        PersistentVolumes = "volumes.persistentVolumeClaim",
        /// Image volumes.
        ImageVolumes = "volumes.image",
        /// Mounting a subPath of a volume.
        SubPath = "volumeMounts.subPath",
        /// Mount propagation between a container and its host.
        MountPropagation = "volumeMounts.mountPropagation",
        /// Host ports. Other container ports are only informational.
        HostPorts = "ports.hostPort",
        /// Startup probes.
        StartupProbes = "probes.startup",
        /// Readiness probes.
        ReadinessProbes = "probes.readiness",
        /// Liveness probes.
        LivenessProbes = "probes.liveness",
        /// A start period for readiness probes.
        StartPeriod = "probes.startPeriodSeconds",
        /// postStart hooks.
        PostStart = "lifecycle.postStart",
        /// preStop hooks.
        PreStop = "lifecycle.preStop",
        /// A stop signal other than SIGTERM.
        StopSignal = "lifecycle.stopSignal",
        /// Setting the user and groups of programs.
        Users = "securityContext.runAsUser",
        /// Setting the group of a pod's volumes.
        FsGroup = "securityContext.fsGroup",
        /// Adding and dropping capabilities.
        Capabilities = "securityContext.capabilities",
        /// Selecting a user of the image by name.
        UserNames = "securityContext.runAsUserName",
        /// Privileged containers.
        Privileged = "securityContext.privileged",
        /// A read-only root file system.
        ReadOnlyRoot = "securityContext.readOnlyRootFilesystem",
        /// Preventing privilege escalation.
        NoNewPrivileges = "securityContext.allowPrivilegeEscalation",
        /// Seccomp profiles.
        Seccomp = "securityContext.seccompProfile",
        /// Seccomp profiles that are installed on the node.
        LocalhostSeccomp = "seccompProfile.localhostProfile",
        /// Confinement by AppArmor.
        AppArmor = "securityContext.appArmorProfile",
        /// Per-pod sysctls.
        Sysctls = "securityContext.sysctls",
        /// An unmasked `/proc`.
        ProcMount = "securityContext.procMount",
        /// A private user namespace.
        UserNamespace = "hostUsers",
        /// The host's PID namespace.
        HostPid = "hostPID",
        /// The host's IPC namespace.
        HostIpc = "hostIPC",
        /// A PID namespace shared by the pod's containers.
        SharedProcesses = "shareProcessNamespace",
        /// A custom host name.
        Hostname = "hostname",
        /// Additional entries in `/etc/hosts`.
        HostAliases = "hostAliases",
        /// Custom DNS policies and settings.
        Dns = "dnsConfig",
        /// Egress rules.
        Egress = "network.egress",
        /// Egress deny lists.
        EgressDeny = "network.deny",
        /// Network groups and their DNS aliases.
        NetworkGroups = "network.groups",
        /// Sharing a network namespace between pods.
        SharedNetwork = "network.owner",
        /// Changing the network rules of a bound pod, and reading its egress log.
        NetworkUpdate = "network.update",
        /// Changing the CPU and memory of a running container.
        Resize = "resize",
        /// Credentials that the node adds to requests.
        Credentials = "network.credentials",
        /// An upstream HTTP or SOCKS proxy.
        UpstreamProxy = "network.proxy",
        /// Network policies. No pod requests this feature; a policy's status names the nodes that
        /// lack it.
        NetworkPolicy = "networkPolicy",
        /// Environment variables from the pod's fields.
        FieldVariables = "env.fieldRef",
        /// Environment variables from a container's resource requests and limits.
        ResourceVariables = "env.resourceFieldRef",
        /// Image pull secrets.
        PullSecrets = "pullSecrets",
        /// Image pull policies.
        PullPolicy = "imagePullPolicy",
        /// Verification of image signatures.
        ImageSignatures = "imageKeys",
        /// The agent obeys the cluster's setting for the encryption of pod traffic. No pod requests
        /// this feature.
        NetworkEncryption = "networkEncryption",
        /// Snapshots of sandboxes, and sandboxes that start from one.
        Snapshots = "snapshots",
        /// Snapshots that include the memory of a sandbox, and sandboxes that continue from one.
        MemorySnapshots = "snapshots.memory",
        /// Steps of image builds.
        Builds = "builds",
        /// A standard input that stays open for attach.
        Stdin = "stdin",
        /// A terminal for the program.
        Tty = "tty",
        /// Running the program as PID 1, without an init.
        NoInit = "init",
        /// Stopping and starting a pod without recreating it.
        Stop = "stop",
        /// Pods that are suspended and resumed, on request or while they are idle.
        Suspend = "suspend",
        /// Pods whose memory is saved to disk and restored, on the same node or on another.
        Hibernate = "hibernate",
        /// The same for pods with several running containers.
        HibernateContainers = "hibernate.containers",
        /// Pods that have exited and are started again with their files.
        Restart = "restart",
        /// Containers that keep their files when the restart policy restarts them.
        KeepFiles = "keepFilesOnRestart",
        /// A limit on consecutive restarts.
        RestartLimit = "restartLimit",
        /// A deadline for the pod's running time.
        ActiveDeadline = "activeDeadlineSeconds",
        /// Stopping pods when their node loses contact with the cluster.
        OnPartition = "onPartition",
        /// Deleting pods some time after they finish.
        Ttl = "ttlSecondsAfterFinished",
        /// Evicting pods some time after their node was tainted.
        TolerationSeconds = "tolerations.tolerationSeconds",
        /// Pod priorities.
        Priority = "priorityClassName",
        /// DNS names for pods below that of a service.
        Subdomain = "subdomain",
        /// Termination messages.
        TerminationMessage = "terminationMessagePath",
    }
}

/// The features that are not implemented yet. A pod that uses one is rejected on creation. **When
/// you implement one, delete its line here** and have the provider report the feature, unless
/// [`Feature::is_of_servers`].
pub const NOT_YET: &[Feature] =
    &[Feature::AppArmor, Feature::ProcMount, Feature::HostIpc, Feature::OnPartition];

impl Feature {
    /// Returns whether this is an operation, which a provider supports unless
    /// `Provider.unsupported` names it. Agents of earlier releases do not list operations.
    #[must_use]
    pub fn is_operation(self) -> bool {
        matches!(
            self,
            Self::Exec
                | Self::Terminal
                | Self::Sessions
                | Self::Attach
                | Self::Files
                | Self::StoppedFiles
                | Self::PortForward
                | Self::Usage
        )
    }

    /// Returns whether the provider declares support for this feature.
    #[must_use]
    pub fn is_offered_by(self, provider: &Provider) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == self.as_str());
        if self.is_operation() { !is_in(&provider.unsupported) } else { is_in(&provider.features) }
    }

    /// Returns the feature that a provider needs to bring a pod into this state.
    #[must_use]
    pub fn of_run_state(state: RunState) -> Option<Self> {
        match state {
            RunState::Running => None,
            RunState::Stopped => Some(Self::Stop),
            RunState::Suspended => Some(Self::Suspend),
            RunState::Hibernated => Some(Self::Hibernate),
        }
    }

    /// Returns whether the servers implement this feature, regardless of the provider.
    #[must_use]
    pub fn is_of_servers(self) -> bool {
        matches!(self, Self::Ttl | Self::TolerationSeconds | Self::Priority | Self::Subdomain)
    }

    /// Returns whether a pod also runs without this feature. Its author then gets a warning instead
    /// of a rejection.
    #[must_use]
    pub fn is_optional(self) -> bool {
        matches!(self, Self::Priority | Self::Subdomain | Self::TerminationMessage)
    }

    /// Returns whether only a provider that lists this feature may run the pod.
    #[must_use]
    pub fn is_required_of_providers(self) -> bool {
        !self.is_of_servers() && !self.is_optional()
    }
}

/// A feature that a pod uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Needed {
    /// The feature.
    pub feature: Feature,
    /// The path of the first field that uses it.
    pub field: String,
}

/// Returns every feature that the pod uses, without duplicates.
#[must_use]
pub fn features_of(spec: &PodSpec) -> Vec<Needed> {
    let mut features = FeatureCollector::default();
    collect_from_pod(spec, &mut features);
    for (index, volume) in spec.volumes.iter().enumerate() {
        collect_from_volume(format_args!("spec.volumes[{index}]"), volume, &mut features);
    }
    containers::collect_from_containers(spec, &mut features);
    features.0
}

/// Returns the feature that a pod with a named seccomp profile needs. The scheduler and the agent
/// check it. [`features_of`] omits it, because released apply versions bind such pods without it.
#[must_use]
pub fn localhost_seccomp_of(spec: &PodSpec) -> Option<Needed> {
    let mut containers = spec.containers.iter().chain(&spec.init_containers);
    // The class process ignores `syscallPolicy`, with a warning.
    let is_needed = containers
        .any(|container| security::localhost_profile(spec, container).is_some())
        && SandboxClass::resolve(spec) != Ok(SandboxClass::Process);
    is_needed.then(|| Needed {
        feature: Feature::LocalhostSeccomp,
        field: "securityContext.seccompProfile or spec.security.syscallPolicy".to_owned(),
    })
}

/// Collects features in the order of their fields.
#[derive(Default)]
struct FeatureCollector(Vec<Needed>);

impl FeatureCollector {
    /// Adds a feature if it is used. The field path is formatted only then, because the scheduler
    /// calls this for each pod and node.
    fn add(&mut self, is_used: bool, feature: Feature, field: fmt::Arguments<'_>) {
        if is_used && !self.0.iter().any(|needed| needed.feature == feature) {
            self.0.push(Needed { feature, field: field.to_string() });
        }
    }
}

fn collect_from_pod(spec: &PodSpec, features: &mut FeatureCollector) {
    // Destructure every field, so that a new one fails to compile until it is handled here.
    let PodSpec {
        sandbox_class: _,
        runtime_class: _,
        artifact: _,
        isolation: _,
        resources: _,
        network,
        security: _,
        node_selector: _,
        tolerations,
        affinity: _,
        region: _,
        restart_policy: _,
        keep_files_on_restart,
        restart_limit,
        termination_grace_period_seconds: _,
        containers: _,
        node_name: _,
        service_account_name: _,
        volumes: _,
        init_containers: _,
        ephemeral_containers: _,
        security_context: _,
        image_pull_secrets,
        image_keys,
        run_state,
        host_users,
        // Admission converts this to the network mode, which providers declare separately.
        host_network: _,
        host_pid,
        host_ipc,
        share_process_namespace,
        hostname,
        subdomain,
        host_aliases,
        dns_policy,
        dns_config,
        // The servers enforce this by refusing the agent a token.
        automount_service_account_token: _,
        active_deadline_seconds,
        ttl_seconds_after_finished,
        priority_class_name,
        on_partition,
        // These five only concern the scheduler.
        scheduling_gates: _,
        queue: _,
        scheduler_name: _,
        topology_spread_constraints: _,
        priority: _,
        preemption_policy: _,
        // Every pod from a Kubernetes manifest sets this field. If it required a feature, none of
        // these pods could be scheduled to older agents.
        enable_service_links: _,
        expiry,
        idle,
        // The servers implement this.
        recovery: _,
        hibernation: _,
        move_request: _,
        // Implied by the artifact type, which providers declare separately.
        virtual_machine: _,
        // These select the provider in other ways.
        runtime_class_name: _,
        runtime_handler: _,
        overhead: _,
        counts_init_containers: _,
        candidate_classes: _,
        // The servers add these to each command.
        exec_env: _,
    } = spec;
    let limits_egress = network.as_ref().is_some_and(|network| !network.egress.is_empty());
    let has_groups = network.as_ref().is_some_and(|network| !network.groups.is_empty());
    let denies_egress = network.as_ref().is_some_and(|network| !network.deny.is_empty());
    let has_toleration_seconds =
        tolerations.iter().any(|toleration| toleration.toleration_seconds.is_some());
    let has_custom_dns = match dns_policy.parse() {
        Ok(DnsPolicy::ClusterFirst) | Err(_) => dns_config.is_some(),
        Ok(DnsPolicy::ClusterFirstWithHostNet | DnsPolicy::Default | DnsPolicy::None) => true,
    };
    let stops_on_partition = match on_partition.parse() {
        Ok(OnPartition::Stop) => true,
        Ok(OnPartition::Continue) | Err(_) => false,
    };
    let state_feature = run_state.parse().ok().and_then(Feature::of_run_state);
    let expired_state = expiry.as_ref().and_then(|expiry| ExpiryAction::of(expiry)?.run_state());
    let expiry_feature = expired_state.and_then(Feature::of_run_state);
    for (is_used, feature, field) in [
        (limits_egress, Feature::Egress, "spec.network.egress"),
        (denies_egress, Feature::EgressDeny, "spec.network.deny"),
        (has_groups, Feature::NetworkGroups, "spec.network.groups"),
        (
            crate::shared_network::owner(spec).is_some(),
            Feature::SharedNetwork,
            "spec.network.owner",
        ),
        (
            !crate::credentials::of(spec).is_empty(),
            Feature::Credentials,
            "spec.network.credentials",
        ),
        (
            crate::credentials::upstream_of(spec).is_some(),
            Feature::UpstreamProxy,
            "spec.network.proxy",
        ),
        (has_toleration_seconds, Feature::TolerationSeconds, "spec.tolerations"),
        (!image_pull_secrets.is_empty(), Feature::PullSecrets, "spec.imagePullSecrets"),
        (!image_keys.is_empty(), Feature::ImageSignatures, "spec.imageKeys"),
        (state_feature.is_some(), state_feature.unwrap_or(Feature::Stop), "spec.runState"),
        (expiry_feature.is_some(), expiry_feature.unwrap_or(Feature::Stop), "spec.expiry.action"),
        (idle.is_some(), Feature::Suspend, "spec.idle"),
        (*keep_files_on_restart, Feature::KeepFiles, "spec.keepFilesOnRestart"),
        (*restart_limit > 0, Feature::RestartLimit, "spec.restartLimit"),
        (*host_users == Some(false), Feature::UserNamespace, "spec.hostUsers"),
        (*host_pid, Feature::HostPid, "spec.hostPID"),
        (*host_ipc, Feature::HostIpc, "spec.hostIPC"),
        (*share_process_namespace, Feature::SharedProcesses, "spec.shareProcessNamespace"),
        (!hostname.is_empty(), Feature::Hostname, "spec.hostname"),
        (!subdomain.is_empty(), Feature::Subdomain, "spec.subdomain"),
        (!host_aliases.is_empty(), Feature::HostAliases, "spec.hostAliases"),
        (has_custom_dns, Feature::Dns, "spec.dnsPolicy"),
        (active_deadline_seconds.is_some(), Feature::ActiveDeadline, "spec.activeDeadlineSeconds"),
        (ttl_seconds_after_finished.is_some(), Feature::Ttl, "spec.ttlSecondsAfterFinished"),
        (!priority_class_name.is_empty(), Feature::Priority, "spec.priorityClassName"),
        (stops_on_partition, Feature::OnPartition, "spec.onPartition"),
    ] {
        features.add(is_used, feature, format_args!("{field}"));
    }
}

fn collect_from_volume(
    field: fmt::Arguments<'_>,
    volume: &Volume,
    features: &mut FeatureCollector,
) {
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
    let has_options = empty_dir.as_ref().is_some_and(|source| !source.mount_options.is_empty());
    for (is_used, feature, name) in [
        (empty_dir.is_some(), Feature::EmptyDir, "emptyDir"),
        (has_options, Feature::TmpfsOptions, "emptyDir.mountOptions"),
        (host_path.is_some(), Feature::HostPath, "hostPath"),
        (config_map.is_some(), Feature::ConfigMaps, "configMap"),
        (secret.is_some(), Feature::Secrets, "secret"),
        (projected.is_some(), Feature::Projected, "projected"),
        (downward_api.is_some(), Feature::DownwardApi, "downwardAPI"),
        (persistent_volume_claim.is_some(), Feature::PersistentVolumes, "persistentVolumeClaim"),
        (image.is_some(), Feature::ImageVolumes, "image"),
    ] {
        features.add(is_used, feature, format_args!("{field}.{name}"));
    }
}

#[cfg(test)]
mod tests;
