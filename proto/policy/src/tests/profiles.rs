//! Tests of the built-in profiles, field by field.

use std::collections::BTreeSet;

use boss_proto::v1::Pod;
use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorSet, field_descriptor_proto::Type};

use super::{
    super::profile::{check as check_pod, *},
    *,
};

#[track_caller]
fn check_profile(profile: Profile, spec: &str, fields: &[&str]) {
    let object = object(&format!("kind: Pod\nmetadata: {{name: p}}\nspec: {spec}"));
    let Some(Body::Pod(pod)) = &object.body else { unreachable!("the object must be a pod") };
    let actual: Vec<String> = check_pod(profile, Version::Legacy, pod)
        .into_iter()
        .map(|violation| violation.field)
        .collect();
    assert_eq!(actual, fields, "{profile} on {spec}");
}

/// Returns a pod spec that the restricted profile accepts, with additional fields.
fn hardened_spec(extra_fields: &str) -> String {
    format!(
        "{{sandboxClass: container, isolation: namespaced, network: {{mode: none}}, {extra_fields}}}"
    )
}

const READONLY: &str = "security: {readonlyRootfs: true}";

#[test]
fn a_hardened_pod_passes_every_profile() {
    let spec = hardened_spec(READONLY);
    for profile in [Profile::Privileged, Profile::Baseline, Profile::Restricted] {
        check_profile(profile, &spec, &[]);
    }
}

#[test]
fn the_restricted_profile_allows_only_the_safe_sysctls_of_kubernetes() {
    let sysctl = "securityContext: {sysctls: [{name: net.core.somaxconn, value: '9'}]}";
    let spec = hardened_spec(&format!("{READONLY}, {sysctl}"));
    check_profile(Profile::Baseline, &spec, &[]);
    check_profile(Profile::Restricted, &spec, &["spec.securityContext.sysctls[0]"]);
}

#[test]
fn host_access_violates_both_profiles() {
    for (extra_fields, field) in [
        ("security: {readonlyRootfs: true, privileged: true}", "spec.security.privileged"),
        (
            "security: {readonlyRootfs: true, allowHostAccess: true}",
            "spec.security.allowHostAccess",
        ),
        (
            "security: {readonlyRootfs: true, allowHostNetwork: true}",
            "spec.security.allowHostNetwork",
        ),
        ("security: {readonlyRootfs: true, hostDevices: [/dev/kvm]}", "spec.security.hostDevices"),
        (
            "security: {readonlyRootfs: true, syscallPolicy: unconfined}",
            "spec.security.syscallPolicy",
        ),
    ] {
        check_profile(Profile::Baseline, &hardened_spec(extra_fields), &[field]);
        check_profile(Profile::Restricted, &hardened_spec(extra_fields), &[field]);
        check_profile(Profile::Privileged, &hardened_spec(extra_fields), &[]);
    }
    for (extra_fields, field) in [
        ("artifact: {type: Executable, image: x}", "spec.artifact.type"),
        ("artifact: {type: RootFsImage, path: /srv/root}", "spec.artifact.path"),
        ("artifact: {type: RootFsImage, uri: 'file:///srv/root'}", "spec.artifact.uri"),
        ("artifact: {type: RootFsImage, uri: 'FILE:///srv/root'}", "spec.artifact.uri"),
        ("artifact: {type: RootFsImage, uri: '/srv/root:latest'}", "spec.artifact.uri"),
        ("containers: [{name: main, wasm: {path: /etc/shadow}}]", "spec.containers[0].wasm.path"),
        (
            "containers: [{name: main, wasm: {path: ../../etc/shadow}}]",
            "spec.containers[0].wasm.path",
        ),
    ] {
        check_profile(Profile::Baseline, &hardened_spec(extra_fields), &[field]);
    }
    check_profile(
        Profile::Baseline,
        "{sandboxClass: container, network: {mode: host}}",
        &["spec.network.mode"],
    );
    check_profile(
        Profile::Baseline,
        "{sandboxClass: container, isolation: sharedHost}",
        &["spec.isolation"],
    );
}

#[test]
fn remote_artifacts_and_paths_inside_an_image_are_allowed() {
    for harmless in [
        "artifact: {type: RootFsImage, uri: 'oci://registry/root:1'}",
        "artifact: {type: DiskImage, uri: 'HTTPS://a/b'}",
        "containers: [{name: main, wasm: {path: app/main.wasm}}]",
    ] {
        check_profile(Profile::Restricted, &hardened_spec(&format!("{READONLY}, {harmless}")), &[]);
    }
}

#[test]
fn a_process_without_namespaces_violates_baseline() {
    check_profile(Profile::Baseline, "{}", &["spec.isolation"]);
    check_profile(Profile::Baseline, "{sandboxClass: process, isolation: namespaced}", &[]);
    let spec = format!("{{sandboxClass: process, isolation: namespaced, {READONLY}}}");
    check_profile(Profile::Restricted, &spec, &["spec.sandboxClass"]);
}

#[test]
fn the_earlier_restricted_profile_is_stricter_than_baseline() {
    for (extra_fields, field) in [
        ("", "spec.security.readonlyRootfs"),
        ("security: {readonlyRootfs: true, syscallPolicy: mine}", "spec.security.syscallPolicy"),
        (
            "security: {readonlyRootfs: true}, tolerations: [{key: a, operator: Exists}]",
            "spec.tolerations",
        ),
        (
            "security: {readonlyRootfs: true}, artifact: {type: DiskImage, uri: 'http://a/b'}",
            "spec.artifact.uri",
        ),
    ] {
        check_profile(Profile::Restricted, &hardened_spec(extra_fields), &[field]);
        check_profile(Profile::Baseline, &hardened_spec(extra_fields), &[]);
    }
}

#[test]
fn an_unknown_label_value_selects_the_strictest_profile() {
    let profile_for = |value: &str| {
        let labels = [(ENFORCE_LABEL.to_owned(), value.to_owned())].into();
        let metadata = Some(boss_proto::v1::ObjectMeta { labels, ..Default::default() });
        Profile::from_namespace(&Namespace { metadata, ..Default::default() }, ENFORCE_LABEL)
    };
    assert_eq!(profile_for("baseline"), Some(Profile::Baseline));
    assert_eq!(profile_for("Baseline"), Some(Profile::Restricted));
    assert_eq!(profile_for(""), Some(Profile::Restricted));
    assert_eq!(Profile::from_namespace(&Namespace::default(), ENFORCE_LABEL), None);
}

#[test]
fn host_paths_require_a_privileged_namespace() {
    let volumes = "[{name: a, emptyDir: {}}, {name: b, hostPath: {path: /srv}}]";
    let object = object(&format!("kind: Pod\nmetadata: {{name: p}}\nspec: {{volumes: {volumes}}}"));
    let Some(Body::Pod(pod)) = &object.body else { unreachable!("the object must be a pod") };
    let messages = |label: Option<&str>| {
        let labels = label.map(|value| (ENFORCE_LABEL.to_owned(), value.to_owned()));
        let metadata = boss_proto::v1::ObjectMeta {
            labels: labels.into_iter().collect(),
            ..Default::default()
        };
        let namespace = Namespace { metadata: Some(metadata), ..Default::default() };
        findings(&namespace, Version::Legacy, pod)
            .into_iter()
            .map(|finding| finding.message)
            .collect::<Vec<_>>()
    };
    assert_eq!(messages(Some("privileged")), [""; 0]);
    for label in [None, Some("baseline"), Some("restricted")] {
        let found = messages(label);
        assert!(
            matches!(&*found, [message] if message.contains("spec.volumes[1].hostPath")),
            "{found:?}"
        );
    }
}

/// The messages that are classified as a whole. They hold only quantities, placement rules or plain
/// values, or the profiles destructure them, so that a new field causes a compile error.
const CLASSIFIED_AS_A_WHOLE: [&str; 29] = [
    "NetworkOwner",
    "SchedulingGate",
    "HibernationPolicy",
    "PodMoveRequest",
    "ResourceList",
    "NodeAffinity",
    "TopologySpreadConstraint",
    "Toleration",
    "EnvVar",
    "EnvFromSource",
    "Rlimit",
    "ContainerPort",
    "VolumeMount",
    "Probe",
    "Lifecycle",
    "HostAlias",
    "DnsConfig",
    "LocalObjectReference",
    "SecurityContext",
    "PodSecurityContext",
    "Volume",
    "Expiry",
    "IdlePolicy",
    "QueueRequest",
    "Recovery",
    "VirtualMachine",
    "PodCredential",
    "UpstreamProxy",
    "NetworkGroup",
];
/// These lists are checked by the same function as containers, whose fields are classified.
const OTHER_CONTAINER_LISTS: [&str; 2] = ["spec.initContainers", "spec.ephemeralContainers"];

fn collect_field_paths(
    messages: &[DescriptorProto],
    name: &str,
    path: &str,
    paths: &mut BTreeSet<String>,
) {
    let message = messages
        .iter()
        .find(|message| message.name() == name)
        .unwrap_or_else(|| panic!("message {name} does not exist"));
    for field in &message.field {
        let repeated = field.label() == prost_types::field_descriptor_proto::Label::Repeated;
        let path = format!("{path}.{}", field.json_name());
        paths.insert(path.clone());
        let inner = field.type_name().rsplit('.').next().unwrap_or_default().to_owned();
        let is_map = message.nested_type.iter().any(|nested| nested.name() == inner);
        if field.r#type() == Type::Message
            && !is_map
            && !CLASSIFIED_AS_A_WHOLE.contains(&inner.as_str())
            && !OTHER_CONTAINER_LISTS.contains(&path.as_str())
        {
            collect_field_paths(
                messages,
                &inner,
                &if repeated { format!("{path}[]") } else { path },
                paths,
            );
        }
    }
}

#[test]
fn every_pod_field_is_classified() {
    let files = FileDescriptorSet::decode(boss_proto::FILE_DESCRIPTOR_SET).unwrap();
    let messages: Vec<DescriptorProto> = files
        .file
        .into_iter()
        .filter(|file| file.package() == "boss.v1")
        .flat_map(|file| file.message_type)
        .collect();
    let mut in_schema = BTreeSet::new();
    collect_field_paths(&messages, "PodSpec", "spec", &mut in_schema);
    let classified: BTreeSet<String> =
        FIELDS.iter().map(|(field, _)| (*field).to_owned()).collect();
    let missing: Vec<_> = in_schema.difference(&classified).collect();
    assert!(
        missing.is_empty(),
        "classify these fields in FIELDS, and add profile checks if needed: {missing:?}"
    );
    let stale: Vec<_> = classified.difference(&in_schema).collect();
    assert!(stale.is_empty(), "these fields no longer exist: {stale:?}");
    assert_eq!(classified.len(), FIELDS.len(), "a field is classified twice");
}

/// Every field that is classified as checked must have a value here that violates the profile.
#[test]
fn every_checked_field_has_a_value_that_violates_its_profile() {
    let failing = [
        ("spec.sandboxClass", "{sandboxClass: process}"),
        ("spec.runtimeClass", "{runtimeClass: process}"),
        ("spec.artifact.type", "{sandboxClass: vm, artifact: {type: Executable}}"),
        ("spec.artifact.uri", "{sandboxClass: vm, artifact: {uri: 'file:/a'}}"),
        ("spec.artifact.path", "{sandboxClass: vm, artifact: {path: a}}"),
        ("spec.isolation", "{sandboxClass: vm, isolation: sharedHost}"),
        ("spec.network.mode", "{sandboxClass: vm, network: {mode: host}}"),
        ("spec.security.privileged", "{sandboxClass: container, security: {privileged: true}}"),
        ("spec.security.readonlyRootfs", "{sandboxClass: vm, security: {readonlyRootfs: false}}"),
        ("spec.security.allowHostAccess", "{sandboxClass: vm, security: {allowHostAccess: true}}"),
        (
            "spec.security.allowHostNetwork",
            "{sandboxClass: vm, security: {allowHostNetwork: true}}",
        ),
        ("spec.security.hostDevices", "{sandboxClass: vm, security: {hostDevices: [/dev/a]}}"),
        (
            "spec.security.syscallPolicy",
            "{sandboxClass: vm, security: {syscallPolicy: unconfined}}",
        ),
        ("spec.tolerations", "{sandboxClass: vm, tolerations: [{operator: Exists}]}"),
        ("spec.containers[].wasm.path", "{sandboxClass: vm, containers: [{wasm: {path: /a}}]}"),
        (
            "spec.containers[].ports",
            "{sandboxClass: vm, containers: [{ports: [{containerPort: 1, hostPort: 1}]}]}",
        ),
        (
            "spec.containers[].securityContext",
            "{sandboxClass: container, containers: [{securityContext: {privileged: true}}]}",
        ),
        (
            "spec.initContainers",
            "{sandboxClass: container, initContainers: [{securityContext: {privileged: true}}]}",
        ),
        (
            "spec.ephemeralContainers",
            "{sandboxClass: container, ephemeralContainers: [{securityContext: {privileged: true}}]}",
        ),
        ("spec.volumes", "{sandboxClass: vm, volumes: [{name: a, hostPath: {path: /}}]}"),
        (
            "spec.securityContext",
            "{sandboxClass: vm, securityContext: {seccompProfile: {type: Unconfined}}}",
        ),
        ("spec.hostNetwork", "{sandboxClass: vm, hostNetwork: true}"),
        ("spec.hostPID", "{sandboxClass: vm, hostPID: true}"),
        ("spec.hostIPC", "{sandboxClass: vm, hostIPC: true}"),
        (
            "spec.containers[].startupProbe",
            "{sandboxClass: vm, containers: [{startupProbe: {httpGet: {host: a}}}]}",
        ),
        (
            "spec.containers[].readinessProbe",
            "{sandboxClass: vm, containers: [{readinessProbe: {tcpSocket: {host: a}}}]}",
        ),
        (
            "spec.containers[].livenessProbe",
            "{sandboxClass: vm, containers: [{livenessProbe: {httpGet: {host: a}}}]}",
        ),
        (
            "spec.containers[].lifecycle",
            "{sandboxClass: vm, containers: [{lifecycle: {preStop: {httpGet: {host: a}}}}]}",
        ),
    ];
    for (field, class) in FIELDS {
        let (profile, version) = match class {
            Class::Harmless | Class::Nested => continue,
            Class::Checked => (Profile::Baseline, Version::Legacy),
            Class::CheckedIfRestricted => (Profile::Restricted, Version::Legacy),
            Class::CheckedIfCurrent => (Profile::Baseline, Version::Current),
        };
        let spec = failing
            .iter()
            .find(|(path, _)| path == field)
            .unwrap_or_else(|| panic!("no value for {field}"))
            .1;
        let object = object(&format!("kind: Pod\nmetadata: {{name: p}}\nspec: {spec}"));
        let Some(Body::Pod(pod)) = &object.body else { unreachable!("the object must be a pod") };
        assert_ne!(check_pod(profile, version, pod), [], "{field}");
    }
    assert_eq!(check_pod(Profile::Baseline, Version::Current, &Pod::default()), []);
}

#[test]
fn the_baseline_profile_allows_privileges_only_inside_a_virtual_machine() {
    let spec = |class: &str| {
        format!(
            "{{{class}, security: {{readonlyRootfs: true}}, \
             containers: [{{name: a, securityContext: {{privileged: true, capabilities: {{add: [SYS_ADMIN]}}}}}}]}}"
        )
    };
    let fields = [
        "spec.containers[0].securityContext.privileged",
        "spec.containers[0].securityContext.capabilities.add",
    ];
    for class in ["sandboxClass: microvm", "sandboxClass: vm"] {
        check_profile(Profile::Baseline, &spec(class), &[]);
        check_profile(Profile::Restricted, &spec(class), &fields);
    }
    for class in
        ["sandboxClass: container", "sandboxClass: microvm, candidateClasses: [container, microvm]"]
    {
        check_profile(Profile::Baseline, &spec(class), &fields);
    }
    let host_path = "sandboxClass: microvm, volumes: [{name: a, hostPath: {path: /}}]";
    check_profile(Profile::Baseline, &spec(host_path), &["spec.volumes[0].hostPath"]);
}
