//! Tests that a write is admitted again if a policy's parameters change after its admission.

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{self, AdmissionPolicy, AdmissionPolicySpec, PolicyParams},
};

use crate::{
    Limits, Outcome,
    rows::{Loader, header, rows},
    testing::*,
};

fn policy(name: &str, namespace: &str, map: &str) -> v1::Object {
    let params = Some(PolicyParams { namespace: namespace.into(), name: map.into() });
    let spec = Some(AdmissionPolicySpec { params, ..AdmissionPolicySpec::default() });
    AdmissionPolicy { metadata: meta("", name), spec, ..AdmissionPolicy::default() }.into()
}

fn map(namespace: &str, name: &str, value: &str) -> v1::Object {
    let data = [("most".to_owned(), value.to_owned())].into();
    v1::ConfigMap { metadata: meta(namespace, name), data, ..v1::ConfigMap::default() }.into()
}

/// Whether a pod that was admitted before the change has to be admitted again after it.
fn requires_readmission(
    cluster: &mut Cluster,
    pod_name: &str,
    change: impl FnOnce(&mut Cluster),
) -> bool {
    let admitted = cluster.admit(admin(), create(pod(pod_name)));
    change(cluster);
    match cluster.apply(admitted) {
        Outcome::Readmit => true,
        Outcome::Written { .. } => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_that_was_admitted_under_other_parameters_is_admitted_again() {
    let mut cluster = Cluster::new();
    cluster.must_write(servers(), create(namespace("rules")));
    cluster.must_write(servers(), create(policy("own", "", "own")));
    cluster.must_write(servers(), create(policy("fixed", "rules", "fixed")));
    let put = |cluster: &mut Cluster, object: v1::Object| {
        let key = object.key().unwrap();
        let action =
            if cluster.state.get(&key).is_some() { update(object) } else { create(object) };
        cluster.must_write(servers(), action);
    };
    for (number, (object, expected)) in [
        (map("rules", "fixed", "1"), true),
        (map("rules", "fixed", "2"), true),
        (map("rules", "fixed", "2"), false),
        (map("default", "own", "1"), true),
        (map("default", "own", "2"), true),
        (map("default", "other", "1"), false),
        // A namespace's own parameters do not affect other namespaces.
        (map("rules", "own", "1"), false),
        (map("default", "fixed", "1"), false),
    ]
    .into_iter()
    .enumerate()
    {
        let description = format!("{object:?}");
        assert_eq!(
            requires_readmission(&mut cluster, &format!("p{number}"), |cluster| put(
                cluster, object
            )),
            expected,
            "{description}"
        );
    }
    let own = Key::new(Kind::ConfigMap, "default", "own");
    assert!(
        requires_readmission(&mut cluster, "gone", |cluster| drop(
            cluster.must_write(servers(), delete(&own))
        )),
        "deleting the parameters is a change too"
    );
    let policy_key = Key::cluster(Kind::AdmissionPolicy, "fixed");
    cluster.must_write(servers(), delete(&policy_key));
    let change = |cluster: &mut Cluster| put(cluster, map("rules", "fixed", "3"));
    assert!(
        !requires_readmission(&mut cluster, "free", change),
        "no policy uses these parameters any more"
    );
}

#[test]
fn a_loaded_state_requires_readmission_like_the_original() {
    let mut cluster = Cluster::new();
    cluster.must_write(servers(), create(policy("own", "", "own")));
    let mut loader = Loader::new(&header(&cluster.state), Limits::default()).unwrap();
    for row in rows(&cluster.state) {
        loader.row(&row.key, row.value.as_deref().unwrap()).unwrap();
    }
    let Cluster { index, now_ms, version, .. } = cluster;
    let mut loaded =
        Cluster { state: loader.finish().unwrap(), index, now_ms, version, log: vec![] };
    for replica in [&mut cluster, &mut loaded] {
        let change = |cluster: &mut Cluster| {
            drop(cluster.must_write(servers(), create(map("default", "own", "1"))))
        };
        assert!(requires_readmission(replica, "p", change));
    }
    assert_eq!(loaded.state.hash(), cluster.state.hash());
}
