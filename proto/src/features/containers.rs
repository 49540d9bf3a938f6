//! What containers and their security contexts ask for.

use std::fmt::Arguments;

use super::{Feature, Found};
use crate::intent::{
    ImagePullPolicy, MountPropagation, ProcMount, ProfileType, TerminationMessagePolicy,
};
use crate::v1::{
    AppArmorProfile, Capabilities, Container, EnvVar, Lifecycle, PodSecurityContext, PodSpec,
    SeccompProfile, SecurityContext, VolumeMount,
};

pub(super) fn add(spec: &PodSpec, found: &mut Found) {
    found.add(spec.containers.len() > 1, Feature::Containers, format_args!("spec.containers"));
    found.add(
        !spec.init_containers.is_empty(),
        Feature::InitContainers,
        format_args!("spec.initContainers"),
    );
    if let Some(context) = &spec.security_context {
        of_pod_context(context, found);
    }
    for (list, containers) in
        [("containers", &spec.containers), ("initContainers", &spec.init_containers)]
    {
        for (index, container) in containers.iter().enumerate() {
            of_container(format_args!("spec.{list}[{index}]"), container, found);
        }
    }
}

fn of_container(field: Arguments<'_>, container: &Container, found: &mut Found) {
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
        // Says nothing without stdin.
        stdin_once: _,
        tty,
        init,
        termination_message_path,
        termination_message_policy,
    } = container;
    let publishes = ports.iter().any(|port| port.host_port != 0);
    // What is usual needs no provider that knows the word.
    let pulls = match image_pull_policy.parse() {
        Ok(ImagePullPolicy::Always | ImagePullPolicy::Never) => true,
        Ok(ImagePullPolicy::IfNotPresent) | Err(_) => false,
    };
    let tells = match termination_message_policy.parse() {
        Ok(TerminationMessagePolicy::FallbackToLogsOnError) => true,
        Ok(TerminationMessagePolicy::File) | Err(_) => {
            !matches!(termination_message_path.as_str(), "" | "/dev/termination-log")
        }
    };
    for (is_used, feature, name) in [
        (crate::snapshots::name_of(image).is_some(), Feature::Snapshots, "image"),
        (publishes, Feature::HostPorts, "ports"),
        (startup_probe.is_some(), Feature::StartupProbes, "startupProbe"),
        (readiness_probe.is_some(), Feature::ReadinessProbes, "readinessProbe"),
        (liveness_probe.is_some(), Feature::LivenessProbes, "livenessProbe"),
        (pulls, Feature::PullPolicy, "imagePullPolicy"),
        (!restart_policy.is_empty(), Feature::Sidecars, "restartPolicy"),
        (*stdin, Feature::Stdin, "stdin"),
        (*tty, Feature::Tty, "tty"),
        (*init == Some(false), Feature::NoInit, "init"),
        (tells, Feature::TerminationMessage, "terminationMessagePath"),
    ] {
        found.add(is_used, feature, format_args!("{field}.{name}"));
    }
    env.iter().for_each(|variable| of_variable(field, variable, found));
    volume_mounts.iter().for_each(|mount| of_mount(field, mount, found));
    if let Some(lifecycle) = lifecycle {
        of_lifecycle(field, lifecycle, found);
    }
    if let Some(context) = security_context {
        of_context(format_args!("{field}.securityContext"), context, found);
    }
}

fn of_variable(field: Arguments<'_>, variable: &EnvVar, found: &mut Found) {
    let Some(from) = &variable.value_from else { return };
    let is_amount = from.resource_field_ref.is_some();
    found.add(from.field_ref.is_some(), Feature::FieldVariables, format_args!("{field}.env"));
    found.add(is_amount, Feature::ResourceVariables, format_args!("{field}.env"));
}

fn of_mount(field: Arguments<'_>, mount: &VolumeMount, found: &mut Found) {
    let VolumeMount {
        // Whoever has volumes mounts them.
        name: _,
        mount_path: _,
        read_only: _,
        sub_path,
        sub_path_expr,
        mount_propagation,
    } = mount;
    let is_part = !sub_path.is_empty() || !sub_path_expr.is_empty();
    found.add(is_part, Feature::SubPath, format_args!("{field}.volumeMounts"));
    let passes = match mount_propagation.parse() {
        Ok(MountPropagation::HostToContainer | MountPropagation::Bidirectional) => true,
        Ok(MountPropagation::None) | Err(_) => false,
    };
    let field = format_args!("{field}.volumeMounts.mountPropagation");
    found.add(passes, Feature::MountPropagation, field);
}

fn of_lifecycle(field: Arguments<'_>, lifecycle: &Lifecycle, found: &mut Found) {
    let Lifecycle { post_start, pre_stop, stop_signal } = lifecycle;
    for (is_used, feature, name) in [
        (post_start.is_some(), Feature::PostStart, "postStart"),
        (pre_stop.is_some(), Feature::PreStop, "preStop"),
        (!stop_signal.is_empty(), Feature::StopSignal, "stopSignal"),
    ] {
        found.add(is_used, feature, format_args!("{field}.lifecycle.{name}"));
    }
}

/// What only repeats what is so anyway asks for nothing.
fn of_context(field: Arguments<'_>, context: &SecurityContext, found: &mut Found) {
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
    let user = run_as_user.is_some() || run_as_group.is_some() || *run_as_non_root == Some(true);
    let changes = |Capabilities { add, drop }: &Capabilities| !add.is_empty() || !drop.is_empty();
    for (is_used, feature, name) in [
        (user, Feature::Users, "runAsUser"),
        (capabilities.as_ref().is_some_and(changes), Feature::Capabilities, "capabilities"),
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
        found.add(is_used, feature, format_args!("{field}.{name}"));
    }
    of_confinement(field, seccomp_profile.as_ref(), app_armor_profile.as_ref(), found);
}

fn of_pod_context(context: &PodSecurityContext, found: &mut Found) {
    let PodSecurityContext {
        run_as_user,
        run_as_group,
        run_as_non_root,
        supplemental_groups,
        fs_group,
        // A way to do it, which no program sees.
        fs_group_change_policy: _,
        sysctls,
        seccomp_profile,
        app_armor_profile,
    } = context;
    let user = run_as_user.is_some()
        || run_as_group.is_some()
        || *run_as_non_root == Some(true)
        || !supplemental_groups.is_empty();
    for (is_used, feature, name) in [
        (user, Feature::Users, "runAsUser"),
        (fs_group.is_some(), Feature::FsGroup, "fsGroup"),
        (!sysctls.is_empty(), Feature::Sysctls, "sysctls"),
    ] {
        found.add(is_used, feature, format_args!("spec.securityContext.{name}"));
    }
    let field = format_args!("spec.securityContext");
    of_confinement(field, seccomp_profile.as_ref(), app_armor_profile.as_ref(), found);
}

fn is_unmasked(proc_mount: &str) -> bool {
    match proc_mount.parse() {
        Ok(ProcMount::Unmasked) => true,
        Ok(ProcMount::Default) | Err(_) => false,
    }
}

fn of_confinement(
    field: Arguments<'_>,
    seccomp: Option<&SeccompProfile>,
    app_armor: Option<&AppArmorProfile>,
    found: &mut Found,
) {
    found.add(seccomp.is_some(), Feature::Seccomp, format_args!("{field}.seccompProfile"));
    let confines = app_armor.is_some_and(|profile| match profile.r#type.parse() {
        Ok(ProfileType::Unconfined) => false,
        Ok(ProfileType::RuntimeDefault | ProfileType::Localhost) | Err(_) => true,
    });
    found.add(confines, Feature::AppArmor, format_args!("{field}.appArmorProfile"));
}
