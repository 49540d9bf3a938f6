//! Tests of preserved fields under changes through Boss's own API, and of what import rejects.

use serde_json::json;

use super::*;
use crate::ImportError;

fn pod_spec(object: &mut Object) -> &mut boss_proto::v1::PodSpec {
    object.body.as_mut().unwrap().template_mut().unwrap().spec.as_mut().unwrap()
}

#[test]
fn preserved_fields_follow_their_item_and_are_dropped_with_it() {
    let policy = "resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]";
    let terms = "[{topologyKey: zone, matchLabelKeys: [a]}, {topologyKey: rack}]";
    let mut object = admit(&deployment(&format!(
        "{{containers: [{{name: a, {policy}}}, {{name: b}}],
          affinity: {{podAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {terms}}}}}}}"
    )));
    let spec = pod_spec(&mut object);
    spec.containers.reverse();
    spec.affinity.as_mut().unwrap().pod_affinity.as_mut().unwrap().required.reverse();
    preserved::sanitize(&mut object);
    let spec = export_preferred(&object)["spec"]["template"]["spec"].take();
    assert!(spec["containers"][0]["resizePolicy"].is_null());
    assert_eq!(spec["containers"][1]["resizePolicy"][0]["resourceName"], "cpu");
    let terms = &spec["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    assert_eq!(
        *terms,
        json!([{"topologyKey": "rack"}, {"topologyKey": "zone", "matchLabelKeys": ["a"]}])
    );

    let spec = pod_spec(&mut object);
    spec.containers.pop();
    spec.affinity = None;
    preserved::sanitize(&mut object);
    assert_eq!(object.metadata().unwrap().preserved_fields, [].into());
}

#[test]
fn rules_changed_through_the_native_api_are_exported_with_their_new_values() {
    let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
                       {"apiGroups": ["extensions"], "resources": ["widgets"], "verbs": ["get"]}]);
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "r"}, "rules": rules});
    let object = admit(&role);
    assert_eq!(export_preferred(&object)["rules"], rules);
    let mut native = manifest::to_value(&object);
    native["rules"][0]["verbs"] = json!(["*"]);
    let exported = export_preferred(&manifest::from_value(native).unwrap());
    assert_eq!(
        exported["rules"],
        json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["*"]}])
    );
}

#[test]
fn entries_that_would_mislead_or_break_clients_are_dropped() {
    let original = admit(&deployment("{containers: [{name: a, image: a}]}"));
    for (path, value) in [
        ("/spec/template/spec/hostNetwork", "true"),
        ("/spec/template/spec/containers/a/securityContext", r#"{"runAsNonRoot":true}"#),
        ("/spec/template/spec/os", "5"),
        ("/spec/template/spec/nonsense", "1"),
        ("/metadata/labels", r#"{"a":"b"}"#),
        ("/status", r#"{"replicas":9}"#),
        ("no pointer", "{"),
    ] {
        let mut object = original.clone();
        object.metadata_mut().unwrap().preserved_fields.insert(path.into(), value.into());
        preserved::sanitize(&mut object);
        assert_eq!(object, original, "{path}");
    }
}

#[test]
fn the_values_of_a_secret_are_stored_in_its_data_alone() {
    let applied = "{\"data\":{\"a\":\"aHVudGVyMg==\"},\"kind\":\"Secret\",\"stringData\":{\"b\":\"hunter3\\u0026\"}}\n";
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": applied});
    let object = admit(&json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s", "annotations": annotations},
        "data": {"a": "aHVudGVyMg==", "b": "b2xk"}, "stringData": {"b": "hunter3&"}, "immutable": false,
    }));
    let metadata = format!("{:?}", object.metadata());
    assert!(!metadata.contains("hunter") && !metadata.contains("aHVudGVy"), "{metadata}");
    let exported = export_preferred(&object);
    assert_eq!(exported["metadata"]["annotations"], annotations);
    assert_eq!(
        (&exported["data"]["b"], &exported["immutable"]),
        (&json!("aHVudGVyMyY="), &json!(false))
    );
}

#[test]
fn a_manifest_file_is_preserved_like_a_request() {
    let submitted = deployment(
        "{schedulerName: other, volumes: [{name: v, secret: {secretName: s, optional: false}}]}",
    );
    let mut parsed = manifest::manifests(&submitted.to_string()).next().unwrap().unwrap();
    preserved::add_to(&mut parsed);
    let fields = &parsed.object.metadata().unwrap().preserved_fields;
    assert_eq!(fields.len(), 2);
    assert_eq!(*fields, admit(&submitted).metadata().unwrap().preserved_fields);
}

#[test]
fn unknown_fields_and_fields_without_effect_are_reported_by_their_paths() {
    let submitted = deployment(
        "{schedulerName: default-scheduler, os: {name: linux, flavor: x}, securityContext: {seLinuxOptions: {}},
          containers: [{name: a, imagee: x}]}",
    );
    let imported = import(submitted, Form::preferred(Kind::Deployment)).unwrap();
    assert_eq!(
        imported.unknown,
        ["spec.template.spec.containers[0].imagee", "spec.template.spec.os.flavor"]
    );
    assert_eq!(imported.warnings, ["spec.template.spec.os has no effect in Boss"]);
}

#[test]
fn mistyped_fields_and_fields_that_are_unsafe_to_ignore_are_rejected() {
    let import_error =
        |spec: &str| import(deployment(spec), Form::preferred(Kind::Deployment)).unwrap_err();
    for spec in
        ["{os: linux}", "{priority: '3'}", "{containers: [{resources: {limits: {memory: ''}}}]}"]
    {
        assert!(matches!(import_error(spec), ImportError::Malformed(_)), "{spec}");
    }
    for spec in [
        "{securityContext: {seLinuxOptions: {type: a}}}",
        "{volumes: [{name: a, ephemeral: {}}]}",
        "{containers: [{resources: {limits: {hugepages-2Mi: 1}}}]}",
        "{terminationGracePeriodSeconds: -1}",
    ] {
        assert!(matches!(import_error(spec), ImportError::Refused(_)), "{spec}");
    }
    assert!(import(deployment("{}"), Form::preferred(Kind::StatefulSet)).is_err());
}

#[test]
fn preserved_fields_never_make_an_object_too_large() {
    let object = admit(&deployment(&format!("{{schedulerName: {}}}", "a".repeat(100 << 10))));
    assert!(object.metadata().unwrap().preserved_fields.is_empty());
}
