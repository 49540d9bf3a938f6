//! Converts objects to and from the API version that a webhook asks for.

use boss_kubernetes::{Edit, Form, ImportError};
use boss_proto::{defaults, kind::Kind, v1::Object};
use boss_raft::state::View;
use serde_json::Value;

/// A kind in one of the API versions that discovery lists.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) resource: String,
    form: Form,
}

impl Version {
    /// Returns the versions of a kind, the preferred one first.
    pub(super) fn all(_view: &View, kind: Kind) -> Vec<Self> {
        let version = |form: Form| Self {
            group: form.group().to_owned(),
            version: form.version().to_owned(),
            resource: kind.plural().to_owned(),
            form,
        };
        Form::all().filter(|form| form.kind() == kind).map(version).collect()
    }

    pub(super) fn export(&self, object: &Object, subresource: &str) -> Value {
        match subresource {
            "scale" => boss_kubernetes::export_scale(object).unwrap_or_default(),
            _ => boss_kubernetes::export(object, self.form),
        }
    }

    /// Applies a JSON Patch of the exported object, and then the defaults.
    pub(super) fn patch(
        &self,
        object: &Object,
        subresource: &str,
        patch: &Value,
    ) -> Result<Object, ImportError> {
        let edit = Edit::Json(patch);
        let mut patched = match subresource {
            "scale" => boss_kubernetes::change_scale(object, edit)?.object,
            "status" => boss_kubernetes::change_status(object, self.form, edit)?.object,
            _ => boss_kubernetes::change(object, self.form, edit)?.imported.object,
        };
        defaults::fill(&mut patched);
        Ok(patched)
    }
}
