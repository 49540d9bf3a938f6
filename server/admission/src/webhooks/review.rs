//! Submits one request to its webhooks: builds each `AdmissionReview` and applies the response.

use std::{collections::BTreeSet, time::Duration};

use boss_policy::Outcome;
use boss_proto::{
    key::Key,
    kind::Kind,
    limits::{POLICY_MESSAGE_BYTES_MAX, POLICY_WARNINGS_MAX},
    raft::v1::PolicyResult,
    v1::{Object, Webhook},
};
use boss_raft_state::View;
use boss_server_access::{
    audit::truncate,
    auth::{Identity, Role},
    error::Refusal,
};
use serde_json::{Value, json};

use super::{
    SOURCE_PREFIX,
    bindings::{self, Binding},
    calls::{Call, Calls, pending, try_all},
    copy_registry_fields,
    matching::{self, MUTATING, Match, Operation, VALIDATING},
    once,
    response::AdmissionResponse,
    token_volume,
    versions::Version,
};

/// A request for which at least one webhook or bound policy has a rule.
pub(super) struct Review<'a> {
    pub(super) view: &'a View,
    pub(super) identity: &'a Identity,
    pub(super) key: &'a Key,
    pub(super) operation: Operation,
    pub(super) subresource: &'static str,
    pub(super) matches: Vec<Match<'a>>,
    /// The webhooks that have changed the pod from which this one is derived.
    pub(super) repeated: BTreeSet<String>,
    pub(super) bindings: Vec<Binding<'a>>,
    pub(super) calls: Option<&'a Calls>,
    pub(super) dry_run: bool,
    pub(super) grace_period_seconds: Option<u32>,
    pub(super) object: Option<Object>,
    pub(super) old: Option<&'a Object>,
    /// Takes the place of `object` if that is never stored, such as an `Eviction`.
    pub(super) body: Option<Value>,
    /// The warnings, mutations and ignored failures, for the caller and the audit log.
    pub(super) findings: Vec<PolicyResult>,
}

impl<'a> Review<'a> {
    /// Returns `None` if no rule matches.
    pub(super) fn new(
        view: &'a View,
        identity: &'a Identity,
        key: &'a Key,
        operation: Operation,
        subresource: &'static str,
    ) -> Option<Self> {
        // A webhook's own pod cannot become ready unless its node can report.
        if matches!(identity.role, Role::Node(_) | Role::Server(_)) {
            return None;
        }
        let matches = matching::find(view, key.kind, operation, subresource);
        let bindings = bindings::find(view, key.kind, operation, subresource);
        (!matches.is_empty() || !bindings.is_empty()).then(|| Self {
            view,
            identity,
            key,
            operation,
            subresource,
            matches,
            repeated: BTreeSet::new(),
            bindings,
            calls: None,
            dry_run: false,
            grace_period_seconds: None,
            object: None,
            old: None,
            body: None,
            findings: Vec::new(),
        })
    }

    /// Calls the mutating webhooks in order, and then once more those that ask to see later
    /// changes. Returns the IDs of those that have changed the object.
    pub(super) fn mutate(&mut self) -> Result<Vec<String>, Refusal> {
        let matches = self.matches_of(MUTATING);
        let mut changes = Vec::new();
        let mut to_reinvoke = Vec::new();
        for found in &matches {
            let Some(response) = self.call(found)? else { continue };
            changes.extend(self.apply_patch(found, response)?.then(|| found.id()));
            if found.webhook.reinvocation_policy == "IfNeeded" {
                to_reinvoke.push((found, changes.len()));
            }
        }
        for (found, seen_changes) in to_reinvoke {
            if seen_changes < changes.len()
                && let Some(response) = self.call(found)?
            {
                changes.extend(self.apply_patch(found, response)?.then(|| found.id()));
            }
        }
        Ok(changes)
    }

    /// Evaluates the policies, and then calls the validating webhooks in parallel.
    pub(super) fn validate(&mut self) -> Result<(), Refusal> {
        self.check_policies()?;
        try_all(self.matches_of(VALIDATING).iter().map(|found| self.call(found))).map(drop)
    }

    fn matches_of(&self, kind: Kind) -> Vec<Match<'a>> {
        self.matches.iter().filter(|found| found.configuration.kind == kind).cloned().collect()
    }

    /// The version in which a custom object was submitted. Other requests match in every version.
    pub(super) fn request_version(&self) -> Option<Version> {
        Version::of(self.view, self.object.as_ref()?)
    }

    /// Returns the version in which the webhook receives the object, unless its match policy skips it.
    fn version_for<'m>(&self, found: &'m Match<'_>) -> Option<&'m Version> {
        let Some(requested) = self.request_version() else { return found.versions.first() };
        let exact = found.versions.iter().find(|version| version.names() == requested.names());
        exact.or(found.versions.first().filter(|_| found.webhook.match_policy != "Exact"))
    }

    /// Returns the response of a webhook that allows the request, or `None` if it is skipped.
    fn call(&mut self, found: &Match<'_>) -> Result<Option<AdmissionResponse>, Refusal> {
        let webhook = found.webhook;
        let selectors = [webhook.namespace_selector.as_ref(), webhook.object_selector.as_ref()];
        if !matching::is_selected(self.view, selectors, self.key, [self.object.as_ref(), self.old])
        {
            return Ok(None);
        }
        let Some(version) = self.version_for(found) else { return Ok(None) };
        let calls = self.calls.ok_or_else(|| pending(&webhook.name))?;
        let request = self.request(calls, version)?;
        let response = match meets_conditions(calls, webhook, &request) {
            Ok(false) => return Ok(None),
            Ok(true) => send(calls, found, request)?,
            Err(problem) if webhook.failure_policy == "Ignore" => Err(problem),
            Err(reason) => return Err(Refusal::Forbidden { reason }),
        };
        match response {
            Ok(response) => {
                response.check_allowed(&webhook.name)?;
                for warning in response.warnings.iter().flatten().take(POLICY_WARNINGS_MAX) {
                    self.record(webhook, Outcome::Warned, warning);
                }
                Ok(Some(response))
            }
            Err(problem) if webhook.failure_policy == "Ignore" => {
                self.record(webhook, Outcome::Ignored, &problem);
                Ok(None)
            }
            Err(problem) => Err(Refusal::WebhookFailed { webhook: webhook.name.clone(), problem }),
        }
    }

    /// Returns whether the patch has changed the object. As in Kubernetes, the failure policy does
    /// not cover a patch that cannot be applied.
    fn apply_patch(
        &mut self,
        found: &Match<'_>,
        response: AdmissionResponse,
    ) -> Result<bool, Refusal> {
        let (Some(patch), Some(calls), Some(version)) =
            (response.operations, self.calls, self.version_for(found))
        else {
            return Ok(false);
        };
        let failed = |problem: &str| Refusal::WebhookFailed {
            webhook: found.webhook.name.clone(),
            problem: format!("its patch cannot be applied: {problem}"),
        };
        let object =
            self.object.as_ref().ok_or_else(|| failed("the operation stores no object"))?;
        let exposed = token_volume::expose(object);
        let converted = version.convert(calls, exposed.as_ref().unwrap_or(object))?;
        let mut patched = version
            .patch(&converted, self.subresource, &patch)
            .map_err(|error| failed(&error.to_string()))?;
        if exposed.is_some() {
            token_volume::hide(&mut patched);
        }
        if let Some(requested) = self.request_version() {
            patched = requested.convert(calls, &patched)?.into_owned();
        }
        if patched.key().as_ref() != Some(self.key) {
            return Err(failed("it changes the name or the namespace"));
        }
        if self.repeated.contains(&found.id()) {
            patched = once::with_new_values(object, &patched);
        }
        let mut result = patched.clone();
        copy_registry_fields(self.view, object, &mut result);
        if self.subresource == "status" {
            result.copy_status_from(&patched);
        }
        if result == *object {
            return Ok(false);
        }
        self.object = Some(result);
        self.record(found.webhook, Outcome::Mutated, "");
        Ok(true)
    }

    fn record(&mut self, webhook: &Webhook, outcome: Outcome, message: &str) {
        self.findings.push(PolicyResult {
            policy: format!("{SOURCE_PREFIX}{}", webhook.name),
            result: outcome.as_str().to_owned(),
            message: truncate(message.replace(char::is_control, " "), POLICY_MESSAGE_BYTES_MAX),
        });
    }

    /// Builds the `AdmissionRequest`.
    pub(super) fn request(&self, calls: &Calls, version: &Version) -> Result<Value, Refusal> {
        let export = |object: &Object| {
            let exposed = token_volume::expose(object);
            let converted = version.convert(calls, exposed.as_ref().unwrap_or(object))?;
            Ok::<_, Refusal>(version.export(&converted, self.subresource))
        };
        let object = self.object.as_ref().map(export).transpose()?.or_else(|| self.body.clone());
        let old = self.old.map(export).transpose()?;
        let kind = object.as_ref().or(old.as_ref()).map(group_version_kind);
        let resource = version.group_version_resource();
        let Identity { username, uid, groups, .. } = self.identity;
        let mut request = json!({
            "kind": kind, "requestKind": kind, "resource": resource, "requestResource": resource,
            "name": self.key.name, "operation": self.operation.as_str(),
            "userInfo": {"username": username, "uid": uid, "groups": groups},
            "dryRun": self.dry_run, "options": self.options(),
        });
        request["object"] = object.into();
        request["oldObject"] = old.into();
        if let Some(requested) = self.request_version() {
            request["requestResource"] = requested.group_version_resource();
            if self.subresource != "scale" {
                request["requestKind"]["version"] = requested.names()[1].into();
            }
        }
        let namespace =
            if self.key.kind == Kind::Namespace { &self.key.name } else { &self.key.namespace };
        for (name, value) in [
            ("namespace", namespace.as_str()),
            ("subResource", self.subresource),
            ("requestSubResource", self.subresource),
        ] {
            if !value.is_empty() {
                request[name] = value.into();
            }
        }
        Ok(request)
    }

    fn options(&self) -> Value {
        let kind = match self.operation {
            Operation::Create => "CreateOptions",
            Operation::Update => "UpdateOptions",
            Operation::Delete => "DeleteOptions",
            Operation::Connect => return Value::Null,
        };
        let mut options = json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
        if self.dry_run {
            options["dryRun"] = json!(["All"]);
        }
        if let Some(seconds) = self.grace_period_seconds {
            options["gracePeriodSeconds"] = seconds.into();
        }
        options
    }
}

fn group_version_kind(object: &Value) -> Value {
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    json!({"group": group, "version": version, "kind": object["kind"]})
}

/// Evaluates the match conditions. A false one takes precedence over an error in another.
fn meets_conditions(calls: &Calls, webhook: &Webhook, request: &Value) -> Result<bool, String> {
    let variables = [
        ("object", &request["object"]),
        ("oldObject", &request["oldObject"]),
        ("request", request),
    ];
    let mut result = Ok(true);
    for condition in &webhook.match_conditions {
        let expression = calls.conditions.compile(&condition.expression);
        match expression.and_then(|expression| expression.is_true(&variables)) {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(error) => {
                // The error can quote a value.
                let is_secret = request["kind"]["kind"] == "Secret";
                let cause = if is_secret { String::new() } else { format!(": {error}") };
                result = Err(format!(
                    "match condition {:?} of webhook {:?} failed{cause}",
                    condition.name, webhook.name
                ));
            }
        }
    }
    result
}

fn send(
    calls: &Calls,
    found: &Match<'_>,
    request: Value,
) -> Result<Result<AdmissionResponse, String>, Refusal> {
    let webhook = found.webhook;
    let mut versions = webhook.admission_review_versions.iter().map(String::as_str);
    let version = versions.find(|version| matches!(*version, "v1" | "v1beta1")).unwrap_or("v1");
    let mut review =
        json!({"apiVersion": format!("admission.k8s.io/{version}"), "kind": "AdmissionReview"});
    review["request"] = request;
    let is_mutating = found.configuration.kind == MUTATING;
    let call = Call {
        name: webhook.name.clone(),
        endpoint: webhook.client_config.clone().unwrap_or_default(),
        timeout: Duration::from_secs(webhook.timeout_seconds().unsigned_abs().into()),
        review,
    };
    Ok(calls.response(&found.configuration.to_string(), call)?.and_then(|response| {
        AdmissionResponse::parse(&response, is_mutating, version == "v1")
            .map_err(|problem| format!("received invalid webhook response: {problem}"))
    }))
}
