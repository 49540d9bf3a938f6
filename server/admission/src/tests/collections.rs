//! Tests of the admission of collection deletes.

use super::*;

#[test]
fn each_delete_of_a_collection_records_the_delete_grant_and_not_the_list_grant() {
    let roles = ["list", "delete"].map(|verb| {
        format!(
            "
---
kind: Role
metadata: {{name: may-{verb}, namespace: default}}
rules: [{{verbs: [{verb}], resources: [pods]}}]
---
kind: RoleBinding
metadata: {{name: may-{verb}, namespace: default}}
roleRef: {{kind: Role, name: may-{verb}}}
subjects: [{{kind: User, name: ann}}]"
        )
    });
    let view = registry(&format!("{}{}", CLUSTER.trim_end(), roles.concat()));
    let request = v1::DeleteCollectionRequest {
        kind: "Pod".into(),
        namespace: "default".into(),
        ..Default::default()
    };
    let page =
        collect(&view, &identity(Role::User, "ann", &[]), &request, leader_inputs()).unwrap();
    assert_eq!(page.operations.len(), 2);
    for (key, operation) in page.operations {
        let allowed_by = operation.admitted.unwrap().allowed_by;
        assert!(allowed_by.contains("may-delete"), "{key}: {allowed_by}");
    }
}
