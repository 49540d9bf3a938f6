//! Admission of Secrets, which are admitted in plaintext and proposed sealed. Sealed data cannot be
//! compared, so this module decides whether a write changes it. That result would confirm a guessed
//! value, so it is revealed only to callers who may read the Secret.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Object, Secret, object::Body},
};
use boss_raft_state::{Record, rbac::Attributes};
use boss_server_access::error::Refusal;
use bytes::Bytes;
use serde_json::Value;

use super::{AdmissionContext, Report, merge::Manager};

/// The fields in which manifests and patches set values.
const VALUE_FIELDS: [&str; 3] = ["data", "stringData", "string_data"];

impl AdmissionContext<'_> {
    /// Returns the stored object, unsealed if it is a Secret.
    pub(super) fn stored(&self, key: &Key) -> Result<Option<Arc<Record>>, Refusal> {
        Ok(self
            .view
            .get(key)
            .map(|record| self.inputs.sealer.decrypt_record(record))
            .transpose()?)
    }

    /// Seals a Secret. Other kinds are left unchanged. `stored` must be unsealed.
    pub(super) fn seal(&self, object: &mut Object, stored: Option<&Record>) -> Result<(), Refusal> {
        let key = object.key();
        let Some(Body::Secret(secret)) = &mut object.body else { return Ok(()) };
        let before = stored.and_then(|stored| Secret::from_object(&stored.object));
        let is_same = before.is_some_and(|before| before.data == secret.data);
        if let Some(key) = key.filter(|key| is_same && self.may_read(key)) {
            // Reuse the stored ciphertext, so that a no-op write stays a no-op.
            let record = self.view.get(&key);
            let sealed =
                record.and_then(|record| Secret::from_object(&record.object)?.sealed.clone());
            secret.data.clear();
            secret.sealed = sealed;
            return Ok(());
        }
        let submitted_uid =
            secret.metadata.as_ref().map(|metadata| metadata.uid.clone()).unwrap_or_default();
        let metadata = secret.metadata.get_or_insert_default();
        if let Some(stored) = stored {
            // Seal for the stored object's uid. A write that names another uid is rejected anyway.
            metadata.uid = stored.uid().to_string();
        }
        self.inputs.sealer.seal(self.view, secret)?;
        secret.metadata.get_or_insert_default().uid = submitted_uid;
        Ok(())
    }

    /// Returns the live Secret with its values redacted, for a caller who may not read it. Every
    /// value that the write names then differs, so neither conflicts nor managed fields confirm a
    /// guess. `patch` is the request body if the write is partial. Returns `None` if nothing needs
    /// redacting.
    pub(super) fn redacted(&self, key: &Key, live: &Value, patch: Option<&Value>) -> Option<Value> {
        if key.kind != Kind::Secret || self.may_read(key) {
            return None;
        }
        let is_written = |name: &str| {
            patch.is_none_or(|patch| {
                VALUE_FIELDS
                    .iter()
                    .any(|field| patch.get(field).is_some_and(|values| values.get(name).is_some()))
            })
        };
        let mut redacted = live.clone();
        if let Some(Value::Object(data)) = redacted.get_mut("data") {
            data.iter_mut()
                .filter(|(name, _)| is_written(name))
                .for_each(|(_, value)| *value = Value::Null);
        }
        Some(redacted)
    }

    /// Rejects changes to an immutable Secret. Both objects must be unsealed. ConfigMaps are
    /// checked in apply, which can compare their data.
    pub(super) fn check_immutable(
        &self,
        key: &Key,
        stored: &Secret,
        new: &Secret,
        manager: &Manager,
        report: &mut Report,
    ) {
        if !stored.immutable {
            return;
        }
        let hint = "delete the secret and create it again";
        if !new.immutable {
            report.add("immutable", "cannot be unset", hint);
        }
        let sets_values = match manager {
            Manager::Patcher(_, patch) => {
                VALUE_FIELDS.iter().any(|field| patch.get(field).is_some())
            }
            Manager::Writer(_) | Manager::Applied(_) => true,
        };
        // Accepting identical values would confirm a guess.
        if sets_values && !self.may_read(key) {
            let problem = "cannot be written: the secret is immutable, and you may not read it";
            report.add("data", problem, format!("patch only its metadata, or {hint}"));
        } else if stored.data != new.data {
            report.add("data", "cannot change: the secret is immutable", hint);
        }
    }

    pub(super) fn may_read(&self, secret: &Key) -> bool {
        self.view.authorize(self.caller, &Attributes::for_object("get", secret)).allowed
    }
}

/// Removes the stored values that a merge patch sets in `stringData`, because a key may not be in both
/// fields.
pub(super) fn remove_overwritten(live: &mut Value, patch: &Value) {
    let texts = patch.get("stringData").or_else(|| patch.get("string_data"));
    if let (Some(texts), Some(Value::Object(data))) = (texts, live.get_mut("data")) {
        data.retain(|key, _| texts.get(key).is_none_or(Value::is_null));
    }
}

/// A Secret's values by key; empty for other kinds.
pub(super) type Values = BTreeMap<String, Bytes>;

/// Removes the values from a Secret, leaving its keys.
pub(super) fn take_values(object: &mut Object) -> Values {
    let Some(Body::Secret(secret)) = &mut object.body else { return Values::new() };
    // Any remaining `stringData` is a duplicate, which validation rejects regardless of its value.
    secret.string_data.values_mut().for_each(String::clear);
    let keys = secret.data.keys().map(|key| (key.clone(), Bytes::new())).collect();
    std::mem::replace(&mut secret.data, keys)
}

/// Restores the values, overwriting any that were set in the meantime.
pub(super) fn put_values(object: &mut Object, values: Values) {
    if let Some(Body::Secret(secret)) = &mut object.body {
        secret.data = values;
    }
}

/// Returns the object with the values of a Secret removed.
pub(super) fn without_values(object: &Object) -> Cow<'_, Object> {
    let mut redacted = Cow::Borrowed(object);
    if let Some(Body::Secret(_)) = &object.body {
        let copy = redacted.to_mut();
        drop(take_values(copy));
        if let Some(Body::Secret(secret)) = &mut copy.body {
            secret.sealed = None;
        }
    }
    redacted
}
