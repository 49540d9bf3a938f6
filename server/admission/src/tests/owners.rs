//! Tests of the permission to change an object's owners.

use boss_proto::v1::OwnerReference;

use super::*;

/// ann may write any ConfigMap, but delete only her own.
const MAPS: &str = r#"
---
kind: Role
metadata: {name: writer, namespace: default}
rules:
  - {verbs: ["create", "update"], resources: ["configmaps"]}
  - {verbs: ["delete"], resources: ["configmaps"], resourceNames: ["hers"]}
---
kind: RoleBinding
metadata: {name: writer, namespace: default}
roleRef: {kind: Role, name: writer}
subjects: [{kind: User, name: ann}]
---
kind: ConfigMap
metadata: {name: hers, namespace: default}
---
kind: ConfigMap
metadata: {name: theirs, namespace: default}
"#;

fn key(name: &str) -> Key {
    Key::new(Kind::ConfigMap, "default", name)
}

/// Returns the stored ConfigMap, or a new one, with the named ConfigMaps as its owners.
fn with_owners(view: &View, name: &str, owners: &[&str]) -> Object {
    let stored = view.get(&key(name)).map(|record| record.object.clone());
    let mut object = stored.unwrap_or_else(|| metadata::empty(&key(name)));
    let reference = |name: &&str| OwnerReference {
        kind: "ConfigMap".into(),
        name: (*name).into(),
        uid: view.get(&key(name)).unwrap().metadata().uid.clone(),
        ..OwnerReference::default()
    };
    object.metadata_mut().unwrap().owner_references = owners.iter().map(reference).collect();
    object
}

#[test]
fn changing_owners_needs_the_permission_to_delete_the_object() {
    let mut state = registry(&format!("{}{MAPS}", CLUSTER.trim_end())).to_state();
    let mut shared = with_owners(&state.view(), "shared", &["hers", "theirs"]);
    shared.metadata_mut().unwrap().uid = "uid-shared".into();
    let servers = log::Caller {
        uid: "server:1".into(),
        groups: vec![SERVERS_GROUP.into()],
        ..Default::default()
    };
    let index = state.applied_index() + 1;
    propose(&mut state, index, &servers, Proposed::Create(log::Create { object: Some(shared) }));

    let view = state.view();
    let ann = identity(Role::User, "ann", &[]);
    let update = |name: &str, owners: &[&str]| {
        let write = v1::UpdateRequest {
            object: Some(with_owners(&view, name, owners)),
            ..Default::default()
        };
        admit(&view, &ann, Write::Update(write), leader_inputs())
    };
    check_forbidden(update("theirs", &["hers"]), "may not delete configmaps \"theirs\"");
    update("hers", &["theirs"]).expect("ann may delete her own ConfigMap");
    check_forbidden(update("shared", &["hers"]), "may not delete configmaps \"shared\"");
    update("shared", &["theirs", "hers"]).expect("the owners are unchanged");
    update("shared", &[]).expect("an object without owners is never collected");
    let new = v1::CreateRequest {
        object: Some(with_owners(&view, "new", &["hers"])),
        ..Default::default()
    };
    admit(&view, &ann, Write::Create(new), leader_inputs())
        .expect("a new object may have any owner");
}
