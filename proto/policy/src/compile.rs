//! Compiles an admission policy. Every error is reported with its field and position.

use std::fmt;

use boss_proto::{
    limits::{POLICY_EXPRESSION_BYTES_MAX, POLICY_EXPRESSIONS_MAX, POLICY_MESSAGE_BYTES_MAX},
    v1::{AdmissionPolicy, AdmissionPolicySpec},
};
use boss_schema::expression::budget;
use cel::{IdedExpr, common::ast::SourceInfo};

use super::{
    matching::{Matcher, Operation},
    static_checks, variables,
};

/// The parser's stack size: about 8 KiB for each byte of the longest expression, as an unoptimized
/// build needs. Only the pages that are used take memory.
const PARSER_STACK_BYTES: usize = 8 * 1024 * POLICY_EXPRESSION_BYTES_MAX;

/// An error in a policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Problem {
    /// The path of the field, such as `spec.validations[0].expression`.
    pub field: String,
    /// The error, with its line and column in the field.
    pub problem: String,
}

/// The action that is taken when a validation fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The write is rejected.
    Deny,
    /// The caller gets a warning.
    Warn,
    /// The failure is recorded in the audit log.
    Audit,
}

/// The action that is taken when an expression cannot be evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    /// The write is rejected.
    Fail,
    /// The policy is treated as if it did not match.
    Ignore,
}

/// Whether an expression belongs to a policy that has parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ParamsAvailability {
    WithParams,
    WithoutParams,
}

/// The config map that expressions access as `params`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Params {
    /// The config map's namespace. Empty means the namespace of the object.
    pub namespace: String,
    /// The config map's name.
    pub name: String,
}

/// A compiled expression.
pub(super) struct Expression {
    pub(super) source: String,
    pub(super) metered: IdedExpr,
}

/// A compiled validation.
pub(super) struct Validation {
    pub(super) expression: Expression,
    pub(super) message: String,
    pub(super) message_expression: Option<Expression>,
}

/// A compiled policy.
pub struct Policy {
    pub(super) name: String,
    pub(super) matching: Matcher,
    pub(super) params: Option<Params>,
    pub(super) mutations: Vec<Expression>,
    pub(super) validations: Vec<Validation>,
    pub(super) action: Action,
    pub(super) on_failure: OnFailure,
    /// The compile error of a policy that is stored although it is invalid. Such a policy rejects
    /// every write that it matches.
    pub(super) compile_error: Option<String>,
    needs_recompile: bool,
}

/// The reason why the parser did not run to completion.
#[derive(Debug)]
enum ParserFailure {
    /// The parser panicked, and will do so on every attempt.
    Panicked,
    /// The parser's thread could not be spawned. A retry may succeed.
    SpawnFailed(std::io::Error),
}

impl ParserFailure {
    fn into_problem(self) -> Problem {
        let problem = match self {
            Self::Panicked => "cannot be parsed: the expression parser failed".to_owned(),
            Self::SpawnFailed(error) => {
                format!("cannot be parsed at the moment: {error}; try again")
            }
        };
        Problem { field: "spec".to_owned(), problem }
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policy").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Policy {
    /// Compiles a policy, or returns all its errors.
    pub fn compile(policy: &AdmissionPolicy) -> Result<Self, Vec<Problem>> {
        let (compiled, problems) =
            Self::compile_on_large_stack(policy).map_err(|failure| vec![failure.into_problem()])?;
        if problems.is_empty() { Ok(compiled) } else { Err(problems) }
    }

    /// Compiles a policy that is already stored. If that fails, for example because another version
    /// stored it, the policy fails closed and rejects everything that it matches.
    #[must_use]
    pub fn from_stored(policy: &AdmissionPolicy) -> Self {
        let (mut compiled, problems) =
            Self::compile_on_large_stack(policy).unwrap_or_else(|failure| {
                // The policy's match criteria are unknown, so it matches every write.
                let mut compiled =
                    Self::read(&AdmissionPolicy { spec: None, ..policy.clone() }, &mut Vec::new());
                compiled.needs_recompile = matches!(failure, ParserFailure::SpawnFailed(_));
                (compiled, vec![failure.into_problem()])
            });
        compiled.compile_error = problems.into_iter().next().map(|problem| problem.to_string());
        compiled
    }

    /// Compiles on a thread with a large stack. The parser recurses once for each bracket and each
    /// operator of a chain, and the stack must suffice for the longest expression that consists of
    /// nothing else.
    fn compile_on_large_stack(
        policy: &AdmissionPolicy,
    ) -> Result<(Self, Vec<Problem>), ParserFailure> {
        let compile = || {
            let mut problems = Vec::new();
            (Self::read(policy, &mut problems), problems)
        };
        let joined = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .name("policy".to_owned())
                .stack_size(PARSER_STACK_BYTES);
            thread.spawn_scoped(scope, compile).map(|thread| thread.join())
        });
        match joined {
            Ok(result) => result.map_err(|_panic| ParserFailure::Panicked),
            Err(error) => Err(ParserFailure::SpawnFailed(error)),
        }
    }

    /// The policy's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether compilation failed because no thread could be spawned. Such a policy rejects
    /// everything and must be compiled again.
    #[must_use]
    pub fn needs_recompile(&self) -> bool {
        self.needs_recompile
    }

    /// Whether the policy matches any write with this operation.
    #[must_use]
    pub fn matches_operation(&self, operation: Operation) -> bool {
        self.matching.has_operation(operation)
    }

    fn read(policy: &AdmissionPolicy, problems: &mut Vec<Problem>) -> Self {
        let spec = policy.spec.clone().unwrap_or_default();
        let count = spec.mutations.len() + spec.validations.len();
        if count == 0 || count > POLICY_EXPRESSIONS_MAX {
            add_problem(
                problems,
                "spec",
                format!("has {count} mutations and validations, use 1 to {POLICY_EXPRESSIONS_MAX}"),
            );
        }
        let params = read_params(&spec, problems);
        let availability = if params.is_some() {
            ParamsAvailability::WithParams
        } else {
            ParamsAvailability::WithoutParams
        };
        let mutations = spec.mutations.iter().take(POLICY_EXPRESSIONS_MAX).enumerate().filter_map(
            |(index, mutation)| {
                compile_expression(
                    &format!("spec.mutations[{index}].expression"),
                    &mutation.expression,
                    availability,
                    problems,
                )
            },
        );
        let mutations = mutations.collect();
        let validations = read_validations(&spec, availability, problems);
        Self {
            name: policy
                .metadata
                .as_ref()
                .map_or_else(String::new, |metadata| metadata.name.clone()),
            matching: Matcher::parse(&spec.r#match.clone().unwrap_or_default(), problems),
            params,
            mutations,
            validations,
            action: read_action(&spec.action, problems),
            on_failure: read_on_failure(&spec.failure_policy, problems),
            compile_error: None,
            needs_recompile: false,
        }
    }
}

fn add_problem(problems: &mut Vec<Problem>, field: impl Into<String>, problem: impl Into<String>) {
    problems.push(Problem { field: field.into(), problem: problem.into() });
}

fn read_params(spec: &AdmissionPolicySpec, problems: &mut Vec<Problem>) -> Option<Params> {
    let params = spec.params.as_ref()?;
    if params.name.is_empty() {
        add_problem(problems, "spec.params.name", "is empty: name a config map");
    }
    Some(Params { namespace: params.namespace.clone(), name: params.name.clone() })
}

fn read_validations(
    spec: &AdmissionPolicySpec,
    availability: ParamsAvailability,
    problems: &mut Vec<Problem>,
) -> Vec<Validation> {
    let mut validations = Vec::new();
    for (index, validation) in spec.validations.iter().take(POLICY_EXPRESSIONS_MAX).enumerate() {
        let field = |name: &str| format!("spec.validations[{index}].{name}");
        if validation.message.len() > POLICY_MESSAGE_BYTES_MAX {
            add_problem(
                problems,
                field("message"),
                format!("has more than {POLICY_MESSAGE_BYTES_MAX} bytes"),
            );
        }
        let message_expression = (!validation.message_expression.is_empty()).then(|| {
            compile_expression(
                &field("messageExpression"),
                &validation.message_expression,
                availability,
                problems,
            )
        });
        let expression = compile_expression(
            &field("expression"),
            &validation.expression,
            availability,
            problems,
        );
        if let Some(expression) = expression {
            let message = validation.message.clone();
            validations.push(Validation {
                expression,
                message,
                message_expression: message_expression.flatten(),
            });
        }
    }
    validations
}

fn read_action(text: &str, problems: &mut Vec<Problem>) -> Action {
    match text {
        "" | "deny" => Action::Deny,
        "warn" => Action::Warn,
        "audit" => Action::Audit,
        other => {
            add_problem(problems, "spec.action", format!("is {other:?}: use deny, warn or audit"));
            Action::Deny
        }
    }
}

fn read_on_failure(text: &str, problems: &mut Vec<Problem>) -> OnFailure {
    match text {
        "" | "fail" => OnFailure::Fail,
        "ignore" => OnFailure::Ignore,
        other => {
            add_problem(
                problems,
                "spec.failurePolicy",
                format!("is {other:?}: use fail or ignore"),
            );
            OnFailure::Fail
        }
    }
}

fn compile_expression(
    field: &str,
    source: &str,
    availability: ParamsAvailability,
    problems: &mut Vec<Problem>,
) -> Option<Expression> {
    if source.len() > POLICY_EXPRESSION_BYTES_MAX {
        let problem =
            format!("has {} bytes, the limit is {POLICY_EXPRESSION_BYTES_MAX}", source.len());
        add_problem(problems, field, problem);
        return None;
    }
    let program = match budget::ENVIRONMENT.compile(source) {
        Ok(program) => program,
        Err(errors) => {
            for error in errors.errors {
                add_problem(
                    problems,
                    field,
                    format!("line {}, column {}: {}", error.pos.0, error.pos.1, error.msg),
                );
            }
            return None;
        }
    };
    if let Err(rejection) = static_checks::check(program.expression(), availability) {
        add_problem(
            problems,
            field,
            format!(
                "{}{}",
                position(program.source_info(), source, rejection.id),
                rejection.problem
            ),
        );
        return None;
    }
    let mut metered = program.expression().clone();
    budget::meter(&mut metered);
    variables::rewrite_selects_as_indexing(&mut metered);
    Some(Expression { source: source.to_owned(), metered })
}

/// Formats the position of a node as `line 1, column 7: `. Both start at 1, as in the parser.
fn position(info: &SourceInfo, source: &str, id: u64) -> String {
    let Some((start, _)) = info.offset_for(id) else { return String::new() };
    let before: String = source.chars().take(start as usize).collect();
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
    format!("line {line}, column {column}: ")
}
