//! Compares exports with the recorded responses of a real kube-apiserver to the same manifests.

use serde_json::json;

use super::*;
use crate::export_scale;

/// Path prefixes at which the export may differ, each with the reason.
const KNOWN_DIFFERENCES: [(&str, &str); 15] = [
    ("Deployment/metadata/annotations", "the revision comes from the controller"),
    ("DaemonSet/metadata/annotations", "a deprecated generation"),
    ("Job/metadata/labels", "not copied from the template"),
    ("Job/spec/selector", "derived from the UID"),
    ("Job/spec/template/metadata/labels", "derived from the UID"),
    ("Pod/spec/nodeName", "set by the scheduler"),
    ("Pod/spec/serviceAccount", "set by the REST API"),
    ("Pod/spec/tolerations", "added by an admission plugin"),
    ("Pod/spec/volumes", "the token is not a volume in Boss"),
    ("Pod/spec/containers/0/volumeMounts", "the token is not a volume in Boss"),
    ("Service/spec/clusterIP", "allocated by admission"),
    ("Service/spec/ports/*/nodePort", "allocated by admission"),
    ("PersistentVolumeClaim/metadata/finalizers", "claims are protected without one"),
    ("StorageClass/volumeBindingMode", "claims are always bound with their first pod"),
    ("Event/reportingComponent", "repeats the source"),
];

fn is_known_difference(path: &str) -> bool {
    let any_index: String =
        path.chars().map(|c| if c.is_ascii_digit() { '*' } else { c }).collect();
    KNOWN_DIFFERENCES.iter().any(|(start, _)| path.starts_with(start) || any_index == *start)
}

#[test]
fn export_matches_the_responses_of_kube_apiserver() {
    let manifests: Vec<_> = include_str!("corpus.yaml").split("---\n").map(yaml).collect();
    let responses: Vec<_> = include_str!("answers.jsonl").lines().map(yaml).collect();
    assert_eq!(manifests.len(), responses.len());
    let mut mismatches = Vec::new();
    for (manifest, response) in manifests.iter().zip(&responses) {
        let exported = import::without_status(export(&admit(manifest), form_of(manifest)));
        mismatches.extend(differences(&exported, response, manifest["kind"].as_str().unwrap()));
    }
    mismatches.retain(|path| !is_known_difference(path));
    assert_eq!(mismatches, [""; 0]);
}

#[test]
fn metadata_and_status_have_the_names_types_and_required_fields_of_kubernetes() {
    let pod = manifest::from_value(yaml(
        "apiVersion: boss.dev/v1\nkind: Pod
metadata:
  name: p
  uid: id
  resourceVersion: 7
  generation: 2
  creationTimestamp: 2026-01-01T00:00:00.250Z
  ownerReferences: [{kind: ReplicaSet, name: r, uid: u}]
  managedFields:
  - {manager: m, operation: Apply, fields: 'metadata{preservedFields{x}},spec{containers{[c]{.,ports{[53/UDP]{.,name}}}}}'}
status: {podIp: 10.0.0.1, sandboxId: s, containerStatuses: [{name: c, pid: 9, state: {terminated: {}}}]}",
    ));
    let exported = export_preferred(&pod.unwrap());
    let port = json!({r#"k:{"containerPort":53,"protocol":"UDP"}"#: {".": {}, "f:name": {}}});
    let fields =
        json!({"f:spec": {"f:containers": {r#"k:{"name":"c"}"#: {".": {}, "f:ports": port}}}});
    let metadata = json!({
        "name": "p", "uid": "id", "resourceVersion": "7", "generation": 2, "creationTimestamp": "2026-01-01T00:00:00Z",
        "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u"}],
        "managedFields": [{"apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields, "manager": "m", "operation": "Apply"}],
    });
    assert_eq!(exported["metadata"], metadata);
    let container = json!({
        "name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "lastState": {},
        "state": {"terminated": {"exitCode": 0}}, "containerID": "boss://id-c-0",
    });
    let status = json!({"phase": "Pending", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}], "containerStatuses": [container]});
    assert_eq!(exported["status"], status);
}

#[test]
fn a_deployment_has_its_revision_and_its_scale() {
    let object = manifest::from_value(yaml(
        "apiVersion: boss.dev/v1\nkind: Deployment\nmetadata: {name: web}
spec: {replicas: 2, selector: {matchLabels: {app: web}}}\nstatus: {replicas: 1, revision: 3}",
    ));
    let object = object.unwrap();
    assert_eq!(
        export_preferred(&object)["metadata"]["annotations"],
        json!({"deployment.kubernetes.io/revision": "3"})
    );
    let scale = export_scale(&object).unwrap();
    assert_eq!(scale["spec"], json!({"replicas": 2}));
    assert_eq!(scale["status"], json!({"replicas": 1, "selector": "app=web"}));
}

#[test]
fn every_form_imports_its_own_export() {
    for form in Form::all() {
        let exported = export(&Object::empty(form.kind()), form);
        assert_eq!(exported["apiVersion"], form.api_version());
        assert_eq!(
            import(exported, form).map(|imported| imported.unknown),
            Ok(Vec::new()),
            "{form:?}"
        );
    }
}

#[test]
fn a_kind_without_generations_shows_none_and_a_deletion_shows_its_grace_period() {
    let metadata = "metadata: {name: a, generation: 2, deletionTimestamp: '2026-01-01T00:00:00Z'}";
    for (rest, generation, seconds) in [
        ("kind: ConfigMap", Value::Null, 0),
        ("kind: Pod\nspec: {terminationGracePeriodSeconds: 5}", json!(2), 5),
    ] {
        let text = format!("apiVersion: boss.dev/v1\n{metadata}\n{rest}");
        let exported = export_preferred(&manifest::from_value(yaml(&text)).unwrap());
        assert_eq!(exported["metadata"]["generation"], generation);
        assert_eq!(exported["metadata"]["deletionGracePeriodSeconds"], seconds);
    }
}
