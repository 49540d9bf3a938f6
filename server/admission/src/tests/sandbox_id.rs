//! Tests that no caller can set a pod's sandbox id, and which credentials follow it.

use boss_server_access::auth::Scope;

use super::*;

fn web(status: &str) -> String {
    format!("{}\nstatus: {status}", pod("containers: [{name: main, command: [sleep]}]"))
}

/// Returns a registry in which the pod `web` has the uid `second` and this status.
fn registry_with_web(status: &str) -> View {
    let mut pod = object(&web(status));
    let metadata = pod.metadata_mut().unwrap();
    metadata.namespace = "default".into();
    metadata.uid = "second".into();
    let action = Some(Proposed::Create(log::Create { object: Some(pod) }));
    commit(&registry(CLUSTER), Operation { action, ..Operation::default() })
}

fn sandbox_id_after(view: &View, write: Write) -> String {
    let view = commit(view, admit(view, &admin(), write, leader_inputs()).unwrap());
    view.get(&Key::new(Kind::Pod, "default", "web")).unwrap().stable_uid().to_owned()
}

#[test]
fn a_new_pod_has_its_own_sandbox_id_whatever_its_manifest_says() {
    let copied = web("{sandboxUid: first}");
    for write in [create_request(&copied), apply_request(&copied)] {
        assert_eq!(sandbox_id_after(&registry(CLUSTER), write), "fresh");
    }
}

#[test]
fn no_update_sets_or_clears_the_sandbox_id() {
    for (stored, expected) in [("{sandboxUid: first}", "first"), ("{}", "second")] {
        let view = registry_with_web(stored);
        for status in ["{phase: Running}", "{phase: Running, sandboxUid: other}"] {
            let request =
                v1::UpdateRequest { object: Some(object(&web(status))), ..Default::default() };
            for write in [Write::UpdateStatus(request.clone()), Write::Update(request)] {
                assert_eq!(sandbox_id_after(&view, write), expected, "{status}");
            }
        }
    }
}

#[test]
fn a_sandbox_token_survives_a_restore_and_the_old_pods_own_token_does_not() {
    // The claim as 0.3.0 wrote it.
    let claim = r#"{"namespace":"default","name":"web","uid":"first","parent":"token-a"}"#;
    let sandbox = serde_json::from_str::<Scope>(claim).unwrap().reference();
    let old_pod = v1::ObjectReference { kind: "Pod".into(), ..sandbox.clone() };
    let is_valid = |status: &str, reference: &v1::ObjectReference| {
        let holder = Identity { bound_to: vec![reference.clone()], ..admin() };
        check_credential(&registry_with_web(status), &holder).is_ok()
    };
    assert!(is_valid("{sandboxUid: first}", &sandbox));
    assert!(!is_valid("{sandboxUid: first}", &old_pod));
    assert!(!is_valid("{}", &sandbox));
}

#[test]
fn a_snapshot_names_its_source_by_either_id_and_stores_the_pods_uid() {
    let view = registry_with_web("{sandboxUid: first}");
    let snapshot = |uid: &str| {
        let yaml = format!(
            "kind: PodSnapshot\nmetadata: {{name: s}}\nspec: {{podName: web, podUid: {uid}}}"
        );
        admit(&view, &admin(), create_request(&yaml), leader_inputs())
    };
    for uid in ["first", "second"] {
        let admitted = v1::PodSnapshot::try_from_object(proposed_object(snapshot(uid).unwrap()));
        assert_eq!(admitted.unwrap().spec.unwrap().pod_uid, "second");
    }
    assert_eq!(invalid_fields(snapshot("other")), ["spec.podName"]);
}
