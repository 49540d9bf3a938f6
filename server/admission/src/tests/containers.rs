//! Tests of the validation of volumes, ports, probes, security contexts and init containers. Errors
//! about unimplemented features are filtered out, so that these tests still pass once they are
//! implemented.

use boss_proto::features::{Feature, NOT_YET};

use super::*;

const NOT_SUPPORTED: &str = "is not supported yet";

fn problems(spec: &str) -> Vec<String> {
    match try_create(&admin(), &pod(spec)) {
        Ok(_) => Vec::new(),
        Err(Refusal::Invalid(problems)) => problems
            .into_iter()
            .filter(|invalid| !invalid.problem.starts_with(NOT_SUPPORTED))
            // A pod security denial of host paths is not a field error.
            .filter(|invalid| invalid.field != "metadata.namespace")
            .map(|invalid| format!("{}: {}", invalid.field, invalid.problem))
            .collect(),
        Err(other) => panic!("{other:?}"),
    }
}

#[track_caller]
fn check_valid(spec: &str) {
    assert_eq!(problems(spec), [""; 0], "{spec}");
}

/// Asserts that exactly this field is invalid.
#[track_caller]
fn check_only_invalid(spec: &str, field: &str) {
    let reported = problems(spec);
    let [problem] = &reported[..] else { panic!("{spec}: {reported:#?}") };
    assert!(problem.starts_with(&format!("{field}: ")), "{spec}: {problem}");
}

const MAIN_CONTAINER: &str = "containers: [{image: a}]";

#[test]
fn volumes_have_one_source_each_and_paths_that_do_not_escape() {
    let volume = |text: &str| format!("volumes: [{{name: a, {text}}}], {MAIN_CONTAINER}");
    for valid in [
        "emptyDir: {}",
        "emptyDir: {medium: Memory, sizeLimit: 64Mi}",
        "configMap: {name: a.b, items: [{key: k, path: x/y, mode: 256}], defaultMode: 420}",
        "secret: {secretName: s, optional: true}",
        "persistentVolumeClaim: {claimName: c}",
        "downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}",
        "projected: {sources: [{secret: {name: s}}, {serviceAccountToken: {path: token}}]}",
    ] {
        check_valid(&volume(valid));
    }
    for (invalid, field) in [
        ("emptyDir: {}, secret: {secretName: s}", ""),
        ("emptyDir: {medium: Paper}", ".emptyDir.medium"),
        ("emptyDir: {sizeLimit: much}", ".emptyDir.sizeLimit"),
        ("hostPath: {path: srv}", ".hostPath.path"),
        ("hostPath: {path: /srv/../etc}", ".hostPath.path"),
        ("hostPath: {path: /srv, type: Folder}", ".hostPath.type"),
        ("configMap: {}", ".configMap.name"),
        ("secret: {secretName: s, defaultMode: 512}", ".secret.defaultMode"),
        ("secret: {secretName: s, items: [{key: k, path: /k}]}", ".secret.items[0].path"),
        ("secret: {secretName: s, items: [{key: k, path: ../k}]}", ".secret.items[0].path"),
        ("projected: {sources: [{}]}", ".projected.sources[0]"),
        (
            "projected: {sources: [{serviceAccountToken: {path: t, expirationSeconds: 5}}]}",
            ".projected.sources[0].serviceAccountToken.expirationSeconds",
        ),
        (
            "downwardAPI: {items: [{path: a, fieldRef: {fieldPath: status.phase}}]}",
            ".downwardAPI.items[0].fieldRef.fieldPath",
        ),
    ] {
        check_only_invalid(&volume(invalid), &format!("spec.volumes[0]{field}"));
    }
    check_only_invalid(&format!("volumes: [{{name: a}}], {MAIN_CONTAINER}"), "spec.volumes[0]");
    let duplicates = "volumes: [{name: a, emptyDir: {}}, {name: a, emptyDir: {}}]";
    check_only_invalid(&format!("{duplicates}, {MAIN_CONTAINER}"), "spec.volumes[1].name");
}

/// A host path gives the pod access to the node's files.
#[test]
fn a_host_path_needs_a_namespace_that_allows_it() {
    let spec = format!(
        "volumes: [{{name: a, hostPath: {{path: /srv, type: Directory}}}}], {MAIN_CONTAINER}"
    );
    let create = |label: &str| {
        let namespace = format!("{{name: default, labels: {{{label}}}}}");
        let view = registry(&CLUSTER.replacen("{name: default}", &namespace, 1));
        let object = Some(object(&pod(&spec)));
        let request = v1::CreateRequest { object, ..Default::default() };
        admit(&view, &admin(), Write::Create(request), leader_inputs())
    };
    create("boss.dev/enforce: privileged").unwrap();
    let refusal = create("a: b").unwrap_err().to_string();
    assert!(refusal.contains("spec.volumes[0].hostPath: is a directory of the host"), "{refusal}");
}

#[test]
fn mounts_name_a_volume_and_an_absolute_path() {
    let mounts = |text: &str| {
        format!(
            "volumes: [{{name: a, emptyDir: {{}}}}], containers: [{{image: b, volumeMounts: [{text}]}}]"
        )
    };
    check_valid(&mounts("{name: a, mountPath: /a}, {name: a, mountPath: /b, subPath: b/c}"));
    let prefix = "spec.containers[0].volumeMounts";
    for (invalid, field) in [
        ("{name: b, mountPath: /a}", "[0].name"),
        ("{name: a, mountPath: a}", "[0].mountPath"),
        ("{name: a, mountPath: /a/../b}", "[0].mountPath"),
        ("{name: a, mountPath: /a}, {name: a, mountPath: /a}", "[1].mountPath"),
        ("{name: a, mountPath: /a, subPath: /b}", "[0].subPath"),
        ("{name: a, mountPath: /a, subPath: b, subPathExpr: $(B)}", "[0].subPathExpr"),
        ("{name: a, mountPath: /a, mountPropagation: Bidirectional}", "[0].mountPropagation"),
    ] {
        check_only_invalid(&mounts(invalid), &format!("{prefix}{field}"));
    }
}

#[test]
fn ports_need_valid_names_and_numbers() {
    let ports = |text: &str| format!("containers: [{{image: a, ports: [{text}]}}]");
    check_valid(&ports("{containerPort: 80, name: http}, {containerPort: 65535, hostPort: 1}"));
    let prefix = "spec.containers[0].ports";
    for (invalid, field) in [
        ("{name: http}", "[0].containerPort"),
        ("{containerPort: 65536}", "[0].containerPort"),
        ("{containerPort: 1, hostPort: 65536}", "[0].hostPort"),
        ("{containerPort: 1, protocol: ICMP}", "[0].protocol"),
        ("{containerPort: 1, hostIP: here}", "[0].hostIP"),
        ("{containerPort: 1, name: a-name-of-16-let}", "[0].name"),
        ("{containerPort: 1, name: '80'}", "[0].name"),
        ("{containerPort: 1, name: a}, {containerPort: 2, name: a}", "[1].name"),
        ("{containerPort: 1, hostPort: 9}, {containerPort: 2, hostPort: 9}", "[1].hostPort"),
    ] {
        check_only_invalid(&ports(invalid), &format!("{prefix}{field}"));
    }
}

#[test]
fn probes_and_handlers_have_exactly_one_action() {
    let container = |text: &str| {
        format!("containers: [{{image: a, ports: [{{containerPort: 80, name: http}}], {text}}}]")
    };
    for valid in [
        "readinessProbe: {httpGet: {port: http}}, livenessProbe: {tcpSocket: {port: '80'}}",
        "startupProbe: {exec: {command: [a]}, failureThreshold: 30}, tty: true, stdin: true",
        "livenessProbe: {grpc: {port: 80}}, lifecycle: {preStop: {sleep: {seconds: 5}}, stopSignal: SIGQUIT}",
    ] {
        check_valid(&container(valid));
    }
    for (invalid, field) in [
        ("readinessProbe: {}", "readinessProbe"),
        ("readinessProbe: {exec: {command: [a]}, grpc: {port: 1}}", "readinessProbe"),
        ("readinessProbe: {exec: {}}", "readinessProbe.exec.command"),
        ("readinessProbe: {httpGet: {port: https}}", "readinessProbe.httpGet.port"),
        ("readinessProbe: {httpGet: {port: http, scheme: FTP}}", "readinessProbe.httpGet.scheme"),
        ("livenessProbe: {tcpSocket: {port: '0'}}", "livenessProbe.tcpSocket.port"),
        ("livenessProbe: {grpc: {port: 1}, successThreshold: 2}", "livenessProbe.successThreshold"),
        (
            "readinessProbe: {grpc: {port: 1}, terminationGracePeriodSeconds: 2}",
            "readinessProbe.terminationGracePeriodSeconds",
        ),
        ("lifecycle: {postStart: {}}", "lifecycle.postStart"),
        ("lifecycle: {stopSignal: STOP}", "lifecycle.stopSignal"),
        ("imagePullPolicy: Sometimes", "imagePullPolicy"),
    ] {
        check_only_invalid(&container(invalid), &format!("spec.containers[0].{field}"));
    }
}

#[test]
fn security_contexts_do_not_contradict_themselves() {
    let with_context =
        |text: &str| format!("containers: [{{image: a, securityContext: {{{text}}}}}]");
    check_valid(&with_context(
        "runAsUser: 1000, runAsNonRoot: true, capabilities: {add: [NET_ADMIN], drop: [ALL]}, seccompProfile: {type: \
         Localhost, localhostProfile: a/b.json}, allowPrivilegeEscalation: false",
    ));
    for (invalid, field) in [
        ("runAsUser: 0, runAsNonRoot: true", "runAsUser"),
        ("runAsUser: 2147483648", "runAsUser"),
        ("privileged: true, allowPrivilegeEscalation: false", "allowPrivilegeEscalation"),
        (
            "capabilities: {add: [CAP_SYS_ADMIN]}, allowPrivilegeEscalation: false",
            "allowPrivilegeEscalation",
        ),
        ("capabilities: {add: [net_admin]}", "capabilities.add[0]"),
        ("seccompProfile: {type: Loose}", "seccompProfile.type"),
        ("seccompProfile: {type: Localhost}", "seccompProfile.localhostProfile"),
        ("procMount: Unmasked", "procMount"),
    ] {
        let field = format!("spec.containers[0].securityContext.{field}");
        check_only_invalid(&with_context(invalid), &field);
    }
    check_only_invalid(
        &format!("hostPID: true, hostUsers: false, {MAIN_CONTAINER}"),
        "spec.hostUsers",
    );
    let sysctl = "securityContext: {sysctls: [{name: 'a b', value: '1'}]}";
    check_only_invalid(
        &format!("{sysctl}, {MAIN_CONTAINER}"),
        "spec.securityContext.sysctls[0].name",
    );
    check_valid(&format!(
        "securityContext: {{fsGroup: 1, supplementalGroups: [2]}}, {MAIN_CONTAINER}"
    ));
}

#[test]
fn safe_sysctls_and_a_shared_pid_namespace_are_accepted_and_other_sysctls_refused() {
    let with_sysctls =
        |sysctls: &str| format!("securityContext: {{sysctls: [{sysctls}]}}, {MAIN_CONTAINER}");
    let ports = "{name: net.ipv4.ip_local_port_range, value: '1024 65535'}";
    let slashes = "{name: net/ipv4/ip_local_port_range, value: '1024 65535'}";
    let memory = "{name: kernel.shm_rmid_forced, value: '1'}";
    for valid in [
        format!("shareProcessNamespace: true, {}", with_sysctls(&format!("{ports}, {memory}"))),
        format!("hostNetwork: true, {}", with_sysctls(memory)),
        with_sysctls(slashes),
    ] {
        try_create(&admin(), &pod(&valid)).unwrap();
    }
    for (invalid, field) in [
        (with_sysctls("{name: vm.max_map_count, value: '1'}"), "[0].name"),
        (with_sysctls(&format!("{ports}, {slashes}")), "[1].name"),
        (format!("hostNetwork: true, {}", with_sysctls(slashes)), "[0].name"),
        (format!("network: {{mode: host}}, {}", with_sysctls(ports)), "[0].name"),
        (with_sysctls("{name: net.ipv4.tcp_syncookies, value: 'on'}"), "[0].value"),
        (with_sysctls("{name: net.ipv4.tcp_syncookies}"), "[0].value"),
    ] {
        check_only_invalid(&invalid, &format!("spec.securityContext.sysctls{field}"));
    }
}

#[test]
fn other_pod_fields_need_valid_values_and_addresses() {
    for (invalid, field) in [
        ("hostname: a.b", "hostname"),
        ("keepFilesOnRestart: true, hostname: 'a b'", "hostname"),
        ("keepFilesOnRestart: true, hostname: a.b, subdomain: c", "hostname"),
        ("restartLimit: 1", "restartLimit"),
        ("hostAliases: [{ip: here, hostnames: [a]}]", "hostAliases[0].ip"),
        ("dnsPolicy: First", "dnsPolicy"),
        ("dnsPolicy: None", "dnsConfig.nameservers"),
        ("dnsConfig: {nameservers: [a]}", "dnsConfig.nameservers[0]"),
        ("runState: Paused", "runState"),
        ("onPartition: hope", "onPartition"),
        ("activeDeadlineSeconds: 0", "activeDeadlineSeconds"),
        ("network: {egress: [none, internet]}", "network.egress[0]"),
        ("network: {egress: ['a:0']}", "network.egress[0]"),
        ("network: {egress: [10.0.0.0/33]}", "network.egress[0]"),
        ("hostNetwork: true, network: {mode: none}", "hostNetwork"),
        ("tolerations: [{key: a, tolerationSeconds: 3}]", "tolerations[0].tolerationSeconds"),
    ] {
        check_only_invalid(&format!("{invalid}, {MAIN_CONTAINER}"), &format!("spec.{field}"));
    }
    check_valid(&format!("keepFilesOnRestart: true, hostname: My_db.test, {MAIN_CONTAINER}"));
    check_valid(&format!(
        "network: {{egress: [internet, 10.0.0.0/8, 'db:5432', 1.1.1.1]}}, dnsPolicy: None, dnsConfig: {{nameservers: \
         [1.1.1.1]}}, hostname: a, {MAIN_CONTAINER}"
    ));
}

#[test]
fn containers_of_a_pod_have_unique_names() {
    check_valid(
        "initContainers: [{name: i, image: a}], containers: [{name: a, image: a}, {name: b, image: a}]",
    );
    for (invalid, field) in [
        (
            "initContainers: [{name: a, image: a}], containers: [{name: a, image: a}]",
            "initContainers[0].name",
        ),
        (
            "initContainers: [{name: i, image: a, readinessProbe: {grpc: {port: 1}}}], containers: [{image: a}]",
            "initContainers[0].readinessProbe",
        ),
        ("containers: [{image: a, restartPolicy: Always}]", "containers[0].restartPolicy"),
        (
            "initContainers: [{name: i, image: a, restartPolicy: Never}], containers: [{image: a}]",
            "initContainers[0].restartPolicy",
        ),
    ] {
        check_only_invalid(invalid, &format!("spec.{field}"));
    }
}

#[test]
fn variables_can_use_the_downward_api() {
    let env = |from: &str| {
        format!("containers: [{{image: a, env: [{{name: A, valueFrom: {{{from}}}}}]}}]")
    };
    check_valid(&env("fieldRef: {fieldPath: status.podIP}"));
    check_valid(&env("fieldRef: {apiVersion: v1, fieldPath: \"metadata.labels['a/b']\"}"));
    check_valid(&env("resourceFieldRef: {resource: limits.cpu, divisor: 1m}"));
    let prefix = "spec.containers[0].env[0].valueFrom";
    check_only_invalid(
        &env("fieldRef: {fieldPath: metadata.labels}"),
        &format!("{prefix}.fieldRef.fieldPath"),
    );
    let other = env("resourceFieldRef: {resource: limits.cpu, containerName: b}");
    check_only_invalid(&other, &format!("{prefix}.resourceFieldRef.containerName"));
}

/// Otherwise the pod would stay pending forever, or run without the feature.
#[test]
fn an_unimplemented_feature_is_rejected_with_its_field() {
    let cases = [
        (
            Feature::EmptyDir,
            format!("volumes: [{{name: a, emptyDir: {{}}}}], {MAIN_CONTAINER}"),
            "spec.volumes[0].emptyDir",
        ),
        (Feature::Stop, format!("runState: Stopped, {MAIN_CONTAINER}"), "spec.runState"),
        (
            Feature::Ttl,
            format!("ttlSecondsAfterFinished: 9, {MAIN_CONTAINER}"),
            "spec.ttlSecondsAfterFinished",
        ),
    ];
    for (feature, spec, field) in cases {
        let refused = match try_create(&admin(), &pod(&spec)) {
            Err(Refusal::Invalid(problems)) => {
                problems.iter().any(|problem| problem.field == field)
            }
            _ => false,
        };
        assert_eq!(refused, NOT_YET.contains(&feature), "{feature}");
    }
}

#[test]
fn an_existing_pod_keeps_the_features_that_it_was_admitted_with() {
    let stored = "
kind: Pod
metadata: {name: old, namespace: default}
spec: {sandboxClass: process, isolation: sharedHost, network: {mode: host}, restartPolicy: Never, hostIPC: true,
       terminationGracePeriodSeconds: 30, containers: [{name: main, command: [sleep]}, {name: other, command: [sleep]}]}
";
    let view = registry(&format!("{}\n---{stored}", CLUSTER.trim_end()));
    let changed = stored.replace("namespace: default", "namespace: default, labels: {a: b}");
    let update = v1::UpdateRequest { object: Some(object(changed.trim())), ..Default::default() };
    admit(&view, &admin(), Write::Update(update), leader_inputs()).unwrap();
}

fn class_and_warnings(operation: &Operation) -> (String, Vec<String>) {
    let object = match &operation.action {
        Some(Proposed::Create(create)) => create.object.as_ref(),
        Some(Proposed::Update(update)) => update.object.as_ref(),
        other => panic!("{other:?}"),
    };
    let spec = v1::Pod::from_object(object.unwrap()).unwrap().spec.clone().unwrap();
    (spec.sandbox_class, warnings(operation))
}

#[test]
fn an_image_implies_a_container_and_an_ignored_image_causes_a_warning() {
    let create = |spec: &str| {
        let object = Some(object(&pod(spec)));
        let write = Write::Create(v1::CreateRequest { object, ..Default::default() });
        class_and_warnings(&admit(&registry(CLUSTER), &admin(), write, leader_inputs()).unwrap())
    };
    assert_eq!(create("containers: [{image: a}]"), ("container".to_owned(), Vec::new()));
    assert_eq!(create("containers: [{command: [a]}]"), ("process".to_owned(), Vec::new()));
    let (class, warnings) = create("sandboxClass: process, containers: [{image: a, command: [a]}]");
    assert_eq!(class, "process");
    let text = "spec.containers[0].image has no effect in a sandbox of class process";
    assert!(warnings.len() == 1 && warnings[0].ends_with(text), "{warnings:?}");
}

#[test]
fn a_field_that_no_provider_implements_or_reads_is_admitted_with_a_warning_that_names_it() {
    let warnings_for = |yaml: &str| {
        let write =
            Write::Create(v1::CreateRequest { object: Some(object(yaml)), ..Default::default() });
        warnings(&admit(&registry(CLUSTER), &admin(), write, leader_inputs()).unwrap()).join("\n")
    };
    let devices = "security: {hostDevices: [/dev/net/tun]}";
    for (fields, expected) in [
        ("network: {mode: tap}", "spec.network.mode tap"),
        (
            "artifact: {type: KernelImage, uri: https://example.com/k}",
            "spec.artifact.type KernelImage",
        ),
        (
            "sandboxClass: remote, resources: {limits: {networkBandwidth: 1M}}",
            "resources.networkBandwidth",
        ),
        ("sandboxClass: microvm, security: {syscallPolicy: strict}", "spec.security.syscallPolicy"),
        (format!("sandboxClass: microvm, {devices}").as_str(), "spec.security.hostDevices"),
        ("security: {allowHostAccess: true}", "spec.security.allowHostAccess has no effect"),
        ("artifact: {type: ContainerImage, image: b}", "spec.artifact has no effect"),
    ] {
        let warning = warnings_for(&pod(&format!("{fields}, containers: [{{image: a}}]")));
        assert!(warning.contains(expected), "{fields}: {warning}");
    }
    assert_eq!(warnings_for(&pod(&format!("{devices}, containers: [{{image: a}}]"))), "");
    let job = "kind: Job\nmetadata: {name: j}\n\
        spec: {template: {spec: {restartPolicy: Never, network: {mode: tap}, containers: [{image: a}]}}}";
    assert!(warnings_for(job).contains("spec.network.mode tap"));
}

/// A process pod stored by an older build that ignored images.
const OLD_POD: &str = "
kind: Pod
metadata: {name: old, namespace: default}
spec: {nodeName: n1, sandboxClass: process, isolation: sharedHost, network: {mode: host}, restartPolicy: Never,
       terminationGracePeriodSeconds: 30, containers: [{name: main, image: a, command: [sleep]}]}
";

fn update_old_pod(spec: &str) -> Result<Operation, Refusal> {
    let view = registry(&format!("{}\n---{OLD_POD}", CLUSTER.trim_end()));
    let spec = format!("{spec}containers: [{{image: a, command: [sleep]}}]");
    let changed = format!("kind: Pod\nmetadata: {{name: old, labels: {{a: b}}}}\nspec: {{{spec}}}");
    let update = v1::UpdateRequest { object: Some(object(&changed)), ..Default::default() };
    admit(&view, &admin(), Write::Update(update), leader_inputs())
}

#[test]
fn an_existing_process_pod_with_an_image_stays_a_process() {
    let operation = update_old_pod("").unwrap();
    assert_eq!(class_and_warnings(&operation), ("process".to_owned(), Vec::new()));
}

#[test]
fn only_the_run_state_of_a_bound_pod_may_change() {
    update_old_pod("runState: Running, ").unwrap();
    let Err(Refusal::Invalid(problems)) = update_old_pod("hostname: a, ") else {
        panic!("expected the spec change to be rejected")
    };
    assert!(problems.iter().any(|problem| problem.field == "spec"), "{problems:?}");
}

#[test]
fn a_pod_inherits_unset_fields_from_its_service_account() {
    let account = "kind: ServiceAccount\nmetadata: {name: robot, namespace: default}\nimagePullSecrets: [{name: mine}]\n\
                   automountServiceAccountToken: false";
    let view = registry(&format!("{}\n---\n{account}", CLUSTER.trim_end()));
    let create = |extra_fields: &str| {
        let spec = format!("serviceAccountName: robot, {extra_fields}{MAIN_CONTAINER}");
        let object = Some(object(&pod(&spec)));
        let write = Write::Create(v1::CreateRequest { object, ..Default::default() });
        admit(&view, &admin(), write, leader_inputs())
    };
    let inherits = |result: Result<Operation, Refusal>| match result {
        Ok(operation) => match operation.action {
            Some(Proposed::Create(create)) => {
                let pod = v1::Pod::try_from_object(create.object.unwrap()).unwrap();
                let spec = pod.spec.unwrap();
                spec.image_pull_secrets.len() == 1
                    && spec.automount_service_account_token == Some(false)
            }
            _ => false,
        },
        Err(_) => false,
    };
    assert!(inherits(create("")));
}
