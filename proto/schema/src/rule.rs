//! Validation rules: the entries of `x-kubernetes-validations`.

use std::{collections::HashMap, sync::Arc};

use cel::{Context, Value as Cel, common::types::CelOptional};
use serde_json::Value;

use crate::{
    error::{Errors, Path, Reason},
    expression::{
        self, Expression, ExpressionError, Parsed,
        budget::{Budget, weight},
        check::{Analysis, Type, analyze, max_occurrences},
        values::to_cel,
    },
    node::{ListType, Node},
};

/// Kubernetes' limit on the estimated cost of one rule, over all values that it applies to.
const RULE_COST_MAX: u64 = 10_000_000;
/// Kubernetes' limit on the estimated cost of all rules of a schema.
const SCHEMA_COST_MAX: u64 = 100_000_000;
const REASONS: [Reason; 4] =
    [Reason::Invalid, Reason::Forbidden, Reason::Required, Reason::Duplicate];

/// A compiled rule.
#[derive(Debug)]
pub(crate) struct Rule {
    expression: Arc<Expression>,
    message: String,
    message_expression: Option<Arc<Expression>>,
    reason: Reason,
    field_path: String,
    /// Whether the rule reads `oldSelf`.
    is_transition: bool,
    has_optional_old_self: bool,
}

/// The effect of the enclosing lists and maps on a node's rules.
#[derive(Clone, Copy)]
pub(crate) struct Placement {
    /// How often the node can occur in an object, if all enclosing collections have a limit.
    cardinality: Option<u64>,
    /// Whether a value can be matched with its previous value.
    is_correlatable: bool,
}

impl Placement {
    pub(crate) const ROOT: Self = Self { cardinality: Some(1), is_correlatable: true };

    /// The placement of the elements of a list or map.
    pub(crate) fn inside(self, collection: &Node) -> Self {
        let has_keys =
            collection.type_name != "array" || matches!(collection.list_type, ListType::Map(_));
        let sizes = self.cardinality.zip(collection.max_size());
        Self {
            cardinality: sizes.map(|(outer, inner)| outer.saturating_mul(inner)),
            is_correlatable: self.is_correlatable && has_keys,
        }
    }
}

/// Compiles the rules of one schema.
#[derive(Default)]
pub(crate) struct RuleCompiler {
    /// Generated schemas repeat a rule wherever its type occurs, and parsing is slow.
    parsed: HashMap<String, (Parsed, Arc<Expression>)>,
    total_cost: u64,
}

impl RuleCompiler {
    /// Compiles the rules of a node.
    pub(crate) fn compile(
        &mut self,
        node: &Node,
        schema: &Value,
        path: Path<'_>,
        placement: Placement,
        errors: &mut Errors,
    ) -> Box<[Rule]> {
        let path = path.field("x-kubernetes-validations");
        let sources = schema["x-kubernetes-validations"].as_array().into_iter().flatten();
        sources
            .enumerate()
            .filter_map(|(index, source)| {
                self.rule(node, source, Path::Index(&path, index), placement, errors)
            })
            .collect()
    }

    fn rule(
        &mut self,
        node: &Node,
        source: &Value,
        path: Path<'_>,
        placement: Placement,
        errors: &mut Errors,
    ) -> Option<Rule> {
        let text =
            |name: &str| source[name].as_str().map(str::trim).filter(|text| !text.is_empty());
        let Some(rule) = text("rule") else {
            errors.add(path.field("rule"), Reason::Required, "rule is not specified");
            return None;
        };
        let has_optional_old_self = source["optionalOldSelf"] == true;
        let old_type = if has_optional_old_self { Type::Dynamic } else { Type::of(node) };
        let variables = [("self", Type::of(node)), ("oldSelf", old_type)];
        let mut compile = |name: &str, result: &str| {
            self.expression(text(name)?, &variables, result)
                .map_err(|error| errors.invalid(path.field(name), &source[name], error))
                .ok()
        };
        let message_expression = compile("messageExpression", "string").map(|compiled| compiled.0);
        let (expression, analysis) = compile("rule", "bool")?;
        if analysis.reads_old_self && !placement.is_correlatable {
            let detail =
                "oldSelf cannot be used inside a list, unless it has x-kubernetes-list-type: map";
            errors.invalid(path.field("rule"), &source["rule"], detail);
        }
        let cardinality = placement.cardinality.unwrap_or_else(|| max_occurrences(node));
        self.add_cost(analysis.cost.saturating_mul(cardinality), path.field("rule"), errors);
        Some(Rule {
            expression,
            message: text("message").map_or_else(|| format!("failed rule: {rule}"), str::to_owned),
            message_expression,
            reason: parse_reason(&source["reason"], path.field("reason"), errors)?,
            field_path: text("fieldPath").unwrap_or_default().replace("['", "[").replace("']", "]"),
            is_transition: analysis.reads_old_self,
            has_optional_old_self,
        })
    }

    fn expression(
        &mut self,
        source: &str,
        variables: &[(&str, Type<'_>)],
        result: &str,
    ) -> Result<(Arc<Expression>, Analysis), ExpressionError> {
        if !self.parsed.contains_key(source) {
            let parsed = Parsed::new(source)?;
            let expression = Arc::new(Expression::new(&parsed));
            self.parsed.insert(source.to_owned(), (parsed, expression));
        }
        let (parsed, expression) = &self.parsed[source];
        Ok((expression.clone(), analyze(parsed, variables, result)?))
    }

    fn add_cost(&mut self, cost: u64, path: Path<'_>, errors: &mut Errors) {
        self.total_cost += cost.min(RULE_COST_MAX);
        let (subject, cost, limit) = if cost > RULE_COST_MAX {
            ("rule cost", cost, RULE_COST_MAX)
        } else if self.total_cost > SCHEMA_COST_MAX {
            ("cost of all rules", self.total_cost, SCHEMA_COST_MAX)
        } else {
            return;
        };
        let detail = format_args!(
            "estimated {subject} exceeds budget: {cost} of {limit}; simplify the rule, or set \
             maxItems, maxProperties and maxLength on the fields that it reads or is nested in"
        );
        errors.add(path, Reason::Forbidden, detail);
    }
}

fn parse_reason(value: &Value, path: Path<'_>, errors: &mut Errors) -> Option<Reason> {
    if value.is_null() {
        return Some(Reason::Invalid);
    }
    let reason = REASONS.into_iter().find(|reason| value == reason.as_str());
    if reason.is_none() {
        let supported = REASONS.map(Reason::as_str).join(", ");
        errors.add(path, Reason::NotSupported, format!("{value}: supported values: {supported}"));
    }
    reason
}

/// Evaluates the rules of a node and its descendants.
pub(crate) fn check_all(
    node: &Node,
    new: &Value,
    old: Option<&Value>,
    path: Path<'_>,
    budget: &Budget,
    errors: &mut Errors,
) {
    if !node.contains_rules || new.is_null() || budget.is_exhausted() || errors.is_full() {
        return;
    }
    let old = old.filter(|old| !old.is_null());
    let is_unchanged = old == Some(new);
    let mut context = None;
    for rule in node.rules.iter().filter(|rule| rule.applies(old.is_some(), is_unchanged)) {
        let context = context.get_or_insert_with(|| {
            let mut context = expression::new_context(budget);
            context.add_variable_as_val("self", to_cel(new, Some(node)));
            context
        });
        let old = old.filter(|_| rule.is_transition || rule.message_expression.is_some());
        let old = old.map(|old| to_cel(old, Some(node)));
        if !budget.spend(1 + old.as_deref().map_or(0, weight)) {
            return;
        }
        if rule.has_optional_old_self {
            context.add_variable_as_val("oldSelf", Box::new(CelOptional::from(old)));
        } else if let Some(old) = old {
            context.add_variable_as_val("oldSelf", old);
        }
        rule.check(context, new, path, budget, errors);
        if budget.is_exhausted() {
            return;
        }
    }
    // The items of such a list have no previous values, so they would all count as changed.
    if is_unchanged && new.is_array() && !matches!(node.list_type, ListType::Map(_)) {
        return;
    }
    node.visit_values(new, old, path, |node, new, old, path| {
        check_all(node, new, old, path, budget, errors);
    });
}

impl Rule {
    fn applies(&self, has_old_value: bool, is_unchanged: bool) -> bool {
        if self.is_transition { has_old_value || self.has_optional_old_self } else { !is_unchanged }
    }

    fn check(
        &self,
        context: &Context<'_, '_>,
        value: &Value,
        path: Path<'_>,
        budget: &Budget,
        errors: &mut Errors,
    ) {
        match self.expression.evaluate_condition(context, budget) {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                let detail = format_args!("{error} evaluating rule: {}", self.message);
                return errors.invalid(path, value, detail);
            }
        }
        let computed =
            self.message_expression.as_ref().map(|message| message.evaluate(context, budget));
        let message = match &computed {
            Some(Ok(Cel::String(text))) if !text.trim().is_empty() && !text.contains('\n') => text,
            _ => &self.message,
        };
        let field = format!("{path}{}", self.field_path);
        match self.reason {
            Reason::Invalid => errors.invalid(field.trim_start_matches('.'), value, message),
            reason => errors.add(field.trim_start_matches('.'), reason, message),
        }
    }
}
