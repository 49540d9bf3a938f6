//! Tests of the permission to use the service account `default` in a pod.

use boss_proto::manifest;

use crate::{
    ApplyVersion, Outcome,
    testing::{Cluster, admin, caller, create},
};

fn object(name: &str, fields: &str) -> boss_proto::v1::Object {
    let namespace = if fields.contains("kind: Pod") { "default" } else { "''" };
    let metadata = format!("{{name: {name}, namespace: {namespace}, uid: {name}}}");
    let text = format!("{{apiVersion: boss.dev/v1, metadata: {metadata}, {fields}}}");
    manifest::from_yaml(&text).unwrap().remove(0)
}

fn bind(cluster: &mut Cluster, name: &str, subject: &str) {
    let fields = format!(
        "kind: ClusterRoleBinding, roleRef: {{kind: ClusterRole, name: pods}}, subjects: [{{{subject}}}]"
    );
    cluster.must_write(admin(), create(object(name, &fields)));
}

/// Whether a user who may only create pods can run one with this service account.
fn may_use_account(version: ApplyVersion, account: &str, bound_subject: Option<&str>) -> bool {
    let mut cluster = Cluster::with_version(version, Default::default());
    let role = object("pods", "kind: ClusterRole, rules: [{verbs: [create], resources: [pods]}]");
    cluster.must_write(admin(), create(role));
    bind(&mut cluster, "ann", "kind: User, name: ann");
    bound_subject.into_iter().for_each(|subject| bind(&mut cluster, "other", subject));
    let pod = object("a", &format!("kind: Pod, spec: {{serviceAccountName: {account}}}"));
    matches!(cluster.submit(caller("user:ann", "ann", &[]), create(pod)), Outcome::Written { .. })
}

#[test]
fn the_default_account_needs_no_permission_from_version_9_while_it_has_no_binding() {
    let version = ApplyVersion::WITH_LARGE_OBJECTS;
    assert!(may_use_account(version, "default", None));
    assert!(!may_use_account(ApplyVersion::WITH_DISRUPTION_BUDGETS, "default", None));
    assert!(!may_use_account(version, "robot", None));
    for subject in [
        "kind: ServiceAccount, name: default, namespace: default",
        "kind: Group, name: 'system:serviceaccounts:default'",
        "kind: Group, name: 'system:serviceaccounts'",
    ] {
        assert!(!may_use_account(version, "default", Some(subject)), "{subject}");
    }
}
