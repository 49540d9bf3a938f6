//! Parses an expression, and rewrites the Kubernetes syntax that the CEL library lacks.

use std::{mem, thread};

use cel::common::ast::{CallExpr, Expr, IdedExpr, LiteralValue, operators};

use super::{
    ExpressionError, library,
    tree::{visit_children, visit_children_mut},
};

const SOURCE_BYTES_MAX: usize = 16 * 1024;
/// Evaluation recurses on the caller's stack.
pub(super) const DEPTH_MAX: usize = 48;
/// The parser recurses for each bracket and operator. Only the pages that are used take memory.
const PARSER_STACK_BYTES: usize = 8 * 1024 * SOURCE_BYTES_MAX;
/// The property names that rules write as `__name__`.
const RESERVED_WORDS: &str = "as break const continue else false for function if import in let \
    loop namespace null package return true var void while";

/// The syntax tree of an expression, within the limits.
pub(crate) struct Parsed {
    pub(super) tree: IdedExpr,
}

impl Parsed {
    pub(crate) fn new(source: &str) -> Result<Self, ExpressionError> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(too_large(SOURCE_BYTES_MAX, "bytes"));
        }
        let compile = || {
            let mut tree = parse(source)?;
            rewrite(&mut tree);
            if depth(&tree) > DEPTH_MAX {
                return Err(too_large(DEPTH_MAX, "levels"));
            }
            Ok(Self { tree })
        };
        thread::scope(|scope| {
            let thread = thread::Builder::new().stack_size(PARSER_STACK_BYTES);
            thread
                .spawn_scoped(scope, compile)
                .map_err(|error| ExpressionError::Compile(format!("{error}; try again")))?
                .join()
                .map_err(|_panic| ExpressionError::Compile("the parser failed".to_owned()))?
        })
    }
}

fn too_large(limit: usize, unit: &str) -> ExpressionError {
    ExpressionError::Compile(format!("the expression has more than {limit} {unit}; split it"))
}

fn parse(source: &str) -> Result<IdedExpr, ExpressionError> {
    library::ENVIRONMENT.parser().parse(source).map_err(|errors| {
        let first = errors
            .errors
            .first()
            .map(|error| format!("line {}, column {}: {}", error.pos.0, error.pos.1, error.msg));
        ExpressionError::Compile(first.unwrap_or_default())
    })
}

fn depth(tree: &IdedExpr) -> usize {
    let mut deepest = 0;
    visit_children(tree, &mut |child| deepest = deepest.max(depth(child)));
    deepest + 1
}

fn rewrite(tree: &mut IdedExpr) {
    visit_children_mut(tree, &mut rewrite);
    match &mut tree.expr {
        Expr::Select(select) => select.field = unescape(&select.field),
        Expr::Call(call) if call.func_name == operators::OPT_SELECT => {
            if let [_, IdedExpr { expr: Expr::Literal(LiteralValue::String(field)), .. }] =
                &mut *call.args
            {
                *field = unescape(field.inner()).into();
            }
        }
        Expr::Call(call) => match expand_two_variable_macro(call) {
            Some(expanded) => *tree = expanded,
            None => qualify(call),
        },
        _ => {}
    }
}

/// Returns the property name that an identifier such as `max__dash__age` stands for.
fn unescape(field: &str) -> String {
    let word = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    match word.filter(|word| RESERVED_WORDS.split(' ').any(|reserved| reserved == *word)) {
        Some(word) => word.to_owned(),
        None => field
            .replace("__dot__", ".")
            .replace("__dash__", "-")
            .replace("__slash__", "/")
            .replace("__underscores__", "__"),
    }
}

/// Turns `sets.contains(a, b)` from a method of the variable `sets` into a function.
fn qualify(call: &mut CallExpr) {
    let Some(IdedExpr { expr: Expr::Ident(namespace), .. }) = call.target.as_deref() else {
        return;
    };
    let name = format!("{namespace}.{}", call.func_name);
    if library::has_function(&name) {
        call.func_name = name;
        call.target = None;
    }
}

/// Expands a macro such as `m.all(key, value, condition)` to a loop over `[key, value]` pairs.
fn expand_two_variable_macro(call: &mut CallExpr) -> Option<IdedExpr> {
    let [
        IdedExpr { expr: Expr::Ident(key), .. },
        IdedExpr { expr: Expr::Ident(value), .. },
        bodies @ ..,
    ] = &*call.args
    else {
        return None;
    };
    // A loop over a list of one item binds a variable. `__N` stands for the argument with index N.
    let argument =
        |index| format!("[__pair[0]].map({key}, [__pair[1]].map({value}, __{index})[0])[0]");
    let body = argument(call.args.len() - 1);
    let filter = if bodies.len() == 2 { argument(2) } else { "true".to_owned() };
    let method = match (call.func_name.as_str(), bodies.len()) {
        (name @ ("all" | "exists" | "exists_one"), 1) => format!("{name}(__pair, {body})"),
        ("existsOne", 1) => format!("exists_one(__pair, {body})"),
        ("transformList", 1 | 2) => format!("map(__pair, {filter}, {body})"),
        ("transformMap", 1 | 2) => {
            format!("map(__pair, {filter}, {{__pair[0]: {body}}}).__merge()")
        }
        ("transformMapEntry", 1 | 2) => format!("map(__pair, {filter}, {body}).__merge()"),
        _ => return None,
    };
    let mut expanded = parse(&format!("__0.__pairs().{method}")).ok()?;
    call.args[0] = *call.target.take()?;
    substitute(&mut expanded, &mut call.args);
    Some(expanded)
}

fn substitute(tree: &mut IdedExpr, arguments: &mut [IdedExpr]) {
    if let Expr::Ident(name) = &tree.expr
        && let Some(Ok(index)) = name.strip_prefix("__").map(str::parse::<usize>)
    {
        *tree = mem::take(&mut arguments[index]);
    } else {
        visit_children_mut(tree, &mut |child| substitute(child, arguments));
    }
}
