//! Static checks of an expression before it is evaluated: its size, depth and loop nesting, and
//! that every name is defined.

use boss_proto::limits::{
    POLICY_EXPRESSION_DEPTH_MAX, POLICY_EXPRESSION_NODES_MAX, POLICY_LOOPS_NESTED_MAX,
};
use boss_schema::expression::tree::{count_nodes, visit_children};
use cel::common::ast::{ComprehensionExpr, Expr, IdedExpr, operators};

use super::compile::ParamsAvailability;

/// The variables that every expression can use.
pub(super) const VARIABLES: [&str; 5] =
    ["object", "oldObject", "request", "namespaceObject", "params"];
/// Type names, for conversions and for `type(x) == int`.
const TYPES: [&str; 11] = [
    "int",
    "uint",
    "double",
    "bool",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "optional_type",
];
/// Functions and methods of the standard library.
const FUNCTIONS: [&str; 21] = [
    "size",
    "contains",
    "startsWith",
    "endsWith",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "bool",
    "type",
    "dyn",
    "optional.of",
    "optional.none",
    "optional.ofNonZeroValue",
    "of",
    "none",
    "ofNonZeroValue",
    "orValue",
    "hasValue",
    "value",
];
/// Additional functions that can only be called as methods.
const METHODS: [&str; 1] = ["or"];
const OPERATORS: [&str; 20] = [
    operators::CONDITIONAL,
    operators::LOGICAL_AND,
    operators::LOGICAL_OR,
    operators::LOGICAL_NOT,
    operators::SUBSTRACT,
    operators::ADD,
    operators::MULTIPLY,
    operators::DIVIDE,
    operators::MODULO,
    operators::EQUALS,
    operators::NOT_EQUALS,
    operators::GREATER_EQUALS,
    operators::LESS_EQUALS,
    operators::GREATER,
    operators::LESS,
    operators::NEGATE,
    operators::INDEX,
    operators::OPT_INDEX,
    operators::OPT_SELECT,
    operators::IN,
];

/// The reason why an expression is rejected, and the ID of the offending node.
pub(super) struct Rejection {
    pub(super) id: u64,
    pub(super) problem: String,
}

/// Runs all checks that are possible before evaluation.
pub(super) fn check(
    expression: &IdedExpr,
    availability: ParamsAvailability,
) -> Result<(), Rejection> {
    let count = count_nodes(expression);
    if count > POLICY_EXPRESSION_NODES_MAX {
        let problem =
            format!("has {count} syntax nodes, the limit is {POLICY_EXPRESSION_NODES_MAX}");
        return Err(Rejection { id: expression.id, problem });
    }
    Checker { bound: Vec::new(), loops: 0, depth: 0, availability }.visit(expression)
}

struct Checker<'e> {
    /// The variables that the enclosing loops bind.
    bound: Vec<&'e str>,
    /// The number of enclosing loops over lists of unknown length.
    loops: usize,
    depth: usize,
    availability: ParamsAvailability,
}

impl<'e> Checker<'e> {
    fn visit(&mut self, expression: &'e IdedExpr) -> Result<(), Rejection> {
        self.depth += 1;
        if self.depth > POLICY_EXPRESSION_DEPTH_MAX {
            let problem = format!("is nested deeper than {POLICY_EXPRESSION_DEPTH_MAX} levels");
            return Err(Rejection { id: expression.id, problem });
        }
        let result = match &expression.expr {
            Expr::Comprehension(comprehension) => self.visit_loop(expression.id, comprehension),
            _ => self.check_names(expression).and_then(|()| self.visit_children(expression)),
        };
        self.depth -= 1;
        result
    }

    fn visit_children(&mut self, expression: &'e IdedExpr) -> Result<(), Rejection> {
        let mut result = Ok(());
        visit_children(expression, &mut |child| {
            if result.is_ok() {
                result = self.visit(child);
            }
        });
        result
    }

    fn visit_loop(
        &mut self,
        id: u64,
        comprehension: &'e ComprehensionExpr,
    ) -> Result<(), Rejection> {
        self.visit(&comprehension.iter_range)?;
        self.visit(&comprehension.accu_init)?;
        // A loop over a literal does not count, because the expression's size limits its length.
        let nesting_increment =
            usize::from(!matches!(comprehension.iter_range.expr, Expr::List(_) | Expr::Map(_)));
        self.loops += nesting_increment;
        if self.loops > POLICY_LOOPS_NESTED_MAX {
            let problem = format!("has more than {POLICY_LOOPS_NESTED_MAX} nested loops");
            return Err(Rejection { id, problem });
        }
        let outer_len = self.bound.len();
        self.bound.extend([comprehension.iter_var.as_str(), comprehension.accu_var.as_str()]);
        self.bound.extend(comprehension.iter_var2.as_deref());
        self.visit(&comprehension.loop_cond)?;
        self.visit(&comprehension.loop_step)?;
        self.visit(&comprehension.result)?;
        self.bound.truncate(outer_len);
        self.loops -= nesting_increment;
        Ok(())
    }

    fn check_names(&self, expression: &IdedExpr) -> Result<(), Rejection> {
        let reject = |problem| Err(Rejection { id: expression.id, problem });
        match &expression.expr {
            Expr::Ident(name) if !self.is_defined(name) => reject(format!(
                "names {name:?}, which is not a known variable: use {}",
                VARIABLES.join(", ")
            )),
            Expr::Ident(name)
                if name == "params" && self.availability == ParamsAvailability::WithoutParams =>
            {
                reject("uses params, but the policy does not set spec.params".to_owned())
            }
            Expr::Call(call) if !is_function(&call.func_name, call.target.is_some()) => {
                reject(format!("calls {:?}, which is not a supported function", call.func_name))
            }
            Expr::Struct(structure) => reject(format!(
                "constructs a message {:?}, which policies do not support",
                structure.type_name
            )),
            Expr::Unspecified => reject("is empty".to_owned()),
            _ => Ok(()),
        }
    }

    fn is_defined(&self, name: &str) -> bool {
        VARIABLES.contains(&name)
            || TYPES.contains(&name)
            || name == "optional"
            || self.bound.contains(&name)
    }
}

fn is_function(name: &str, is_method: bool) -> bool {
    FUNCTIONS.contains(&name)
        || (is_method && METHODS.contains(&name))
        || OPERATORS.contains(&name)
        || name == operators::NOT_STRICTLY_FALSE
}
