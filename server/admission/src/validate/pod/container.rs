//! Validation of a single container.

use std::collections::BTreeSet;

use boss_proto::{
    intent::{Reason, SandboxClass},
    labels,
    v1::{Container, EnvVar, Rlimit},
};

use super::{Report, check_resources, check_text};

/// The resource names of getrlimit(2), without their prefix.
const RLIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

pub(super) fn check(
    field: &str,
    container: &Container,
    class: Option<SandboxClass>,
    report: &mut Report,
) {
    report.check(format!("{field}.name"), labels::check_name(&container.name));
    check_command(field, container, class, report);
    check_env(field, &container.env, report);
    check_working_dir(field, container, report);
    check_rlimits(field, &container.rlimits, report);
    check_resources(&format!("{field}.resources"), container.resources.as_ref(), report);
    check_text(&format!("{field}.image"), &container.image, report);
    if container.wasm.is_some() && class.is_some_and(|class| class != SandboxClass::Wasm) {
        let problem = "is set, but the pod's class is not wasm";
        report.add_reason(Reason::InvalidSpec, format!("{field}.wasm"), problem);
    }
}

fn check_command(
    field: &str,
    container: &Container,
    class: Option<SandboxClass>,
    report: &mut Report,
) {
    if class == Some(SandboxClass::Process)
        && container.command.first().is_none_or(String::is_empty)
    {
        report.add(
            format!("{field}.command"),
            "is empty",
            "specify the program to run: [\"/bin/sleep\", \"300\"]",
        );
    }
    for (name, texts) in [("command", &container.command), ("args", &container.args)] {
        for (index, text) in texts.iter().enumerate() {
            check_text(&format!("{field}.{name}[{index}]"), text, report);
        }
    }
}

/// Validates a variable name or prefix. Names that a shell cannot read are allowed, because
/// programs can read them.
pub(super) fn check_variable_name(field: &str, name: &str, report: &mut Report) {
    if !name.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=') {
        let problem = format!("{name:?} is not allowed in a variable name");
        report.add(field, problem, "use printable ASCII characters other than '='");
    }
}

fn check_env(field: &str, env: &[EnvVar], report: &mut Report) {
    let mut names = BTreeSet::new();
    for (index, variable) in env.iter().enumerate() {
        let field_path = format!("{field}.env[{index}]");
        if variable.name.is_empty() {
            report.add(format!("{field_path}.name"), "is empty", "set the variable's name");
        }
        check_variable_name(&format!("{field_path}.name"), &variable.name, report);
        if !names.insert(&variable.name) {
            report.add(
                format!("{field_path}.name"),
                format!("{:?} is listed twice", variable.name),
                "",
            );
        }
        check_text(&format!("{field_path}.value"), &variable.value, report);
    }
}

fn check_working_dir(field: &str, container: &Container, report: &mut Report) {
    let field_path = format!("{field}.workingDir");
    if !container.working_dir.is_empty() && !container.working_dir.starts_with('/') {
        report.add(
            &*field_path,
            format!("{:?} is not absolute", container.working_dir),
            "start it with /",
        );
    }
    check_text(&field_path, &container.working_dir, report);
}

fn check_rlimits(field: &str, rlimits: &[Rlimit], report: &mut Report) {
    let mut types = BTreeSet::new();
    for (index, rlimit) in rlimits.iter().enumerate() {
        let field_path = |name: &str| format!("{field}.rlimits[{index}].{name}");
        if !RLIMITS.contains(&rlimit.r#type.as_str()) {
            let hint = format!("use one of {}", RLIMITS.join(", "));
            report.add(
                field_path("type"),
                format!("{:?} is not a known limit", rlimit.r#type),
                hint,
            );
        }
        if !types.insert(&rlimit.r#type) {
            report.add(field_path("type"), format!("{:?} is listed twice", rlimit.r#type), "");
        }
        if rlimit.soft > rlimit.hard {
            report.add(
                field_path("soft"),
                format!("{} exceeds the hard limit {}", rlimit.soft, rlimit.hard),
                "",
            );
        }
    }
}
