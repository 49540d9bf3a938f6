//! Negotiates from the `Accept` header how objects are represented: whole, as rows of a Table, or
//! as metadata only.

use std::sync::Arc;

use boss_kubernetes::{
    Form,
    custom::{CustomForm, Table},
    export, export_metadata, table,
};
use boss_proto::v1::Object;
use http::{StatusCode, header::ACCEPT};
use serde_json::{Value, json};

use super::{body::PROTOBUF, request::ApiRequest, status::Status};

const META_VERSION: &str = "meta.k8s.io/v1";

/// The representation of the objects of one response.
#[derive(Debug, Clone)]
pub(super) struct Representation {
    /// The version of a custom resource, which takes the place of `form`.
    pub(super) custom: Option<CustomForm>,
    custom_table: Option<Arc<Table>>,
    form: Form,
    shape: ResponseKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseKind {
    Object,
    Metadata,
    Table(Include),
}

/// The content of a table row besides its cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Include {
    None,
    Metadata,
    Object,
}

impl Representation {
    pub(super) fn negotiate(call: &ApiRequest, form: Form) -> Result<Self, Status> {
        let include = match call.params.get("includeObject").unwrap_or_default() {
            "None" => Include::None,
            "" | "Metadata" => Include::Metadata,
            "Object" => Include::Object,
            other => {
                return Err(Status::bad_request(format!(
                    "includeObject: {other:?} must be None, Metadata or Object"
                )));
            }
        };
        let shape = ResponseKind::negotiate(call.header(&ACCEPT), include).ok_or_else(|| {
            Status::new(
                StatusCode::NOT_ACCEPTABLE,
                "NotAcceptable",
                "only application/json is served",
            )
        })?;
        let custom = call.custom.clone();
        let custom_table = custom
            .as_ref()
            .filter(|_| matches!(shape, ResponseKind::Table(_)))
            .map(|form| Arc::new(Table::new(form)));
        Ok(Self { custom, custom_table, form, shape })
    }

    /// Returns the API version of the objects.
    pub(super) fn api_version(&self) -> String {
        self.custom
            .as_ref()
            .map_or_else(|| self.form.api_version().to_owned(), CustomForm::api_version)
    }

    fn kind(&self) -> &str {
        self.custom.as_ref().map_or(self.form.kind().as_str(), |form| &form.definition().names.kind)
    }

    /// Returns the kind of a list of the objects.
    pub(super) fn list_kind(&self) -> String {
        self.custom.as_ref().map_or_else(
            || format!("{}List", self.kind()),
            |form| form.definition().names.list_kind.clone(),
        )
    }

    fn columns(&self) -> Value {
        self.custom_table
            .as_deref()
            .map_or_else(|| table::definitions(self.form.kind()), Table::definitions)
            .into()
    }

    /// Represents a single object. Tables in a watch have their columns only in the first event.
    pub(super) fn single(&self, object: &Object, now_ms: u64, with_columns: bool) -> Value {
        let item = self.item(object, now_ms);
        if !matches!(self.shape, ResponseKind::Table(_)) {
            return item;
        }
        let version = object.metadata().map_or(0, |metadata| metadata.resource_version);
        let mut table = self.empty(json!({ "resourceVersion": version.to_string() }));
        table["rows"] = Value::Array(vec![item]);
        if with_columns {
            table["columnDefinitions"] = self.columns();
        }
        table
    }

    /// Builds an object with only this metadata, as in a bookmark.
    pub(super) fn empty(&self, metadata: Value) -> Value {
        let mut value = match self.shape {
            ResponseKind::Object => {
                json!({ "apiVersion": self.api_version(), "kind": self.kind() })
            }
            ResponseKind::Metadata => {
                json!({ "apiVersion": META_VERSION, "kind": "PartialObjectMetadata" })
            }
            ResponseKind::Table(_) => {
                json!({ "apiVersion": META_VERSION, "kind": "Table", "columnDefinitions": null, "rows": [] })
            }
        };
        value["metadata"] = metadata;
        value
    }

    /// Represents one object as an element of a list.
    pub(super) fn item(&self, object: &Object, now_ms: u64) -> Value {
        let with_shape = |shape| Self { shape, ..self.clone() }.item(object, now_ms);
        match self.shape {
            ResponseKind::Object => export(object, self.form),
            ResponseKind::Metadata => self.empty(export_metadata(object)),
            ResponseKind::Table(include) => {
                let mut row = json!({});
                row["cells"] = match &self.custom_table {
                    Some(table) => table.cells(object, now_ms).into(),
                    None => table::cells(object, now_ms).into(),
                };
                row["object"] = match include {
                    Include::None => Value::Null,
                    Include::Metadata => with_shape(ResponseKind::Metadata),
                    Include::Object => with_shape(ResponseKind::Object),
                };
                row
            }
        }
    }

    /// Returns the API version and kind, unless the response is a Table or metadata only.
    pub(super) fn full_object_form(&self) -> Option<Form> {
        (self.shape == ResponseKind::Object).then_some(self.form)
    }

    /// Returns the text of a list before its first element.
    pub(super) fn list_head(&self) -> String {
        match self.shape {
            ResponseKind::Object => format!(
                r#"{{"kind":"{}","apiVersion":"{}","items":["#,
                self.list_kind(),
                self.api_version()
            ),
            ResponseKind::Metadata => format!(
                r#"{{"kind":"PartialObjectMetadataList","apiVersion":"{META_VERSION}","items":["#
            ),
            ResponseKind::Table(_) => {
                let columns = self.columns();
                format!(
                    r#"{{"kind":"Table","apiVersion":"{META_VERSION}","columnDefinitions":{columns},"rows":["#
                )
            }
        }
    }
}

impl ResponseKind {
    /// Returns the first shape that the client accepts. Clients that request protobuf accept JSON
    /// too, whether or not they list it.
    fn negotiate(accept: &str, include: Include) -> Option<Self> {
        accept.split(',').find_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            if !matches!(
                parts.next()?,
                "" | "*/*" | "application/*" | "application/json" | PROTOBUF
            ) {
                return None;
            }
            let parameter = |prefix: &str| parts.clone().find_map(|part| part.strip_prefix(prefix));
            match (parameter("as="), parameter("g="), parameter("v=")) {
                (None, ..) => Some(Self::Object),
                (Some("Table"), Some("meta.k8s.io"), Some("v1")) => Some(Self::Table(include)),
                (
                    Some("PartialObjectMetadata" | "PartialObjectMetadataList"),
                    Some("meta.k8s.io"),
                    Some("v1"),
                ) => Some(Self::Metadata),
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_acceptable_representation_is_chosen() {
        for (accept, shape) in [
            ("", Some(ResponseKind::Object)),
            (PROTOBUF, Some(ResponseKind::Object)),
            ("text/html, */*;q=0.8", Some(ResponseKind::Object)),
            (
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
                Some(ResponseKind::Table(Include::None)),
            ),
            (
                "application/json;as=Table;v=v9;g=meta.k8s.io,application/json",
                Some(ResponseKind::Object),
            ),
            (
                "application/json; as=PartialObjectMetadataList; g=meta.k8s.io; v=v1",
                Some(ResponseKind::Metadata),
            ),
            ("text/html", None),
        ] {
            assert_eq!(ResponseKind::negotiate(accept, Include::None), shape, "{accept}");
        }
    }
}
