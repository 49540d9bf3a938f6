//! Custom objects in the versions of their definition: import, validation, edits and conversion.

mod change;
mod conversion;
pub mod definition;
pub mod discovery;
mod fields;
mod managers;
mod scale;
mod table;

use std::sync::Arc;

use boss_proto::{
    custom::{self, Definition, Version},
    kind::Kind,
    kubernetes::{self, Field},
    selector::FieldSelector,
    v1::{CustomObject, Object, ObjectMeta},
};
use boss_schema::Schema;
use serde_json::{Value, json};

pub(crate) use self::managers::export_manager;
pub use self::{change::ApplyError, conversion::ConversionRequest, managers::Writer, table::Table};
use crate::{
    ImportError, Imported, export_metadata,
    import::{self, check},
    schema,
};

/// A custom kind in one API version.
#[derive(Debug, Clone)]
pub struct CustomForm {
    definition: Arc<Definition>,
    index: usize,
}

/// Exports a custom object in its own API version.
#[must_use]
pub fn export(object: &Object) -> Value {
    let mut value = object.custom().map(custom::content).unwrap_or_default();
    value["metadata"] = export_metadata(object);
    value
}

impl CustomForm {
    /// Returns every version of a definition, whether or not it is served.
    pub fn all(definition: &Arc<Definition>) -> impl Iterator<Item = Self> {
        (0..definition.versions.len()).map(|index| Self { definition: definition.clone(), index })
    }

    /// Returns the served versions of a definition.
    pub fn served(definition: &Arc<Definition>) -> impl Iterator<Item = Self> {
        Self::all(definition).filter(|form| form.version().served)
    }

    /// Returns the version `GROUP/VERSION`, whether or not it is served.
    #[must_use]
    pub fn find(definition: &Arc<Definition>, api_version: &str) -> Option<Self> {
        let (_, name) =
            api_version.split_once('/').filter(|(group, _)| *group == definition.group)?;
        Self::all(definition).find(|form| form.version().name == name)
    }

    /// Returns the version in which objects are written.
    #[must_use]
    pub fn storage(definition: &Arc<Definition>) -> Option<Self> {
        Self::all(definition).find(|form| form.version().storage)
    }

    /// The definition.
    #[must_use]
    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// The version's part of the definition.
    #[must_use]
    pub fn version(&self) -> &Version {
        &self.definition.versions[self.index]
    }

    /// The API version, such as `example.com/v1`.
    #[must_use]
    pub fn api_version(&self) -> String {
        format!("{}/{}", self.definition.group, self.version().name)
    }

    /// Whether the version has the subresource `status` or `scale`.
    #[must_use]
    pub fn has_subresource(&self, name: &str) -> bool {
        let subresources = &self.version().subresources;
        (name == "status" && subresources.status.is_some())
            || (name == "scale" && subresources.scale.is_some())
    }

    /// The warning for requests to a deprecated version.
    #[must_use]
    pub fn deprecation_warning(&self) -> Option<String> {
        let default =
            || format!("{} {} is deprecated", self.api_version(), self.definition.names.kind);
        self.version()
            .deprecated
            .then(|| self.version().deprecation_warning.clone().unwrap_or_else(default))
    }

    /// Checks that a selector names only selectable fields. It is evaluated on stored objects, so
    /// with a conversion webhook the storage version must have the same field.
    pub fn check_selector(&self, selector: &FieldSelector) -> Result<(), String> {
        let storage = Self::storage(&self.definition).filter(|_| self.has_webhook());
        let is_selectable = |path: &str| {
            storage.iter().chain([self]).all(|form| {
                form.version()
                    .selectable_fields
                    .iter()
                    .any(|field| field.json_path.strip_prefix('.') == Some(path))
            })
        };
        match selector.custom_paths().find(|path| !is_selectable(path)) {
            Some(path) => Err(format!("field label not supported: {path}")),
            None => Ok(()),
        }
    }

    fn is_definition(&self) -> bool {
        self.definition.group == Kind::CRD.api_groups()[0]
    }

    /// The version's `openAPIV3Schema`, which is parsed on every call.
    pub(crate) fn schema_source(&self) -> Value {
        if self.is_definition() {
            return definition::schema();
        }
        let mut content: Value =
            serde_json::from_slice(&self.definition.source).unwrap_or_default();
        let pointer = format!("/spec/versions/{}/schema/openAPIV3Schema", self.index);
        content.pointer_mut(&pointer).map(Value::take).unwrap_or_default()
    }

    /// The compiled schema. It is `None` if another release accepted a schema that this one
    /// rejects; objects can then be read and deleted, but not written.
    fn schema(&self) -> Option<&Schema> {
        let compiled = self
            .version()
            .compiled
            .get_or_init(|| Box::new(Schema::compile(&self.schema_source()).ok()));
        compiled.downcast_ref::<Option<Schema>>()?.as_ref()
    }

    /// Reads a whole object, prunes it and sets its defaults.
    pub fn import(&self, mut value: Value) -> Result<Imported, ImportError> {
        let api_version = self.api_version();
        let kind = self.definition.names.kind.clone();
        import::set_type(&mut value, &api_version, &kind)?;
        drop_zero_fractions(&mut value);
        let (mut metadata, mut unknown) = import_metadata(value["metadata"].take())?;
        if !self.definition.is_namespaced() {
            metadata.namespace.clear();
        }
        if let Some(schema) = self.schema() {
            unknown.extend(schema.prune(&mut value).into_iter().take(check::FINDINGS_MAX));
            schema.apply_defaults(&mut value);
        }
        let mut object = CustomObject {
            api_version,
            kind,
            metadata: Some(metadata),
            resource: self.definition.name(),
            ..CustomObject::default()
        };
        custom::set_content(&mut object, value);
        Ok(Imported { object: object.into(), unknown, warnings: Vec::new() })
    }

    /// Prunes a submitted object and sets its defaults. Returns its unknown fields.
    pub fn normalize(&self, object: &mut CustomObject) -> Result<Vec<String>, ImportError> {
        let mut value = custom::try_content(object)
            .map_err(|error| invalid("content", format!("is not a JSON object: {error}")))?;
        let schema = self.schema().ok_or_else(|| {
            invalid(
                "apiVersion",
                "has a schema that this server cannot compile: update the CustomResourceDefinition",
            )
        })?;
        drop_zero_fractions(&mut value);
        let unknown = schema.prune(&mut value);
        schema.apply_defaults(&mut value);
        if depth(&value) > DEPTH_MAX {
            return Err(invalid("content", format!("is nested more than {DEPTH_MAX} levels deep")));
        }
        custom::set_content(object, value);
        Ok(unknown)
    }

    /// Validates a normalized object. `old` must have the same version.
    #[must_use]
    pub fn validate(&self, object: &CustomObject, old: Option<&CustomObject>) -> Vec<Field> {
        let new = with_name(object);
        let old = old.map(with_name);
        let errors =
            self.schema().into_iter().flat_map(|schema| schema.validate(&new, old.as_ref()));
        let mut fields: Vec<_> = errors
            .map(|error| {
                // This is how Kubernetes names the root.
                let path = if error.field.is_empty() { "<nil>".to_owned() } else { error.field };
                Field { path, problem: error.message }
            })
            .collect();
        fields.extend(self.check_replicas(&new));
        fields
    }
}

/// JSON parsers stop at 128 levels, and lists, reviews and managed fields wrap an object in more.
const DEPTH_MAX: usize = 110;

fn depth(value: &Value) -> usize {
    let deepest = match value {
        Value::Object(fields) => fields.values().map(depth).max(),
        Value::Array(items) => items.iter().map(depth).max(),
        _ => None,
    };
    deepest.map_or(0, |depth| depth + 1)
}

/// Writes 1.0 as 1, as Go clients do. Otherwise their next update would count as a change.
fn drop_zero_fractions(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(drop_zero_fractions),
        Value::Array(items) => items.iter_mut().for_each(drop_zero_fractions),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) =
                number.as_f64().and_then(|float| float.to_string().parse::<i64>().ok())
            {
                *number = whole.into();
            }
        }
        _ => {}
    }
}

/// Returns the object with the only metadata that a schema can see.
fn with_name(object: &CustomObject) -> Value {
    let mut value = custom::content(object);
    if let Some(metadata) = &object.metadata {
        value["metadata"] = json!({"name": metadata.name});
        if !metadata.generate_name.is_empty() {
            value["metadata"]["generateName"] = metadata.generate_name.as_str().into();
        }
    }
    value
}

/// Returns the metadata and its unknown fields.
fn import_metadata(mut value: Value) -> Result<(ObjectMeta, Vec<String>), ImportError> {
    let form = schema::Schema::Kubernetes;
    let findings = check::check(form.message("ObjectMeta"), &mut value, form);
    if let Some(problem) = findings.mistyped.first() {
        return Err(ImportError::Malformed(format!("metadata.{problem}")));
    }
    kubernetes::adapt_metadata(&mut value).map_err(|refused| ImportError::Refused(refused.0))?;
    let metadata: Option<ObjectMeta> = serde_json::from_value(value)
        .map_err(|error| ImportError::Malformed(format!("metadata: {error}")))?;
    let unknown = findings.unknown.iter().map(|path| format!("metadata.{path}")).collect();
    Ok((metadata.unwrap_or_default(), unknown))
}

fn invalid(path: &str, problem: impl Into<String>) -> ImportError {
    ImportError::Refused(vec![Field { path: path.to_owned(), problem: problem.into() }])
}
