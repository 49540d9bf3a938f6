//! Tests of the validation of PersistentVolumeClaims and StatefulSets.

use super::*;

fn claim(spec: &str) -> String {
    format!("kind: PersistentVolumeClaim\nmetadata: {{name: data}}\nspec: {{{spec}}}")
}

const SIZE: &str = "resources: {requests: {storage: 1Gi}}";

fn stateful_set(extra_fields: &str) -> String {
    let template = "template: {metadata: {labels: {app: db}}, spec: {containers: [{image: db, volumeMounts: [{name: data, mountPath: /d}]}]}}";
    let claims = format!("volumeClaimTemplates: [{{metadata: {{name: data}}, spec: {{{SIZE}}}}}]");
    format!(
        "kind: StatefulSet\nmetadata: {{name: db}}\nspec: {{{template}, {claims}, {extra_fields}}}"
    )
}

#[test]
fn a_claim_needs_a_valid_size_and_supported_modes() {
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
fn a_claim_can_grow_but_not_shrink() {
    let full_spec = format!("{SIZE}, accessModes: [ReadWriteOnce], volumeMode: Filesystem");
    let stored = claim(&full_spec).replace("{name: data}", "{name: data, namespace: default}");
    let view = registry(&format!("{CLUSTER}\n---\n{stored}"));
    let update = |spec: &str| {
        let object = Some(object(&claim(spec)));
        let write = Write::Update(v1::UpdateRequest { object, ..Default::default() });
        admit(&view, &admin(), write, leader_inputs())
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
fn an_invalid_stateful_set_is_rejected_with_its_field() {
    for (manifest, field) in [
        (stateful_set("replicas: 100001"), "spec.replicas"),
        (
            stateful_set("").replace("{name: db}", &format!("{{name: {}}}", "d".repeat(62))),
            "metadata.name",
        ),
        (stateful_set("serviceName: a.b"), "spec.serviceName"),
        (stateful_set("podManagementPolicy: Fast"), "spec.podManagementPolicy"),
        (stateful_set("updateStrategy: {type: Slow}"), "spec.updateStrategy.type"),
        (
            stateful_set("updateStrategy: {rollingUpdate: {maxUnavailable: 0%}}"),
            "spec.updateStrategy.rollingUpdate.maxUnavailable",
        ),
        (
            stateful_set("persistentVolumeClaimRetentionPolicy: {whenScaled: Keep}"),
            "spec.persistentVolumeClaimRetentionPolicy.whenScaled",
        ),
        (
            stateful_set("").replace("{storage: 1Gi}", "{}"),
            "spec.volumeClaimTemplates[0].spec.resources.requests.storage",
        ),
        (
            stateful_set("").replace("name: data, mountPath", "name: other, mountPath"),
            "spec.template.spec.containers[0].volumeMounts[0].name",
        ),
    ] {
        check_invalid(&manifest, field);
    }
    try_create(&admin(), &stateful_set("serviceName: dbs")).unwrap();
}

#[test]
fn a_missing_class_and_a_shared_access_mode_are_accepted_with_warnings() {
    let warnings_for = |manifest: &str| {
        let object = Some(object(manifest));
        let write = Write::Create(v1::CreateRequest { object, ..Default::default() });
        warnings(&admit(&registry(CLUSTER), &admin(), write, leader_inputs()).unwrap())
    };
    assert_eq!(warnings_for(&claim(SIZE)), [""; 0]);
    let messages = warnings_for(&claim(&format!(
        "{SIZE}, storageClassName: fast, accessModes: [ReadWriteMany]"
    )));
    assert!(messages[0].contains("StorageClass fast not found"), "{messages:?}");
    assert!(messages[1].contains("run on one node"), "{messages:?}");
}

#[test]
fn a_stateful_set_has_a_scale_subresource() {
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
    assert!(admit(&view, &admin(), patch, leader_inputs()).unwrap().scale);
}

#[test]
fn the_erase_on_delete_annotation_must_be_true_or_false() {
    let with_erase_annotation = |value: &str| {
        let metadata =
            format!("{{name: data, annotations: {{boss.dev/erase-on-delete: '{value}'}}}}");
        claim(SIZE).replace("{name: data}", &metadata)
    };
    check_invalid(
        &with_erase_annotation("yes"),
        r#"metadata.annotations["boss.dev/erase-on-delete"]"#,
    );
    try_create(&admin(), &with_erase_annotation("true")).unwrap();
}

#[test]
fn invalid_snapshots_schedules_and_data_sources_are_rejected_with_their_fields() {
    let class = |policy: &str| {
        format!("kind: StorageClass\nmetadata: {{name: safe}}\nsnapshots: {{{policy}}}")
    };
    let snapshot =
        |spec: &str| format!("kind: StorageSnapshot\nmetadata: {{name: s}}\nspec: {{{spec}}}");
    let source = |fields: &str| claim(&format!("{SIZE}, dataSource: {{{fields}}}"));
    let template = stateful_set("").replace(SIZE, &format!("{SIZE}, dataSource: {{name: s}}"));
    for (manifest, field) in [
        (class(""), "snapshots.schedule"),
        (class("schedule: '@daily', retain: 0"), "snapshots.retain"),
        (class("schedule: '@daily', retain: 1001"), "snapshots.retain"),
        (class("schedule: '@daily', location: Tape"), "snapshots.location"),
        (snapshot(""), "spec"),
        (snapshot("claimName: data, podName: web"), "spec"),
        (snapshot("claimName: missing"), "spec.claimName"),
        (snapshot("claimName: data, location: Tape"), "spec.location"),
        (
            source("apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: s"),
            "spec.dataSource",
        ),
        (source("kind: PersistentVolumeClaim, name: data"), "spec.dataSource.name"),
        (source("apiGroup: boss.dev, kind: StorageSnapshot"), "spec.dataSource.name"),
        (template, "spec.volumeClaimTemplates[0].spec.dataSource"),
    ] {
        check_invalid(&manifest, field);
    }
    try_create(&admin(), &class("schedule: '@daily', retain: 1000")).unwrap();
}

#[test]
fn no_user_sets_the_snapshot_that_a_claim_is_restored_from() {
    let stored = claim(SIZE).replace("{name: data}", "{name: data, namespace: default}");
    let view = registry(&format!("{CLUSTER}\n---\n{stored}"));
    let forged = format!("{stored}\nstatus: {{restoredFrom: {{snapshotName: s, pending: true}}}}");
    let request = v1::UpdateRequest { object: Some(object(&forged)), ..Default::default() };
    let operation = admit(&view, &admin(), Write::UpdateStatus(request), leader_inputs()).unwrap();
    let view = commit(&view, operation);
    let claim = view.claim("default", "data").unwrap().claim().unwrap();
    assert_eq!(boss_proto::claims::pending_restore(claim), None);
}
