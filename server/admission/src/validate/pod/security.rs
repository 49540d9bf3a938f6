//! Validation of pod and container security contexts: known values, and no contradictory settings.

use boss_proto::{
    intent::{FsGroupChangePolicy, NetworkMode, ProcMount, ProfileType, UnknownWord},
    sysctls,
    v1::{Capabilities, PodSpec, SecurityContext, Sysctl},
};

use super::{Report, volumes};

/// The largest user or group id. Larger ones are negative in programs that use signed ids.
const ID_MAX: u32 = i32::MAX as u32;
/// The maximum length of `USER:GROUP`. Linux allows 32 bytes for each name.
const USER_NAME_BYTES_MAX: usize = 65;
/// The maximum length of a sysctl value. The kernel reads at most one page.
const SYSCTL_VALUE_BYTES_MAX: usize = 4_000;
/// The capability that grants almost as much as `privileged`.
/// Kubernetes checks only this spelling, and charts rely on that.
const SYS_ADMIN: &str = "CAP_SYS_ADMIN";

pub(super) fn check_pod(spec: &PodSpec, report: &mut Report) {
    if let Some(shared) = shared_with_host(spec)
        && spec.host_users == Some(false)
    {
        let problem = format!("is false, but {shared} shares namespaces of the host");
        report.add("spec.hostUsers", problem, "keep one of them");
    }
    if spec.host_pid && spec.share_process_namespace {
        let problem =
            "is set together with hostPID, with which containers see all processes anyway";
        report.add("spec.shareProcessNamespace", problem, "keep one of them");
    }
    let Some(context) = &spec.security_context else { return };
    let field = "spec.securityContext";
    check_user(field, context.run_as_user, context.run_as_group, context.run_as_non_root, report);
    for (index, group) in context.supplemental_groups.iter().enumerate() {
        check_id(&format!("{field}.supplementalGroups[{index}]"), Some(*group), report);
    }
    check_id(&format!("{field}.fsGroup"), context.fs_group, report);
    let policy = context.fs_group_change_policy.as_str();
    if !policy.is_empty() && policy.parse::<FsGroupChangePolicy>().is_err() {
        let field_path = format!("{field}.fsGroupChangePolicy");
        report.add(field_path, format!("is {policy:?}"), "use Always or OnRootMismatch");
    }
    check_sysctls(field, spec, &context.sysctls, report);
    if let Some(profile) = &context.seccomp_profile {
        let field_path = format!("{field}.seccompProfile");
        check_profile(&field_path, &profile.r#type, &profile.localhost_profile, report);
    }
    if let Some(profile) = &context.app_armor_profile {
        let field_path = format!("{field}.appArmorProfile");
        check_profile(&field_path, &profile.r#type, &profile.localhost_profile, report);
    }
}

pub(super) fn check_container(
    field: &str,
    spec: &PodSpec,
    context: &SecurityContext,
    report: &mut Report,
) {
    let pod_context = spec.security_context.as_ref();
    let user = context.run_as_user.or_else(|| pod_context.and_then(|context| context.run_as_user));
    let non_root =
        context.run_as_non_root.or_else(|| pod_context.and_then(|context| context.run_as_non_root));
    if context.run_as_user.is_some() || context.run_as_non_root.is_some() {
        check_user(field, user, context.run_as_group, non_root, report);
    } else {
        check_id(&format!("{field}.runAsGroup"), context.run_as_group, report);
    }
    check_user_name(field, context, report);
    if let Some(capabilities) = &context.capabilities {
        check_capabilities(&format!("{field}.capabilities"), capabilities, report);
    }
    check_escalation(field, context, report);
    let field_path = format!("{field}.procMount");
    match context.proc_mount.parse() {
        Ok(ProcMount::Default) => {}
        Ok(ProcMount::Unmasked) if spec.host_users == Some(false) => {}
        Ok(ProcMount::Unmasked) => {
            report.add(field_path, "is Unmasked", "set spec.hostUsers: false, too")
        }
        Err(_) if context.proc_mount.is_empty() => {}
        Err(UnknownWord { text: other, .. }) => {
            report.add(field_path, format!("is {other:?}"), "use Default or Unmasked")
        }
    }
    if let Some(profile) = &context.seccomp_profile {
        let field_path = format!("{field}.seccompProfile");
        check_profile(&field_path, &profile.r#type, &profile.localhost_profile, report);
    }
    if let Some(profile) = &context.app_armor_profile {
        let field_path = format!("{field}.appArmorProfile");
        check_profile(&field_path, &profile.r#type, &profile.localhost_profile, report);
    }
}

fn shared_with_host(spec: &PodSpec) -> Option<&'static str> {
    let shared = [
        ("hostNetwork", spec.host_network),
        ("hostPID", spec.host_pid),
        ("hostIPC", spec.host_ipc),
    ];
    shared.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
}

fn check_user(
    field: &str,
    user: Option<u32>,
    group: Option<u32>,
    non_root: Option<bool>,
    report: &mut Report,
) {
    check_id(&format!("{field}.runAsUser"), user, report);
    check_id(&format!("{field}.runAsGroup"), group, report);
    if user == Some(0) && non_root == Some(true) {
        let problem = "is 0, which is root, but runAsNonRoot is true";
        report.add(format!("{field}.runAsUser"), problem, "use a non-root user");
    }
}

fn check_id(field: &str, id: Option<u32>, report: &mut Report) {
    if let Some(id) = id.filter(|id| *id > ID_MAX) {
        report.add(field, format!("is {id}, the maximum is {ID_MAX}"), "");
    }
}

fn check_capabilities(field: &str, capabilities: &Capabilities, report: &mut Report) {
    for (list, names) in [("add", &capabilities.add), ("drop", &capabilities.drop)] {
        for (index, name) in names.iter().enumerate() {
            let is_capability_name = |text: &str| {
                !text.is_empty()
                    && text
                        .chars()
                        .all(|character| character.is_ascii_uppercase() || character == '_')
            };
            if !is_capability_name(name) {
                let hint = "use a name such as NET_ADMIN, or ALL";
                let problem = format!("{name:?} is not a capability");
                report.add(format!("{field}.{list}[{index}]"), problem, hint);
            }
        }
    }
}

fn check_user_name(field: &str, context: &SecurityContext, report: &mut Report) {
    let name = context.run_as_user_name.as_str();
    let field_path = format!("{field}.runAsUserName");
    if name.is_empty() {
        return;
    }
    if context.run_as_user.is_some() || context.run_as_group.is_some() {
        report.add(field_path, "is set together with a numeric id", "keep one of them");
    } else if name.len() > USER_NAME_BYTES_MAX || !name.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let hint = "use USER or USER:GROUP, as listed in the image's /etc/passwd";
        report.add(field_path, format!("is {name:?}"), hint);
    }
}

/// Rejects `allowPrivilegeEscalation: false` together with settings that imply escalation.
fn check_escalation(field: &str, context: &SecurityContext, report: &mut Report) {
    if context.allow_privilege_escalation != Some(false) {
        return;
    }
    let adds_admin = context
        .capabilities
        .iter()
        .flat_map(|capabilities| &capabilities.add)
        .any(|name| name == SYS_ADMIN);
    let field_path = format!("{field}.allowPrivilegeEscalation");
    if context.privileged == Some(true) {
        report.add(field_path, "is false, but the container is privileged", "keep one of them");
    } else if adds_admin {
        report.add(field_path, "is false, but the container gets SYS_ADMIN", "keep one of them");
    }
}

fn check_profile(field: &str, kind: &str, localhost: &str, report: &mut Report) {
    let field_path = format!("{field}.localhostProfile");
    match (kind.parse(), localhost.is_empty()) {
        (Ok(ProfileType::RuntimeDefault | ProfileType::Unconfined), true) => {}
        (Ok(ProfileType::RuntimeDefault | ProfileType::Unconfined), false) => {
            report.add(field_path, format!("is set, but the type is {kind}"), "use type Localhost");
        }
        (Ok(ProfileType::Localhost), true) => {
            report.add(field_path, "is missing", "specify the profile on the node")
        }
        (Ok(ProfileType::Localhost), false) => {
            volumes::check_relative(&field_path, localhost, report)
        }
        (Err(_), _) => {
            let hint = "use RuntimeDefault, Localhost or Unconfined";
            report.add(format!("{field}.type"), format!("is {kind:?}"), hint);
        }
    }
}

fn check_sysctls(field: &str, spec: &PodSpec, entries: &[Sysctl], report: &mut Report) {
    let mode = spec.network.as_ref().map(|network| network.mode.as_str());
    let has_host_network = spec.host_network || mode == Some(NetworkMode::Host.as_str());
    let mut seen = Vec::new();
    for (index, Sysctl { name, value }) in entries.iter().enumerate() {
        let field_path = |name: &str| format!("{field}.sysctls[{index}].{name}");
        let Some(safe) = sysctls::safe(name) else {
            let hint = format!(
                "pods can set {}",
                [&sysctls::SAFE[..], sysctls::ADDITIONAL].concat().join(", ")
            );
            report.add(field_path("name"), format!("{name:?} is not a safe sysctl"), hint);
            continue;
        };
        if seen.contains(&safe) {
            report.add(field_path("name"), format!("{name:?} is listed twice"), "keep one of them");
        } else if has_host_network && sysctls::is_network_sysctl(safe) {
            let problem = format!("{name:?} would change the node, whose network the pod uses");
            report.add(field_path("name"), problem, "remove it, or give the pod its own network");
        } else {
            seen.push(safe);
        }
        // All safe sysctls take numbers, or lists and ranges of numbers. Only the list of reserved
        // ports can be empty.
        let is_numeric =
            value.bytes().all(|byte| byte.is_ascii_digit() || b" \t,-".contains(&byte));
        let is_missing = value.trim().is_empty() && !safe.ends_with("reserved_ports");
        if !is_numeric || is_missing || value.len() > SYSCTL_VALUE_BYTES_MAX {
            let problem = format!("is not a valid value for {safe}");
            report.add(
                field_path("value"),
                problem,
                "use numbers, such as \"1\" or \"1024 65535\"",
            );
        }
    }
}
