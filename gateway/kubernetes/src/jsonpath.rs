//! JSONPath templates in kubectl's dialect: `{range .items[*]}{.metadata.name}{"\n"}{end}`.
//! Existing libraries implement standard JSONPath, which has neither templates nor names
//! with hyphens.

use std::{iter::Peekable, str::Chars};

use serde_json::Value;

/// The maximum nesting depth of ranges.
const RANGES_MAX: usize = 8;

/// A template: text with embedded JSONPath expressions.
#[derive(Debug, Clone, PartialEq)]
pub struct Template(Vec<Part>);

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    Values(Path),
    /// Renders the template once for each matched value.
    Range(Path, Template),
}

/// A JSONPath expression.
#[derive(Debug, Clone, PartialEq)]
pub struct Path(Vec<PathSegment>);

#[derive(Debug, Clone, PartialEq)]
enum PathSegment {
    Field(String),
    /// An array index. Negative indices count from the end.
    Index(i64),
    /// A half-open range of array indices.
    Slice(Option<i64>, Option<i64>),
    /// The wildcard: all children.
    All,
    /// Recursive descent: the value and all its descendants.
    Descend,
    /// The concatenated matches of several paths.
    Union(Vec<Path>),
    /// The children that satisfy a predicate.
    Filter(Path, Option<(Comparison, Value)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Template {
    /// Parses a template. A single path needs no braces.
    pub fn parse(text: &str) -> Result<Self, String> {
        if !text.contains('{') && text.starts_with(['.', '$', '[']) {
            return Ok(Self(vec![Part::Values(Path::parse(text)?)]));
        }
        let mut rest = text;
        let (template, found_end) = parse_parts(&mut rest, 0)?;
        if found_end { Err("{end} without a matching {range}".to_owned()) } else { Ok(template) }
    }

    /// Returns the field names that the template refers to.
    #[must_use]
    pub fn field_names(&self) -> Vec<&str> {
        let names = self.0.iter().flat_map(|part| match part {
            Part::Text(_) => Vec::new(),
            Part::Values(path) => path.field_names(),
            Part::Range(path, body) => [path.field_names(), body.field_names()].concat(),
        });
        names.collect()
    }

    /// Renders the template. Missing values render as empty.
    #[must_use]
    pub fn render(&self, root: &Value) -> String {
        let part = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::Values(path) => {
                path.find(root).into_iter().map(plain).collect::<Vec<_>>().join(" ")
            }
            Part::Range(path, body) => {
                path.find(root).into_iter().map(|value| body.render(value)).collect()
            }
        };
        self.0.iter().map(part).collect()
    }
}

/// Formats a value without JSON quoting.
#[must_use]
pub fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Parses up to the end of the text or an `{end}`, and returns whether an `{end}` was found.
fn parse_parts(rest: &mut &str, depth: usize) -> Result<(Template, bool), String> {
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let Some((text, tail)) = rest.split_once('{') else {
            parts.push(Part::Text(std::mem::take(rest).to_owned()));
            break;
        };
        if !text.is_empty() {
            parts.push(Part::Text(text.to_owned()));
        }
        let end = find_closing_brace(tail).ok_or("unclosed {")?;
        let expression = tail[..end].trim();
        *rest = &tail[end + 1..];
        match expression.split_once(char::is_whitespace) {
            _ if expression == "end" => return Ok((Template(parts), true)),
            Some(("range", path)) if depth < RANGES_MAX => {
                let path = Path::parse(path)?;
                let (body, found_end) = self::parse_parts(rest, depth + 1)?;
                if !found_end {
                    return Err("{range} without a matching {end}".to_owned());
                }
                parts.push(Part::Range(path, body));
            }
            _ if expression.starts_with(['"', '\'']) => {
                parts.push(Part::Text(literal(expression)?))
            }
            _ => parts.push(Part::Values(Path::parse(expression)?)),
        }
    }
    Ok((Template(parts), false))
}

/// Returns the position of the brace that closes an expression, skipping quoted ones.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut is_escaped = false;
    for (index, c) in text.char_indices() {
        match quote {
            _ if is_escaped => is_escaped = false,
            _ if c == '\\' => is_escaped = true,
            None if c == '}' => return Some(index),
            None if matches!(c, '"' | '\'') => quote = Some(c),
            Some(open) if c == open => quote = None,
            _ => {}
        }
    }
    None
}

fn literal(text: &str) -> Result<String, String> {
    let mut reader = Reader(text.chars().peekable());
    let string = reader.quoted()?;
    match reader.0.next() {
        None => Ok(string),
        Some(other) => Err(format!("{other:?} follows a quoted string")),
    }
}

impl Path {
    /// Parses a path such as `.spec.containers[0].image`, `{.metadata.name}` or `$..image`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')).unwrap_or(text);
        let mut reader = Reader(bare.trim().chars().peekable());
        let path = reader.path()?;
        match reader.0.next() {
            None => Ok(path),
            Some(other) => Err(format!("unexpected {other:?} in {text:?}")),
        }
    }

    /// Returns the field names that the path refers to.
    #[must_use]
    pub fn field_names(&self) -> Vec<&str> {
        let names = self.0.iter().flat_map(|step| match step {
            PathSegment::Field(name) => vec![&**name],
            PathSegment::Filter(path, _) => path.field_names(),
            PathSegment::Union(paths) => paths.iter().flat_map(Path::field_names).collect(),
            PathSegment::Index(_)
            | PathSegment::Slice(..)
            | PathSegment::All
            | PathSegment::Descend => Vec::new(),
        });
        names.collect()
    }

    /// Whether evaluation is linear in the size of the value. Repeated recursive descents and
    /// unions multiply the matches.
    pub(crate) fn is_linear(&self) -> bool {
        self.multiplying_steps() <= 1
    }

    fn multiplying_steps(&self) -> usize {
        let count = |step: &PathSegment| match step {
            PathSegment::Descend => 1,
            PathSegment::Union(paths) => {
                1 + paths.iter().map(Self::multiplying_steps).sum::<usize>()
            }
            PathSegment::Filter(path, _) => path.multiplying_steps(),
            PathSegment::Field(_)
            | PathSegment::Index(_)
            | PathSegment::Slice(..)
            | PathSegment::All => 0,
        };
        self.0.iter().map(count).sum()
    }

    /// Returns the matching values, in order.
    #[must_use]
    pub fn find<'v>(&self, root: &'v Value) -> Vec<&'v Value> {
        let mut values = vec![root];
        for step in &self.0 {
            values = values.into_iter().flat_map(|value| step.select(value)).collect();
        }
        values
    }
}

impl PathSegment {
    fn select<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        let items = || value.as_array().map_or(&[][..], Vec::as_slice);
        match self {
            Self::Field(name) => value.get(name).into_iter().collect(),
            Self::Index(index) => resolve_index(*index, items().len())
                .and_then(|position| items().get(position))
                .into_iter()
                .collect(),
            Self::Slice(from, to) => {
                let bound = |bound: Option<i64>, fallback: usize| {
                    bound.map_or(fallback, |bound| resolve_index(bound, items().len()).unwrap_or(0))
                };
                let end = bound(*to, items().len()).min(items().len());
                items().get(bound(*from, 0)..end).unwrap_or_default().iter().collect()
            }
            Self::All => children(value),
            Self::Union(paths) => paths.iter().flat_map(|path| path.find(value)).collect(),
            Self::Descend => {
                let descendants = children(value).into_iter().flat_map(|value| self.select(value));
                [value].into_iter().chain(descendants).collect()
            }
            Self::Filter(path, predicate) => children(value)
                .into_iter()
                .filter(|item| match (path.find(item).first(), predicate) {
                    (actual, None) => actual.is_some(),
                    (None, Some((comparison, _))) => *comparison == Comparison::Unequal,
                    (Some(actual), Some((comparison, operand))) => {
                        comparison.evaluate(actual, operand)
                    }
                })
                .collect(),
        }
    }
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(fields) => fields.values().collect(),
        _ => Vec::new(),
    }
}

fn resolve_index(index: i64, length: usize) -> Option<usize> {
    let offset = usize::try_from(index.unsigned_abs()).ok()?;
    if index < 0 { length.checked_sub(offset) } else { Some(offset) }
}

impl Comparison {
    fn evaluate(self, actual: &Value, operand: &Value) -> bool {
        use std::cmp::Ordering::{Equal, Greater, Less};
        let order = compare(actual, operand);
        match self {
            Self::Equal => order == Equal,
            Self::Unequal => order != Equal,
            Self::Less => order == Less,
            Self::LessOrEqual => order != Greater,
            Self::Greater => order == Greater,
            Self::GreaterOrEqual => order != Less,
        }
    }
}

/// Compares numbers numerically, and everything else as text.
fn compare(left: &Value, right: &Value) -> std::cmp::Ordering {
    match (left.as_f64(), right.as_f64()) {
        (Some(left), Some(right)) => left.total_cmp(&right),
        _ => plain(left).cmp(&plain(right)),
    }
}

struct Reader<'t>(Peekable<Chars<'t>>);

impl Reader<'_> {
    fn path(&mut self) -> Result<Path, String> {
        let mut steps = Vec::new();
        self.0.next_if(|c| matches!(c, '$' | '@'));
        loop {
            match self.0.peek() {
                Some('.') => {
                    self.0.next();
                    let descends = self.0.next_if_eq(&'.').is_some();
                    steps.extend(descends.then_some(PathSegment::Descend));
                    match self.0.peek() {
                        Some('*') => {
                            self.0.next();
                            steps.push(PathSegment::All);
                        }
                        // `.` alone is the value itself, and `.['a.b']` is a bracketed name.
                        None if !descends => {}
                        Some('[') => {}
                        _ => steps.push(PathSegment::Field(self.name()?)),
                    }
                }
                Some('[') => steps.push(self.brackets()?),
                // Accept `items[*]` for `.items[*]`.
                Some(c) if steps.is_empty() && is_name_char(*c) => {
                    steps.push(PathSegment::Field(self.name()?));
                }
                _ => return Ok(Path(steps)),
            }
        }
    }

    fn name(&mut self) -> Result<String, String> {
        let mut name = String::new();
        while let Some(c) = self.0.next_if(|c| is_name_char(*c) || *c == '\\') {
            // `app\.kubernetes\.io/name` is one name.
            name.extend(if c == '\\' { self.0.next() } else { Some(c) });
        }
        if name.is_empty() { Err("a name is missing after a dot".to_owned()) } else { Ok(name) }
    }

    fn brackets(&mut self) -> Result<PathSegment, String> {
        self.0.next();
        let mut steps = vec![self.subscript()?];
        while self.0.next_if_eq(&',').is_some() {
            self.skip_spaces();
            steps.push(self.subscript()?);
        }
        self.expect(']')?;
        if steps.len() == 1 {
            return Ok(steps.remove(0));
        }
        // In a union, kubectl parses each name as a path: `['metadata.name', 'status.phase']`.
        let path = |step| match step {
            PathSegment::Field(name) => Path::parse(&name),
            step => Ok(Path(vec![step])),
        };
        steps.into_iter().map(path).collect::<Result<_, _>>().map(PathSegment::Union)
    }

    fn subscript(&mut self) -> Result<PathSegment, String> {
        Ok(match self.0.peek() {
            Some('*') => {
                self.0.next();
                PathSegment::All
            }
            Some('"' | '\'') => PathSegment::Field(self.quoted()?),
            Some('?') => self.filter()?,
            _ => {
                let from = self.number()?;
                match self.0.next_if_eq(&':') {
                    Some(_) => PathSegment::Slice(from, self.number()?),
                    // `[]` is the first item.
                    None => PathSegment::Index(from.unwrap_or(0)),
                }
            }
        })
    }

    /// Parses a filter such as `?(@.type=="Ready")`.
    fn filter(&mut self) -> Result<PathSegment, String> {
        self.0.next();
        self.expect('(')?;
        self.skip_spaces();
        let path = self.path()?;
        self.skip_spaces();
        let mut operator = String::new();
        while let Some(c) = self.0.next_if(|c| matches!(c, '=' | '!' | '<' | '>')) {
            operator.push(c);
        }
        let comparison = match &*operator {
            "" => None,
            "==" | "=" => Some(Comparison::Equal),
            "!=" => Some(Comparison::Unequal),
            "<" => Some(Comparison::Less),
            "<=" => Some(Comparison::LessOrEqual),
            ">" => Some(Comparison::Greater),
            ">=" => Some(Comparison::GreaterOrEqual),
            other => return Err(format!("{other:?} is not a comparison operator")),
        };
        self.skip_spaces();
        let predicate = match comparison {
            None => None,
            Some(comparison) => Some((comparison, self.value()?)),
        };
        self.skip_spaces();
        self.expect(')')?;
        Ok(PathSegment::Filter(path, predicate))
    }

    fn value(&mut self) -> Result<Value, String> {
        if matches!(self.0.peek(), Some('"' | '\'')) {
            return self.quoted().map(Value::from);
        }
        let mut word = String::new();
        while let Some(c) = self.0.next_if(|c| !matches!(c, ')' | ' ')) {
            word.push(c);
        }
        serde_json::from_str(&word)
            .map_err(|_| format!("{word:?} is not a valid value: put a string in quotes"))
    }

    fn quoted(&mut self) -> Result<String, String> {
        let quote = self.0.next();
        let mut text = String::new();
        loop {
            match self.0.next() {
                None => return Err("a quoted string is not closed".to_owned()),
                c if c == quote => return Ok(text),
                Some('\\') => text.extend(match self.0.next() {
                    Some('n') => Some('\n'),
                    Some('t') => Some('\t'),
                    Some('r') => Some('\r'),
                    other => other,
                }),
                Some(c) => text.push(c),
            }
        }
    }

    fn number(&mut self) -> Result<Option<i64>, String> {
        let mut digits = String::new();
        while let Some(c) = self.0.next_if(|c| c.is_ascii_digit() || *c == '-') {
            digits.push(c);
        }
        if digits.is_empty() {
            return Ok(None);
        }
        digits.parse().map(Some).map_err(|_| format!("{digits:?} is not an index"))
    }

    fn skip_spaces(&mut self) {
        while self.0.next_if_eq(&' ').is_some() {}
    }

    fn expect(&mut self, expected: char) -> Result<(), String> {
        match self.0.next() {
            Some(c) if c == expected => Ok(()),
            Some(c) => Err(format!("expected {expected:?}, found {c:?}")),
            None => Err(format!("{expected:?} is missing at the end")),
        }
    }
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '-' | '_' | '/')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn pods() -> Value {
        let pod = |name: &str, ready: &str, restarts: u32| {
            json!({
                "metadata": {"name": name, "labels": {"app.kubernetes.io/name": "web"}},
                "status": {"conditions": [{"type": "Ready", "status": ready}], "restarts": restarts},
            })
        };
        json!({"kind": "List", "items": [pod("a", "True", 0), pod("b", "False", 12)]})
    }

    #[test]
    fn templates_render_as_in_kubectl() {
        for (template, expected) in [
            ("{.items[*].metadata.name}", "a b"),
            (".items[0].metadata.name", "a"),
            ("{.items[-1:].metadata.name}", "b"),
            ("{.items[0:1].metadata.name}", "a"),
            (
                r#"{range .items[*]}{.metadata.name}{"\t"}{.status.restarts}{"\n"}{end}"#,
                "a\t0\nb\t12\n",
            ),
            (r#"{.items[?(@.status.restarts>3)].metadata.name}"#, "b"),
            (r#"{.items[*].status.conditions[?(@.type=="Ready")].status}"#, "True False"),
            (r"{.items[0].metadata.labels.app\.kubernetes\.io/name}", "web"),
            ("{.items[0].metadata.labels['app.kubernetes.io/name']}", "web"),
            ("{..name}", "a b"),
            ("{.items[].metadata.name}", "a"),
            ("{.items[1,0].metadata.name}", "b a"),
            ("{.items[*]['metadata.name', 'status.restarts']}", "a 0 b 12"),
            ("names: {$.items[*]['metadata'].name}!", "names: a b!"),
            ("{.kind} {.nothing.there}", "List "),
            ("{.items[1].status.conditions}", r#"[{"status":"False","type":"Ready"}]"#),
            ("{.items[7].metadata.name}", ""),
        ] {
            let read =
                Template::parse(template).unwrap_or_else(|error| panic!("{template}: {error}"));
            assert_eq!(read.render(&pods()), expected, "{template}");
        }
    }

    #[test]
    fn invalid_templates_are_rejected() {
        for text in [
            "{.a",
            "{range .items[*]}x",
            "{end}",
            "{.a[}",
            "{.a[x]}",
            "{.a b}",
            "{.items[?(@.x~1)]}",
            "{.items[?(@.x==Ready)]}",
            "{\"a}",
            "{.a..}",
        ] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "[{}.$@\\[\\]()?*:'\"a-c0-9=<> \\\\-]{0,24}") {
            if let Ok(template) = Template::parse(&text) {
                let _ = template.render(&pods());
            }
        }
    }
}
