//! Conversion between the versions of a custom resource. The caller makes the webhook call.

use std::time::Duration;

use boss_proto::{
    custom, labels,
    v1::{CustomObject, Object, WebhookEndpoint},
};
use serde_json::{Value, json};

use super::{CustomForm, export, import_metadata};

/// A call to a conversion webhook.
#[derive(Debug)]
pub struct ConversionRequest {
    /// The name of the definition.
    pub name: String,
    /// The webhook's address.
    pub endpoint: WebhookEndpoint,
    /// The ConversionReview, without a uid.
    pub review: Value,
}

impl ConversionRequest {
    /// The time that a webhook has to respond.
    pub const TIMEOUT: Duration = Duration::from_secs(10);
}

impl CustomForm {
    pub(super) fn has_webhook(&self) -> bool {
        self.definition.conversion.strategy == "Webhook"
    }

    /// Applies the current schema of each object's version, and converts it to this version. If
    /// that needs a webhook, pass its response to [`Self::finish_conversion`].
    #[must_use]
    pub fn start_conversion(&self, objects: &mut [Object]) -> Option<ConversionRequest> {
        if self.is_definition() {
            return None;
        }
        let api_version = self.api_version();
        for object in objects.iter_mut().filter_map(Object::custom_mut) {
            object.kind.clone_from(&self.definition.names.kind);
            if let Some(form) = Self::find(&self.definition, &object.api_version) {
                form.refresh(object);
            }
            if object.api_version != api_version && !self.has_webhook() {
                let content = custom::content(object);
                self.set_converted(object, content);
            }
        }
        let pending: Vec<_> = objects
            .iter()
            .filter(|object| {
                object.custom().is_some_and(|object| object.api_version != api_version)
            })
            .map(export)
            .collect();
        if pending.is_empty() {
            return None;
        }
        let webhook = &self.definition.conversion.webhook;
        let version = review_version(webhook).unwrap_or("v1");
        let mut review = json!({
            "apiVersion": format!("apiextensions.k8s.io/{version}"), "kind": "ConversionReview",
            "request": {"desiredAPIVersion": api_version},
        });
        review["request"]["objects"] = pending.into();
        let endpoint = serde_json::from_value(webhook["clientConfig"].clone()).unwrap_or_default();
        Some(ConversionRequest { name: self.definition.name(), endpoint, review })
    }

    /// Takes the converted objects from the `response` of a ConversionReview.
    pub fn finish_conversion(
        &self,
        objects: &mut [Object],
        response: Result<&Value, &String>,
    ) -> Result<(), String> {
        let result = response
            .map_err(Clone::clone)
            .and_then(|response| self.read_response(objects, response));
        result.map_err(|problem| {
            format!(
                "conversion webhook for {}, Kind={} failed: {problem}",
                self.api_version(),
                self.definition.names.kind
            )
        })
    }

    fn read_response(&self, objects: &mut [Object], response: &Value) -> Result<(), String> {
        if response["result"]["status"] != "Success" {
            let message =
                response["result"]["message"].as_str().unwrap_or("result.status is not Success");
            return Err(message.chars().take(MESSAGE_LEN_MAX).collect());
        }
        let api_version = self.api_version();
        let pending: Vec<_> = objects
            .iter_mut()
            .filter_map(Object::custom_mut)
            .filter(|object| object.api_version != api_version)
            .collect();
        let converted = response["convertedObjects"].as_array().map_or(&[][..], Vec::as_slice);
        if converted.len() != pending.len() {
            return Err(format!(
                "returned {} objects, expected {}",
                converted.len(),
                pending.len()
            ));
        }
        for (object, value) in pending.into_iter().zip(converted) {
            if value["apiVersion"] != api_version || value["kind"] != object.kind {
                return Err("returned an object of another version or kind".to_owned());
            }
            copy_metadata(&value["metadata"], object)?;
            self.set_converted(object, value.clone());
        }
        Ok(())
    }

    /// Prunes and defaults a stored object, whose schema may have changed since it was written.
    fn refresh(&self, object: &mut CustomObject) {
        let Some(schema) = self.schema() else { return };
        let mut value = custom::content(object);
        let was_pruned = !schema.prune(&mut value).is_empty();
        if schema.apply_defaults(&mut value) || was_pruned {
            custom::set_content(object, value);
        }
    }

    fn set_converted(&self, object: &mut CustomObject, mut value: Value) {
        if let Some(schema) = self.schema() {
            schema.prune(&mut value);
        }
        object.api_version = self.api_version();
        custom::set_content(object, value);
    }
}

/// The maximum length of a webhook's error message.
const MESSAGE_LEN_MAX: usize = 1_024;

/// Returns the first ConversionReview version that both sides support.
pub(super) fn review_version(webhook: &Value) -> Option<&str> {
    let versions = webhook["conversionReviewVersions"].as_array()?;
    versions.iter().filter_map(Value::as_str).find(|version| matches!(*version, "v1" | "v1beta1"))
}

/// Copies the labels and annotations, which are the only metadata that a conversion may change.
fn copy_metadata(converted: &Value, object: &mut CustomObject) -> Result<(), String> {
    let (new, _) = import_metadata(converted.clone()).map_err(|error| error.to_string())?;
    let old = object.metadata.get_or_insert_default();
    if (&new.name, &new.namespace, &new.uid) != (&old.name, &old.namespace, &old.uid) {
        return Err("changed the name, namespace or uid of an object".to_owned());
    }
    let keys =
        new.labels.keys().chain(new.annotations.keys()).try_for_each(|key| labels::check_key(key));
    keys.and(new.labels.values().try_for_each(|value| labels::check_value(value)))
        .map_err(|problem| format!("returned a label or annotation that {problem}"))?;
    old.labels = new.labels;
    old.annotations = new.annotations;
    Ok(())
}
