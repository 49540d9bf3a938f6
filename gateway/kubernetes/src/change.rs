//! Applies an edit of an object's Kubernetes form to the stored object.

mod extensions;
mod unchanged;

use boss_proto::{
    kind::Kind,
    manifest,
    v1::{ManagedFields, Object},
};
use serde_json::Value;

use crate::{
    Form, ImportError, Imported, aggregation, apply, autoscaler_v1, default_service_account,
    export,
    import::{self, Conversion},
    patch::{self, Dialect},
};

/// A request's edit of the exported object.
#[derive(Debug, Clone, Copy)]
pub enum Edit<'a> {
    /// A JSON Patch.
    Json(&'a Value),
    /// A JSON merge patch.
    Merge(&'a Value),
    /// A strategic merge patch.
    Strategic(&'a Value),
    /// A replacement of the whole object.
    Replace(&'a Value),
}

/// The result of an edit.
#[derive(Debug, Clone, PartialEq)]
pub struct Changed {
    /// The edited object. Its resource version and UID are set only if the edit specifies values
    /// other than the stored ones.
    pub imported: Imported,
    /// The field managers, if the edit has changed them and nothing else.
    pub managers: Option<Vec<ManagedFields>>,
}

impl Edit<'_> {
    pub(crate) fn apply_to(self, exported: Value) -> Result<Value, ImportError> {
        Ok(match self {
            Self::Json(operations) => patch::json(exported, operations)?,
            Self::Merge(merge) => manifest::merge_patch(exported, merge),
            Self::Strategic(merge) => patch::strategic(exported, merge, Dialect::Kubernetes)?,
            Self::Replace(object) => object.clone(),
        })
    }
}

/// Edits everything but the status. Fields that the edit leaves as exported keep exactly their
/// stored values.
pub fn change(stored: &Object, form: Form, edit: Edit<'_>) -> Result<Changed, ImportError> {
    let mut exported = export(stored, form);
    let mut base = exported.clone();
    // Unlike other lists of this name, the ports of an EndpointSlice are atomic.
    if form.kind() == Kind::EndpointSlice
        && matches!(edit, Edit::Strategic(patch) if patch["ports"].is_array())
    {
        base["ports"] = Value::Array(Vec::new());
    }
    let mut submitted = edit.apply_to(base)?;
    aggregation::remove_rules(stored, form, &mut exported);
    aggregation::remove_rules(stored, form, &mut submitted);
    // Merge patches remove a field only by naming it, so they cannot drop extensions by accident.
    if form.is_kubernetes() && matches!(edit, Edit::Json(_) | Edit::Replace(_)) {
        extensions::restore(form.kind(), &exported, &mut submitted);
    }
    let managers = stored.metadata().and_then(|metadata| {
        apply::transfer_ownership(
            &metadata.managed_fields,
            &exported["metadata"],
            &submitted["metadata"],
        )
    });
    let edited = (import::without_status(exported), import::without_status(submitted));
    let mut imported = merge(stored, form, edited)?;
    if form.is_autoscaler_v1() {
        autoscaler_v1::keep_other_metrics(stored, &mut imported.object);
    }
    if form.is_kubernetes() {
        default_service_account(Some(stored), &mut imported.object);
    }
    let managers = managers.filter(|_| imported.object == *stored);
    clear_redundant_preconditions(stored, &mut imported.object);
    Ok(Changed { imported, managers })
}

/// Edits the status and the annotations, and ignores the edit's changes to the rest of the object.
pub fn change_status(stored: &Object, form: Form, edit: Edit<'_>) -> Result<Imported, ImportError> {
    let exported = export(stored, form);
    let mut edited = edit.apply_to(exported.clone())?;
    import::set_type(&mut edited, form.api_version(), form.kind().as_str())?;
    let mut submitted = exported.clone();
    submitted["status"] = edited["status"].take();
    for name in ["name", "namespace", "resourceVersion", "uid", "annotations"] {
        submitted["metadata"][name] = edited["metadata"][name].clone();
    }
    let mut imported = merge(stored, form, (exported, submitted))?;
    clear_redundant_preconditions(stored, &mut imported.object);
    Ok(imported)
}

/// Imports the exported and the submitted object, and applies their differences to the stored
/// object.
fn merge(
    stored: &Object,
    form: Form,
    (exported, submitted): (Value, Value),
) -> Result<Imported, ImportError> {
    let submitted = Conversion::new(submitted, form)?;
    // An edit may repair an object that cannot be imported as it is.
    let exported = Conversion::new(exported, form).ok();
    let warnings = submitted.warnings(exported.as_ref().map_or(&[], |exported| &exported.ignored));
    let before = exported.map_or(Value::Null, |exported| normalize(&exported.object, form));
    let merged = unchanged::merge_edit(
        manifest::to_value(stored),
        &before,
        normalize(&submitted.object, form),
    );
    let mut object = import::parse_object(merged)?;
    object.fill_type_meta();
    if let (Some(metadata), Some(stored)) = (object.metadata_mut(), stored.metadata())
        && metadata.namespace.is_empty()
    {
        metadata.namespace.clone_from(&stored.namespace);
    }
    Ok(Imported { object, unknown: submitted.unknown, warnings })
}

/// Returns the object with the defaults of a new object filled in, so that a default derived from a
/// changed field changes with it. If this were left to admission, Kubernetes' defaults would also
/// reach containers that the edit has not touched.
fn normalize(object: &Object, form: Form) -> Value {
    if form.is_kubernetes() {
        manifest::to_value(&import::with_defaults(object))
    } else {
        manifest::to_value(object)
    }
}

/// Clears preconditions that equal the stored values. They are unnecessary, because the write is
/// merged again if the object changes in the meantime.
pub(crate) fn clear_redundant_preconditions(stored: &Object, object: &mut Object) {
    let (Some(stored), Some(metadata)) = (stored.metadata(), object.metadata_mut()) else { return };
    if metadata.resource_version == stored.resource_version {
        metadata.resource_version = 0;
    }
    if metadata.uid == stored.uid {
        metadata.uid.clear();
    }
}
