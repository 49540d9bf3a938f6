//! Tests of the protection of built-in namespaces.

use boss_server_objects::SYSTEM_NAMESPACE;

use super::*;

#[test]
fn a_built_in_namespace_cannot_be_deleted_and_a_collection_delete_skips_it() {
    for name in [DEFAULT_NAMESPACE, SYSTEM_NAMESPACE] {
        let refused = try_delete(&admin(), "Namespace", "", name, false).unwrap_err().to_string();
        assert!(refused.contains("is part of every cluster"), "{refused}");
    }
    let view = registry(&format!("{CLUSTER}---\nkind: Namespace\nmetadata: {{name: other}}\n"));
    let all = v1::DeleteCollectionRequest { kind: "Namespace".into(), ..Default::default() };
    let page = collect(&view, &admin(), &all, leader_inputs()).unwrap();
    let names: Vec<&str> = page.operations.iter().map(|(key, _)| &*key.name).collect();
    assert_eq!(names, ["other"]);
    assert_eq!(page.warnings, ["default is part of every cluster and was skipped"]);
}

#[test]
fn a_built_in_namespace_cannot_have_an_owner() {
    let owned = "kind: Namespace\nmetadata: {name: default, ownerReferences: [{kind: Node, name: n1, uid: uid-9}]}";
    let refused = try_update(&admin(), owned).unwrap_err().to_string();
    assert!(
        refused.contains("metadata.ownerReferences: would allow the deletion of a namespace"),
        "{refused}"
    );
}
