//! The review resources: who the caller is, and what the caller or another user may do.

use axum::body::Body;
use boss_client::{Client, Error};
use boss_proto::{
    kind,
    v1::{CanIRequest, ExplainRequest, PolicyRule},
};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::{body, request::ApiRequest, response, status::Status};

const AUTHORIZATION_GROUP: &str = "authorization.k8s.io";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    SelfSubject,
    SelfSubjectAccess,
    SelfSubjectRules,
    SubjectAccess,
    Token,
}

impl Review {
    pub(super) const ALL: [Self; 5] = [
        Self::SelfSubject,
        Self::SelfSubjectAccess,
        Self::SelfSubjectRules,
        Self::SubjectAccess,
        Self::Token,
    ];

    pub(super) fn api_version(self) -> &'static str {
        if matches!(self, Self::SelfSubject | Self::Token) {
            "authentication.k8s.io/v1"
        } else {
            "authorization.k8s.io/v1"
        }
    }

    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::SelfSubject => "SelfSubjectReview",
            Self::SelfSubjectAccess => "SelfSubjectAccessReview",
            Self::SelfSubjectRules => "SelfSubjectRulesReview",
            Self::SubjectAccess => "SubjectAccessReview",
            Self::Token => "TokenReview",
        }
    }

    pub(super) fn resource(self) -> &'static str {
        match self {
            Self::SelfSubject => "selfsubjectreviews",
            Self::SelfSubjectAccess => "selfsubjectaccessreviews",
            Self::SelfSubjectRules => "selfsubjectrulesreviews",
            Self::SubjectAccess => kind::ACCESS_REVIEWS,
            Self::Token => kind::TOKEN_REVIEWS,
        }
    }

    fn invalid(self, field: &str, problem: &str) -> Status {
        Status::invalid(AUTHORIZATION_GROUP, self.kind(), "", &[(field, problem)])
    }
}

pub(super) async fn create(call: &ApiRequest, review: Review) -> Result<Response<Body>, Status> {
    let spec = body::value(call)?.get_mut("spec").map_or_else(|| json!({}), Value::take);
    let client = &call.client;
    let status = match review {
        Review::SelfSubject => client.who_am_i().await.map(|me| {
            json!({ "userInfo": { "username": me.username, "uid": me.uid, "groups": me.groups } })
        }),
        Review::Token => Ok(super::token::review(client, &spec).await?),
        Review::SelfSubjectRules => rules(client, text(&spec["namespace"])).await,
        Review::SelfSubjectAccess => check_access(client, permission_checks(review, &spec)?, ExplainRequest::default()).await,
        Review::SubjectAccess => check_access(client, permission_checks(review, &spec)?, subject(&spec)?).await,
    };
    let mut body =
        json!({ "kind": review.kind(), "apiVersion": review.api_version(), "metadata": {} });
    body["status"] = status.map_err(|error| Status::from_error(&error))?;
    if review != Review::SelfSubject {
        body["spec"] = spec;
    }
    Ok(response::json(StatusCode::CREATED, &body))
}

/// Checks whether the subject has any of the permissions. A subject without a user means the
/// caller.
async fn check_access(
    client: &Client,
    checks: Vec<CanIRequest>,
    subject: ExplainRequest,
) -> Result<Value, Error> {
    let mut allowed = false;
    let mut reason = String::new();
    for check in checks {
        (allowed, reason) = if subject.user.is_empty() {
            client.can_i(check).await.map(|decision| (decision.allowed, decision.reason))?
        } else {
            let request = ExplainRequest { question: Some(check), ..subject.clone() };
            client.explain(request).await.map(|decision| (decision.allowed, decision.reason))?
        };
        if allowed {
            break;
        }
    }
    // `kubectl auth can-i` would print the reason of a denial after its "no", which scripts compare.
    Ok(if allowed {
        json!({ "allowed": true, "reason": reason })
    } else {
        json!({ "allowed": false })
    })
}

fn subject(spec: &Value) -> Result<ExplainRequest, Status> {
    let groups =
        spec["groups"].as_array().into_iter().flatten().map(|group| text(group).to_owned());
    match text(&spec["user"]) {
        "" => Err(Review::SubjectAccess.invalid("spec.user", "Required value")),
        user => {
            Ok(ExplainRequest { user: user.to_owned(), groups: groups.collect(), question: None })
        }
    }
}

/// Returns the Boss permissions to check for the request in `spec`. Any one of them is sufficient.
fn permission_checks(review: Review, spec: &Value) -> Result<Vec<CanIRequest>, Status> {
    let attributes = match (&spec["resourceAttributes"], &spec["nonResourceAttributes"]) {
        (attributes @ Value::Object(_), Value::Null) => attributes,
        (Value::Null, Value::Object(_)) => {
            let [verb, path] =
                ["verb", "path"].map(|field| text(&spec["nonResourceAttributes"][field]));
            let resource = format!("/{}", path.trim_start_matches('/'));
            return Ok(vec![CanIRequest {
                verb: verb.to_owned(),
                resource,
                ..CanIRequest::default()
            }]);
        }
        _ => {
            let problem =
                "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            return Err(review.invalid("spec.resourceAttributes", problem));
        }
    };
    let [verb, group, resource, subresource, namespace, name] =
        ["verb", "group", "resource", "subresource", "namespace", "name"]
            .map(|field| text(&attributes[field]));
    let is_in_group = matches!(group, "*" | "metrics.k8s.io")
        || resource == "*"
        || kind::api_groups_of(resource).contains(&group);
    // Only a wildcard allows a resource that does not exist.
    let resource = if is_in_group { resource.to_owned() } else { format!("{resource}.{group}") };
    let permissions = match (verb, resource.as_str(), subresource) {
        ("deletecollection", _, "") => vec![("delete", "")],
        ("create", "pods", "eviction") => vec![("delete", ""), (verb, subresource)],
        ("create", "pods", "portforward") => vec![(verb, "exec")],
        ("get", _, "status" | "scale") => vec![(verb, ""), (verb, subresource)],
        _ => vec![(verb, subresource)],
    };
    let to_check = |(verb, subresource): (&str, &str)| CanIRequest {
        verb: verb.to_owned(),
        resource: if subresource.is_empty() {
            resource.clone()
        } else {
            format!("{resource}/{subresource}")
        },
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    };
    Ok(permissions.into_iter().map(to_check).collect())
}

async fn rules(client: &Client, namespace: &str) -> Result<Value, Error> {
    let permissions = client.list_rights(namespace).await?;
    let rules = || permissions.grants.iter().filter_map(|grant| grant.rule.as_ref());
    let resource_rules: Vec<_> =
        rules().filter(|rule| !rule.resources.is_empty()).flat_map(resource_rules).collect();
    let paths = rules().filter(|rule| !rule.non_resource_paths.is_empty());
    let paths: Vec<_> = paths
        .map(|rule| json!({ "verbs": rule.verbs, "nonResourceURLs": rule.non_resource_paths }))
        .collect();
    Ok(
        json!({ "resourceRules": resource_rules, "nonResourceRules": paths, "incomplete": permissions.truncated }),
    )
}

/// Converts a rule into one rule per resource, because a rule without API groups implies each
/// resource's own group.
fn resource_rules(rule: &PolicyRule) -> impl Iterator<Item = Value> {
    rule.resources.iter().map(|resource| {
        let default_group = kind::api_groups_of(resource.split('/').next().unwrap_or_default()).first().unwrap_or(&"*");
        let groups = if rule.api_groups.is_empty() { json!([default_group]) } else { json!(rule.api_groups) };
        json!({ "verbs": rule.verbs, "apiGroups": groups, "resources": [resource], "resourceNames": rule.resource_names })
    })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_review_checks_the_permissions_that_the_request_would_need() {
        for (attributes, expected) in [
            (
                json!({ "verb": "get", "group": "apps", "resource": "deployments" }),
                "get deployments",
            ),
            (
                json!({ "verb": "get", "group": "example.com", "resource": "pods" }),
                "get pods.example.com",
            ),
            (
                json!({ "verb": "create", "resource": "pods", "subresource": "eviction" }),
                "delete pods, create pods/eviction",
            ),
        ] {
            let checks = permission_checks(
                Review::SelfSubjectAccess,
                &json!({ "resourceAttributes": attributes }),
            )
            .unwrap();
            let described: Vec<_> =
                checks.iter().map(|check| format!("{} {}", check.verb, check.resource)).collect();
            assert_eq!(described.join(", "), expected);
        }
    }

    #[test]
    fn a_subject_review_without_a_user_does_not_fall_back_to_the_caller() {
        assert!(subject(&json!({ "groups": ["dev"] })).is_err());
    }
}
