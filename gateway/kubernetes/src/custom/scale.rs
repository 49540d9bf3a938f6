//! The scale subresource of custom objects.

use boss_proto::{
    custom::{self, Scale, value_at},
    kubernetes::Field,
    v1::{CustomObject, Object},
};
use serde_json::{Value, json};

use super::{CustomForm, change::IDENTITY, export, invalid};
use crate::{Edit, ImportError, import};

const API_VERSION: &str = "autoscaling/v1";
const KIND: &str = "Scale";

impl CustomForm {
    /// Returns the paths in the object's own version, so that reading a Scale needs no conversion.
    fn scale_paths(&self, object: &CustomObject) -> Option<&Scale> {
        let versions = &self.definition.versions;
        let own =
            Self::find(&self.definition, &object.api_version).map(|form| &versions[form.index]);
        own.into_iter().chain(versions).find_map(|version| version.subresources.scale.as_ref())
    }

    /// Exports the Scale of an object of any version, or returns `None` if there is none.
    #[must_use]
    pub fn export_scale(&self, object: &Object) -> Option<Value> {
        let paths = self.scale_paths(object.custom()?)?;
        let mut value = export(object);
        let mut metadata = value["metadata"].take();
        metadata
            .as_object_mut()?
            .retain(|name, _| IDENTITY.contains(&name.as_str()) || name == "creationTimestamp");
        let count = |path: &str| value_at(&value, path).as_i64().unwrap_or_default();
        let mut scale = json!({
            "apiVersion": API_VERSION, "kind": KIND, "metadata": metadata,
            "spec": {}, "status": {"replicas": count(&paths.status_replicas_path)},
        });
        if let replicas @ 1.. = count(&paths.spec_replicas_path) {
            scale["spec"]["replicas"] = replicas.into();
        }
        if let Some(selector) = value_at(&value, &paths.label_selector_path).as_str() {
            scale["status"]["selector"] = selector.into();
        }
        Some(scale)
    }

    /// Removes the content that is not part of the object's Scale.
    pub fn keep_only_scale(&self, object: &mut CustomObject) {
        let content = custom::content(object);
        let mut kept = json!({});
        if let Some(paths) = self.scale_paths(object) {
            for path in
                [&paths.spec_replicas_path, &paths.status_replicas_path, &paths.label_selector_path]
            {
                if let value @ (Value::Number(_) | Value::String(_)) = value_at(&content, path) {
                    set_at(&mut kept, path, value.clone());
                }
            }
        }
        custom::set_content(object, kept);
    }

    /// Returns the exported object after an edit of its Scale.
    pub(super) fn edit_scale(&self, stored: &Object, edit: Edit<'_>) -> Result<Value, ImportError> {
        let found = self.version().subresources.scale.as_ref().zip(self.export_scale(stored));
        let (paths, scale) = found.ok_or_else(|| invalid("kind", "has no scale subresource"))?;
        let mut scale = edit.apply_to(scale)?;
        import::set_type(&mut scale, API_VERSION, KIND)?;
        let replicas = match (&scale["spec"], &scale["spec"]["replicas"]) {
            (Value::Null | Value::Object(_), Value::Null) => Some(0),
            (_, replicas) => replicas.as_i64(),
        };
        let replicas = replicas
            .ok_or_else(|| ImportError::Malformed("spec.replicas must be an integer".to_owned()))?;
        let mut object = export(stored);
        set_at(&mut object, &paths.spec_replicas_path, replicas.into())
            .ok_or_else(|| invalid(&paths.spec_replicas_path, "is not inside an object"))?;
        for name in IDENTITY {
            if let Some(text) = scale["metadata"][name].as_str().filter(|text| !text.is_empty()) {
                object["metadata"][name] = text.into();
            }
        }
        Ok(object)
    }

    /// Reports replica counts that a Scale cannot hold.
    pub(super) fn check_replicas(&self, object: &Value) -> Vec<Field> {
        let paths = self
            .version()
            .subresources
            .scale
            .iter()
            .flat_map(|scale| [&scale.spec_replicas_path, &scale.status_replicas_path]);
        paths
            .filter_map(|path| {
                let value = value_at(object, path);
                let is_valid = value.is_null()
                    || value.as_u64().is_some_and(|count| i32::try_from(count).is_ok());
                let problem = "Invalid value: should be a non-negative 32-bit integer".to_owned();
                (!is_valid).then(|| Field { path: path.clone(), problem })
            })
            .collect()
    }
}

/// Sets the value at a path. Returns `None` if the path leads through something other than objects.
fn set_at(object: &mut Value, path: &str, value: Value) -> Option<()> {
    let mut target = object;
    for name in path.split('.').skip(1) {
        target = target.as_object_mut()?.entry(name).or_insert_with(|| json!({}));
    }
    *target = value;
    Some(())
}
