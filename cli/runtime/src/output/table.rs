//! Formats aligned tables, including ones whose rows are printed one at a time.

use std::sync::Arc;

use boss_kubernetes::{columns, custom::Table};
use boss_proto::{kind::Kind, v1};

use super::{Format, clean};

const GAP: &str = "   ";

/// The width of the leading event column. Its longest value is MODIFIED.
const EVENT_COLUMN_WIDTH: usize = 8;

/// Whether a table needs a namespace column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All rows are in one namespace, or the kind is cluster-scoped.
    OneNamespace,
    /// Rows come from several namespaces.
    AllNamespaces,
}

/// The columns of one kind's table. Keeps the widths, so that later rows line up with the first
/// ones.
#[derive(Debug, Clone)]
pub struct Columns {
    format: Format,
    namespaced: bool,
    first: Option<&'static str>,
    /// The printer columns of a custom kind.
    custom: Option<Arc<Table>>,
    headers: Vec<String>,
    widths: Vec<usize>,
}

impl Columns {
    /// Creates the columns for a kind. `first` is the header of an optional leading column.
    #[must_use]
    pub fn new(kind: Kind, format: Format, scope: Scope, first: Option<&'static str>) -> Self {
        let namespaced = scope == Scope::AllNamespaces && kind.is_namespaced();
        let custom = crate::discovery::table(kind).map(Arc::new);
        let mut headers: Vec<String> =
            first.into_iter().chain(namespaced.then_some("NAMESPACE")).map(str::to_owned).collect();
        match &custom {
            Some(table) => headers.extend(table.headers(format == Format::Wide)),
            None => headers.extend(
                columns::headers(kind, format == Format::Wide).into_iter().map(str::to_owned),
            ),
        }
        let mut widths: Vec<usize> = headers.iter().map(|header| header.len()).collect();
        if first.is_some() {
            widths[0] = EVENT_COLUMN_WIDTH;
        }
        Self { format, namespaced, first, custom, headers, widths }
    }

    /// Returns an object's cells. `first` fills the leading column, if there is one.
    #[must_use]
    pub fn row(&self, object: &v1::Object, first: Option<&str>, now: u64) -> Vec<String> {
        let mut row: Vec<String> =
            self.first.map(|_| first.unwrap_or("-").to_owned()).into_iter().collect();
        if self.namespaced {
            row.push(
                object.metadata().map_or_else(String::new, |metadata| metadata.namespace.clone()),
            );
        }
        let wide = self.format == Format::Wide;
        row.extend(match &self.custom {
            Some(table) => table.text_cells(object, wide, now),
            None => columns::cells(object, wide, now),
        });
        row.into_iter()
            .map(|cell| if cell.is_empty() { "-".to_owned() } else { clean(&cell) })
            .collect()
    }

    /// Renders the header and the rows.
    #[must_use]
    pub fn render(&mut self, rows: &[Vec<String>]) -> String {
        for row in rows {
            self.widen(row);
        }
        std::iter::once(&self.headers).chain(rows).map(|row| self.line(row)).collect()
    }

    /// Renders one additional row.
    #[must_use]
    pub fn render_row(&mut self, row: &[String]) -> String {
        self.widen(row);
        self.line(row)
    }

    fn widen(&mut self, row: &[String]) {
        for (width, cell) in self.widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }

    fn line(&self, row: &[String]) -> String {
        let padded: Vec<String> =
            row.iter().zip(&self.widths).map(|(cell, &width)| format!("{cell:width$}")).collect();
        format!("{}\n", padded.join(GAP).trim_end())
    }
}

/// The label columns that a table shows after its own.
#[derive(Debug, Clone, Copy, Default)]
pub struct LabelColumns<'a> {
    /// Label keys that each get a column.
    pub keys: &'a [String],
    /// Whether to add a column with all labels.
    pub all: bool,
}

impl LabelColumns<'_> {
    /// Renders the table for objects of one kind.
    #[must_use]
    pub fn table(self, objects: &[v1::Object], format: Format, scope: Scope, now: u64) -> String {
        let Some(kind) = objects.first().and_then(v1::Object::kind) else { return String::new() };
        let columns = Columns::new(kind, format, scope, None);
        let header = |key: &String| key.rsplit('/').next().unwrap_or(key).to_uppercase();
        let key_headers: Vec<_> = self.keys.iter().map(header).collect();
        let mut headers: Vec<_> = columns.headers.iter().map(String::as_str).collect();
        headers.extend(key_headers.iter().map(String::as_str).chain(self.all.then_some("LABELS")));
        let row = |object| [columns.row(object, None, now), self.cells(object)].concat();
        plain(&headers, &objects.iter().map(row).collect::<Vec<_>>())
    }

    fn cells(self, object: &v1::Object) -> Vec<String> {
        let labels = object.metadata().map(|metadata| metadata.labels.clone()).unwrap_or_default();
        let key_cells = self.keys.iter().map(|key| labels.get(key).cloned().unwrap_or_default());
        let all: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        key_cells.chain(self.all.then(|| all.join(","))).collect()
    }
}

/// Renders a table of arbitrary text cells.
#[must_use]
pub fn plain(headers: &[&str], rows: &[Vec<String>]) -> String {
    let display = |cell: &String| if cell.is_empty() { "-".to_owned() } else { clean(cell) };
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(display).collect()).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain([headers[column].len()]).max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..headers.len()).map(width).collect();
    let header = headers.iter().map(|&header| header.to_owned()).collect();
    let line = |row: &Vec<String>| {
        let padded: Vec<String> =
            row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}")).collect();
        format!("{}\n", padded.join(GAP).trim_end())
    };
    std::iter::once(&header).chain(&rows).map(line).collect()
}
