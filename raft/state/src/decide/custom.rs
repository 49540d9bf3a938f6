//! The rules for custom objects that need no schema. Admission decides their content and status.

use boss_proto::{
    key::Key,
    kind::Kind,
    raft::v1::Operation,
    v1::{CustomObject, Object},
};

use super::{DecideResult, forbidden, invalid};
use crate::registry::Registry;

/// Checks that a new object has a definition that is not being deleted.
pub(super) fn check_definition(registry: &Registry, kind: Kind) -> DecideResult<()> {
    if !kind.is_custom() || kind == Kind::CRD {
        return Ok(());
    }
    match registry.get(&Key::cluster(Kind::CRD, kind.as_str())) {
        None => {
            Err(invalid("kind", "has no CustomResourceDefinition", "create the definition first"))
        }
        Some(definition) if definition.is_terminating() => {
            Err(forbidden("create not allowed while custom resource definition is terminating"))
        }
        Some(_) => Ok(()),
    }
}

/// Whether any object of the definition `name` exists.
pub(super) fn has_objects(registry: &Registry, name: &str) -> bool {
    Kind::find_custom(name, true).is_some_and(|kind| registry.list(kind, None).next().is_some())
}

/// Whether admission found that the content differs only by a conversion or by new defaults. It
/// then proposes the stored generation, and otherwise none.
pub(super) fn keeps_generation(operation: &Operation, proposed: &Object) -> bool {
    operation.admitted.is_some()
        && proposed.custom().is_some()
        && proposed.metadata().is_some_and(|metadata| metadata.generation != 0)
}

/// Completes a status update. It also stores the field managers, and the content, which admission
/// may have converted to another version.
pub(super) fn copy_admitted_fields(desired: &Object, object: &mut Object) {
    let (Some(desired), Some(object)) = (desired.custom(), object.custom_mut()) else { return };
    let mut metadata = object.metadata.take();
    if let (Some(metadata), Some(desired)) = (&mut metadata, &desired.metadata) {
        metadata.managed_fields.clone_from(&desired.managed_fields);
    }
    *object = CustomObject { metadata, ..desired.clone() };
}
