//! Tests of provider selection from a pod's RuntimeClass and isolation.

use boss_server_scheduler::{self as scheduler, classes};

use super::*;

const RUNTIMES: &str = r#"
---
kind: Namespace
metadata: {name: strict, labels: {boss.dev/min-isolation: kernelIsolated}}
---
kind: RuntimeClass
metadata: {name: gvisor}
handler: runsc
isolation: runtimeSandboxed
overhead: {podFixed: {cpu: "1"}}
scheduling: {nodeSelector: {zone: a}, tolerations: [{key: sandboxed, operator: Exists}]}
defaults: {resources: {limits: {memory: 64Mi}}}
---
kind: RuntimeClass
metadata: {name: docker}
handler: docker
---
kind: RuntimeClass
metadata: {name: absent}
handler: kata
---
kind: Node
metadata: {name: n2, labels: {zone: a}}
status:
  conditions: [{type: Ready, status: "True"}]
  allocatable: {cpu: "2", memory: 4Gi}
  runtimeCapabilities:
    providers:
      - {name: docker, handlerClasses: [container], healthy: true, isolationLevels: [namespaced], networkModes: [none],
         startLatencyUs: 10}
      - {name: runsc, handlerClasses: [container], healthy: true, isolationLevels: [runtimeSandboxed], networkModes: [none],
         startLatencyUs: 2000}
      - {name: container, classes: [container], healthy: true, isolationLevels: [namespaced], networkModes: [none],
         startLatencyUs: 9000}
      - {name: microvm, classes: [microvm], healthy: true, isolationLevels: [kernelIsolated], networkModes: [none],
         startLatencyUs: 900000}
      - {name: wasm, classes: [wasm], reason: /opt/wasm is missing}
"#;

fn cluster() -> View {
    registry(&format!("{CLUSTER}{RUNTIMES}"))
}

fn web_pod(namespace: &str, spec: &str) -> String {
    format!(
        "kind: Pod\nmetadata: {{name: web, namespace: {namespace}}}\nspec: {{containers: [{{image: x}}], {spec}}}"
    )
}

fn write(view: &View, write: Write) -> Result<Operation, Refusal> {
    admit(view, &admin(), write, leader_inputs())
}

/// Creates, schedules and binds a pod. Returns the registry and the pod, or the reason why no node
/// fits.
fn create_and_bind(view: &View, manifest: &str) -> Result<(View, v1::Pod), String> {
    let created = write(view, create_request(manifest)).unwrap();
    let key = proposed_object(created.clone()).key().unwrap();
    let view = commit(view, created);
    let pod = view.get(&key).unwrap();
    let placed = scheduler::place(&mut scheduler::Cluster::from_view(&view), pod);
    let placement = placed.map_err(|no_fit| no_fit.message())?;
    let bind = log::Bind {
        pod: Some(key.to_proto()),
        pod_uid: pod.uid().to_string(),
        node_name: placement.node.to_string(),
        reason: placement.reason(),
        provider: placement.provider,
    };
    let view =
        commit(&view, Operation { action: Some(Proposed::Bind(bind)), ..Default::default() });
    let pod = view.get(&key).unwrap().pod().unwrap().clone();
    Ok((view, pod))
}

/// Returns the scheduler's choice as `class/provider`, or its error.
fn scheduling_result(view: &View, manifest: &str) -> String {
    match create_and_bind(view, manifest) {
        Ok((_, pod)) => {
            format!("{}/{}", pod.spec.unwrap().sandbox_class, pod.status.unwrap().provider)
        }
        Err(message) => message,
    }
}

#[test]
fn a_pod_gets_only_the_provider_that_it_requests() {
    let view = cluster();
    for (namespace, spec, expected) in [
        ("default", "", "container/container"),
        ("default", "isolation: namespaced", "container/container"),
        ("default", "runtimeClassName: docker", "container/docker"),
        ("default", "runtimeClassName: gvisor", "container/runsc"),
        ("default", "runtimeClassName: absent", "2 have no provider kata"),
        ("default", "runtimeClassName: docker, isolation: kernelIsolated", "isolates at least"),
        ("default", "isolation: runtimeSandboxed", "container/runsc"),
        ("default", "isolation: kernelIsolated", "microvm/microvm"),
        ("default", "isolation: hardwareVirtualized", "isolates at least hardwareVirtualized"),
        ("default", "isolation: kernelIsolated, sandboxClass: container", "isolates at least"),
        ("default", "sandboxClass: microvm", "microvm/microvm"),
        ("strict", "", "microvm/microvm"),
        ("strict", "sandboxClass: container, isolation: namespaced", "microvm/microvm"),
        ("strict", "runtimeClassName: gvisor", "isolates at least kernelIsolated"),
    ] {
        let chosen = scheduling_result(&view, &web_pod(namespace, spec));
        assert!(chosen.contains(expected), "{namespace} {spec}: {chosen}");
    }
}

#[test]
fn a_kubernetes_manifest_keeps_the_init_of_a_provider_that_always_has_one() {
    let view = cluster();
    for (namespace, spec, expected) in [
        ("default", "", Some(false)),
        ("default", "runtimeClassName: gvisor", None),
        ("default", "runtimeClassName: docker", None),
        ("strict", "", None),
    ] {
        let pod = web_pod(namespace, spec).replace("{image", "{name: web, image");
        let object = manifest::from_yaml(&format!("apiVersion: v1\n{pod}")).unwrap().pop();
        let request = v1::CreateRequest { object, ..Default::default() };
        let created = proposed_object(write(&view, Write::Create(request)).unwrap());
        let stored = boss_proto::references::spec_of(&created).unwrap();
        assert_eq!(stored.containers[0].init, expected, "{namespace} {spec}");
    }
}

#[test]
fn an_isolation_alone_gets_the_fastest_class_and_the_binding_explains_it() {
    let view = registry(&format!("{CLUSTER}{}", RUNTIMES.replace("900000", "100")));
    let (_, pod) =
        create_and_bind(&view, &web_pod("default", "isolation: runtimeSandboxed")).unwrap();
    let spec = pod.spec.unwrap();
    assert_eq!((&*spec.sandbox_class, spec.candidate_classes.len()), ("microvm", 0));
    let message = &pod.status.unwrap().conditions[0].message;
    assert!(
        message.starts_with("class microvm is ready first with isolation runtimeS"),
        "{message}"
    );
}

#[test]
fn the_scheduler_does_not_choose_a_class_that_a_policy_or_a_quota_forbids() {
    let manifest = web_pod("default", "isolation: kernelIsolated");
    let policy = "---\nkind: AdmissionPolicy\nmetadata: {name: no-vms}\nspec: {match: {kinds: [Pod]}, \
                  validations: [{expression: \"object.spec.sandboxClass != 'microvm'\"}]}";
    let view = registry(&format!("{CLUSTER}{RUNTIMES}{policy}"));
    let admitted = write(&view, create_request(&manifest));
    let pod = v1::Pod::try_from_object(proposed_object(admitted.unwrap())).unwrap();
    assert_eq!(pod.spec.unwrap().candidate_classes, [""; 0]);

    let view = cluster();
    let view = commit(&view, write(&view, create_request(&manifest)).unwrap());
    let class = boss_proto::intent::SandboxClass::Microvm;
    assert_eq!(
        view.quota_usage("default", boss_raft_state::quota::QuotaResource::PodsOf(class)),
        1
    );
}

#[test]
fn a_runtime_class_gives_its_pods_overhead_scheduling_and_defaults() {
    let view = cluster();
    let (_, pod) = create_and_bind(&view, &web_pod("default", "runtimeClassName: gvisor")).unwrap();
    let spec = pod.spec.unwrap();
    assert_eq!((&*spec.isolation, &*spec.node_selector["zone"]), ("runtimeSandboxed", "a"));
    assert_eq!(spec.tolerations[0].key, "sandboxed");
    assert_eq!(spec.containers[0].resources.clone().unwrap().limits.unwrap().memory, "64Mi");
    let large = web_pod("default", "runtimeClassName: gvisor, resources: {requests: {cpu: 1500m}}");
    assert!(
        scheduling_result(&view, &large).contains("2.5 cpu"),
        "{}",
        scheduling_result(&view, &large)
    );
}

#[test]
fn a_pod_in_a_virtual_machine_also_requests_the_memory_of_that_machine() {
    let view = cluster();
    let overhead = |spec: &str| {
        let (_, pod) = create_and_bind(&view, &web_pod("default", spec)).unwrap();
        pod.spec.unwrap().overhead.unwrap_or_default().memory
    };
    assert_eq!(overhead("sandboxClass: microvm, resources: {limits: {memory: 1Gi}}"), "192Mi");
    assert_eq!(overhead("isolation: kernelIsolated"), "160Mi");
    assert_eq!(overhead("isolation: runtimeSandboxed"), "", "the pod runs in gVisor");
    let node_sized =
        web_pod("default", "sandboxClass: microvm, resources: {limits: {memory: 4Gi}}");
    assert!(
        scheduling_result(&view, &node_sized).contains("memory"),
        "{}",
        scheduling_result(&view, &node_sized)
    );
}

#[test]
fn a_snapshot_is_rejected_if_the_provider_of_its_pod_lacks_snapshots() {
    let (view, _) =
        create_and_bind(&cluster(), &web_pod("default", "runtimeClassName: docker")).unwrap();
    let snapshot =
        "kind: PodSnapshot\nmetadata: {name: s, namespace: default}\nspec: {podName: web}";
    let refused = write(&view, create_request(snapshot)).unwrap_err().to_string();
    assert!(refused.contains("provider docker, which does not support snapshots"), "{refused}");
}

#[test]
fn a_disk_image_at_a_url_needs_a_digest_and_a_network() {
    let disk = |uri: &str, mode: &str| {
        let artifact = format!("artifact: {{type: DiskImage, uri: '{uri}'}}");
        pod(&format!("sandboxClass: vm, containers: [{{}}], network: {{mode: {mode}}}, {artifact}"))
    };
    let uri = format!("https://example.com/os.img#sha256={}", "a".repeat(64));
    try_create(&admin(), &disk(&uri, "nat")).unwrap();
    check_invalid(&disk(&uri, "none"), "spec.network.mode");
    check_invalid(&disk(&uri[..uri.len() - 1], "nat"), "spec.artifact.uri");
    check_invalid(&disk(&uri.replace("https", "ftp"), "nat"), "spec.artifact.uri");
}

#[test]
fn the_grace_period_of_a_stop_is_stored_until_the_pod_starts_again() {
    let runtimes = RUNTIMES.replace("{name: docker, ", "{name: docker, features: [stop], ");
    let view = registry(&format!("{CLUSTER}{runtimes}"));
    let (mut view, _) =
        create_and_bind(&view, &web_pod("default", "runtimeClassName: docker")).unwrap();
    let key = Key::new(Kind::Pod, "default", "web");
    let name = boss_proto::annotations::GRACE;
    for (state, requested, stored) in
        [("Stopped", "0", Some("0")), ("Running", "0", None), ("Stopped", "3601", None)]
    {
        let patch = format!(
            r#"{{"metadata": {{"annotations": {{"{name}": "{requested}"}}}}, "spec": {{"runState": "{state}"}}}}"#
        );
        view = commit(&view, write(&view, patch_request(&key, &patch)).unwrap());
        let annotation = view.get(&key).unwrap().metadata().annotations.get(name).cloned();
        assert_eq!(annotation.as_deref(), stored, "{state} {requested}");
    }
}

#[test]
fn the_manifest_of_a_bound_pod_can_be_written_again_and_changes_nothing() {
    for (namespace, spec) in [
        ("default", "runtimeClassName: gvisor"),
        ("default", "isolation: kernelIsolated"),
        ("strict", ""),
        ("strict", "sandboxClass: container, isolation: namespaced"),
    ] {
        let manifest = web_pod(namespace, spec);
        let (view, pod) = create_and_bind(&cluster(), &manifest).unwrap();
        for rewrite in [update_request(&manifest), apply_request(&manifest)] {
            let written =
                write(&view, rewrite).unwrap_or_else(|message| panic!("{manifest}: {message}"));
            assert_eq!(v1::Pod::try_from_object(proposed_object(written)).unwrap().spec, pod.spec);
        }
    }
}

#[test]
fn a_stored_microvm_keeps_the_isolation_of_the_earlier_default() {
    let stored = web_pod("default", "sandboxClass: microvm, isolation: hardwareVirtualized");
    let view = registry(&format!("{CLUSTER}---\n{stored}"));
    let written =
        write(&view, update_request(&web_pod("default", "sandboxClass: microvm"))).unwrap();
    let pod = v1::Pod::try_from_object(proposed_object(written)).unwrap();
    assert_eq!(pod.spec.unwrap().isolation, "hardwareVirtualized");
}

#[test]
fn a_spec_that_contradicts_its_runtime_class_or_namespace_is_rejected() {
    let view = cluster();
    let class =
        |extra_fields: &str| format!("kind: RuntimeClass\nmetadata: {{name: a}}\n{extra_fields}");
    let process =
        "kind: Pod\nmetadata: {name: p, namespace: strict}\nspec: {containers: [{command: [a]}]}";
    for (manifest, field) in [
        (web_pod("default", "runtimeClassName: gviser"), "spec.runtimeClassName"),
        (web_pod("default", "runtimeHandler: docker"), "spec.runtimeHandler"),
        (web_pod("default", "runtimeClassName: gvisor, sandboxClass: vm"), "spec.sandboxClass"),
        (
            web_pod("default", "runtimeClassName: gvisor, nodeSelector: {zone: b}"),
            "spec.nodeSelector[\"zone\"]",
        ),
        (web_pod("default", "candidateClasses: [process]"), "spec.candidateClasses"),
        (process.to_owned(), "spec.sandboxClass"),
        (class(""), "handler"),
        (class("handler: a\nisolation: much"), "isolation"),
        (
            class("handler: a\nscheduling: {nodeSelector: {'a b': c}}"),
            "scheduling.nodeSelector[\"a b\"]",
        ),
        (
            "kind: Namespace\nmetadata: {name: a, labels: {boss.dev/min-isolation: much}}"
                .to_owned(),
            "metadata.labels[\"boss.dev/min-isolation\"]",
        ),
    ] {
        let fields = invalid_fields(write(&view, create_request(&manifest)));
        assert!(fields.iter().any(|reported| reported == field), "{manifest}: {fields:?}");
    }
    let changed = update_request("kind: RuntimeClass\nmetadata: {name: docker}\nhandler: runsc");
    assert_eq!(invalid_fields(write(&view, changed)), ["handler"]);
}

#[test]
fn aliases_of_other_hypervisors_warn_once() {
    let view = cluster();
    let aliases = ["Firecracker", "cloud-hypervisor", "kata", "kata-qemu", "kata-clh", "kata-fc"];
    for (class, count) in aliases.map(|alias| (alias, 1)).into_iter().chain([("microvm", 0)]) {
        let manifest = web_pod("default", &format!("sandboxClass: {class}"));
        for to_write in [create_request, apply_request] {
            let messages = warnings(&write(&view, to_write(&manifest)).unwrap());
            assert_eq!(
                messages.iter().filter(|message| message.contains("means microvm")).count(),
                count
            );
        }
    }
}

#[test]
fn the_class_list_hides_node_names_and_messages_from_tenants() {
    let view = cluster();
    let find = |shows_nodes: bool, provider: &str| {
        let items = classes::list(&view, shows_nodes).items;
        items.into_iter().find(|item| item.provider == provider).unwrap()
    };
    let runsc = find(true, "runsc");
    assert_eq!((runsc.nodes, runsc.runtime_classes), (vec!["n2".into()], vec!["gvisor".into()]));
    assert_eq!(format!("{} {}", runsc.start_ms, runsc.isolation), "2 runtimeSandboxed");
    assert!(format!("{:?}", find(true, "wasm")).contains("/opt/wasm is missing"));
    let listing = format!("{:?}", classes::list(&view, false));
    assert!(
        !listing.contains("n2") && !listing.contains("/opt") && listing.contains("not healthy"),
        "{listing}"
    );
    assert_eq!(find(false, "runsc").nodes_available, 1);
}
