//! The parts of a CustomResourceDefinition that every request needs. Schemas are large, so they
//! stay in the stored bytes until a version is used.

use std::{
    any::Any,
    sync::{Arc, LazyLock, OnceLock},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::kind::Kind;

/// The `spec` of a CustomResourceDefinition. Its serialized form is public to all users.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// The API group.
    pub group: String,
    /// The names of the resource.
    pub names: Names,
    /// `Namespaced` or `Cluster`.
    pub scope: String,
    /// The versions, in the order of the manifest.
    pub versions: Vec<Version>,
    /// The conversion between versions.
    #[serde(skip_serializing)]
    pub conversion: Conversion,
    /// The content from which this was parsed, with the schemas.
    #[serde(skip)]
    pub source: Bytes,
}

/// The names of a custom resource.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Names {
    /// The name in paths and roles.
    pub plural: String,
    /// The lowercase singular name.
    pub singular: String,
    /// The name in manifests.
    pub kind: String,
    /// The kind of lists.
    pub list_kind: String,
    /// Short forms for the command line.
    pub short_names: Vec<String>,
    /// The categories, such as `all`.
    pub categories: Vec<String>,
}

/// One version of a custom resource.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Version {
    /// The name, such as `v1`.
    pub name: String,
    /// Whether the API serves it.
    pub served: bool,
    /// Whether objects are stored in it.
    pub storage: bool,
    /// Whether requests get a warning.
    pub deprecated: bool,
    /// Replaces the default warning.
    pub deprecation_warning: Option<String>,
    /// The enabled subresources.
    pub subresources: Subresources,
    /// The table columns after the name.
    pub additional_printer_columns: Vec<Column>,
    /// The fields that field selectors may name.
    pub selectable_fields: Vec<SelectableField>,
    /// Caches the compiled schema. Its type is erased, so that agents need no CEL interpreter.
    #[serde(skip)]
    pub compiled: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The subresources of a version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Subresources {
    /// Set if only the `status` subresource writes the status.
    pub status: Option<Value>,
    /// The `scale` subresource.
    pub scale: Option<Scale>,
}

/// The paths of the fields behind the `scale` subresource.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Scale {
    /// The desired number of replicas.
    pub spec_replicas_path: String,
    /// The observed number of replicas.
    pub status_replicas_path: String,
    /// The label selector of the pods. May be empty.
    pub label_selector_path: String,
}

/// A table column.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Column {
    /// The header.
    pub name: String,
    /// `string`, `integer`, `number`, `boolean` or `date`.
    pub r#type: String,
    /// The OpenAPI format.
    pub format: String,
    /// The meaning of the column.
    pub description: String,
    /// Above 0, only wide output shows the column.
    pub priority: i32,
    /// The JSONPath of the value.
    pub json_path: String,
}

/// A field that field selectors may name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SelectableField {
    /// The path, such as `.spec.color`.
    pub json_path: String,
}

/// The conversion settings.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Conversion {
    /// `None` or `Webhook`.
    pub strategy: String,
    /// The webhook's `clientConfig` and `conversionReviewVersions`.
    pub webhook: Value,
}

impl Definition {
    /// Parses the content of a CustomResourceDefinition.
    pub fn parse(content: &Bytes) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct Content {
            spec: Definition,
        }
        let Content { spec } = serde_json::from_slice(content)?;
        Ok(Self { source: content.clone(), ..spec })
    }

    /// The definition of CustomResourceDefinitions themselves.
    #[must_use]
    pub fn built_in() -> &'static Arc<Self> {
        static DEFINITION: LazyLock<Arc<Definition>> = LazyLock::new(|| {
            let spec = json!({
                "group": "apiextensions.k8s.io",
                "scope": "Cluster",
                "names": {
                    "plural": "customresourcedefinitions", "singular": "customresourcedefinition",
                    "kind": super::CRD_KIND, "listKind": "CustomResourceDefinitionList",
                    "shortNames": ["crd", "crds"], "categories": ["api-extensions"],
                },
                "versions": [{
                    "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                    "additionalPrinterColumns": [
                        {"name": "Created At", "type": "string", "jsonPath": ".metadata.creationTimestamp"},
                    ],
                }],
            });
            Arc::new(serde_json::from_value(spec).expect("the spec above is valid"))
        });
        &DEFINITION
    }

    /// The name, such as `widgets.example.com`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}.{}", self.names.plural, self.group)
    }

    /// Whether its objects live in a namespace.
    #[must_use]
    pub fn is_namespaced(&self) -> bool {
        self.scope == "Namespaced"
    }

    /// The kind of its objects.
    #[must_use]
    pub fn kind(&self) -> Kind {
        Kind::custom(&self.name(), self.is_namespaced())
    }

    /// Whether it defines the kind of a manifest.
    #[must_use]
    pub fn defines(&self, api_version: &str, kind: &str) -> bool {
        self.names.kind == kind && api_version.split('/').next() == Some(self.group.as_str())
    }
}
