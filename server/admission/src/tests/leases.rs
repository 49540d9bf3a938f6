//! Tests of the permission to shorten a lease, whose expiry deletes its dependents.

use super::*;

/// uma may renew any lease, but delete only her own.
const LEASES: &str = r#"
---
kind: Role
metadata: {name: renews, namespace: default}
rules:
  - {verbs: ["update", "patch"], resources: ["leases"]}
  - {verbs: ["delete"], resources: ["leases"], resourceNames: ["hers"]}
---
kind: RoleBinding
metadata: {name: renews, namespace: default}
roleRef: {kind: Role, name: renews}
subjects: [{kind: User, name: uma}]
---
kind: Lease
metadata: {name: hers, namespace: default}
spec: {holder: uma, durationSeconds: 3600}
---
kind: Lease
metadata: {name: theirs, namespace: default}
spec: {holder: them, durationSeconds: 3600}
"#;

#[test]
fn shortening_a_lease_needs_the_permission_to_delete_it() {
    let view = registry(&format!("{}{LEASES}", CLUSTER.trim_end()));
    let uma = identity(Role::User, "uma", &[]);
    let write = |name: &str, holder: &str, seconds: u32| {
        let lease = format!(
            "kind: Lease\nmetadata: {{name: {name}}}\nspec: {{holder: {holder}, durationSeconds: {seconds}}}"
        );
        let update = v1::UpdateRequest { object: Some(object(&lease)), ..Default::default() };
        admit(&view, &uma, Write::Update(update), leader_inputs())
    };
    check_forbidden(write("theirs", "them", 2), "shortening the lease");
    check_forbidden(write("theirs", "uma", 2), "may not delete leases \"theirs\"");
    check_forbidden(write("theirs", "them", 3_599), "shortening the lease");
    write("theirs", "them", 3_600).expect("a renewal is allowed");
    write("theirs", "uma", 7_200).expect("a change of holder is allowed");
    write("hers", "uma", 2).expect("uma may delete her own lease");

    let patch = v1::PatchRequest {
        key: Some(Key::new(Kind::Lease, "default", "theirs").to_proto()),
        merge_patch: r#"{"spec":{"durationSeconds":2}}"#.into(),
        ..Default::default()
    };
    check_forbidden(
        admit(&view, &uma, Write::Patch(patch), leader_inputs()),
        "its dependents sooner",
    );
}
