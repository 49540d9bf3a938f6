//! Formats objects as tables, JSON, YAML or names. Pure: the caller passes in the current time.

use boss_kubernetes::jsonpath;
use boss_kubernetes::{Form, export};
use boss_proto::{
    manifest,
    v1::{self, watch_event},
};
use clap::ValueEnum;

mod describe;
mod go_template;
mod layout;
mod placement;
mod rbac;
mod table;

pub use boss_gateway::manifests::diff::{Side, diff};
pub use boss_kubernetes::columns::{age, clean, event::last_seen, node::node_is_ready, rfc3339};
pub use describe::describe;
pub use go_template::GoTemplate;
pub use jsonpath::{Path, plain as plain_value};
pub use layout::{Layout, columns, fill, sort, values_at};
pub use placement::placement;
pub use rbac::{permissions, role};
pub use table::{Columns, LabelColumns, Scope, plain};

/// An output format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One line per object.
    #[default]
    Table,
    /// One line per object, with more columns.
    Wide,
    /// JSON: one object, or a `kind: List` with them in `items`.
    Json,
    /// YAML: one document per object.
    Yaml,
    /// Only the name, such as `pods/web`.
    Name,
}

impl Format {
    /// Whether the format is tabular.
    #[must_use]
    pub fn is_table(self) -> bool {
        matches!(self, Format::Table | Format::Wide)
    }
}

/// Formats objects of one kind. `now` is in milliseconds since the Unix epoch.
#[must_use]
pub fn list(objects: &[v1::Object], format: Format, scope: Scope, now: u64) -> String {
    match format {
        Format::Table | Format::Wide => LabelColumns::default().table(objects, format, scope, now),
        Format::Json => format!("{:#}\n", manifest::to_list(objects)),
        Format::Yaml => manifest::to_yaml_documents(objects),
        Format::Name => objects.iter().map(name_line).collect(),
    }
}

/// Formats one object.
#[must_use]
pub fn format_object(object: &v1::Object, format: Format, now: u64) -> String {
    match format {
        Format::Table | Format::Wide => {
            list(std::slice::from_ref(object), format, Scope::OneNamespace, now)
        }
        Format::Json => manifest::to_json(object),
        Format::Yaml => manifest::to_yaml(object),
        Format::Name => name_line(object),
    }
}

/// Formats objects in their Kubernetes form, as JSON or else as YAML. `is_list` means that the
/// request could have returned several.
#[must_use]
pub fn format_exported(objects: &[v1::Object], format: Format, is_list: bool) -> String {
    let export = |object: &v1::Object| Some(export(object, Form::preferred(object.kind()?)));
    let items: Vec<_> = objects.iter().filter_map(export).collect();
    match &items[..] {
        [item] if format == Format::Json && !is_list => format!("{item:#}\n"),
        _ if format == Format::Json => {
            format!(
                "{:#}\n",
                serde_json::json!({"apiVersion": "v1", "kind": "List", "items": items})
            )
        }
        _ => items.iter().map(manifest::value_to_yaml).collect::<Vec<_>>().join("---\n"),
    }
}

/// Formats a watch event in a non-tabular format.
#[must_use]
pub fn format_event(kind: watch_event::Type, object: &v1::Object, format: Format) -> String {
    let event_type = event_type_name(kind);
    match format {
        Format::Yaml => format!("# {event_type}\n{}---\n", manifest::to_yaml(object)),
        Format::Json => format!(
            "{}\n",
            serde_json::json!({ "type": event_type, "object": manifest::to_value(object) })
        ),
        Format::Name | Format::Table | Format::Wide => {
            format!("{event_type} {}", name_line(object))
        }
    }
}

/// Returns the name of a watch event type.
#[must_use]
pub fn event_type_name(kind: watch_event::Type) -> &'static str {
    match kind {
        watch_event::Type::Added => "ADDED",
        watch_event::Type::Modified => "MODIFIED",
        watch_event::Type::Deleted => "DELETED",
        watch_event::Type::Unspecified => "UNKNOWN",
    }
}

fn name_line(object: &v1::Object) -> String {
    object
        .key()
        .map_or_else(String::new, |key| format!("{}/{}\n", key.kind.plural(), clean(&key.name)))
}

#[cfg(test)]
mod tests;
