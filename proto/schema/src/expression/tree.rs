//! Traverses the syntax tree of a CEL expression.

use cel::common::ast::{EntryExpr, Expr, IdedExpr};

/// Counts the nodes of an expression, with its loop macros expanded.
pub fn count_nodes(expression: &IdedExpr) -> usize {
    let mut count = 1;
    visit_children(expression, &mut |child| count += count_nodes(child));
    count
}

/// Visits the direct children of an expression.
pub fn visit_children<'e>(expression: &'e IdedExpr, visit: &mut dyn FnMut(&'e IdedExpr)) {
    match &expression.expr {
        Expr::Call(call) => {
            call.target.iter().for_each(|target| visit(target));
            call.args.iter().for_each(visit);
        }
        Expr::Comprehension(inner) => {
            [
                &inner.iter_range,
                &inner.accu_init,
                &inner.loop_cond,
                &inner.loop_step,
                &inner.result,
            ]
            .into_iter()
            .for_each(visit);
        }
        Expr::List(list) => list.elements.iter().for_each(visit),
        Expr::Map(map) => {
            map.entries.iter().for_each(|entry| visit_entry_children(&entry.expr, visit))
        }
        Expr::Struct(structure) => {
            structure.entries.iter().for_each(|entry| visit_entry_children(&entry.expr, visit))
        }
        Expr::Select(select) => visit(&select.operand),
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
    }
}

fn visit_entry_children<'e>(entry: &'e EntryExpr, visit: &mut dyn FnMut(&'e IdedExpr)) {
    match entry {
        EntryExpr::MapEntry(entry) => {
            visit(&entry.key);
            visit(&entry.value);
        }
        EntryExpr::StructField(field) => visit(&field.value),
    }
}

/// Visits the direct children of an expression mutably.
pub fn visit_children_mut(expression: &mut IdedExpr, visit: &mut dyn FnMut(&mut IdedExpr)) {
    match &mut expression.expr {
        Expr::Call(call) => {
            call.target.iter_mut().for_each(|target| visit(target));
            call.args.iter_mut().for_each(visit);
        }
        Expr::Comprehension(inner) => {
            let inner = &mut **inner;
            [
                &mut inner.iter_range,
                &mut inner.accu_init,
                &mut inner.loop_cond,
                &mut inner.loop_step,
                &mut inner.result,
            ]
            .into_iter()
            .for_each(visit);
        }
        Expr::List(list) => list.elements.iter_mut().for_each(visit),
        Expr::Map(map) => map
            .entries
            .iter_mut()
            .for_each(|entry| visit_entry_children_mut(&mut entry.expr, visit)),
        Expr::Struct(structure) => {
            structure
                .entries
                .iter_mut()
                .for_each(|entry| visit_entry_children_mut(&mut entry.expr, visit));
        }
        Expr::Select(select) => visit(&mut select.operand),
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
    }
}

fn visit_entry_children_mut(entry: &mut EntryExpr, visit: &mut dyn FnMut(&mut IdedExpr)) {
    match entry {
        EntryExpr::MapEntry(entry) => {
            visit(&mut entry.key);
            visit(&mut entry.value);
        }
        EntryExpr::StructField(field) => visit(&mut field.value),
    }
}
