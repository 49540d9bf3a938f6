//! The Go templates of Docker's `--format`: fields, `json`, `index` and `range`. Pure.

use std::str::FromStr;

use serde_json::Value;

use super::{clean, plain_value};

const NESTING_MAX: usize = 8;

/// A parsed template.
#[derive(Debug, Clone)]
pub struct GoTemplate {
    /// Whether it starts with `table`, which asks for headers and aligned columns.
    pub is_table: bool,
    parts: Vec<Part>,
}

#[derive(Debug, Clone)]
enum Part {
    Text(String),
    Plain(Lookup),
    Json(Lookup),
    Range(Lookup, Vec<Part>),
}

#[derive(Debug, Clone)]
struct Lookup {
    fields: Vec<String>,
    /// The arguments of `index`.
    keys: Vec<String>,
}

impl FromStr for GoTemplate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let table = text.strip_prefix("table").map(str::trim_start);
        let mut rest = if text == "json" { "{{json .}}" } else { table.unwrap_or(text) };
        Ok(Self { is_table: table.is_some(), parts: parse(&mut rest, 0)? })
    }
}

impl GoTemplate {
    /// Whether it prints nothing, which selects the default format.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Renders a value. Control characters in it are escaped.
    pub fn render(&self, value: &Value) -> Result<String, String> {
        render(&self.parts, value)
    }
}

/// Parses up to the end of the text, or within a `range` up to its `end`.
fn parse(rest: &mut &str, depth: usize) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let Some(opened) = rest.strip_prefix("{{") else {
            let (text, after) = rest.split_at(rest.find("{{").unwrap_or(rest.len()));
            parts.push(Part::Text(text.replace("\\t", "\t").replace("\\n", "\n")));
            *rest = after;
            continue;
        };
        let (action, after) = opened.split_once("}}").ok_or("{{ is not closed with }}")?;
        *rest = after;
        let action = action.trim();
        parts.push(match action.strip_prefix("range") {
            None if action == "end" && depth > 0 => return Ok(parts),
            None => match action.strip_prefix("json ") {
                Some(value) => Part::Json(value.parse()?),
                None => Part::Plain(action.parse()?),
            },
            Some(_) if depth == NESTING_MAX => {
                return Err("ranges are nested too deeply".to_owned());
            }
            Some(items) => Part::Range(items.parse()?, parse(rest, depth + 1)?),
        });
    }
    if depth == 0 { Ok(parts) } else { Err("range is not closed with {{end}}".to_owned()) }
}

fn render(parts: &[Part], value: &Value) -> Result<String, String> {
    let texts = parts.iter().map(|part| match part {
        Part::Text(text) => Ok(text.clone()),
        Part::Plain(lookup) => Ok(clean(&plain_value(lookup.find(value)?))),
        Part::Json(lookup) => Ok(lookup.find(value)?.to_string()),
        Part::Range(lookup, body) => match lookup.find(value)? {
            Value::Object(fields) => fields.values().map(|item| render(body, item)).collect(),
            other => {
                other.as_array().into_iter().flatten().map(|item| render(body, item)).collect()
            }
        },
    });
    texts.collect::<Result<String, String>>()
}

impl FromStr for Lookup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unsupported = || format!("{text:?} is not supported: use .FIELD, json, index or range");
        let words: Vec<&str> = text.split_whitespace().collect();
        let (path, keys) = match &words[..] {
            [path] => (*path, &[][..]),
            ["index", path, keys @ ..] => (*path, keys),
            _ => return Err(unsupported()),
        };
        let is_plain = |path: &&str| path.chars().all(|c| c.is_alphanumeric() || "._".contains(c));
        let path = path.strip_prefix('.').filter(is_plain).ok_or_else(unsupported)?;
        let keys = keys.iter().map(|key| Some(plain_value(&serde_json::from_str(key).ok()?)));
        Ok(Self {
            fields: path.split_terminator('.').map(str::to_owned).collect(),
            keys: keys.collect::<Option<_>>().ok_or_else(unsupported)?,
        })
    }
}

impl Lookup {
    /// Objects omit their empty fields, so only Docker's, which are capitalized, must exist.
    fn find<'v>(&self, mut value: &'v Value) -> Result<&'v Value, String> {
        for field in &self.fields {
            if value.get(field).is_none() && field.starts_with(char::is_uppercase) {
                return Err(format!("there is no field {field}: '{{{{json .}}}}' shows all"));
            }
            value = &value[field];
        }
        for key in &self.keys {
            value = match key.parse::<usize>() {
                Ok(index) if value.is_array() => &value[index],
                _ => &value[key],
            };
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn fill(template: &str, value: &Value) -> Result<String, String> {
        template.parse::<GoTemplate>()?.render(value)
    }

    #[test]
    fn a_template_is_rendered_or_refused() {
        let value = json!({ "A": { "b.c": [1, "x"] }, "N": { "one": { "IP": "::1" } } });
        let template = r#"{{index .A "b.c" 1}}\t{{range.N}}{{ .IP }}{{end}}{{.unset}} {{json .A}}"#;
        assert_eq!(fill(template, &value).unwrap(), "x\t::1 {\"b.c\":[1,\"x\"]}");
        for invalid in ["{{.B}}", "{{.A", "{{end}}", "{{range .A}}", "{{.a|upper}}", "{{if .A}}"] {
            assert!(fill(invalid, &value).is_err(), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn values_cannot_add_columns_or_lines(text in "(?s).*") {
            prop_assert!(!fill("{{.}}", &json!(text)).unwrap().contains(char::is_control), "{:?}", text);
        }
    }
}
