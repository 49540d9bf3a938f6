//! Tests of pod validation and defaults, and of the fields that are immutable once a pod is bound.

use super::*;

#[test]
fn a_small_manifest_gets_its_defaults() {
    let created = try_create(&admin(), &pod("containers: [{command: [sleep, '9']}]")).unwrap();
    let pod = v1::Pod::from_object(&created).unwrap();
    let metadata = pod.metadata.as_ref().unwrap();
    let spec = pod.spec.as_ref().unwrap();
    assert_eq!((metadata.namespace.as_str(), metadata.uid.as_str()), ("default", "fresh"));
    assert_eq!((spec.sandbox_class.as_str(), spec.isolation.as_str()), ("process", "sharedHost"));
    assert_eq!(spec.network.as_ref().unwrap().mode, "host");
    assert_eq!(
        (spec.restart_policy.as_str(), spec.termination_grace_period_seconds),
        ("Never", Some(30))
    );
    assert_eq!(spec.containers[0].name, "main");
}

#[test]
fn an_alias_is_resolved_to_its_class() {
    let created =
        try_create(&admin(), &pod("runtimeClass: Firecracker, containers: [{image: x}]")).unwrap();
    let spec = v1::Pod::from_object(&created).unwrap().spec.clone().unwrap();
    assert_eq!((spec.sandbox_class.as_str(), spec.runtime_class.as_str()), ("microvm", ""));
    assert_eq!(spec.isolation, "kernelIsolated");
}

#[test]
fn a_pod_that_a_job_runs_once_cannot_be_stopped() {
    for (owner, policy, is_refused) in
        [("Job", "Never", true), ("Job", "OnFailure", false), ("ReplicaSet", "Always", false)]
    {
        let pod_with_state = |state: &str| {
            object(&format!(
                "kind: Pod\nmetadata: {{name: web, ownerReferences: [{{kind: {owner}, name: o, controller: true}}]}}\n\
                 spec: {{restartPolicy: {policy}, runState: {state}}}"
            ))
        };
        let mut report = crate::Report::default();
        crate::validate::pod::check_change(
            v1::Pod::from_object(&pod_with_state("Running")).unwrap(),
            v1::Pod::from_object(&pod_with_state("Stopped")).unwrap(),
            &mut report,
        );
        assert_eq!(!report.is_empty(), is_refused, "{owner} {policy}");
    }
}

#[test]
fn defaults_are_idempotent() {
    let mut defaulted =
        try_create(&admin(), &pod("containers: [{command: [sleep]}], tolerations: [{key: a}]"))
            .unwrap();
    let before = defaulted.clone();
    defaults::fill(&mut defaulted);
    assert_eq!(defaulted, before);
}

#[test]
fn class_problems_have_their_stable_reasons() {
    let reason = |yaml: &str| match try_create(&admin(), yaml) {
        Err(Refusal::Invalid(problems)) => {
            problems[0].reason.map(boss_proto::intent::Reason::as_str)
        }
        other => panic!("{other:?}"),
    };
    let containers = "containers: [{command: [x]}]";
    assert_eq!(
        reason(&pod(&format!("sandboxClass: jail, {containers}"))),
        Some("UnsupportedClass")
    );
    let both = format!("sandboxClass: vm, runtimeClass: wasm, {containers}");
    assert_eq!(reason(&pod(&both)), Some("InvalidSpec"));
}

#[test]
fn every_invalid_field_of_a_pod_is_reported() {
    let containers = "containers: [{command: [sleep]}]";
    check_invalid("kind: Pod\nmetadata: {name: web}", "spec");
    check_invalid("kind: Pod\nmetadata: {name: Web}\nspec: {}", "metadata.name");
    check_invalid(
        "kind: Pod\nmetadata: {name: web, namespace: A_b}\nspec: {}",
        "metadata.namespace",
    );
    check_invalid(&pod("containers: []"), "spec.containers");
    check_invalid(&pod("containers: [{args: [a]}]"), "spec.containers[0].command");
    check_invalid(&pod(&format!("isolation: tight, {containers}")), "spec.isolation");
    check_invalid(&pod(&format!("network: {{mode: pigeon}}, {containers}")), "spec.network.mode");
    check_invalid(&pod(&format!("restartPolicy: Sometimes, {containers}")), "spec.restartPolicy");
    check_invalid(
        &pod(&format!("terminationGracePeriodSeconds: 3601, {containers}")),
        "spec.terminationGracePeriodSeconds",
    );
    check_invalid(
        &pod(&format!("resources: {{requests: {{cpu: lots}}}}, {containers}")),
        "spec.resources.requests.cpu",
    );
    let request_above_limit = "resources: {requests: {memory: 2Gi}, limits: {memory: 1Gi}}";
    check_invalid(
        &pod(&format!("{request_above_limit}, {containers}")),
        "spec.resources.requests.memory",
    );
    check_invalid(
        &pod(&format!("artifact: {{type: Paper, path: /x}}, {containers}")),
        "spec.artifact.type",
    );
    check_invalid(&pod(&format!("artifact: {{type: Executable}}, {containers}")), "spec.artifact");
    check_invalid(
        &pod(&format!("nodeSelector: {{'-a': b}}, {containers}")),
        "spec.nodeSelector[\"-a\"]",
    );
    check_invalid(&pod(&format!("region: 'a b', {containers}")), "spec.region");
    check_invalid(
        &pod(&format!("tolerations: [{{key: a, operator: Near}}], {containers}")),
        "spec.tolerations[0].operator",
    );
    check_invalid(
        &pod(&format!("tolerations: [{{key: a, effect: Wild}}], {containers}")),
        "spec.tolerations[0].effect",
    );
    let term = "affinity: {required: [{matchExpressions: [{key: a, operator: In}]}]}";
    check_invalid(
        &pod(&format!("{term}, {containers}")),
        "spec.affinity.required[0].matchExpressions[0].values",
    );
    let weight = "affinity: {preferred: [{weight: 0, preference: {matchExpressions: [{key: a, operator: Exists}]}}]}";
    check_invalid(&pod(&format!("{weight}, {containers}")), "spec.affinity.preferred[0].weight");
    check_invalid(
        &pod(&format!("security: {{hostDevices: [/etc/passwd]}}, {containers}")),
        "spec.security.hostDevices[0]",
    );
    check_invalid(
        &pod(&format!("security: {{hostDevices: [/dev/../x]}}, {containers}")),
        "spec.security.hostDevices[0]",
    );
}

#[test]
fn every_invalid_field_of_a_container_is_reported() {
    check_invalid(&container("name: Main"), "spec.containers[0].name");
    check_invalid(&container("workingDir: here"), "spec.containers[0].workingDir");
    check_invalid(&container("env: [{name: 'A=B'}]"), "spec.containers[0].env[0].name");
    check_invalid(&container("env: [{name: A}, {name: A}]"), "spec.containers[0].env[1].name");
    check_invalid(
        &container("env: [{name: A, value: \"x\\0\"}]"),
        "spec.containers[0].env[0].value",
    );
    check_invalid(&container("args: [\"x\\0\"]"), "spec.containers[0].args[0]");
    check_invalid(
        &container("rlimits: [{type: files, soft: 1, hard: 1}]"),
        "spec.containers[0].rlimits[0].type",
    );
    check_invalid(
        &container("rlimits: [{type: nofile, soft: 2, hard: 1}]"),
        "spec.containers[0].rlimits[0].soft",
    );
    check_invalid(
        &container("resources: {limits: {memory: 1Q}}"),
        "spec.containers[0].resources.limits.memory",
    );
    check_invalid(&container("wasm: {path: /x}"), "spec.containers[0].wasm");
}

#[test]
fn a_bound_pod_keeps_its_spec_and_its_node() {
    let same = "kind: Pod\nmetadata: {name: mine}\nspec: {containers: [{command: [sleep]}]}";
    // The stored pod bypassed admission and lacks the defaults, so this spec differs. Only the
    // binding matters here.
    assert!(matches!(try_update(&admin(), same), Err(Refusal::Invalid(_))));
    let moved =
        "kind: Pod\nmetadata: {name: mine}\nspec: {nodeName: n2, containers: [{command: [sleep]}]}";
    let Err(Refusal::Invalid(problems)) = try_update(&admin(), moved) else {
        panic!("expected the node change to be rejected")
    };
    assert_eq!(problems[0].field, "spec.nodeName");
}

#[test]
fn variables_and_their_prefixes_may_have_any_printable_character_but_the_equals_sign() {
    let fields = "env: [{name: '1 a~'}], envFrom: [{prefix: '1-a.', configMapRef: {name: m}}]";
    try_create(&admin(), &container(fields)).unwrap();
    check_invalid(&container("env: [{name: é}]"), "spec.containers[0].env[0].name");
    check_invalid(&container("env: [{value: a}]"), "spec.containers[0].env[0].name");
}

#[test]
fn the_deadline_of_a_bound_pod_can_be_set_and_lowered() {
    let bound = "kind: Pod\nmetadata: {name: web, namespace: default}\n\
                 spec: {nodeName: n1, sandboxClass: process, isolation: sharedHost, network: {mode: host}, restartPolicy: Never, \
                 terminationGracePeriodSeconds: 30, containers: [{name: main, command: [a]}]}";
    let set = |view: &View, seconds: &str| {
        let patch = format!(r#"{{"spec":{{"activeDeadlineSeconds":{seconds}}}}}"#);
        admit(
            view,
            &admin(),
            patch_request(&Key::new(Kind::Pod, "default", "web"), &patch),
            leader_inputs(),
        )
    };
    let view = registry(&format!("{CLUSTER}---\n{bound}"));
    let view = commit(&view, set(&view, "100").unwrap());
    set(&view, "50").unwrap();
    for invalid in ["101", "null", "0"] {
        assert_eq!(invalid_fields(set(&view, invalid)), ["spec.activeDeadlineSeconds"]);
    }
}

#[test]
fn a_deadline_can_be_raised_only_if_the_pod_was_created_extendable() {
    let patch = |view: &View, patch: &str| {
        admit(
            view,
            &admin(),
            patch_request(&Key::new(Kind::Pod, "default", "web"), patch),
            leader_inputs(),
        )
    };
    let view = |annotations: &str| {
        let view = registry(&format!(
            "{CLUSTER}---\nkind: Pod\nmetadata: {{name: web, namespace: default, annotations: {{{annotations}}}}}\n\
             spec: {{nodeName: n1, sandboxClass: process, isolation: sharedHost, network: {{mode: host}}, restartPolicy: Never, \
             terminationGracePeriodSeconds: 30, containers: [{{name: main, command: [a]}}]}}"
        ));
        commit(&view, patch(&view, r#"{"spec":{"activeDeadlineSeconds":100}}"#).unwrap())
    };
    let extendable = view("boss.dev/extendable: 'true'");
    patch(&extendable, r#"{"spec":{"activeDeadlineSeconds":101}}"#).unwrap();
    let removed = patch(&extendable, r#"{"spec":{"activeDeadlineSeconds":null}}"#);
    assert_eq!(invalid_fields(removed), ["spec.activeDeadlineSeconds"]);
    let added = patch(&view(""), r#"{"metadata":{"annotations":{"boss.dev/extendable":"true"}}}"#);
    assert_eq!(invalid_fields(added), [r#"metadata.annotations["boss.dev/extendable"]"#]);
}

#[test]
fn a_pod_that_predates_a_quota_keeps_its_limit_of_zero() {
    let pod_yaml = |name: &str, memory: &str| {
        let resources = format!("{{limits: {{memory: {memory}}}}}");
        let spec = format!("{{containers: [{{command: [a], resources: {resources}}}]}}");
        format!("kind: Pod\nmetadata: {{name: {name}, namespace: default}}\nspec: {spec}")
    };
    let quota = "kind: ResourceQuota\nmetadata: {name: q, namespace: default}\nspec: {hard: {limits.memory: 1Gi}}";
    let view = registry(
        &[CLUSTER, &pod_yaml("without", "0Mi"), &pod_yaml("with", "1Mi"), quota].join("\n---\n"),
    );
    let update = |name: &str| {
        admit(&view, &admin(), update_request(&pod_yaml(name, "0Mi")), leader_inputs())
    };
    update("without").expect("the pod never had a limit");
    assert!(
        matches!(update("with"), Err(Refusal::Invalid(_))),
        "a limit cannot be removed by setting it to 0"
    );
}

#[test]
fn an_invalid_disk_bandwidth_is_rejected_in_pods_and_templates() {
    let create_error = |yaml: String| try_create(&admin(), &yaml).unwrap_err().to_string();
    let slow = "annotations: {boss.dev/disk-bandwidth: fast}";
    let spec = "spec: {containers: [{command: [sleep]}]}";
    let field = "metadata.annotations[\"boss.dev/disk-bandwidth\"]";
    let pod_error = create_error(format!("kind: Pod\nmetadata: {{name: web, {slow}}}\n{spec}"));
    assert!(pod_error.contains(field) && pod_error.contains("bytes per second"), "{pod_error}");
    let template = format!("template: {{metadata: {{{slow}}}, {spec}}}");
    let job_error =
        create_error(format!("kind: Job\nmetadata: {{name: web}}\nspec: {{{template}}}"));
    assert!(job_error.contains(&format!("spec.template.{field}")), "{job_error}");
}

#[test]
fn an_invalid_pod_also_gets_the_pod_security_denials() {
    let spec = "restartPolicy: Sometimes, containers: [{image: x}], volumes: [{name: a, hostPath: {path: /}}]";
    let refused = try_create(&admin(), &pod(spec)).unwrap_err().to_string();
    assert!(refused.contains("spec.restartPolicy") && refused.contains("hostPath"), "{refused}");
}

#[test]
fn a_disk_image_pod_cannot_use_fields_that_need_a_guest_agent() {
    let disk = |extra_fields: &str| {
        pod(&format!("sandboxClass: vm, artifact: {{type: DiskImage, image: os}}, {extra_fields}"))
    };
    try_create(&admin(), &disk("containers: [{}], virtualMachine: {diskFormat: qcow2}")).unwrap();
    check_invalid(&disk("containers: [{command: [sh]}]"), "spec.containers[0].command");
    check_invalid(
        &disk("containers: [{}], virtualMachine: {diskFormat: vmdk}"),
        "spec.virtualMachine.diskFormat",
    );
    check_invalid(&pod("containers: [{image: x}], virtualMachine: {}"), "spec.virtualMachine");
}

#[test]
fn a_kernel_image_takes_one_bounded_line_of_arguments_and_no_container_image() {
    let manifest = |kind: &str, args: &str, container: &str| {
        pod(&format!(
            "sandboxClass: vm, artifact: {{type: {kind}, image: os}}, \
             virtualMachine: {{kernelArgs: \"{args}\"}}, containers: [{{{container}}}]"
        ))
    };
    let field = "spec.virtualMachine.kernelArgs";
    try_create(&admin(), &manifest("KernelImage", &"a".repeat(1_024), "")).unwrap();
    check_invalid(&manifest("KernelImage", &"a".repeat(1_025), ""), field);
    check_invalid(&manifest("KernelImage", "a\\nb", ""), field);
    check_invalid(&manifest("DiskImage", "quiet", ""), field);
    check_invalid(&manifest("KernelImage", "", "image: a"), "spec.containers");
}

#[test]
fn a_remote_template_names_a_pool_and_no_image() {
    let manifest = |uri: &str, container: &str| {
        pod(&format!(
            "artifact: {{type: RemoteTemplate, uri: '{uri}'}}, containers: [{{{container}}}]"
        ))
    };
    try_create(&admin(), &manifest("pool:python", "")).unwrap();
    check_invalid(&manifest("e2b:python", ""), "spec.artifact.uri");
    check_invalid(&manifest("pool:other/python", ""), "spec.artifact.uri");
    check_invalid(&manifest("pool:python", "image: a"), "spec.artifact");
}

#[test]
fn a_pod_stores_the_aliases_of_the_pod_network_as_nat() {
    for (class, mode, stored) in [
        ("container", "bridge", "nat"),
        ("container", "overlay", "nat"),
        ("microvm", "tap", "nat"),
        ("container", "tap", "tap"),
    ] {
        let mut pod = object(&pod(&format!("sandboxClass: {class}, network: {{mode: {mode}}}")));
        defaults::fill(&mut pod);
        let spec = boss_proto::references::spec_of(&pod).unwrap();
        assert_eq!(spec.network.as_ref().unwrap().mode, stored, "{class} {mode}");
    }
}
