//! Compiles the JSON of a schema, within limits on its size, depth and cost.

mod structural;

use serde_json::Value;

use crate::{
    constraint::Constraint,
    error::{Errors, FieldError, Path, Reason},
    expression::{self, budget::Budget},
    format,
    node::{ListType, Node},
    normalize,
    rule::{Placement, RuleCompiler},
    validate::validate,
};

pub(crate) const DEPTH_MAX: usize = 50;
pub(crate) const NODES_MAX: usize = 50_000;
const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// The position of a node in the schema.
#[derive(Clone, Copy)]
struct Position {
    depth: usize,
    /// Whether the node is inside `allOf`, `anyOf`, `oneOf` or `not`, where it only restricts values.
    in_junctor: bool,
    placement: Placement,
}

struct Compiler {
    nodes: usize,
    rules: RuleCompiler,
    /// Shared by the validation of all defaults.
    budget: Budget,
    errors: Errors,
}

pub(crate) fn compile(source: &Value) -> Result<Node, Vec<FieldError>> {
    let mut compiler = Compiler {
        nodes: 0,
        rules: RuleCompiler::default(),
        budget: expression::new_budget(),
        errors: Errors::default(),
    };
    let position = Position { depth: 0, in_junctor: false, placement: Placement::ROOT };
    let root = compiler.node(source, Path::Root, position);
    structural::check_root(source, &mut compiler.errors);
    if compiler.errors.0.is_empty() { Ok(root) } else { Err(compiler.errors.0) }
}

impl Compiler {
    fn node(&mut self, source: &Value, path: Path<'_>, position: Position) -> Node {
        if !self.is_within_limits(path, position) {
            return Node::default();
        }
        structural::check_keywords(source, path, position.in_junctor, &mut self.errors);
        let mut node = read_attributes(source);
        node.is_resource |= position.depth == 0;
        let inner = Position { depth: position.depth + 1, ..position };
        node.constraints = self.constraints(source, path, inner).into();
        self.add_children(&mut node, source, path, inner);
        if position.in_junctor {
            return node;
        }
        structural::check_node(&node, source, path, &mut self.errors);
        node.rules = self.rules.compile(&node, source, path, position.placement, &mut self.errors);
        node.contains_rules =
            !node.rules.is_empty() || node.children().any(|child| child.contains_rules);
        node.contains_defaults =
            node.default.is_some() || node.children().any(|child| child.contains_defaults);
        self.check_default(&node, path.field("default"));
        node
    }

    fn is_within_limits(&mut self, path: Path<'_>, position: Position) -> bool {
        self.nodes += 1;
        let advice = "replace a part with x-kubernetes-preserve-unknown-fields: true";
        if self.nodes == NODES_MAX + 1 {
            let detail = format_args!("the schema has more than {NODES_MAX} fields; {advice}");
            self.errors.add(Path::Root, Reason::TooMany, detail);
        } else if position.depth > DEPTH_MAX {
            let detail = format_args!("the schema has more than {DEPTH_MAX} levels; {advice}");
            self.errors.add(path, Reason::Forbidden, detail);
        }
        self.nodes <= NODES_MAX && position.depth <= DEPTH_MAX && !self.errors.is_full()
    }

    fn constraints(&mut self, source: &Value, path: Path<'_>, inner: Position) -> Vec<Constraint> {
        let inner = Position { in_junctor: true, ..inner };
        let mut constraints = Constraint::parse(source, path, &mut self.errors);
        let mut subschemas = |keyword: &str| {
            let sources = source[keyword].as_array().filter(|sources| !sources.is_empty())?;
            let path = path.field(keyword);
            let compile = |(index, source)| self.node(source, Path::Index(&path, index), inner);
            Some(sources.iter().enumerate().map(compile).collect())
        };
        constraints.extend(subschemas("allOf").map(Constraint::AllOf));
        constraints.extend(subschemas("anyOf").map(Constraint::AnyOf));
        constraints.extend(subschemas("oneOf").map(Constraint::OneOf));
        constraints.extend(self.child(source, "not", path, inner).map(Constraint::Not));
        constraints
    }

    fn add_children(&mut self, node: &mut Node, source: &Value, path: Path<'_>, inner: Position) {
        let properties_path = path.field("properties");
        let properties = source["properties"].as_object().into_iter().flatten();
        node.properties = properties
            .map(|(name, source)| {
                (name.clone(), self.node(source, Path::Key(&properties_path, name), inner))
            })
            .collect();
        node.properties.sort_by(|left, right| left.0.cmp(&right.0));
        let repeated = Position { placement: inner.placement.inside(node), ..inner };
        node.items = self.child(source, "items", path, repeated);
        node.additional_properties = if source["additionalProperties"] == true {
            Some(Box::new(Node { is_nullable: true, ..Node::default() }))
        } else {
            self.child(source, "additionalProperties", path, repeated)
        };
    }

    fn child(
        &mut self,
        source: &Value,
        keyword: &str,
        path: Path<'_>,
        position: Position,
    ) -> Option<Box<Node>> {
        let source = source.get(keyword).filter(|child| child.is_object())?;
        Some(Box::new(self.node(source, path.field(keyword), position)))
    }

    fn check_default(&mut self, node: &Node, path: Path<'_>) {
        let Some(mut value) = node.default_value().cloned() else { return };
        if let Some(field) = normalize::prune(node, &mut value).first() {
            self.errors.invalid(path, &value, format!("must not have unknown fields: {field}"));
        }
        normalize::apply_defaults(node, &mut value);
        if let Some(mut error) = validate(node, &value, None, &self.budget).into_iter().next() {
            let is_member = !error.field.is_empty() && !error.field.starts_with('[');
            error.field = format!("{path}{}{}", if is_member { "." } else { "" }, error.field);
            self.errors.0.push(error);
        }
    }
}

/// Reads the keywords that are neither constraints nor subschemas.
fn read_attributes(source: &Value) -> Node {
    let strings = |keyword: &str| -> Vec<String> {
        let values = source[keyword].as_array().into_iter().flatten();
        values.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    Node {
        type_name: TYPES.into_iter().find(|name| source["type"] == *name).unwrap_or_default(),
        format: source["format"].as_str().and_then(format::for_schema),
        required: strings("required").into(),
        default: source.get("default").filter(|value| !value.is_null()).cloned().map(Box::new),
        list_type: match source["x-kubernetes-list-type"].as_str() {
            Some("set") => ListType::Set,
            Some("map") => ListType::Map(strings("x-kubernetes-list-map-keys")),
            _ => ListType::Atomic,
        },
        is_nullable: source["nullable"] == true,
        is_int_or_string: source["x-kubernetes-int-or-string"] == true,
        is_atomic_map: source["x-kubernetes-map-type"] == "atomic",
        is_resource: source["x-kubernetes-embedded-resource"] == true,
        preserves_unknown_fields: source["x-kubernetes-preserve-unknown-fields"] == true,
        ..Node::default()
    }
}
