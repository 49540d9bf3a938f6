//! Evaluates policies against one write: which of them match, what they change and whether they
//! reject it. Pure: the same policies and write give the same result.

use boss_proto::{
    limits::{POLICY_MESSAGE_BYTES_MAX, POLICY_STEPS_MAX},
    manifest,
    v1::{ConfigMap, Object, ObjectMeta},
};
use boss_schema::expression::budget::{self, Budget};
use cel::{Context, Value as Cel};
use serde_json::Value;

use super::{
    compile::{Action, Expression, OnFailure, Params, Policy, Validation},
    matching::{MatchResult, Write},
    variables::{Variables, to_cel},
};

/// One result of a policy for a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the policy.
    pub policy: String,
    /// The outcome.
    pub result: Outcome,
    /// The message. Empty for a mutation.
    pub message: String,
}

/// The outcome of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The write is rejected.
    Denied,
    /// The caller gets a warning.
    Warned,
    /// The finding is recorded in the audit log.
    Audited,
    /// The object was changed.
    Mutated,
    /// The policy could not be evaluated, and its failure policy is to ignore that.
    Ignored,
}

impl Outcome {
    /// The outcome as a single lower-case word.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Denied => "denied",
            Self::Warned => "warned",
            Self::Audited => "audited",
            Self::Mutated => "mutated",
            Self::Ignored => "ignored",
        }
    }
}

/// The results of all policies for one write.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Review {
    /// The findings, in the order of the policies.
    pub findings: Vec<Finding>,
    /// The object after the mutations, if there were any.
    pub mutated: Option<Object>,
    /// The number of policies that matched.
    pub matched: usize,
    /// Whether other policies would have matched if the object had different labels. A concurrent
    /// write may have given the stored object such labels.
    pub depends_on_labels: bool,
    /// The number of times that an object was converted to a CEL value.
    pub conversions: usize,
}

impl Review {
    /// Returns the findings that reject the write. Empty if the write is allowed.
    pub fn denials(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.result == Outcome::Denied)
    }

    /// Returns whether the policy matches the write, and records the result.
    fn record_match(&mut self, policy: &Policy, write: &Write<'_>) -> bool {
        let result = policy.matching.evaluate(write);
        self.matched += usize::from(result == MatchResult::Yes);
        self.depends_on_labels |= result == MatchResult::LabelMismatch;
        result == MatchResult::Yes
    }

    fn add_finding(&mut self, policy: &Policy, result: Outcome, message: String) {
        self.findings.push(Finding {
            policy: policy.name.clone(),
            result,
            message: truncate_message(message),
        });
    }

    fn add_failure(&mut self, policy: &Policy, problem: String) {
        let result =
            if policy.on_failure == OnFailure::Fail { Outcome::Denied } else { Outcome::Ignored };
        self.add_finding(policy, result, problem);
    }
}

/// A function that looks up the config map for `params`.
pub type FindParams<'a> = dyn Fn(&Params) -> Option<&'a ConfigMap> + 'a;

/// Runs the mutating policies. The caller must validate the resulting object like any other.
#[must_use]
pub fn mutate<'p>(
    policies: impl Iterator<Item = &'p Policy>,
    write: &Write<'_>,
    params: &FindParams<'_>,
) -> Review {
    let mut review = Review::default();
    let mut current: Option<Object> = None;
    for policy in policies.filter(|policy| !policy.mutations.is_empty()) {
        let current_write = Write { object: current.as_ref().or(write.object), ..*write };
        if current_write.object.is_none() || !review.record_match(policy, &current_write) {
            continue;
        }
        match apply_mutations(policy, &current_write, params, &mut review.conversions) {
            Ok(None) => {}
            Ok(Some(object)) => {
                current = Some(object);
                review.add_finding(policy, Outcome::Mutated, String::new());
            }
            Err(problem) => review.add_failure(policy, problem),
        }
    }
    review.mutated = current;
    review
}

/// Runs the validating policies.
#[must_use]
pub fn validate<'p>(
    policies: impl Iterator<Item = &'p Policy>,
    write: &Write<'_>,
    params: &FindParams<'_>,
) -> Review {
    let mut review = Review::default();
    let variables = Variables::new(write);
    // Created on first use and shared by all matching policies.
    let mut scope = None;
    for policy in
        policies.filter(|policy| !policy.validations.is_empty() || policy.compile_error.is_some())
    {
        if !review.record_match(policy, write) {
            continue;
        }
        if let Some(error) = &policy.compile_error {
            review.add_failure(policy, format!("the policy cannot be compiled: {error}"));
            continue;
        }
        let scope = scope.get_or_insert_with(|| Scope::new(&variables));
        let result = scope
            .for_policy(policy, write, params)
            .and_then(|scope| run_validations(policy, &scope, &mut review));
        if let Err(problem) = result {
            review.add_failure(policy, problem);
        }
    }
    review.conversions = variables.conversions();
    review
}

fn apply_mutations(
    policy: &Policy,
    write: &Write<'_>,
    params: &FindParams<'_>,
    conversions: &mut usize,
) -> Result<Option<Object>, String> {
    if let Some(error) = &policy.compile_error {
        return Err(format!("the policy cannot be compiled: {error}"));
    }
    let mut current: Option<Object> = None;
    for (index, mutation) in policy.mutations.iter().enumerate() {
        let current_write = Write { object: current.as_ref().or(write.object), ..*write };
        let variables = Variables::new(&current_write);
        let patch = Scope::new(&variables)
            .for_policy(policy, &current_write, params)?
            .evaluate(mutation)?;
        *conversions += variables.conversions();
        let patch = patch
            .json()
            .map_err(|error| format!("mutation {index} does not return JSON: {error}"))?;
        let Some(object) = current_write.object.filter(|_| !patch.is_null()) else { continue };
        if !patch.is_object() {
            return Err(format!("mutation {index} returns neither a map nor null"));
        }
        current = Some(
            apply_patch(object, &patch)
                .map_err(|problem| format!("mutation {index}: {problem}"))?,
        );
    }
    Ok(current.filter(|object| Some(object) != write.object))
}

/// Returns the object with the patch applied. The patch must not change the object's identity or
/// the fields that only servers write.
fn apply_patch(object: &Object, patch: &Value) -> Result<Object, String> {
    let merged = manifest::merge_patch(manifest::to_value(object), patch);
    let mut merged = manifest::from_value(merged).map_err(|problem| problem.to_string())?;
    // The JSON of a custom object does not name its definition.
    if merged.type_meta() == object.type_meta()
        && let (Some(merged), Some(object)) = (merged.custom_mut(), object.custom())
    {
        merged.resource.clone_from(&object.resource);
    }
    let identity = |object: &Object| {
        let ObjectMeta { name, namespace, uid, resource_version, generation, .. } =
            object.metadata()?.clone();
        Some((object.kind(), name, namespace, uid, resource_version, generation))
    };
    let server_set_fields = |object: &Object| {
        let ObjectMeta {
            managed_fields,
            owner_references,
            creation_timestamp,
            deletion_timestamp,
            ..
        } = object.metadata()?.clone();
        Some((managed_fields, owner_references, creation_timestamp, deletion_timestamp))
    };
    if identity(object) != identity(&merged)
        || server_set_fields(object) != server_set_fields(&merged)
    {
        return Err("the patch changes the object's identity, or fields that only the server sets"
            .to_owned());
    }
    if manifest::to_value(object).get("status") != manifest::to_value(&merged).get("status") {
        return Err("the patch changes the status".to_owned());
    }
    Ok(merged)
}

fn run_validations(
    policy: &Policy,
    scope: &PolicyScope<'_, '_>,
    review: &mut Review,
) -> Result<(), String> {
    for validation in &policy.validations {
        match scope.evaluate(&validation.expression)? {
            Cel::Bool(true) => {}
            Cel::Bool(false) => {
                let result = match policy.action {
                    Action::Deny => Outcome::Denied,
                    Action::Warn => Outcome::Warned,
                    Action::Audit => Outcome::Audited,
                };
                review.add_finding(policy, result, message(validation, scope));
            }
            other => {
                return Err(format!(
                    "{} must return a bool, but returned {}",
                    quote_expression(&validation.expression),
                    other.type_of()
                ));
            }
        }
    }
    Ok(())
}

fn message(validation: &Validation, scope: &PolicyScope<'_, '_>) -> String {
    let computed = validation.message_expression.as_ref().and_then(|expression| {
        match scope.evaluate(expression) {
            Ok(Cel::String(text)) if !text.trim().is_empty() => Some((*text).clone()),
            _ => None,
        }
    });
    computed.unwrap_or_else(|| match validation.message.as_str() {
        "" => format!("failed expression: {}", quote_expression(&validation.expression)),
        message => message.to_owned(),
    })
}

fn quote_expression(expression: &Expression) -> String {
    // Leave room for the error text that follows.
    format!(
        "`{}`",
        truncate(
            expression.source.split_whitespace().collect::<Vec<_>>().join(" "),
            POLICY_MESSAGE_BYTES_MAX / 2
        )
    )
}

/// Truncates a message to the limit, because messages go to callers, into headers and into the
/// audit log.
fn truncate_message(text: String) -> String {
    truncate(text, POLICY_MESSAGE_BYTES_MAX)
}

fn truncate(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        let end =
            (0..=bytes_max - 3).rev().find(|end| text.is_char_boundary(*end)).unwrap_or_default();
        text.truncate(end);
        text.push_str("...");
    }
    text
}

/// The context in which the expressions of all policies are evaluated, one policy at a time.
struct Scope<'v> {
    context: Context<'v, 'v>,
    budget: Budget,
}

impl<'v> Scope<'v> {
    fn new(variables: &'v Variables<'_>) -> Self {
        let mut context = Context::with_env(budget::ENVIRONMENT.clone());
        let budget = Budget::new(POLICY_STEPS_MAX);
        context.set_variable_resolver(variables);
        context.add_variable_as_val(budget::VARIABLE, Box::new(budget.clone()));
        Self { context, budget }
    }

    /// Returns the scope of one policy, with a fresh budget and its parameters, if it has any.
    fn for_policy<'s>(
        &'s self,
        policy: &Policy,
        write: &Write<'_>,
        params: &FindParams<'_>,
    ) -> Result<PolicyScope<'s, 'v>, String> {
        self.budget.reset(POLICY_STEPS_MAX);
        let Some(reference) = &policy.params else {
            return Ok(PolicyScope { scope: self, params_context: None });
        };
        let namespace =
            if reference.namespace.is_empty() { write.namespace } else { &reference.namespace };
        let reference = Params { namespace: namespace.to_owned(), name: reference.name.clone() };
        let map = params(&reference).ok_or_else(|| {
            format!(
                "the config map {}/{} with its parameters does not exist",
                reference.namespace, reference.name
            )
        })?;
        let mut params_context = self.context.new_inner_scope();
        params_context.add_variable_as_val("params", to_cel(&map.data));
        Ok(PolicyScope { scope: self, params_context: Some(params_context) })
    }
}

struct PolicyScope<'s, 'v> {
    scope: &'s Scope<'v>,
    params_context: Option<Context<'s, 'v>>,
}

impl PolicyScope<'_, '_> {
    fn evaluate(&self, expression: &Expression) -> Result<Cel, String> {
        let value = Cel::resolve(
            &expression.metered,
            self.params_context.as_ref().unwrap_or(&self.scope.context),
        );
        // An exhausted budget may still produce a value, because in CEL `error || true` is true.
        if self.scope.budget.is_exhausted() {
            return Err(format!("{} takes too many steps", quote_expression(expression)));
        }
        value.map_err(|error| {
            format!("{} cannot be evaluated: {error}", quote_expression(expression))
        })
    }
}
