//! Collects the features that containers and security contexts require.

use std::fmt::Arguments;

use super::{Feature, FeatureCollector};
use crate::intent::{
    ImagePullPolicy, MountPropagation, ProcMount, ProfileType, TerminationMessagePolicy,
};
use crate::v1::{
    AppArmorProfile, Capabilities, Container, EnvVar, Lifecycle, PodSecurityContext, PodSpec,
    SeccompProfile, SecurityContext, VolumeMount,
};

pub(super) fn collect_from_containers(spec: &PodSpec, features: &mut FeatureCollector) {
    features.add(spec.containers.len() > 1, Feature::Containers, format_args!("spec.containers"));
    features.add(
        !spec.init_containers.is_empty(),
        Feature::InitContainers,
        format_args!("spec.initContainers"),
    );
    features.add(
        !spec.ephemeral_containers.is_empty(),
        Feature::EphemeralContainers,
        format_args!("spec.ephemeralContainers"),
    );
    if let Some(context) = &spec.security_context {
        collect_from_pod_security_context(context, features);
    }
    for (list, containers) in crate::references::container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            collect_from_container(format_args!("spec.{list}[{index}]"), container, features);
        }
    }
}

fn collect_from_container(
    field: Arguments<'_>,
    container: &Container,
    features: &mut FeatureCollector,
) {
    let Container {
        name: _,
        image,
        command: _,
        args: _,
        env,
        env_from: _,
        working_dir: _,
        resources: _,
        wasm: _,
        rlimits: _,
        ports,
        volume_mounts,
        security_context,
        startup_probe,
        readiness_probe,
        liveness_probe,
        lifecycle,
        image_pull_policy,
        restart_policy,
        stdin,
        // Has no effect without `stdin`.
        stdin_once: _,
        tty,
        init,
        termination_message_path,
        termination_message_policy,
        // Part of the support for ephemeral containers.
        target_container_name: _,
    } = container;
    let has_host_ports = ports.iter().any(|port| port.host_port != 0);
    let has_start_period =
        readiness_probe.as_ref().is_some_and(|probe| probe.start_period_seconds.is_some());
    // The default value does not require provider support.
    let has_custom_pull_policy = match image_pull_policy.parse() {
        Ok(ImagePullPolicy::Always | ImagePullPolicy::Never) => true,
        Ok(ImagePullPolicy::IfNotPresent) | Err(_) => false,
    };
    let has_custom_termination_message = match termination_message_policy.parse() {
        Ok(TerminationMessagePolicy::FallbackToLogsOnError) => true,
        Ok(TerminationMessagePolicy::File) | Err(_) => {
            !matches!(termination_message_path.as_str(), "" | "/dev/termination-log")
        }
    };
    for (is_used, feature, name) in [
        (crate::snapshots::name_of(image).is_some(), Feature::Snapshots, "image"),
        (has_host_ports, Feature::HostPorts, "ports"),
        (startup_probe.is_some(), Feature::StartupProbes, "startupProbe"),
        (readiness_probe.is_some(), Feature::ReadinessProbes, "readinessProbe"),
        (has_start_period, Feature::StartPeriod, "readinessProbe.startPeriodSeconds"),
        (liveness_probe.is_some(), Feature::LivenessProbes, "livenessProbe"),
        (has_custom_pull_policy, Feature::PullPolicy, "imagePullPolicy"),
        (!restart_policy.is_empty(), Feature::Sidecars, "restartPolicy"),
        (*stdin, Feature::Stdin, "stdin"),
        (*tty, Feature::Tty, "tty"),
        (*init == Some(false), Feature::NoInit, "init"),
        (has_custom_termination_message, Feature::TerminationMessage, "terminationMessagePath"),
    ] {
        features.add(is_used, feature, format_args!("{field}.{name}"));
    }
    env.iter().for_each(|variable| collect_from_env_var(field, variable, features));
    volume_mounts.iter().for_each(|mount| collect_from_mount(field, mount, features));
    if let Some(lifecycle) = lifecycle {
        collect_from_lifecycle(field, lifecycle, features);
    }
    if let Some(context) = security_context {
        collect_from_security_context(format_args!("{field}.securityContext"), context, features);
    }
}

fn collect_from_env_var(field: Arguments<'_>, variable: &EnvVar, features: &mut FeatureCollector) {
    let Some(source) = &variable.value_from else { return };
    let is_resource_ref = source.resource_field_ref.is_some();
    features.add(source.field_ref.is_some(), Feature::FieldVariables, format_args!("{field}.env"));
    features.add(is_resource_ref, Feature::ResourceVariables, format_args!("{field}.env"));
}

fn collect_from_mount(field: Arguments<'_>, mount: &VolumeMount, features: &mut FeatureCollector) {
    let VolumeMount {
        // Every provider that supports volumes can mount them.
        name: _,
        mount_path: _,
        read_only: _,
        sub_path,
        sub_path_expr,
        mount_propagation,
    } = mount;
    let has_sub_path = !sub_path.is_empty() || !sub_path_expr.is_empty();
    features.add(has_sub_path, Feature::SubPath, format_args!("{field}.volumeMounts"));
    let propagates = match mount_propagation.parse() {
        Ok(MountPropagation::HostToContainer | MountPropagation::Bidirectional) => true,
        Ok(MountPropagation::None) | Err(_) => false,
    };
    let field = format_args!("{field}.volumeMounts.mountPropagation");
    features.add(propagates, Feature::MountPropagation, field);
}

fn collect_from_lifecycle(
    field: Arguments<'_>,
    lifecycle: &Lifecycle,
    features: &mut FeatureCollector,
) {
    let Lifecycle { post_start, pre_stop, stop_signal } = lifecycle;
    for (is_used, feature, name) in [
        (post_start.is_some(), Feature::PostStart, "postStart"),
        (pre_stop.is_some(), Feature::PreStop, "preStop"),
        (!stop_signal.is_empty(), Feature::StopSignal, "stopSignal"),
    ] {
        features.add(is_used, feature, format_args!("{field}.lifecycle.{name}"));
    }
}

/// Collects the features of a container's security context. A field that is set to its default
/// requires no feature.
fn collect_from_security_context(
    field: Arguments<'_>,
    context: &SecurityContext,
    features: &mut FeatureCollector,
) {
    let SecurityContext {
        capabilities,
        privileged,
        run_as_user,
        run_as_group,
        run_as_non_root,
        read_only_root_filesystem,
        allow_privilege_escalation,
        seccomp_profile,
        app_armor_profile,
        proc_mount,
        run_as_user_name,
    } = context;
    let sets_user =
        run_as_user.is_some() || run_as_group.is_some() || *run_as_non_root == Some(true);
    let has_changes =
        |Capabilities { add, drop }: &Capabilities| !add.is_empty() || !drop.is_empty();
    for (is_used, feature, name) in [
        (sets_user, Feature::Users, "runAsUser"),
        (capabilities.as_ref().is_some_and(has_changes), Feature::Capabilities, "capabilities"),
        (*privileged == Some(true), Feature::Privileged, "privileged"),
        (*read_only_root_filesystem == Some(true), Feature::ReadOnlyRoot, "readOnlyRootFilesystem"),
        (
            *allow_privilege_escalation == Some(false),
            Feature::NoNewPrivileges,
            "allowPrivilegeEscalation",
        ),
        (is_unmasked(proc_mount), Feature::ProcMount, "procMount"),
        (!run_as_user_name.is_empty(), Feature::UserNames, "runAsUserName"),
    ] {
        features.add(is_used, feature, format_args!("{field}.{name}"));
    }
    collect_from_profiles(field, seccomp_profile.as_ref(), app_armor_profile.as_ref(), features);
}

fn collect_from_pod_security_context(
    context: &PodSecurityContext,
    features: &mut FeatureCollector,
) {
    let PodSecurityContext {
        run_as_user,
        run_as_group,
        run_as_non_root,
        supplemental_groups,
        fs_group,
        // An optimization that the workload cannot observe.
        fs_group_change_policy: _,
        sysctls,
        seccomp_profile,
        app_armor_profile,
    } = context;
    let sets_user = run_as_user.is_some()
        || run_as_group.is_some()
        || *run_as_non_root == Some(true)
        || !supplemental_groups.is_empty();
    for (is_used, feature, name) in [
        (sets_user, Feature::Users, "runAsUser"),
        (fs_group.is_some(), Feature::FsGroup, "fsGroup"),
        (!sysctls.is_empty(), Feature::Sysctls, "sysctls"),
    ] {
        features.add(is_used, feature, format_args!("spec.securityContext.{name}"));
    }
    let field = format_args!("spec.securityContext");
    collect_from_profiles(field, seccomp_profile.as_ref(), app_armor_profile.as_ref(), features);
}

fn is_unmasked(proc_mount: &str) -> bool {
    match proc_mount.parse() {
        Ok(ProcMount::Unmasked) => true,
        Ok(ProcMount::Default) | Err(_) => false,
    }
}

fn collect_from_profiles(
    field: Arguments<'_>,
    seccomp: Option<&SeccompProfile>,
    app_armor: Option<&AppArmorProfile>,
    features: &mut FeatureCollector,
) {
    features.add(seccomp.is_some(), Feature::Seccomp, format_args!("{field}.seccompProfile"));
    let confines = app_armor.is_some_and(|profile| match profile.r#type.parse() {
        Ok(ProfileType::Unconfined) => false,
        Ok(ProfileType::RuntimeDefault | ProfileType::Localhost) | Err(_) => true,
    });
    features.add(confines, Feature::AppArmor, format_args!("{field}.appArmorProfile"));
}
