//! Replacements, patches and server-side applies of custom objects. The stored object must have
//! the version of the form.

use boss_proto::v1::{CustomObject, ManagedFields, Object};
use serde_json::{Value, json};

use super::{
    CustomForm, Writer, export,
    fields::Shape,
    invalid,
    managers::{Managers, import_managers},
};
use crate::{
    Edit, ImportError, Imported, apply::Conflict, change::clear_redundant_preconditions, import,
};

/// The metadata that identifies the target of a write to a subresource.
pub(super) const IDENTITY: [&str; 4] = ["name", "namespace", "resourceVersion", "uid"];

/// The reason why a server-side apply failed.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The manifest is invalid.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The manifest changes fields of other managers.
    #[error("the manifest changes fields of other managers")]
    Conflicts(Vec<Conflict>),
}

impl CustomForm {
    /// Edits the object, or its subresource `status` or `scale`. The result has the field managers
    /// that the edit specifies, or else the stored ones.
    pub fn change(
        &self,
        stored: &Object,
        subresource: &str,
        edit: Edit<'_>,
    ) -> Result<Imported, ImportError> {
        let edited = match subresource {
            "scale" => self.edit_scale(stored, edit)?,
            _ => edit.apply_to(export(stored))?,
        };
        let managers = import_managers(&edited["metadata"]["managedFields"])
            .filter(|_| subresource.is_empty());
        let mut imported = self.import(edited)?;
        let object = &mut imported.object;
        if let (Some(new), Some(old)) = (object.metadata_mut(), stored.metadata()) {
            if matches!(edit, Edit::Replace(_))
                && subresource != "scale"
                && new.resource_version == 0
            {
                return Err(invalid(
                    "metadata.resourceVersion",
                    "Invalid value: 0: must be specified for an update",
                ));
            }
            if new.namespace.is_empty() {
                new.namespace.clone_from(&old.namespace);
            }
            new.managed_fields = managers.unwrap_or_else(|| old.managed_fields.clone());
        }
        clear_redundant_preconditions(stored, object);
        if let Some(object) = object.custom_mut() {
            self.restrict(subresource, stored.custom(), object);
        }
        Ok(imported)
    }

    /// Restores the parts of an object that a write to this subresource cannot change.
    pub fn restrict(
        &self,
        subresource: &str,
        stored: Option<&CustomObject>,
        object: &mut CustomObject,
    ) {
        match stored {
            Some(stored) if subresource == "status" => {
                object.content.clone_from(&stored.content);
                if let (Some(new), Some(old)) = (&mut object.metadata, &stored.metadata) {
                    new.labels.clone_from(&old.labels);
                    new.annotations.clone_from(&old.annotations);
                    new.finalizers.clone_from(&old.finalizers);
                    new.owner_references.clone_from(&old.owner_references);
                    new.managed_fields.clone_from(&old.managed_fields);
                    new.generate_name.clone_from(&old.generate_name);
                }
            }
            _ if self.has_subresource("status") => {
                object.status = stored.map(|stored| stored.status.clone()).unwrap_or_default();
            }
            _ => {}
        }
    }

    /// Returns `managers` after a write other than an apply.
    #[must_use]
    pub fn record_update(
        &self,
        managers: &[ManagedFields],
        writer: Writer<'_>,
        stored: Option<&Object>,
        object: &Object,
    ) -> Vec<ManagedFields> {
        let mut managers = self.managers(managers);
        let [before, after] = [stored, Some(object)]
            .map(|object| self.writable_part(writer, object.map(export).unwrap_or_default()));
        managers.record_update(writer, before, after);
        managers.finish()
    }

    /// Applies a manifest to the object or its status. The result has the new field managers.
    pub fn apply(
        &self,
        stored: Option<&Object>,
        mut manifest: Value,
        writer: Writer<'_>,
        force: bool,
    ) -> Result<Imported, ApplyError> {
        import::set_type(&mut manifest, &self.api_version(), &self.definition.names.kind)?;
        super::drop_zero_fractions(&mut manifest);
        let mut unknown =
            self.schema().map(|schema| schema.prune(&mut manifest)).unwrap_or_default();
        if let Value::Object(metadata) = &mut manifest["metadata"] {
            metadata.retain(|name, value| !value.is_null() && name != "managedFields");
        }
        let live = stored.map_or_else(|| json!({}), export);
        let entries =
            stored.and_then(Object::metadata).map_or(&[][..], |metadata| &metadata.managed_fields);
        let mut managers = self.managers(entries);
        if entries.is_empty() {
            let first = Writer { manager: "before-first-apply", subresource: "", ..writer };
            managers.record_update(first, Value::Null, self.writable_part(first, live.clone()));
        }
        let (merged, conflicts) =
            managers.apply(writer, &live, &self.writable_part(writer, manifest));
        if !conflicts.is_empty() && !force {
            return Err(ApplyError::Conflicts(conflicts));
        }
        let mut imported = self.import(merged)?;
        imported.unknown.append(&mut unknown);
        if let Some(stored) = stored {
            clear_redundant_preconditions(stored, &mut imported.object);
        }
        if let Some(metadata) = imported.object.metadata_mut() {
            metadata.managed_fields = managers.finish();
        }
        Ok(imported)
    }

    fn managers(&self, stored: &[ManagedFields]) -> Managers<'_> {
        Managers::new(stored, Shape::root(self.schema()), self.api_version())
    }

    /// Removes the fields that the writer's subresource cannot change.
    fn writable_part(&self, writer: Writer<'_>, mut object: Value) -> Value {
        let Value::Object(fields) = &mut object else { return object };
        if writer.subresource == "status" {
            fields.retain(|name, _| name == "status" || name == "metadata");
            if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
                metadata.retain(|name, _| IDENTITY.contains(&name.as_str()));
            }
        } else if self.has_subresource("status") {
            fields.remove("status");
        }
        object
    }
}
