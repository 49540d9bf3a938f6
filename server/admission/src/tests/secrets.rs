//! Tests that admission reveals no Secret values to callers who may write Secrets but not read
//! them.

use boss_base::sealing::new_key_line;
use boss_server_access::sealing;

use super::*;

/// The user `will` may write Secrets but not read them.
const WRITER: &str = r#"
---
kind: ClusterRole
metadata: {name: secret-writer}
rules: [{verbs: [create, update, patch], resources: [secrets]}]
---
kind: ClusterRoleBinding
metadata: {name: secret-writers}
roleRef: {kind: ClusterRole, name: secret-writer}
subjects: [{kind: User, name: will}]
---
kind: SealingKey
metadata: {name: 'KEY'}
spec: {phase: Active}
"#;

fn apply(pin: &str, manager: &str) -> Write {
    let head = r#""apiVersion":"boss.dev/v1","kind":"Secret","metadata":{"name":"s"}"#;
    Write::Apply(v1::ApplyRequest {
        manifest: format!(r#"{{{head},"data":{{"pin":"{pin}"}}}}"#).into(),
        field_manager: manager.into(),
        force: true,
        ..Default::default()
    })
}

fn update(pin: &str, manager: &str) -> Write {
    let object = object(&format!("kind: Secret\nmetadata: {{name: s}}\ndata: {{pin: {pin}}}"));
    Write::Update(v1::UpdateRequest {
        object: Some(object),
        field_manager: manager.into(),
        ..Default::default()
    })
}

fn patch(text: &str, manager: &str) -> Write {
    let key =
        v1::ObjectKey { kind: "Secret".into(), namespace: "default".into(), name: "s".into() };
    Write::Patch(v1::PatchRequest {
        key: Some(key),
        merge_patch: text.to_owned().into(),
        field_manager: manager.into(),
        ..Default::default()
    })
}

/// Returns the object that an update would store.
fn updated_object(operation: Operation) -> Object {
    match operation.action {
        Some(Proposed::Update(update)) => update.object.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn neither_the_owners_nor_the_size_of_a_secret_confirm_a_guess() {
    // Base64 for 1234 and 5678.
    let right = "MTIzNA==";
    let wrong = "NTY3OA==";
    let ring = KeyRing::parse(&new_key_line().unwrap()).unwrap();
    let with_key = WRITER.replace("KEY", ring.ids().next().unwrap());
    let sealer = Sealer::with_keys("c1".into(), ring);
    let leader_inputs = LeaderInputs { sealer: &sealer, ..leader_inputs() };
    let view = registry(&format!("{}{with_key}", CLUSTER.trim_end()));
    let applied = admit(&view, &admin(), apply(right, "ops"), leader_inputs).unwrap();
    let mut state = view.to_state();
    let servers = log::Caller { groups: vec![SERVERS_GROUP.into()], ..Default::default() };
    propose(&mut state, 1_000, &servers, applied.action.unwrap());
    let view = state.view();
    let will = identity(Role::User, "will", &[]);

    let observable = |write: Write| {
        let stored = updated_object(admit(&view, &will, write, leader_inputs).unwrap());
        (stored.metadata().unwrap().managed_fields.clone(), stored.encoded_len())
    };
    assert_eq!(observable(update(right, "will")), observable(update(wrong, "will")));
    assert_eq!(observable(apply(right, "will")), observable(apply(wrong, "will")));
    let patched = |pin: &str| patch(&format!(r#"{{"data":{{"pin":"{pin}"}}}}"#), "will");
    assert_eq!(observable(patched(right)), observable(patched(wrong)));
    // A patch that does not name the values does not take ownership of them.
    let (owners, _) = observable(patch(r#"{"metadata":{"labels":{"a":"b"}}}"#, "will"));
    assert!(
        owners.iter().any(|owner| owner.manager == "ops" && owner.fields.contains("pin")),
        "{owners:?}"
    );
}

#[test]
fn a_value_that_is_written_twice_is_refused_and_shown_to_no_policy() {
    let policy = "
---
kind: AdmissionPolicy
metadata: {name: curious}
spec:
  match: {kinds: [Secret]}
  mutations: [{expression: \"{'metadata': {'labels': {object.stringData.pin: 'x'}}}\"}]";
    let view = registry(&format!("{}{policy}", CLUSTER.trim_end()));
    let secret = object(
        "kind: Secret\nmetadata: {name: s}\ndata: {pin: MTIzNA==}\nstringData: {pin: 'hunter 2!'}",
    );
    let write = Write::Create(v1::CreateRequest { object: Some(secret), ..Default::default() });
    let refusal = admit(&view, &admin(), write, leader_inputs()).unwrap_err();
    let Refusal::Invalid(problems) = &refusal else { panic!("{refusal:?}") };
    assert!(problems.iter().any(|problem| problem.field == "stringData[\"pin\"]"), "{problems:?}");
    assert!(!format!("{refusal:?}").contains("hunter"), "{refusal:?}");
}

#[test]
fn an_immutable_secret_keeps_its_data_and_confirms_no_guess() {
    let ring = KeyRing::parse(&new_key_line().unwrap()).unwrap();
    let with_key = WRITER.replace("KEY", ring.ids().next().unwrap());
    let sealer = Sealer::with_keys("c1".into(), ring);
    let leader_inputs = LeaderInputs { sealer: &sealer, ..leader_inputs() };
    let secret = |pin: &str| {
        format!("kind: Secret\nmetadata: {{name: s}}\nimmutable: true\nstringData: {{pin: {pin}}}")
    };
    let view = registry(&format!("{}{with_key}", CLUSTER.trim_end()));
    let view =
        commit(&view, admit(&view, &admin(), create_request(&secret("a")), leader_inputs).unwrap());
    let will = identity(Role::User, "will", &[]);
    let writes = |pin: &str, encoded: &str| {
        let patch = patch(&format!(r#"{{"data":{{"pin":"{encoded}"}}}}"#), "");
        [update_request(&secret(pin)), apply_request(&secret(pin)), patch]
    };
    for (same, other) in writes("a", "YQ==").into_iter().zip(writes("b", "Yg==")) {
        admit(&view, &admin(), same.clone(), leader_inputs).unwrap();
        assert_eq!(invalid_fields(admit(&view, &admin(), other.clone(), leader_inputs)), ["data"]);
        let [right, wrong] =
            [same, other].map(|write| admit(&view, &will, write, leader_inputs).unwrap_err());
        assert_eq!(right, wrong);
    }
    admit(&view, &will, patch(r#"{"metadata":{"labels":{"a":"b"}}}"#, ""), leader_inputs).unwrap();
    let unset = admit(&view, &admin(), patch(r#"{"immutable":false}"#, ""), leader_inputs);
    assert_eq!(invalid_fields(unset), ["immutable"]);
}

#[test]
fn the_response_to_a_write_omits_the_last_applied_annotation() {
    let annotations = "{kubectl.kubernetes.io/last-applied-configuration: 'pin 1234', a: b}";
    let secret = object(&format!(
        "kind: Secret\nmetadata: {{name: s, namespace: default, annotations: {annotations}}}"
    ));
    let response = sealing::redacted(&Record::new(secret).unwrap());
    assert_eq!(response.metadata().unwrap().annotations.keys().collect::<Vec<_>>(), ["a"]);
}

#[test]
fn string_data_in_a_patch_replaces_the_stored_value() {
    let ring = KeyRing::parse(&new_key_line().unwrap()).unwrap();
    let with_key = WRITER.replace("KEY", ring.ids().next().unwrap());
    let sealer = Sealer::with_keys("c1".into(), ring);
    let inputs = LeaderInputs { sealer: &sealer, ..leader_inputs() };
    let mut view = registry(&format!("{}{with_key}", CLUSTER.trim_end()));
    for write in [
        create_request("kind: Secret\nmetadata: {name: s}\nstringData: {a: old, b: old, c: old}"),
        patch(r#"{"stringData":{"a":"new","b":null}}"#, ""),
    ] {
        view = commit(&view, admit(&view, &admin(), write, inputs).unwrap());
    }
    let stored = view.get(&Key::new(Kind::Secret, "default", "s")).unwrap();
    let secret = v1::Secret::try_from_object(sealer.object_for_reader(stored).unwrap()).unwrap();
    assert_eq!(secret.data.into_values().collect::<Vec<_>>(), ["new", "old", "old"]);
}
