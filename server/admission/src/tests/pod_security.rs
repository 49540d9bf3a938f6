//! Tests of pod security: node access, the `restricted` profile, and namespaces that keep the
//! earlier rules.

use super::*;

const VERSION_KEY: &str = "boss.dev/enforce-version";
const CURRENT_VERSION_LABEL: &str = "boss.dev/enforce-version: v2";
const PRIVILEGED: &str = "containers: [{image: a, securityContext: {privileged: true}}]";
const PLAIN: &str = "containers: [{image: a}]";
const HARDENED: &str = "runAsNonRoot: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, \
                        seccompProfile: {type: RuntimeDefault}";

/// Returns a cluster whose `default` namespace has these labels, and in which tess has every
/// permission.
fn cluster(labels: &str) -> View {
    let namespace = format!("{{name: default, labels: {{{labels}}}}}");
    let binding = "kind: RoleBinding\nmetadata: {name: team, namespace: default}\n\
                   roleRef: {kind: ClusterRole, name: admin}\nsubjects: [{kind: User, name: tess}]";
    registry(&format!("{}---\n{binding}", CLUSTER.replacen("{name: default}", &namespace, 1)))
}

fn tenant() -> Identity {
    identity(Role::User, "tess", &[])
}

fn workload(kind: &str, spec: &str) -> String {
    let template = format!("template: {{metadata: {{labels: {{a: b}}}}, spec: {{{spec}}}}}");
    let body = match kind {
        "CronJob" => {
            format!("spec: {{schedule: '* * * * *', jobTemplate: {{spec: {{{template}}}}}}}")
        }
        "ControllerRevision" => template,
        _ => format!("spec: {{{template}}}"),
    };
    format!("kind: {kind}\nmetadata: {{name: web}}\n{body}")
}

fn with_context(context: &str) -> String {
    format!("containers: [{{image: a, securityContext: {{{context}}}}}]")
}

#[track_caller]
fn check_denied<T: std::fmt::Debug>(result: Result<T, Refusal>, part: &str) {
    let refusal = result.expect_err(part).to_string();
    assert!(refusal.contains(part), "{refusal:?} lacks {part:?}");
}

#[test]
fn node_access_needs_the_privileged_label_or_the_permission_to_set_it() {
    let unlabelled = cluster(CURRENT_VERSION_LABEL);
    let privileged_namespace =
        cluster(&format!("{CURRENT_VERSION_LABEL}, boss.dev/enforce: privileged"));
    for (spec, field) in [
        (PRIVILEGED.to_owned(), "securityContext.privileged"),
        (with_context("capabilities: {add: [SYS_ADMIN]}"), "has SYS_ADMIN"),
        (with_context("capabilities: {add: [CAP_SYS_MODULE]}"), "has CAP_SYS_MODULE"),
        (with_context("capabilities: {add: [ALL]}"), "has ALL"),
        (with_context("seccompProfile: {type: Unconfined}"), "seccompProfile"),
        (
            with_context("seccompProfile: {type: Localhost, localhostProfile: unconfined/a.json}"),
            "localhostProfile: replaces the default profile",
        ),
        (
            format!(
                "{PLAIN}, initContainers: [{{name: i, image: a, securityContext: {{privileged: true}}}}]"
            ),
            "initContainers[0]",
        ),
        (format!("{PLAIN}, security: {{privileged: true}}"), "spec.security.privileged"),
        (format!("{PLAIN}, security: {{hostDevices: [/dev/sda]}}"), "hostDevices"),
        (format!("{PLAIN}, hostNetwork: true"), "spec.hostNetwork"),
        (format!("{PLAIN}, network: {{mode: host}}"), "spec.network.mode"),
    ] {
        let attempt = |view: &View, caller: &Identity| {
            admit(view, caller, create_request(&pod(&spec)), leader_inputs())
        };
        check_denied(attempt(&unlabelled, &tenant()), field);
        check_denied(attempt(&unlabelled, &tenant()), "boss.dev/enforce=privileged");
        attempt(&unlabelled, &admin()).unwrap();
        attempt(&privileged_namespace, &tenant()).unwrap();
        attempt(&cluster(""), &tenant()).expect("the namespace predates the rule");
    }
    for field in ["hostPID", "hostIPC"] {
        let write = create_request(&pod(&format!("{PLAIN}, {field}: true")));
        check_denied(
            admit(&unlabelled, &tenant(), write, leader_inputs()),
            &format!("spec.{field}: is true"),
        );
    }
}

#[test]
fn an_annotation_makes_a_host_path_ordinary_node_access() {
    let spec = format!("{PLAIN}, volumes: [{{name: a, hostPath: {{path: /srv}}}}]");
    let annotation = "annotations: {boss.dev/allow-host-path: 'true'}";
    let annotated = format!("kind: Pod\nmetadata: {{name: web, {annotation}}}\nspec: {{{spec}}}");
    let template =
        workload("Deployment", &spec).replace("labels:", &format!("{annotation}, labels:"));
    let attempt = |labels: &str, caller: &Identity, yaml: &str| {
        admit(&cluster(labels), caller, create_request(yaml), leader_inputs())
    };
    for yaml in [&annotated, &template] {
        assert_eq!(warnings(&attempt(CURRENT_VERSION_LABEL, &admin(), yaml).unwrap()), [""; 0]);
        check_denied(attempt(CURRENT_VERSION_LABEL, &tenant(), yaml), "hostPath");
    }
    check_denied(attempt(CURRENT_VERSION_LABEL, &admin(), &pod(&spec)), "hostPath");
    for labels in ["", &format!("{CURRENT_VERSION_LABEL}, boss.dev/enforce: baseline")] {
        check_denied(attempt(labels, &admin(), &annotated), "hostPath");
    }
}

#[test]
fn ordinary_pods_need_no_label() {
    for spec in [
        PLAIN,
        "containers: [{command: [sleep]}]",
        "containers: [{image: a, ports: [{containerPort: 80, hostPort: 8080}]}]",
        &with_context("runAsUser: 0, capabilities: {add: [NET_RAW, CHOWN]}"),
        &with_context("seccompProfile: {type: Localhost, localhostProfile: a.json}"),
    ] {
        admit(
            &cluster(CURRENT_VERSION_LABEL),
            &tenant(),
            create_request(&pod(spec)),
            leader_inputs(),
        )
        .unwrap();
    }
}

#[test]
fn a_template_is_checked_with_the_permissions_of_its_author_and_its_pods_pass() {
    let view = cluster(CURRENT_VERSION_LABEL);
    for kind in [
        "Deployment",
        "ReplicaSet",
        "DaemonSet",
        "StatefulSet",
        "Job",
        "CronJob",
        "ControllerRevision",
    ] {
        let yaml = workload(kind, PRIVILEGED);
        for write in [create_request(&yaml), apply_request(&yaml)] {
            check_denied(
                admit(&view, &tenant(), write.clone(), leader_inputs()),
                "privileged: is true",
            );
            let admitted = admit(&view, &admin(), write, leader_inputs()).unwrap();
            assert_eq!(warnings(&admitted), [""; 0], "{kind}");
        }
    }
    for yaml in [workload("ReplicaSet", PRIVILEGED), pod(PRIVILEGED)] {
        admit(&view, &Identity::for_controller("test"), create_request(&yaml), leader_inputs())
            .unwrap();
    }
}

#[test]
fn a_tenant_can_scale_a_privileged_workload_but_not_change_its_template() {
    let view = cluster(CURRENT_VERSION_LABEL);
    let created = admit(
        &view,
        &admin(),
        create_request(&workload("Deployment", PRIVILEGED)),
        leader_inputs(),
    );
    let view = commit(&view, created.unwrap());
    let key = Key::new(Kind::Deployment, "default", "web");
    let attempt = |write| admit(&view, &tenant(), write, leader_inputs());
    attempt(patch_request(&key, r#"{"spec":{"replicas":3}}"#)).unwrap();
    let other = workload("Deployment", &PRIVILEGED.replace("image: a", "image: b"));
    let patch = r#"{"spec":{"template":{"spec":{"hostname":"b"}}}}"#;
    let annotate = r#"{"spec":{"template":{"metadata":{"annotations":{"word":"b"}}}}}"#;
    for write in [
        update_request(&other),
        apply_request(&other),
        patch_request(&key, patch),
        patch_request(&key, annotate),
    ] {
        check_denied(attempt(write), "privileged: is true");
    }
}

#[test]
fn a_tenant_cannot_scale_a_privileged_replica_set_up() {
    let view = cluster(CURRENT_VERSION_LABEL);
    let created = admit(
        &view,
        &admin(),
        create_request(&workload("ReplicaSet", PRIVILEGED)),
        leader_inputs(),
    );
    let view = commit(&view, created.unwrap());
    let key = Key::new(Kind::ReplicaSet, "default", "web");
    let attempt = |text| admit(&view, &tenant(), patch_request(&key, text), leader_inputs());
    attempt(r#"{"spec":{"replicas":0}}"#).unwrap();
    check_denied(attempt(r#"{"spec":{"replicas":2}}"#), "privileged: is true");
}

#[test]
fn kubernetes_labels_can_restrict_a_current_namespace_but_not_relax_it() {
    let attempt = |labels: &str, spec: &str| {
        admit(&cluster(labels), &tenant(), create_request(&pod(spec)), leader_inputs())
    };
    let label = "pod-security.kubernetes.io/enforce";
    check_denied(
        attempt(&format!("{CURRENT_VERSION_LABEL}, {label}: restricted"), PLAIN),
        "runAsNonRoot",
    );
    check_denied(
        attempt(&format!("{CURRENT_VERSION_LABEL}, {label}: privileged"), PRIVILEGED),
        "privileged: is true",
    );
    attempt(
        &format!("{CURRENT_VERSION_LABEL}, {label}: restricted, boss.dev/enforce: baseline"),
        PLAIN,
    )
    .unwrap();
    attempt(&format!("{label}: restricted"), PLAIN).unwrap();
}

#[test]
fn a_tenant_can_stop_a_privileged_pod_but_not_exec_into_it() {
    let view = cluster(CURRENT_VERSION_LABEL);
    let created =
        admit(&view, &admin(), create_request(&pod(PRIVILEGED)), leader_inputs()).unwrap();
    let privileged = proposed_object(created.clone());
    let view = commit(&view, created);
    check_denied(check_exec(&view, &tenant(), &privileged), "privileged: is true");
    check_exec(&view, &admin(), &privileged).unwrap();
    check_exec(&cluster(""), &tenant(), &privileged).unwrap();

    let key = Key::new(Kind::Pod, "default", "web");
    let patch =
        |view: &View, text| admit(view, &tenant(), patch_request(&key, text), leader_inputs());
    patch(&view, r#"{"spec":{"activeDeadlineSeconds":5}}"#).unwrap();
    let stopped = commit(&view, patch(&view, r#"{"spec":{"runState":"Stopped"}}"#).unwrap());
    check_denied(patch(&stopped, r#"{"spec":{"runState":"Running"}}"#), "privileged: is true");
}

#[test]
fn a_tenant_cannot_create_a_snapshot_that_is_an_image_of_a_privileged_pod() {
    let privileged = "securityContext: {privileged: true}";
    let started = format!("containers: [{{image: snapshot.boss.dev/base, {privileged}}}]");
    let initialized =
        format!("{PRIVILEGED}, initContainers: [{{name: i, image: snapshot.boss.dev/base}}]");
    let mounted = |reference: &str| {
        format!("{PRIVILEGED}, volumes: [{{name: v, image: {{reference: {reference}}}}}]")
    };
    for (user, kind) in [
        (pod(&started), "PodSnapshot"),
        (pod(&initialized), "PodSnapshot"),
        (pod(&mounted("snapshot.boss.dev/base")), "PodSnapshot"),
        (pod(&mounted("storagesnapshot.boss.dev/base")), "StorageSnapshot"),
        (workload("Deployment", &started), "PodSnapshot"),
        (workload("CronJob", &started), "PodSnapshot"),
    ] {
        let source = "kind: Pod\nmetadata: {name: source}\n\
                      spec: {containers: [{image: snapshot.boss.dev/bas}]}";
        let view = [user.as_str(), source].into_iter().fold(
            cluster(CURRENT_VERSION_LABEL),
            |view, text| {
                commit(
                    &view,
                    admit(&view, &admin(), create_request(text), leader_inputs()).unwrap(),
                )
            },
        );
        let create = |identity: Identity, name: &str| {
            let text =
                format!("kind: {kind}\nmetadata: {{name: {name}}}\nspec: {{podName: source}}");
            admit(&view, &identity, create_request(&text), leader_inputs())
        };
        let is_forbidden = |result| matches!(result, Err(Refusal::Forbidden { .. }));
        check_denied(create(tenant(), "base"), "has a snapshot of this name as an image");
        assert!(!is_forbidden(create(tenant(), "bas")), "{user}");
        assert!(!is_forbidden(create(admin(), "base")), "{user}");
    }
}

#[test]
fn restricted_requires_what_kubernetes_requires() {
    let view = cluster(&format!("{CURRENT_VERSION_LABEL}, boss.dev/enforce: restricted"));
    let attempt = |spec: &str| admit(&view, &admin(), create_request(&pod(spec)), leader_inputs());
    attempt(&format!("{}, tolerations: [{{operator: Exists}}]", with_context(HARDENED))).unwrap();
    let container_context = with_context(
        "allowPrivilegeEscalation: false, capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}",
    );
    let pod_context =
        "securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}";
    attempt(&format!("{container_context}, {pod_context}")).unwrap();
    for required in HARDENED.split(", ") {
        let rest: Vec<_> = HARDENED.split(", ").filter(|setting| *setting != required).collect();
        let (field, _) = required.split_once(':').unwrap();
        let spec = with_context(&format!("runAsUser: 5, {}", rest.join(", ")));
        check_denied(attempt(&spec), &format!("spec.containers[0].securityContext.{field}"));
    }
    let init = format!("{}, initContainers: [{{name: i, image: a}}]", with_context(HARDENED));
    check_denied(attempt(&init), "spec.initContainers[0].securityContext.runAsNonRoot");
    let probe = "livenessProbe: {tcpSocket: {port: '1', host: example.test}}";
    let probing = format!("containers: [{{image: a, {probe}, securityContext: {{{HARDENED}}}}}]");
    check_denied(attempt(&probing), "livenessProbe.tcpSocket.host");
}

#[test]
fn an_earlier_namespace_keeps_its_restricted_profile_and_can_preview_the_current_one() {
    let view = cluster("boss.dev/enforce: restricted, boss.dev/warn: restricted");
    let write = create_request(&pod(&with_context("readOnlyRootFilesystem: true")));
    let messages = warnings(&admit(&view, &tenant(), write, leader_inputs()).unwrap());
    assert!(messages[0].contains("runAsNonRoot"), "{messages:?}");
}

#[test]
fn a_new_namespace_gets_the_version_label_and_no_write_removes_it() {
    let version = |view: &View, write| {
        let object = proposed_object(admit(view, &admin(), write, leader_inputs()).unwrap());
        object.metadata().unwrap().labels.get(VERSION_KEY).cloned()
    };
    let namespace_yaml = |name: &str, labels: &str| {
        format!("kind: Namespace\nmetadata: {{name: {name}, labels: {{{labels}}}}}")
    };
    let current = Some("v2".to_owned());
    let new = cluster(CURRENT_VERSION_LABEL);
    let earlier = cluster("");
    for write in [
        create_request(&namespace_yaml("team", "")),
        apply_request(&namespace_yaml("team", "a: b")),
    ] {
        assert_eq!(version(&earlier, write), current);
    }
    let key = Key::cluster(Kind::Namespace, "default");
    for write in [
        update_request(&namespace_yaml("default", "")),
        apply_request(&namespace_yaml("default", "a: b")),
        patch_request(&key, r#"{"metadata":{"labels":null}}"#),
    ] {
        assert_eq!(version(&new, write.clone()), current);
        assert_eq!(version(&earlier, write), None, "only the operator opts in");
    }
    let opt_in =
        patch_request(&key, &format!(r#"{{"metadata":{{"labels":{{"{VERSION_KEY}":"v2"}}}}}}"#));
    assert_eq!(version(&earlier, opt_in.clone()), current);
    check_forbidden(
        admit(&earlier, &tenant(), opt_in, leader_inputs()),
        "may not patch namespaces",
    );
    let downgrade = update_request(&namespace_yaml("default", &format!("{VERSION_KEY}: v1")));
    let field = format!("metadata.labels[{VERSION_KEY:?}]");
    assert_eq!(invalid_fields(admit(&new, &admin(), downgrade, leader_inputs())), [field]);
}
