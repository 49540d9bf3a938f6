//! Puts the values into the answer to a write of a Secret, which the server leaves out. Kubernetes clients send such an answer back
//! with their next update, which would erase the values. They come from the request, or from a read with the caller's permissions.

use boss_client::Error;
use boss_kubernetes::{Edit, change, import};
use boss_proto::v1::{Object, kubernetes_patch::Type, object::Body};
use serde_json::Value;

use super::{request::Call, route::Target};

/// A PUT or a PATCH of a Secret that the server has accepted.
pub(super) struct Accepted<'a> {
    pub(super) r#type: Type,
    pub(super) body: &'a [u8],
    pub(super) dry_run: bool,
    /// Of the answer.
    pub(super) resource_version: u64,
}

impl Accepted<'_> {
    /// A Secret with the values that it led to; `None` if the caller cannot know them.
    pub(super) async fn result(self, call: &Call, target: &Target) -> Option<Object> {
        let body = || serde_json::from_slice::<Value>(self.body).ok();
        let whole = || import(body()?, target.form).ok().map(|imported| imported.object);
        if self.r#type == Type::Replace {
            return whole();
        }
        let stored = match call.client.get(&target.key).await {
            Ok(stored) => stored,
            Err(Error::NotFound(_)) if self.r#type == Type::Apply => return whole(),
            Err(_) => return None,
        };
        if !self.dry_run {
            // After another write the answer is stale, so sending it back is a conflict.
            let is_same = stored.metadata()?.resource_version == self.resource_version;
            return is_same.then_some(stored);
        }
        let body = body()?;
        let edit = match self.r#type {
            Type::Json => Edit::Json(&body),
            Type::Strategic => Edit::Strategic(&body),
            // For an apply this still shows the keys that it would remove.
            Type::Merge | Type::Apply | Type::Replace | Type::Unspecified => Edit::Merge(&body),
        };
        change(&stored, target.form, edit).ok().map(|changed| changed.imported.object)
    }
}

/// Gives `answer` the values of `source`, if both are Secrets.
pub(super) fn restore(answer: &mut Object, source: Option<Object>) {
    if let Some(Body::Secret(answer)) = &mut answer.body
        && let Some(Body::Secret(mut source)) = source.and_then(|source| source.body)
    {
        answer.data = std::mem::take(&mut source.data);
    }
}
