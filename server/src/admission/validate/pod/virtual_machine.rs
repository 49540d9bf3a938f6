//! What a pod says of its virtual machine.

use boss_proto::{
    intent::{ArtifactType, SandboxClass},
    v1::PodSpec,
};

use super::{Report, check_text};

const DISK_FORMATS: [&str; 2] = ["raw", "qcow2"];

pub(super) fn check(spec: &PodSpec, class: Option<SandboxClass>, report: &mut Report) {
    let Some(machine) = &spec.virtual_machine else { return };
    let has_disk =
        spec.artifact.as_ref().is_some_and(|it| it.r#type == ArtifactType::DiskImage.as_str());
    if class.is_some_and(|class| class != SandboxClass::Vm) || !has_disk {
        let hint = "set sandboxClass: vm and artifact.type: DiskImage, or leave it out";
        report.add("spec.virtualMachine", "is for disk images of the class vm only", hint);
    }
    let format = machine.disk_format.as_str();
    if !format.is_empty() && !DISK_FORMATS.contains(&format) {
        let hint = format!("use one of {}", DISK_FORMATS.join(", "));
        report.add("spec.virtualMachine.diskFormat", format!("is {format:?}"), hint);
    }
    check_text("spec.virtualMachine.userData", &machine.user_data, report);
}
