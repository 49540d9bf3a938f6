//! Validation of a pod's volumes and volume mounts.

use std::collections::BTreeSet;

use boss_proto::{
    image::Reference,
    intent::{HostPathType, ImagePullPolicy, MountPropagation, StorageMedium, UnknownWord},
    labels,
    limits::POD_TOKEN_LIFETIME_MAX,
    quantity::Bytes,
    v1::{
        Container, EmptyDirVolume, HostPathVolume, ImageVolume, KeyToPath, ProjectedVolume,
        ServiceAccountTokenProjection, Volume, VolumeMount, VolumeProjection,
    },
};

use super::{Report, check_text, downward};
use crate::validate::basic_kinds::config_key_problem;

/// The largest file mode: only read, write and execute bits are allowed.
const MODE_MAX: u32 = 0o777;
/// The shortest token lifetime. A shorter token could expire before the application has read its
/// replacement.
const TOKEN_SECONDS_MIN: u32 = 600;

const TMPFS_OPTIONS_MAX: usize = 4;

pub(super) fn check(volumes: &[Volume], report: &mut Report) {
    for (index, volume) in volumes.iter().enumerate() {
        let field = format!("spec.volumes[{index}]");
        report.check(format!("{field}.name"), labels::check_name(&volume.name));
        if volumes[..index].iter().any(|other| other.name == volume.name) {
            report.add(format!("{field}.name"), format!("{:?} is listed twice", volume.name), "");
        }
        check_source(&field, volume, report);
    }
}

fn check_source(field: &str, volume: &Volume, report: &mut Report) {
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
    let sources = [
        empty_dir.is_some(),
        host_path.is_some(),
        config_map.is_some(),
        secret.is_some(),
        projected.is_some(),
        downward_api.is_some(),
        persistent_volume_claim.is_some(),
        image.is_some(),
    ];
    if sources.into_iter().filter(|is_set| *is_set).count() != 1 {
        let hint = "use emptyDir, hostPath, configMap, secret, projected, downwardAPI, image or persistentVolumeClaim";
        report.add(field, "must have exactly one source", hint);
    }
    if let Some(source) = empty_dir {
        check_empty_dir(&format!("{field}.emptyDir"), source, report);
    }
    if let Some(source) = host_path {
        check_host_path(&format!("{field}.hostPath"), source, report);
    }
    if let Some(source) = config_map {
        let field_path = format!("{field}.configMap");
        report.check(format!("{field_path}.name"), labels::check_dns_name(&source.name));
        check_files(&field_path, &source.items, source.default_mode, report);
    }
    if let Some(source) = secret {
        let field_path = format!("{field}.secret");
        report
            .check(format!("{field_path}.secretName"), labels::check_dns_name(&source.secret_name));
        check_files(&field_path, &source.items, source.default_mode, report);
    }
    if let Some(source) = projected {
        check_projected(&format!("{field}.projected"), source, report);
    }
    if let Some(source) = downward_api {
        let field_path = format!("{field}.downwardAPI");
        check_mode(&format!("{field_path}.defaultMode"), source.default_mode, report);
        downward::check_files(&field_path, &source.items, report);
    }
    if let Some(source) = persistent_volume_claim {
        let field_path = format!("{field}.persistentVolumeClaim.claimName");
        report.check(field_path, labels::check_dns_name(&source.claim_name));
    }
    if let Some(source) = image {
        check_image(&format!("{field}.image"), source, report);
    }
}

fn check_image(field: &str, source: &ImageVolume, report: &mut Report) {
    let reference_field = format!("{field}.reference");
    if source.reference.is_empty() {
        report.add(reference_field, "is missing", "name the image to mount");
    } else {
        report.check(reference_field, source.reference.parse::<Reference>().map(drop));
    }
    report.check_value::<ImagePullPolicy>(format!("{field}.pullPolicy"), &source.pull_policy);
}

fn check_empty_dir(field: &str, source: &EmptyDirVolume, report: &mut Report) {
    if !source.medium.is_empty() && source.medium.parse::<StorageMedium>().is_err() {
        let problem = format!("is {:?}", source.medium);
        report.add(
            format!("{field}.medium"),
            problem,
            "use Memory, or omit the field to use the disk",
        );
    }
    if !source.size_limit.is_empty() {
        let parsed = source.size_limit.parse::<Bytes>().map(|_| ());
        report.check(format!("{field}.sizeLimit"), parsed);
    }
    let field = format!("{field}.mountOptions");
    if !source.mount_options.is_empty() && source.medium != "Memory" {
        report.add(field, "has no effect on disk", "set the medium to Memory");
    } else if source.mount_options.len() > TMPFS_OPTIONS_MAX {
        report.add(
            field,
            format!("has more than {TMPFS_OPTIONS_MAX} entries"),
            "list each option once",
        );
    } else if let Some(option) = source.mount_options.iter().find(|text| !is_tmpfs_option(text)) {
        let hint = "use noexec, mode=OCTAL, uid=NUMBER or gid=NUMBER";
        report.add(field, format!("{option:?} is not supported"), hint);
    }
}

fn is_tmpfs_option(text: &str) -> bool {
    match text.split_once('=') {
        Some(("mode", mode)) => {
            mode.len() <= 5 && u32::from_str_radix(mode, 8).is_ok_and(|mode| mode <= 0o7777)
        }
        // The kernel would read a leading zero as octal.
        Some(("uid" | "gid", id)) => {
            id.parse::<i32>().is_ok_and(|number| number >= 0 && number.to_string() == id)
        }
        _ => text == "noexec",
    }
}

fn check_host_path(field: &str, source: &HostPathVolume, report: &mut Report) {
    check_absolute(&format!("{field}.path"), &source.path, report);
    if !source.r#type.is_empty() && !HostPathType::WORDS.contains(&source.r#type.as_str()) {
        let hint = format!("use one of {}, or omit the field", HostPathType::WORDS.join(", "));
        report.add(format!("{field}.type"), format!("is {:?}", source.r#type), hint);
    }
}

fn check_projected(field: &str, source: &ProjectedVolume, report: &mut Report) {
    check_mode(&format!("{field}.defaultMode"), source.default_mode, report);
    for (index, part) in source.sources.iter().enumerate() {
        check_projection(&format!("{field}.sources[{index}]"), part, report);
    }
}

fn check_projection(field: &str, part: &VolumeProjection, report: &mut Report) {
    let VolumeProjection { secret, config_map, downward_api, service_account_token } = part;
    let sources = [
        secret.is_some(),
        config_map.is_some(),
        downward_api.is_some(),
        service_account_token.is_some(),
    ];
    if sources.into_iter().filter(|is_set| *is_set).count() != 1 {
        let hint = "use secret, configMap, downwardAPI or serviceAccountToken";
        report.add(field, "must have exactly one source", hint);
    }
    if let Some(source) = secret {
        report.check(format!("{field}.secret.name"), labels::check_dns_name(&source.name));
        check_files(&format!("{field}.secret"), &source.items, None, report);
    }
    if let Some(source) = config_map {
        report.check(format!("{field}.configMap.name"), labels::check_dns_name(&source.name));
        check_files(&format!("{field}.configMap"), &source.items, None, report);
    }
    if let Some(source) = downward_api {
        downward::check_files(&format!("{field}.downwardAPI"), &source.items, report);
    }
    if let Some(source) = service_account_token {
        check_token(&format!("{field}.serviceAccountToken"), source, report);
    }
}

fn check_token(field: &str, token: &ServiceAccountTokenProjection, report: &mut Report) {
    check_file(&format!("{field}.path"), &token.path, report);
    let longest = u32::try_from(POD_TOKEN_LIFETIME_MAX.as_secs()).unwrap_or(u32::MAX);
    let seconds = token.expiration_seconds;
    if seconds != 0 && !(TOKEN_SECONDS_MIN..=longest).contains(&seconds) {
        let hint = format!("use {TOKEN_SECONDS_MIN} to {longest}, or omit the field");
        report.add(format!("{field}.expirationSeconds"), format!("is {seconds}"), hint);
    }
}

/// Validates the mapping of keys to files.
fn check_files(field: &str, items: &[KeyToPath], default_mode: Option<u32>, report: &mut Report) {
    check_mode(&format!("{field}.defaultMode"), default_mode, report);
    let mut paths = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let field_path = format!("{field}.items[{index}]");
        if let Some((problem, hint)) = config_key_problem(&item.key) {
            report.add(format!("{field_path}.key"), problem, hint);
        }
        check_file(&format!("{field_path}.path"), &item.path, report);
        check_mode(&format!("{field_path}.mode"), item.mode, report);
        if !paths.insert(&item.path) {
            report.add(
                format!("{field_path}.path"),
                format!("{:?} is listed twice", item.path),
                "",
            );
        }
    }
}

pub(super) fn check_mode(field: &str, mode: Option<u32>, report: &mut Report) {
    if let Some(mode) = mode.filter(|mode| *mode > MODE_MAX) {
        let hint = "use 0 to 0777; JSON takes decimal numbers only, 420 is 0644";
        report.add(field, format!("is {mode}, which is 0{mode:o}"), hint);
    }
}

pub(super) fn check_mounts(
    field: &str,
    container: &Container,
    volumes: &[Volume],
    report: &mut Report,
) {
    let mounts = &container.volume_mounts;
    let mut paths = BTreeSet::new();
    for (index, mount) in mounts.iter().enumerate() {
        let field_path = format!("{field}.volumeMounts[{index}]");
        if !volumes.iter().any(|volume| volume.name == mount.name) {
            let problem = format!("{:?} is not a volume of the pod", mount.name);
            report.add(format!("{field_path}.name"), problem, "add it to spec.volumes");
        }
        if !paths.insert(&mount.mount_path) {
            let problem = format!("{:?} is listed twice", mount.mount_path);
            report.add(format!("{field_path}.mountPath"), problem, "");
        }
        let is_host_path =
            volumes.iter().any(|volume| volume.name == mount.name && volume.host_path.is_some());
        check_mount(&field_path, mount, container, is_host_path, report);
    }
}

fn check_mount(
    field: &str,
    mount: &VolumeMount,
    container: &Container,
    is_host_path: bool,
    report: &mut Report,
) {
    check_absolute(&format!("{field}.mountPath"), &mount.mount_path, report);
    if mount.mount_path.contains(':') {
        report.add(format!("{field}.mountPath"), "contains a colon", "");
    }
    if !mount.sub_path.is_empty() {
        check_relative(&format!("{field}.subPath"), &mount.sub_path, report);
    }
    if !mount.sub_path_expr.is_empty() {
        check_relative(&format!("{field}.subPathExpr"), &mount.sub_path_expr, report);
        if !mount.sub_path.is_empty() {
            report.add(
                format!("{field}.subPathExpr"),
                "is set together with subPath",
                "keep one of them",
            );
        }
    }
    let privileged = container.security_context.as_ref().and_then(|context| context.privileged);
    let field_path = format!("{field}.mountPropagation");
    match mount.mount_propagation.parse() {
        Ok(MountPropagation::None | MountPropagation::HostToContainer) => {}
        // The node deletes its own volumes, and would delete the files of a mount that is left in one.
        Ok(MountPropagation::Bidirectional) if !is_host_path => {
            report.add(
                field_path,
                "can be Bidirectional only for a hostPath volume",
                "use a hostPath volume, or HostToContainer",
            );
        }
        Ok(MountPropagation::Bidirectional) if privileged == Some(true) => {}
        Ok(MountPropagation::Bidirectional) => {
            report.add(
                field_path,
                "is Bidirectional",
                "only privileged containers may change their host",
            );
        }
        Err(_) if mount.mount_propagation.is_empty() => {}
        Err(UnknownWord { text: other, .. }) => {
            report.add(
                field_path,
                format!("is {other:?}"),
                "use None, HostToContainer or Bidirectional",
            );
        }
    }
}

fn check_absolute(field: &str, path: &str, report: &mut Report) {
    if !path.starts_with('/') {
        report.add(field, format!("{path:?} is not absolute"), "start it with /");
    }
    check_no_parent_components(field, path, report);
}

/// Validates the path of a file in a volume.
pub(super) fn check_file(field: &str, path: &str, report: &mut Report) {
    check_relative(field, path, report);
    if path.starts_with("..") && !path.split('/').any(|part| part == "..") {
        let hint = "such names are reserved for atomic updates of the volume";
        report.add(field, format!("{path:?} begins with .."), hint);
    }
}

/// Validates a path inside a volume.
pub(super) fn check_relative(field: &str, path: &str, report: &mut Report) {
    if path.is_empty() {
        report.add(field, "is empty", "specify a file or directory inside the volume");
    }
    if path.starts_with('/') {
        report.add(field, format!("{path:?} is absolute"), "use a path relative to the volume");
    }
    check_no_parent_components(field, path, report);
}

fn check_no_parent_components(field: &str, path: &str, report: &mut Report) {
    if path.split('/').any(|part| part == "..") {
        report.add(field, format!("{path:?} contains a .. component"), "use a path without ..");
    }
    check_text(field, path, report);
}
