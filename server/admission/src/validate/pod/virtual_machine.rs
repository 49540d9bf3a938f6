//! Validation of a pod's virtual machine settings.

use boss_proto::{
    intent::{ArtifactType, NetworkMode, SandboxClass},
    v1::{PodSpec, Probe},
};

use super::{Report, check_text};

const DISK_FORMATS: [&str; 2] = ["raw", "qcow2"];
/// Half of Linux's limit on x86-64, which leaves room for the node's own arguments.
const KERNEL_ARGS_BYTES_MAX: usize = 1_024;

pub(super) fn check(spec: &PodSpec, class: Option<SandboxClass>, report: &mut Report) {
    let artifact = spec.artifact.clone().unwrap_or_default();
    let is_vm = class == Some(SandboxClass::Vm);
    let is_kernel = artifact.r#type == ArtifactType::KernelImage.as_str();
    let boots_disk = is_vm && (is_kernel || artifact.r#type == ArtifactType::DiskImage.as_str());
    if is_vm && !artifact.uri.is_empty() && !artifact.uri.starts_with("file://") {
        check_download(spec, &artifact.uri, boots_disk, report);
    }
    if boots_disk {
        check_needs_no_agent(spec, report);
    }
    if is_vm && is_kernel && spec.containers.iter().any(|container| !container.image.is_empty()) {
        let hint = "remove it, and put the root file system in the initramfs or in /disk";
        report.add("spec.containers", "has an image, but the pod boots a KernelImage", hint);
    }
    let Some(machine) = &spec.virtual_machine else { return };
    if !boots_disk {
        let hint =
            "set sandboxClass: vm and artifact.type: DiskImage or KernelImage, or remove the field";
        report.add(
            "spec.virtualMachine",
            "is for disk and kernel images of the class vm only",
            hint,
        );
    }
    let format = machine.disk_format.as_str();
    if !format.is_empty() && !DISK_FORMATS.contains(&format) {
        let hint = format!("use one of {}", DISK_FORMATS.join(", "));
        report.add("spec.virtualMachine.diskFormat", format!("is {format:?}"), hint);
    }
    check_text("spec.virtualMachine.userData", &machine.user_data, report);
    let field = "spec.virtualMachine.kernelArgs";
    let args = &machine.kernel_args;
    if !args.is_empty() && !is_kernel {
        report.add(field, "is for the artifact type KernelImage only", "remove the field");
    }
    if args.len() > KERNEL_ARGS_BYTES_MAX || !args.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        let hint = format!("use one line of at most {KERNEL_ARGS_BYTES_MAX} ASCII characters");
        report.add(field, "is not a valid command line", hint);
    }
}

fn check_download(spec: &PodSpec, uri: &str, boots_disk: bool, report: &mut Report) {
    const FIELD: &str = "spec.artifact.uri";
    if !boots_disk {
        let hint = "put the files into an image, or on the node and set spec.artifact.path";
        return report.add(
            FIELD,
            "is downloaded for the types DiskImage and KernelImage only",
            hint,
        );
    }
    let is_digest = |hex: &str| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !uri.starts_with("https://") && !uri.starts_with("http://") {
        report.add(FIELD, "is not an HTTP URL", "begin it with https://");
    } else if !uri.rsplit_once("#sha256=").is_some_and(|(_, hex)| is_digest(hex)) {
        report.add(FIELD, "has no digest", "end it with #sha256= and the file's 64 hex digits");
    }
    let mode = spec.network.as_ref().map_or("", |network| &network.mode);
    if mode != NetworkMode::Nat.as_str() {
        let problem = "is not nat, and the disk image is downloaded in the pod's network";
        report.add("spec.network.mode", problem, "set it to nat");
    }
}

/// Rejects fields that need the guest agent. The provider declares its agent's features, but a disk
/// image has no agent.
fn check_needs_no_agent(spec: &PodSpec, report: &mut Report) {
    let mut reject_if_set = |is_set: bool, field: String| {
        if is_set {
            let hint = "remove the field, and use spec.virtualMachine.userData";
            report.add(
                field,
                "is not supported in a disk image or kernel image, which has no guest agent",
                hint,
            );
        }
    };
    reject_if_set(!spec.init_containers.is_empty(), "spec.initContainers".to_owned());
    let has_security = spec.security_context.as_ref().is_some_and(|context| {
        context.run_as_user.is_some()
            || context.run_as_group.is_some()
            || !context.sysctls.is_empty()
    });
    reject_if_set(has_security, "spec.securityContext".to_owned());
    reject_if_set(!spec.host_aliases.is_empty(), "spec.hostAliases".to_owned());
    for (index, container) in spec.containers.iter().enumerate() {
        let is_exec =
            |probe: &Option<Probe>| probe.as_ref().is_some_and(|probe| probe.exec.is_some());
        let hooks = container
            .lifecycle
            .iter()
            .flat_map(|lifecycle| [&lifecycle.post_start, &lifecycle.pre_stop]);
        let security = container.security_context.clone().unwrap_or_default();
        for (name, is_set) in [
            ("command", !container.command.is_empty()),
            ("args", !container.args.is_empty()),
            ("volumeMounts", !container.volume_mounts.is_empty()),
            ("startupProbe.exec", is_exec(&container.startup_probe)),
            ("readinessProbe.exec", is_exec(&container.readiness_probe)),
            ("livenessProbe.exec", is_exec(&container.liveness_probe)),
            ("lifecycle", hooks.flatten().any(|hook| hook.exec.is_some())),
            ("securityContext.runAsUser", security.run_as_user.is_some()),
            (
                "securityContext.readOnlyRootFilesystem",
                security.read_only_root_filesystem == Some(true),
            ),
        ] {
            reject_if_set(is_set, format!("spec.containers[{index}].{name}"));
        }
    }
}
