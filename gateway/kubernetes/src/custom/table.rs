//! The printer columns of custom objects.

use boss_proto::{custom::Column, v1::Object};
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{CustomForm, export};
use crate::{
    columns::{age, clean},
    jsonpath::{self, Path},
};

/// The columns of one version, starting with the name. A path that does not parse gives empty
/// cells, because Kubernetes accepts such a definition.
#[derive(Debug)]
pub struct Table(Vec<(Column, Option<Path>)>);

impl Table {
    /// Parses the columns of a version.
    #[must_use]
    pub fn new(form: &CustomForm) -> Self {
        let column = |name: &str, r#type: &str, path: &str| Column {
            name: name.to_owned(),
            r#type: r#type.to_owned(),
            json_path: path.to_owned(),
            ..Column::default()
        };
        let mut columns = vec![Column {
            format: "name".to_owned(),
            ..column("Name", "string", ".metadata.name")
        }];
        match &form.version().additional_printer_columns[..] {
            [] => columns.push(column("Age", "date", ".metadata.creationTimestamp")),
            additional => columns.extend_from_slice(additional),
        }
        Self(
            columns
                .into_iter()
                .map(|column| {
                    let path = Path::parse(&column.json_path).ok();
                    (column, path)
                })
                .collect(),
        )
    }

    /// The `columnDefinitions` of a Kubernetes Table.
    #[must_use]
    pub fn definitions(&self) -> Vec<Value> {
        let definition = |column: &Column| {
            json!({
                "name": column.name, "type": column.r#type, "format": column.format,
                "description": column.description, "priority": column.priority,
            })
        };
        self.0.iter().map(|(column, _)| definition(column)).collect()
    }

    /// The `cells` of an object's row in a Kubernetes Table.
    #[must_use]
    pub fn cells(&self, object: &Object, now_ms: u64) -> Vec<Value> {
        let value = export(object);
        let cells = self.0.iter().map(|(column, path)| {
            cell(&column.r#type, path.as_ref()?.find(&value).first()?, now_ms)
        });
        cells.map(Option::unwrap_or_default).collect()
    }

    /// The headers for `bossctl` and the console.
    #[must_use]
    pub fn headers(&self, wide: bool) -> Vec<String> {
        let shown = self.0.iter().filter(|(column, _)| wide || column.priority == 0);
        shown.map(|(column, _)| clean(&column.name.to_uppercase())).collect()
    }

    /// The cells below [`Self::headers`].
    #[must_use]
    pub fn text_cells(&self, object: &Object, wide: bool, now_ms: u64) -> Vec<String> {
        let cells = self.0.iter().zip(self.cells(object, now_ms));
        cells
            .filter(|((column, _), _)| wide || column.priority == 0)
            .map(|(_, cell)| jsonpath::plain(&cell))
            .collect()
    }
}

/// Longer cells are truncated, so that many columns cannot multiply the size of a list.
const CELL_LEN_MAX: usize = 4_096;

fn cell(column_type: &str, value: &Value, now_ms: u64) -> Option<Value> {
    match (column_type, value) {
        (_, Value::Null) => None,
        ("string", _) => {
            let text: String = jsonpath::plain(value).chars().take(CELL_LEN_MAX).collect();
            Some(clean(&text).into())
        }
        ("integer" | "number", Value::Number(_)) | ("boolean", Value::Bool(_)) => {
            Some(value.clone())
        }
        ("date", Value::String(text)) => Some(match OffsetDateTime::parse(text, &Rfc3339) {
            Ok(time) => age(Some(time.unix_timestamp()), now_ms).into(),
            Err(_) => "<invalid>".into(),
        }),
        _ => None,
    }
}
