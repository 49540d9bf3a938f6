//! Compiles the expressions of a ValidatingAdmissionPolicy, and evaluates them on one input.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use boss_proto::v1::{CelValidation, ValidatingAdmissionPolicySpec};
use boss_schema::{
    Expression, ExpressionError,
    expression::{ResultType, Scope},
};
use prost::Message;
use serde_json::Value;

/// The names under which expressions read their inputs. Only a policy with a `paramKind` has the first.
const INPUTS: [&str; 5] = ["params", "object", "oldObject", "request", "namespaceObject"];
/// The cache is emptied at this size.
const CACHED_MAX: usize = 1_024;
/// As in Kubernetes, a longer result of a message expression is not used.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

/// The programs by their encoded specs, shared by the API and all controllers.
static CACHE: Mutex<BTreeMap<Vec<u8>, Arc<Program>>> = Mutex::new(BTreeMap::new());

/// The field of an expression that cannot be compiled, and the reason.
type CompileError = (String, ExpressionError);

/// The compiled expressions of a policy, in the order of its spec.
#[derive(Default)]
pub(crate) struct Program {
    spec: ValidatingAdmissionPolicySpec,
    conditions: Vec<Expression>,
    variables: Vec<Expression>,
    /// Each validation with its message expression.
    validations: Vec<(Expression, Option<Expression>)>,
    annotations: Vec<Expression>,
}

/// A result of a policy, other than a validation that holds.
pub(super) enum Finding<'p> {
    Violation { message: String, reason: &'p str },
    Error { source: &'p str, error: ExpressionError },
    Annotation { key: &'p str, value: String },
}

impl Program {
    /// Returns the program of a policy, which is compiled on first use.
    pub(crate) fn of(spec: &ValidatingAdmissionPolicySpec) -> Result<Arc<Self>, CompileError> {
        let lock = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        let key = spec.encode_to_vec();
        if let Some(program) = lock().get(&key) {
            return Ok(Arc::clone(program));
        }
        let program = Arc::new(boss_base::tasks::hand_off_if(true, || Self::compile(spec))?);
        let mut cache = lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.insert(key, Arc::clone(&program));
        Ok(program)
    }

    fn compile(spec: &ValidatingAdmissionPolicySpec) -> Result<Self, CompileError> {
        let inputs = &INPUTS[usize::from(spec.param_kind.is_none())..];
        let names: Vec<&str> = spec.variables.iter().map(|variable| &*variable.name).collect();
        let compile = |field: String, source: &str, variables: &[&str], result| {
            Scope::compile(source, inputs, variables, result).map_err(|error| (field, error))
        };
        let mut program = Self { spec: spec.clone(), ..Self::default() };
        for (index, condition) in spec.match_conditions.iter().enumerate() {
            let field = format!("spec.matchConditions[{index}].expression");
            program.conditions.push(compile(field, &condition.expression, &[], ResultType::Bool)?);
        }
        for (index, variable) in spec.variables.iter().enumerate() {
            let field = format!("spec.variables[{index}].expression");
            program.variables.push(compile(
                field,
                &variable.expression,
                &names[..index],
                ResultType::Any,
            )?);
        }
        for (index, validation) in spec.validations.iter().enumerate() {
            let field = |name: &str| format!("spec.validations[{index}].{name}");
            let rule =
                compile(field("expression"), &validation.expression, &names, ResultType::Bool)?;
            let message = match validation.message_expression.as_str() {
                "" => None,
                source => {
                    Some(compile(field("messageExpression"), source, &names, ResultType::String)?)
                }
            };
            program.validations.push((rule, message));
        }
        for (index, annotation) in spec.audit_annotations.iter().enumerate() {
            let field = format!("spec.auditAnnotations[{index}].valueExpression");
            program.annotations.push(compile(
                field,
                &annotation.value_expression,
                &names,
                ResultType::String,
            )?);
        }
        Ok(program)
    }

    /// Evaluates the policy on the values of [`INPUTS`].
    pub(super) fn evaluate(&self, inputs: [&Value; 5]) -> Vec<Finding<'_>> {
        let inputs: Vec<_> = INPUTS.into_iter().zip(inputs).collect();
        let mut scope = Scope::new(&inputs);
        let mut findings = Vec::new();
        // A false condition takes precedence over an error in another.
        for (condition, expression) in self.spec.match_conditions.iter().zip(&self.conditions) {
            match scope.is_true(expression) {
                Ok(true) => {}
                Ok(false) => return Vec::new(),
                Err(error) => {
                    findings.push(Finding::Error { source: &condition.expression, error })
                }
            }
        }
        if !findings.is_empty() {
            return findings;
        }
        for (variable, expression) in self.spec.variables.iter().zip(&self.variables) {
            scope.define(&variable.name, expression);
        }
        for (validation, (rule, message)) in self.spec.validations.iter().zip(&self.validations) {
            match scope.is_true(rule) {
                Ok(true) => {}
                Ok(false) => {
                    let computed = message.as_ref().and_then(|message| scope.text(message).ok());
                    let message = choose_message(validation, computed.unwrap_or_default());
                    findings.push(Finding::Violation { message, reason: &validation.reason });
                }
                Err(error) => {
                    findings.push(Finding::Error { source: &validation.expression, error })
                }
            }
        }
        for (annotation, expression) in self.spec.audit_annotations.iter().zip(&self.annotations) {
            match scope.text(expression) {
                Ok(value) if value.is_empty() => {}
                Ok(value) => findings.push(Finding::Annotation { key: &annotation.key, value }),
                Err(error) => {
                    findings.push(Finding::Error { source: &annotation.value_expression, error })
                }
            }
        }
        findings
    }
}

fn choose_message(validation: &CelValidation, computed: String) -> String {
    if computed.lines().count() == 1 && computed.len() <= MESSAGE_BYTES_MAX {
        computed
    } else if validation.message.is_empty() {
        format!("failed expression: {}", validation.expression.trim())
    } else {
        validation.message.trim().to_owned()
    }
}
