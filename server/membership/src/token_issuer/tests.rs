//! Property test of token issuance: for any permissions, a caller gets tokens only for identities
//! that it may impersonate, and each token has exactly the requested identity. The same permission
//! controls queries about other users.

use boss_proto::{
    manifest,
    v1::{
        ClusterRole, ClusterRoleBinding, Object, ObjectMeta, PolicyRule, RoleBinding, RoleRef,
        Subject as BindingSubject,
    },
};
use boss_server_access::auth::AUTHENTICATED_GROUP;
use boss_server_admission::impersonation::check;
use boss_server_fixtures::registry_of;
use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

const VERBS: [&str; 4] = ["impersonate", "create", "get", "*"];
const RESOURCES: [&str; 7] = [
    "users",
    "groups",
    "serviceaccounts",
    "serviceaccounts/token",
    "serviceaccounts/*",
    "pods",
    "*",
];
const NAMES: [&str; 5] = ["", "eve", "zoe", "devs", "bot"];
const GROUPS: [&str; 2] = ["devs", "system:admins"];

/// Generates a rule and its namespace, which is empty for the whole cluster.
fn any_rule() -> impl Strategy<Value = (&'static str, PolicyRule)> {
    let rule = (select(&VERBS[..]), select(&RESOURCES[..]), select(&NAMES[..]));
    (select(&["", "a", "b"][..]), rule).prop_map(|(namespace, (verb, resource, name))| {
        let resource_names = if name.is_empty() { vec![] } else { vec![name.to_owned()] };
        let verbs = vec![verb.to_owned()];
        let resources = vec![resource.to_owned()];
        (namespace, PolicyRule { verbs, resources, resource_names, ..PolicyRule::default() })
    })
}

fn meta(namespace: &str, name: &str) -> Option<ObjectMeta> {
    Some(ObjectMeta {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..ObjectMeta::default()
    })
}

/// Builds a registry in which eve has these rules, each through its own role.
fn registry(rules: &[(&str, PolicyRule)]) -> View {
    let mut objects = manifest::from_yaml(
        "apiVersion: boss.dev/v1\nkind: Namespace\nmetadata: {name: a}\n---\n\
         apiVersion: boss.dev/v1\nkind: Namespace\nmetadata: {name: b}\n---\n\
         apiVersion: boss.dev/v1\nkind: ServiceAccount\nmetadata: {name: bot, namespace: a}",
    )
    .unwrap();
    for (index, (namespace, rule)) in rules.iter().enumerate() {
        let name = format!("r{index}");
        let role = ClusterRole {
            metadata: meta("", &name),
            rules: vec![rule.clone()],
            ..Default::default()
        };
        objects.extend([role.into_object(), binding(namespace, &name)]);
    }
    registry_of(objects)
}

fn binding(namespace: &str, role: &str) -> Object {
    let role_ref =
        Some(RoleRef { kind: "ClusterRole".into(), name: role.into(), ..Default::default() });
    let subjects = vec![BindingSubject {
        kind: "User".into(),
        name: "eve".into(),
        ..BindingSubject::default()
    }];
    let metadata = meta(namespace, role);
    match namespace {
        "" => {
            ClusterRoleBinding { metadata, role_ref, subjects, ..Default::default() }.into_object()
        }
        _ => RoleBinding { metadata, role_ref, subjects, ..Default::default() }.into_object(),
    }
}

fn eve() -> Identity {
    Identity { groups: vec![AUTHENTICATED_GROUP.into()], ..Identity::for_tests("eve") }
}

/// The reference model: returns whether a rule in one of `namespaces` literally grants the request.
fn grants(
    rules: &[(&str, PolicyRule)],
    namespaces: &[&str],
    verb: &str,
    resources: &[&str],
    name: &str,
) -> bool {
    rules.iter().any(|(namespace, rule)| {
        namespaces.contains(namespace)
            && [verb, "*"].contains(&&*rule.verbs[0])
            && (rule.resources[0] == "*" || resources.contains(&&*rule.resources[0]))
            && rule.resource_names.first().is_none_or(|allowed_name| allowed_name == name)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_caller_gets_tokens_only_for_identities_that_its_rules_name(
        rules in vec(any_rule(), 0..6),
        name in select(&["eve", "zoe"][..]),
        groups in proptest::sample::subsequence(&GROUPS[..], 0..=2),
    ) {
        let view = registry(&rules);
        let groups: Vec<String> = groups.into_iter().map(str::to_owned).collect();
        let is_allowed = grants(&rules, &[""], "impersonate", &["users"], name)
            && groups.iter().all(|group| grants(&rules, &[""], "impersonate", &["groups"], group));
        prop_assert_eq!(check(&view, &eve(), name, &groups).is_ok(), is_allowed);
        let result = user_subject(&view, &eve(), TokenUser { name: name.into(), groups: groups.clone() });
        prop_assert_eq!(result.is_ok(), is_allowed);
        if let Ok(subject) = result {
            prop_assert_eq!((subject.sub, &*subject.name, subject.groups), (format!("user:{name}"), name, groups));
        }

        let is_allowed = grants(&rules, &["", "a"], "create", &["serviceaccounts/token", "serviceaccounts/*"], "bot");
        let account = TokenServiceAccount { namespace: "a".into(), name: "bot".into(), ..Default::default() };
        let result = service_account(&view, &eve(), account);
        prop_assert_eq!(result.is_ok(), is_allowed);
        if let Ok(subject) = result {
            prop_assert_eq!((&*subject.name, subject.groups), ("system:serviceaccount:a:bot", service_account_groups("a")));
        }
        let is_allowed = grants(&rules, &["", "a"], "impersonate", &["serviceaccounts"], "bot");
        prop_assert_eq!(check(&view, &eve(), "system:serviceaccount:a:bot", &[]).is_ok(), is_allowed);
    }
}

#[test]
fn a_truncated_id_is_distinguished_from_complete_and_foreign_ones() {
    let issued = Uid::random().to_string();
    let login = format!("login-{}", "0a".repeat(16));
    for (id, expected) in [
        (&issued[..], false),
        (&issued[..35], true),
        (&issued[..13], true),
        (&issued[..8], true),
        (&login, false),
        (&login[..20], true),
        ("1700000000", false),
        ("admin-1700000000", false),
        ("t1", false),
    ] {
        assert_eq!(is_truncated_id(id), expected, "{id}");
    }
}
