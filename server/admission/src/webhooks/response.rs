//! Reads the `response` of an `AdmissionReview`. Pure.

use base64::{Engine, prelude::BASE64_STANDARD};
use boss_proto::manifest;
use boss_server_access::error::Refusal;
use serde::Deserialize;
use serde_json::Value;

/// A webhook's decision. Webhooks may send `null` for any field.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AdmissionResponse {
    allowed: Option<bool>,
    status: Option<Status>,
    patch: Option<String>,
    patch_type: Option<String>,
    pub(super) warnings: Option<Vec<String>>,
    /// The decoded JSON Patch, unless it is empty.
    #[serde(skip)]
    pub(super) operations: Option<Value>,
}

#[derive(Clone, Default, Deserialize)]
struct Status {
    code: Option<i32>,
    reason: Option<String>,
    message: Option<String>,
}

impl AdmissionResponse {
    /// Parses a response. Only `admission.k8s.io/v1` has rules for `patchType`.
    pub(super) fn parse(response: &Value, is_mutating: bool, is_v1: bool) -> Result<Self, String> {
        let mut response = Self::deserialize(response).map_err(|error| error.to_string())?;
        let patch = response.patch.take().filter(|patch| !patch.is_empty());
        if is_v1 {
            check_patch_type(is_mutating, patch.is_some(), response.patch_type.as_deref())?;
        }
        if let Some(patch) = patch.filter(|_| is_mutating) {
            let patch =
                BASE64_STANDARD.decode(patch).map_err(|_| "response.patch is not base64")?;
            response.operations = match manifest::value_from_json(&patch) {
                Ok(Value::Null) => None,
                Ok(Value::Array(operations)) => (!operations.is_empty()).then(|| operations.into()),
                _ => return Err("response.patch is not a JSON Patch".to_owned()),
            };
        }
        Ok(response)
    }

    /// Fails if the webhook denies the request.
    pub(super) fn check_allowed(&self, webhook: &str) -> Result<(), Refusal> {
        if self.allowed == Some(true) {
            return Ok(());
        }
        let Status { code, reason, message } = self.status.clone().unwrap_or_default();
        let denied = format!("admission webhook {webhook:?} denied the request");
        let message = match message.iter().chain(&reason).find(|text| !text.is_empty()) {
            Some(explanation) => format!("{denied}: {explanation}"),
            None => format!("{denied} without explanation"),
        };
        let is_word =
            |text: &String| text.len() < 32 && text.bytes().all(|c| c.is_ascii_alphabetic());
        Err(Refusal::WebhookDenied {
            message,
            code: code.filter(|code| (400..600).contains(code)).unwrap_or(400),
            reason: reason.filter(is_word).unwrap_or_default(),
        })
    }
}

fn check_patch_type(
    is_mutating: bool,
    has_patch: bool,
    patch_type: Option<&str>,
) -> Result<(), &'static str> {
    match (is_mutating, has_patch, patch_type) {
        (_, false, None) | (true, true, Some("JSONPatch")) => Ok(()),
        (false, true, _) => Err("validating webhook may not return response.patch"),
        (false, false, _) => Err("validating webhook may not return response.patchType"),
        (true, true, None) => Err("webhook returned response.patch but not response.patchType"),
        (true, false, _) => Err("webhook returned response.patchType but not response.patch"),
        (true, true, _) => Err("response.patchType is not JSONPatch"),
    }
}
