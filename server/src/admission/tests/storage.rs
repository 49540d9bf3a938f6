//! What claims and stateful sets may say.

use super::*;

fn claim(spec: &str) -> String {
    format!("kind: PersistentVolumeClaim\nmetadata: {{name: data}}\nspec: {{{spec}}}")
}

const SIZE: &str = "resources: {requests: {storage: 1Gi}}";

fn set(more: &str) -> String {
    let template = "template: {metadata: {labels: {app: db}}, spec: {containers: [{image: db, volumeMounts: [{name: data, mountPath: /d}]}]}}";
    let claims = format!("volumeClaimTemplates: [{{metadata: {{name: data}}, spec: {{{SIZE}}}}}]");
    format!("kind: StatefulSet\nmetadata: {{name: db}}\nspec: {{{template}, {claims}, {more}}}")
}

#[test]
fn a_claim_says_how_much_it_needs_and_nothing_that_no_disk_can_do() {
    let size = "spec.resources.requests.storage";
    for (spec, field) in [
        ("", size),
        ("resources: {requests: {storage: '0'}}", size),
        ("resources: {requests: {storage: much}}", size),
        ("resources: {requests: {storage: 2Gi}, limits: {storage: 1Gi}}", size),
        (&format!("{SIZE}, accessModes: [Often]"), "spec.accessModes[0]"),
        (&format!("{SIZE}, accessModes: [ReadWriteOnce, ReadWriteOncePod]"), "spec.accessModes"),
        (&format!("{SIZE}, volumeMode: Block"), "spec.volumeMode"),
    ] {
        check_invalid(&claim(spec), field);
    }
    try_create(&admin(), &claim(SIZE)).unwrap();
}

#[test]
fn files_may_take_more_later_and_never_less() {
    let whole = format!("{SIZE}, accessModes: [ReadWriteOnce], volumeMode: Filesystem");
    let stored = claim(&whole).replace("{name: data}", "{name: data, namespace: default}");
    let view = registry(&format!("{CLUSTER}\n---\n{stored}"));
    let update = |spec: &str| {
        let object = Some(object(&claim(spec)));
        let write = Write::Update(v1::UpdateRequest { object, ..Default::default() });
        admit(&view, &admin(), write, stamp())
    };
    update("resources: {requests: {storage: 2Gi}}").unwrap();
    for (spec, field) in [
        ("resources: {requests: {storage: 1Mi}}", "spec.resources.requests.storage"),
        (&format!("{SIZE}, accessModes: [ReadWriteMany]"), "spec.accessModes"),
    ] {
        match update(spec) {
            Err(Refusal::Invalid(problems)) => assert_eq!(problems[0].field, field),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_stateful_set_that_could_not_have_its_pods_is_refused_with_its_field() {
    for (manifest, field) in [
        (set("replicas: 100001"), "spec.replicas"),
        (set("").replace("{name: db}", &format!("{{name: {}}}", "d".repeat(62))), "metadata.name"),
        (set("serviceName: a.b"), "spec.serviceName"),
        (set("podManagementPolicy: Fast"), "spec.podManagementPolicy"),
        (set("updateStrategy: {type: Slow}"), "spec.updateStrategy.type"),
        (
            set("updateStrategy: {rollingUpdate: {maxUnavailable: 0%}}"),
            "spec.updateStrategy.rollingUpdate.maxUnavailable",
        ),
        (
            set("persistentVolumeClaimRetentionPolicy: {whenScaled: Keep}"),
            "spec.persistentVolumeClaimRetentionPolicy.whenScaled",
        ),
        (
            set("").replace("{storage: 1Gi}", "{}"),
            "spec.volumeClaimTemplates[0].spec.resources.requests.storage",
        ),
        (
            set("").replace("name: data, mountPath", "name: other, mountPath"),
            "spec.template.spec.containers[0].volumeMounts[0].name",
        ),
    ] {
        check_invalid(&manifest, field);
    }
    try_create(&admin(), &set("serviceName: dbs")).unwrap();
}

#[test]
fn what_is_not_as_elsewhere_is_told_and_taken() {
    let told = |manifest: &str| {
        let object = Some(object(manifest));
        let write = Write::Create(v1::CreateRequest { object, ..Default::default() });
        warnings(&admit(&registry(CLUSTER), &admin(), write, stamp()).unwrap())
    };
    assert_eq!(told(&claim(SIZE)), [""; 0]);
    let found =
        told(&claim(&format!("{SIZE}, storageClassName: fast, accessModes: [ReadWriteMany]")));
    assert!(found[0].contains("there is no StorageClass fast"), "{found:?}");
    assert!(found[1].contains("run on one node"), "{found:?}");
}

#[test]
fn a_stateful_set_is_scaled_by_who_may_do_no_more() {
    let stored = "kind: StatefulSet\nmetadata: {name: db, namespace: default}\nspec: {selector: {matchLabels: {app: db}},
  podManagementPolicy: OrderedReady, template: {metadata: {labels: {app: db}}, spec: {containers: [{image: db}]}}}";
    let view = registry(&format!("{CLUSTER}\n---\n{stored}"));
    let key = Key::new(Kind::StatefulSet, "default", "db").to_proto();
    let patch = Write::Patch(v1::PatchRequest {
        key: Some(key),
        merge_patch: r#"{"spec":{"replicas":3}}"#.into(),
        scale: true,
        ..Default::default()
    });
    assert!(admit(&view, &admin(), patch, stamp()).unwrap().scale);
}

#[test]
fn a_claim_asks_for_erasure_with_true_or_false() {
    let erased = |value: &str| {
        let metadata =
            format!("{{name: data, annotations: {{boss.dev/erase-on-delete: '{value}'}}}}");
        claim(SIZE).replace("{name: data}", &metadata)
    };
    check_invalid(&erased("yes"), r#"metadata.annotations["boss.dev/erase-on-delete"]"#);
    try_create(&admin(), &erased("true")).unwrap();
}
