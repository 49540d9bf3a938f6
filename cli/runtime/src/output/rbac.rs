//! Formats a user's RBAC permissions as a table.

use boss_proto::v1;

use super::plain;

const PERMISSION_HEADERS: [&str; 5] = ["VERBS", "ON", "NAMES", "BY", "AS"];

/// Formats the granted rules, each with the binding that grants it and the role that contains it.
#[must_use]
pub fn permissions(grants: &[v1::Grant]) -> String {
    plain(&PERMISSION_HEADERS, &grants.iter().map(permission_cells).collect::<Vec<_>>())
}

fn permission_cells(grant: &v1::Grant) -> Vec<String> {
    let rule = grant.rule.as_ref().cloned().unwrap_or_default();
    let targets = rule
        .resources
        .iter()
        .chain(&rule.non_resource_paths)
        .map(String::as_str)
        .collect::<Vec<_>>();
    let describe = |key: &Option<v1::ObjectKey>| key.as_ref().map(role).unwrap_or_default();
    let granted_by = match (&grant.role, &grant.source) {
        (role, source) if role == source => {
            format!("{} ({})", describe(&grant.binding), describe(role))
        }
        (role, source) => {
            format!("{} ({}, from {})", describe(&grant.binding), describe(role), describe(source))
        }
    };
    let subject = grant
        .subject
        .as_ref()
        .map_or_else(String::new, |subject| format!("{} {}", subject.kind, subject.name));
    vec![
        rule.verbs.join(","),
        targets.join(","),
        rule.resource_names.join(","),
        granted_by,
        subject,
    ]
}

/// Formats a role or binding, such as `Role default/pod-reader` or `ClusterRole view`.
#[must_use]
pub fn role(key: &v1::ObjectKey) -> String {
    match key.namespace.as_str() {
        "" => format!("{} {}", key.kind, key.name),
        namespace => format!("{} {namespace}/{}", key.kind, key.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(kind: &str, namespace: &str, name: &str) -> Option<v1::ObjectKey> {
        Some(v1::ObjectKey {
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    #[test]
    fn a_permission_names_its_binding_and_role() {
        let rule = v1::PolicyRule {
            verbs: vec!["get".to_owned(), "list".to_owned()],
            resources: vec!["pods".to_owned()],
            ..v1::PolicyRule::default()
        };
        let subject = v1::Subject {
            kind: "Group".to_owned(),
            name: "devs".to_owned(),
            ..v1::Subject::default()
        };
        let direct = v1::Grant {
            rule: Some(rule),
            binding: key("RoleBinding", "a", "readers"),
            role: key("ClusterRole", "", "view"),
            source: key("ClusterRole", "", "view"),
            subject: Some(subject),
        };
        let aggregated = v1::Grant { source: key("ClusterRole", "", "more"), ..direct.clone() };
        let table = permissions(&[direct, aggregated]);
        let lines: Vec<_> = table.lines().collect();
        assert_eq!(
            lines[1].split_whitespace().collect::<Vec<_>>().join(" "),
            "get,list pods - RoleBinding a/readers (ClusterRole view) Group devs"
        );
        assert!(lines[2].contains("(ClusterRole view, from ClusterRole more)"), "{table}");
    }
}
