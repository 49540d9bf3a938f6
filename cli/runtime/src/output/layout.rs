//! The custom layouts of `get`: JSONPath templates, custom columns and sorting. Pure.

use std::{str::FromStr, time::UNIX_EPOCH};

use boss_kubernetes::view;
use boss_proto::{
    manifest,
    quantity::{Bytes, MilliCpu},
    v1,
};
use clap::ValueEnum;
use serde_json::Value;

use super::{
    Format,
    jsonpath::{self, Path, Template},
    plain,
};

/// The value of `-o`.
#[derive(Debug, Clone, PartialEq)]
pub enum Layout {
    /// A standard format.
    Format(Format),
    /// A template, given as `jsonpath=TEMPLATE`.
    Template(Template),
    /// Custom columns, given as `custom-columns=HEADER:PATH,...`.
    Columns(Vec<Column>),
}

/// A custom column.
#[derive(Debug, Clone, PartialEq)]
pub struct Column {
    header: String,
    path: Path,
}

impl FromStr for Layout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some(("jsonpath", template)) => Template::parse(template).map(Self::Template),
            Some(("custom-columns", columns)) => {
                columns.split(',').map(parse_column).collect::<Result<_, _>>().map(Self::Columns)
            }
            _ => Format::from_str(text, true).map(Self::Format).map_err(|_| {
                "use table, wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADER:PATH,..."
                    .to_owned()
            }),
        }
    }
}

fn parse_column(text: &str) -> Result<Column, String> {
    let (header, path) = text
        .split_once(':')
        .ok_or_else(|| format!("{text:?} is not a column: write HEADER:PATH"))?;
    Ok(Column { header: header.to_owned(), path: Path::parse(path)? })
}

/// Renders objects with a template. The template sees a list if the request could have returned
/// several.
#[must_use]
pub fn fill(template: &Template, objects: &[v1::Object], is_list: bool) -> String {
    let field_names = template.field_names();
    let mut items: Vec<_> = objects.iter().map(|object| view(object, &field_names)).collect();
    if items.len() == 1 && !is_list {
        return template.render(&items.remove(0));
    }
    let mut list = manifest::to_list(&[]);
    list["items"] = items.into();
    template.render(&list)
}

/// Returns the values at a path in an object, accepting both Boss and Kubernetes field names.
#[must_use]
pub fn values_at(path: &Path, object: &v1::Object) -> Vec<Value> {
    path.find(&view(object, &path.field_names())).into_iter().cloned().collect()
}

/// Formats objects in custom columns.
#[must_use]
pub fn columns(columns: &[Column], objects: &[v1::Object]) -> String {
    let headers: Vec<&str> = columns.iter().map(|column| &*column.header).collect();
    let field_names: Vec<&str> =
        columns.iter().flat_map(|column| column.path.field_names()).collect();
    let row = |object: &v1::Object| -> Vec<String> {
        let value = view(object, &field_names);
        let cell = |column: &Column| {
            column.path.find(&value).into_iter().map(jsonpath::plain).collect::<Vec<_>>().join(",")
        };
        columns.iter().map(cell).collect()
    };
    plain(&headers, &objects.iter().map(row).collect::<Vec<_>>())
}

/// Sorts objects by the value at a path. Numbers, quantities and times sort by magnitude, and
/// objects without a value come first.
pub fn sort(objects: &mut [v1::Object], path: &Path) {
    objects.sort_by_cached_key(|object| values_at(path, object).first().map(SortKey::from_value));
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Thousandths(i128),
    Time(std::time::Duration),
    Text(String),
}

impl SortKey {
    fn from_value(value: &Value) -> Self {
        let text = jsonpath::plain(value);
        let integer = text.parse::<i64>().ok().map(i128::from);
        let integer = integer.or_else(|| Some(text.parse::<Bytes>().ok()?.0.into()));
        let millis = || Some(text.parse::<MilliCpu>().ok()?.0.into());
        let time = || humantime::parse_rfc3339(&text).ok()?.duration_since(UNIX_EPOCH).ok();
        let size = integer.map(|integer| integer * 1_000).or_else(millis).map(Self::Thousandths);
        size.or_else(|| time().map(Self::Time)).unwrap_or(Self::Text(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn maps() -> Vec<v1::Object> {
        let map = |name: &str, data: &str| {
            format!(
                "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{{data}}}\n"
            )
        };
        let text = [map("c", "size: \"9\""), map("a", ""), map("b", "size: \"10\"")].join("---\n");
        manifest::from_yaml(&text).unwrap()
    }

    #[test]
    fn a_layout_is_a_format_a_template_or_columns() {
        assert_eq!("json".parse(), Ok(Layout::Format(Format::Json)));
        assert!(matches!("jsonpath={.kind}".parse(), Ok(Layout::Template(_))));
        for text in
            ["xml", "jsonpath={.a", "custom-columns=NAME", "custom-columns=", "go-template=x"]
        {
            assert!(text.parse::<Layout>().is_err(), "{text}");
        }
    }

    #[test]
    fn custom_columns_and_sorting_are_applied() {
        let mut maps = maps();
        let Ok(Layout::Columns(custom)) =
            "custom-columns=WHO:.metadata.name,SIZE:.data.size".parse::<Layout>()
        else {
            panic!("expected custom columns")
        };
        sort(&mut maps, &Path::parse("{.metadata.name}").unwrap());
        assert_eq!(columns(&custom, &maps), "WHO   SIZE\na     -\nb     10\nc     9\n");
        sort(&mut maps, &Path::parse(".data.size").unwrap());
        let template = Template::parse("{.items[*].metadata.name}").unwrap();
        assert_eq!(fill(&template, &maps, true), "a c b");
        assert_eq!(fill(&Template::parse("{.metadata.name}").unwrap(), &maps[..1], false), "a");
    }

    #[test]
    fn quantities_and_times_sort_by_magnitude() {
        let early = "2026-01-01T00:00:01Z";
        let sorted = ["-1", "500m", "2", "900Mi", "1Gi", early, "2026-01-01T00:00:01.5Z", "a"];
        assert!(sorted.map(|text| SortKey::from_value(&text.into())).is_sorted());
    }

    #[test]
    fn kubernetes_field_paths_are_resolved() {
        let pod = "kind: Pod\nstatus: {podIp: 10.0.0.1, containerStatuses: [{state: {terminated: {reason: Completed}}}]}";
        let node = "kind: Node\nstatus: {addresses: [10.0.0.2], nodeInfo: {hostname: n, agentVersion: v1}}";
        for (object, template, expected) in [
            (
                pod,
                "{.status.podIP} {.status.podIp} {.status.podIPs[0].ip}",
                "10.0.0.1 10.0.0.1 10.0.0.1",
            ),
            (pod, "{..restartCount} {..ready} {..terminated.exitCode}", "0 false 0"),
            (pod, "{..terminated}", r#"{"reason":"Completed"}"#),
            (node, r#"{.status.addresses[?(@.type=="InternalIP")].address}"#, "10.0.0.2"),
            (node, "{.status.addresses[0]} {.status.nodeInfo.kubeletVersion}", "10.0.0.2 v1"),
        ] {
            let objects =
                manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{object}")).unwrap();
            assert_eq!(fill(&Template::parse(template).unwrap(), &objects, false), expected);
        }
    }
}
