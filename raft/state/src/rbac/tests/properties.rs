//! Property tests with random roles and bindings: the tables agree with the rules, and the result
//! does not depend on the order of changes.

use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

const VERBS: [&str; 4] = ["get", "list", "bind", "*"];
const RESOURCES: [&str; 8] =
    ["pods", "nodes", "pods/status", "pods/*", "*/status", "*/*", "*", "pods/log"];
const GROUPS: [&str; 4] = ["", "apps", "boss.dev", "*"];
const NAMES: [&str; 2] = ["x", "y"];
const NAMESPACES: [&str; 3] = ["", "a", "b"];
const PATHS: [&str; 4] = ["/metrics", "/cluster/*", "*", "/cluster/status"];
const ROLES: [&str; 4] = ["r0", "r1", "r2", "r3"];
const AGGREGATED: [&[&str]; 3] = [&[], &["area=apps"], &["area=db"]];
const SUBJECTS: [(&str, &str); 3] = [("User", "ann"), ("Group", "devs"), ("User", "bob")];

fn any_values(
    values: &'static [&'static str],
    len_max: usize,
) -> impl Strategy<Value = Vec<String>> {
    vec(select(values).prop_map(str::to_owned), 0..=len_max)
}

fn any_rule() -> impl Strategy<Value = v1::PolicyRule> {
    let lists = (
        any_values(&VERBS, 2),
        any_values(&RESOURCES, 2),
        any_values(&NAMES, 1),
        any_values(&PATHS, 1),
    );
    (lists, any_values(&GROUPS, 2)).prop_map(
        |((verbs, resources, resource_names, non_resource_paths), api_groups)| v1::PolicyRule {
            verbs,
            resources,
            resource_names,
            non_resource_paths,
            api_groups,
        },
    )
}

fn any_cluster_role() -> impl Strategy<Value = Record> {
    let label = select(&["apps", "db"][..]);
    let aggregates = select(&AGGREGATED[..]);
    (select(&ROLES[..]), label, vec(any_rule(), 0..3), aggregates)
        .prop_map(|(name, label, rules, selectors)| labelled_role(name, label, rules, selectors))
}

fn any_role() -> impl Strategy<Value = Record> {
    (select(&ROLES[..]), select(&NAMESPACES[1..]), vec(any_rule(), 0..3)).prop_map(
        |(name, namespace, rules)| {
            record(
                v1::Role { metadata: metadata(namespace, name), rules, ..Default::default() }
                    .into_object(),
            )
        },
    )
}

fn any_binding() -> impl Strategy<Value = Record> {
    let kind = select(&["Role", "ClusterRole"][..]);
    (select(&ROLES[..]), select(&NAMESPACES[..]), kind, select(&ROLES[..]), select(&SUBJECTS[..]))
        .prop_map(|(name, namespace, kind, role, (subject_kind, subject_name))| {
            let role_ref = Some(v1::RoleRef {
                kind: kind.to_owned(),
                name: role.to_owned(),
                ..Default::default()
            });
            let metadata = metadata(namespace, name);
            let subjects = vec![subject(subject_kind, subject_name)];
            record(match namespace {
                "" => v1::ClusterRoleBinding { metadata, role_ref, subjects, ..Default::default() }
                    .into_object(),
                _ => v1::RoleBinding { metadata, role_ref, subjects, ..Default::default() }
                    .into_object(),
            })
        })
}

/// A record, and whether it is stored or deleted.
fn any_change() -> impl Strategy<Value = (Record, bool)> {
    (
        prop_oneof![any_cluster_role(), any_role(), any_binding(), any_binding()],
        prop::bool::weighted(0.8),
    )
}

fn requests() -> Vec<Attributes<'static>> {
    let mut requests: Vec<_> =
        PATHS.iter().map(|path| Attributes::path("get", path.trim_end_matches('*'))).collect();
    for verb in VERBS {
        for namespace in NAMESPACES {
            for name in ["", "x", "z"] {
                for (resource, subresource) in
                    [("pods", ""), ("pods", "status"), ("nodes", "log"), ("*", ""), ("pods", "*")]
                {
                    requests.push(Attributes {
                        verb,
                        resource,
                        subresource,
                        namespace,
                        name,
                        path: "",
                    });
                }
            }
        }
    }
    requests.retain(|request| !request.resource.is_empty() || !request.path.is_empty());
    requests
}

fn decisions(rules: &Rules) -> Vec<bool> {
    requests().iter().map(|request| rules.authorize(&ann(), request).allowed).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn tables_agree_with_the_rules_after_any_changes(changes in vec(any_change(), 1..10)) {
        let mut rules = Rules::default();
        let mut stored = std::collections::BTreeMap::<boss_proto::key::Key, Record>::new();
        for (record, is_stored) in changes {
            let before = stored.remove(&record.key);
            rules.change(before.as_ref(), is_stored.then_some(&record));
            if is_stored {
                stored.insert(record.key.clone(), record);
            }
            // Query after each change, so that cached tables exist and could become stale.
            for request in requests() {
                let is_granted = rules.granted_rules_for(&ann(), &request).next().is_some();
                prop_assert_eq!(rules.authorize(&ann(), &request).allowed, is_granted, "{:?}", request);
            }
        }
        let mut rebuilt = Rules::default();
        for record in stored.values().rev() {
            rebuilt.change(None, Some(record));
        }
        prop_assert_eq!(decisions(&rebuilt), decisions(&rules));
    }
}
