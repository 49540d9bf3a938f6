//! Exports a Boss object in the form in which kube-apiserver would return it.

mod derived;
mod managed_fields;
mod shapes;

use boss_proto::{
    kind::Kind,
    manifest,
    v1::{Object, ObjectMeta, PodSpec},
};
use serde_json::{Map, Value};

pub use self::derived::pull_policy;
use crate::{
    Form, aggregation, autoscaler_v1, events_v1, preserved,
    schema::{Message, Origin, Schema, Type},
    secret,
};

/// The length of `2026-01-01T00:00:00`.
const SECONDS_LEN: usize = 19;

/// Exports the object in `form`, with its defaults, its status and its preserved fields.
#[must_use]
pub fn export(object: &Object, form: Form) -> Value {
    if form.is_events_v1() {
        return events_v1::from_core(export(object, Form::preferred(Kind::Event)));
    }
    if object.custom().is_some() {
        return crate::custom::export(object);
    }
    let mut value = export_stored(object, form);
    let Some(metadata) = object.metadata() else { return value };
    if form.has_preserved_fields() {
        preserved::restore(&metadata.preserved_fields, &mut value);
    }
    if form.kind() == Kind::Secret {
        secret::reveal_last_applied(&mut value);
    }
    aggregation::add_rules(object, form, &mut value);
    add_managers(metadata, form, &mut value["metadata"]);
    value
}

/// Exports the `metadata` of the object's preferred form. It never contains a Secret's values.
#[must_use]
pub fn export_metadata(object: &Object) -> Value {
    let (Some(kind), Some(metadata)) = (object.kind(), object.metadata()) else {
        return Map::new().into();
    };
    let visible = ObjectMeta { managed_fields: Vec::new(), ..metadata.clone() };
    let mut value = serde_json::to_value(visible).unwrap_or_default();
    Exporter::default().object(Schema::Kubernetes.message("ObjectMeta"), &mut value);
    derived::add_to_metadata(object, &mut value);
    add_managers(metadata, Form::preferred(kind), &mut value);
    value
}

fn add_managers(metadata: &ObjectMeta, form: Form, exported: &mut Value) {
    let entries = metadata.managed_fields.iter();
    let entries: Vec<_> = entries.filter_map(|entry| managed_fields::export(entry, form)).collect();
    if !entries.is_empty() {
        exported["managedFields"] = entries.into();
    }
}

/// Exports only the stored fields, without preserved fields and field managers.
pub(crate) fn export_stored(stored: &Object, form: Form) -> Value {
    let mut object = stored.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.managed_fields.clear();
        metadata.preserved_fields.clear();
    }
    if form.is_kubernetes() {
        derived::fill(&mut object);
    }
    let mut value = manifest::to_value(&object);
    if form.is_kubernetes() {
        Exporter::default().object(Schema::Kubernetes.message(form.kind().as_str()), &mut value);
        derived::add_to_metadata(stored, &mut value["metadata"]);
    } else {
        Exporter::default()
            .object(Schema::Kubernetes.message("ObjectMeta"), &mut value["metadata"]);
    }
    if form.is_autoscaler_v1() {
        autoscaler_v1::from_v2(&mut value);
    }
    value["apiVersion"] = form.api_version().into();
    value["kind"] = form.kind().as_str().into();
    value
}

/// Exports a pod spec as it appears in a pod template.
pub(crate) fn pod_spec(spec: &PodSpec) -> Value {
    let mut spec = spec.clone();
    derived::fill_template(&mut spec);
    let mut value = serde_json::to_value(spec).unwrap_or_default();
    Exporter::default().object(Schema::Kubernetes.message("PodSpec"), &mut value);
    value
}

/// Rewrites Boss's JSON from the top down: each object first gets Kubernetes' field names, then its
/// values get Kubernetes' types.
#[derive(Default)]
struct Exporter {
    /// The number of Boss extension fields seen so far.
    extension_count: usize,
}

impl Exporter {
    fn object(&mut self, message: &Message, value: &mut Value) {
        let Value::Object(fields) = value else { return };
        shapes::reshape(message.name, fields);
        let rules = message.rules;
        for name in rules.internal {
            fields.remove(*name);
        }
        for (kubernetes_name, boss_name) in rules.renamed {
            if let Some(value) = fields.remove(*boss_name) {
                fields.insert((*kubernetes_name).to_owned(), value);
            }
        }
        for (name, default) in &rules.defaults {
            if !fields.contains_key(name) {
                fields.insert(name.clone(), default.clone());
            }
        }
        fields.retain(|name, value| {
            let Some(field) = message.field(name) else { return true };
            self.extension_count += usize::from(field.origin == Origin::Extension);
            self.value(&field.field_type, value)
        });
        // `sandboxClass` is the marker that detects clients that drop extension fields. Without
        // other extensions no marker is needed, so its default value is omitted.
        if message.name == "PodSpec"
            && self.extension_count == 1
            && fields.get("sandboxClass").is_some_and(|class| class == "container")
        {
            fields.remove("sandboxClass");
        }
    }

    /// Converts a value to its Kubernetes type. Returns false if Kubernetes omits the value.
    fn value(&mut self, value_type: &Type, value: &mut Value) -> bool {
        if let Some(message) = value_type.message() {
            self.object(message, value);
            return message.additional.is_none()
                || value.as_object().is_some_and(|fields| !fields.is_empty());
        }
        match (value_type, &mut *value) {
            (Type::List(item), Value::Array(items)) => {
                items.retain_mut(|value| self.value(item, value));
            }
            (Type::Map(item), Value::Object(entries)) => {
                entries.retain(|_, value| self.value(item, value));
            }
            (Type::IntOrString, Value::String(text)) => {
                if let Ok(number) = text.parse::<i32>() {
                    *value = number.into();
                }
            }
            // An unparsable quantity would make clients reject the whole list.
            (Type::Quantity, Value::String(text)) => match boss_proto::quantity::canonical(text) {
                Some(canonical) => *text = canonical,
                None => return false,
            },
            (Type::Time, Value::String(text)) => *text = format_time(text, 0),
            (Type::MicroTime, Value::String(text)) => *text = format_time(text, 6),
            _ => {}
        }
        true
    }
}

/// Formats a UTC time with `digits` fractional digits.
fn format_time(text: &str, digits: usize) -> String {
    let (seconds, rest) = text.split_at_checked(SECONDS_LEN).unwrap_or((text, ""));
    if digits == 0 {
        return format!("{seconds}Z");
    }
    let fraction = rest.strip_prefix('.').unwrap_or_default();
    let fraction: String = fraction.chars().take_while(char::is_ascii_digit).take(digits).collect();
    format!("{seconds}.{fraction:0<digits$}Z")
}
