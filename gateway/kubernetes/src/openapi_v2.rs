//! Converts the schemas of the OpenAPI v3 documents to OpenAPI v2, from which Terraform and Argo CD read the types of manifests.

pub mod protobuf;

use serde_json::{Map, Value, json};

use crate::openapi::GVK;

const OWN_PREFIX: &str = "dev.boss.v1.";
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Returns the `definitions` for the schemas of a v3 document.
#[must_use]
pub fn definitions(mut document: Value) -> Map<String, Value> {
    let mut paths = document["paths"].as_object().into_iter().flat_map(Map::keys);
    // The same message has other fields in Boss's own API group.
    let is_native = paths.any(|path| path.starts_with("/apis/boss.dev/"));
    let Some(Value::Object(schemas)) = document.pointer_mut("/components/schemas").map(Value::take)
    else {
        return Map::new();
    };
    let definition = |(name, mut schema): (String, Value)| {
        convert(&mut schema, is_native);
        (rename(&name, is_native), schema)
    };
    let own: Map<_, _> = schemas.into_iter().map(definition).collect();
    let aliases: Vec<_> = own.iter().filter_map(kubernetes_alias).collect();
    own.into_iter().chain(aliases).collect()
}

/// Gives Kubernetes' names to the definitions that clients look up by name.
fn rename(name: &str, is_native: bool) -> String {
    match name.strip_prefix(OWN_PREFIX) {
        Some("ObjectMeta") => OBJECT_META.to_owned(),
        Some(message) if is_native => format!("{OWN_PREFIX}native.{message}"),
        Some("Quantity") => "io.k8s.apimachinery.pkg.api.resource.Quantity".to_owned(),
        _ => name.to_owned(),
    }
}

/// Returns a copy of a built-in kind's definition under its name in Kubernetes. The copy does not
/// claim the kind: Argo CD would replace it by its compiled-in schema, which rejects Boss's fields.
fn kubernetes_alias((name, schema): (&String, &Value)) -> Option<(String, Value)> {
    let text = |field: &str| schema[GVK][0][field].as_str();
    let package = match text("group").filter(|_| name.starts_with(OWN_PREFIX))?.split('.').next()? {
        "boss" => return None,
        "" => "api.core".to_owned(),
        "apiregistration" => "kube-aggregator.pkg.apis.apiregistration".to_owned(),
        group => format!("api.{group}"),
    };
    let mut copy = schema.clone();
    copy.as_object_mut()?.remove(GVK);
    Some((format!("io.k8s.{package}.{}.{}", text("version")?, text("kind")?), copy))
}

fn convert(schema: &mut Value, is_native: bool) {
    let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str());
    if let Some(name) =
        reference.and_then(|path| path.rsplit('/').next()).map(|name| rename(name, is_native))
    {
        schema["$ref"] = format!("#/definitions/{name}").into();
    }
    if schema["oneOf"][1]["type"] == "string" {
        let is_integer = schema["oneOf"][0]["type"] == "integer";
        *schema = if is_integer {
            json!({"type": "string", "format": "int-or-string"})
        } else {
            json!({"type": "string"})
        };
    }
    let Value::Object(fields) = schema else { return };
    fields.retain(|name, _| !matches!(&**name, "allOf" | "anyOf" | "oneOf" | "not"));
    // Terraform rejects a type that is both a structure and a map.
    if fields.get("additionalProperties").is_some_and(Value::is_object) {
        fields.remove("properties");
    }
    if let Some(nullable) = fields.remove("nullable") {
        fields.insert("x-nullable".to_owned(), nullable);
    }
    for (name, value) in fields {
        match (&**name, value) {
            ("properties", Value::Object(properties)) => {
                properties.values_mut().for_each(|property| convert(property, is_native))
            }
            ("items" | "additionalProperties", inner) => convert(inner, is_native),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_resolves_and_nothing_of_v3_remains() {
        let all: Map<_, _> =
            crate::openapi::documents().into_values().flat_map(definitions).collect();
        let text = Value::from(all.clone()).to_string();
        assert!(all.contains_key(OBJECT_META) && !text.contains("#/components"));
        for rest in text.split("\"#/definitions/").skip(1) {
            assert!(all.contains_key(rest.split('"').next().unwrap()), "{rest:.60}");
        }
    }
}
