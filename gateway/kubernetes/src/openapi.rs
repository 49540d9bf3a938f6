//! OpenAPI v3 documents, generated from Boss's fields and the table of differences, so that
//! `kubectl explain` shows what a field does in Boss.

mod custom;

use std::collections::BTreeMap;

use boss_proto::kubernetes::{self, Becomes, table::Fate};
use serde_json::{Map, Value, json};

pub use self::custom::custom_document;
use crate::{
    Form,
    patch::keys,
    schema::{Field, Message, Origin, Type},
};

const PREFIX: &str = "dev.boss.v1.";
pub(crate) const GVK: &str = "x-kubernetes-group-version-kind";
const PATCH_TYPES: [&str; 4] = [
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];

/// Returns one document for each group version, keyed by its path below `/openapi/v3`: `api/v1`,
/// `apis/apps/v1`.
#[must_use]
pub fn documents() -> BTreeMap<String, Value> {
    let mut documents = BTreeMap::<String, Document>::new();
    for form in Form::all() {
        let root = if form.group().is_empty() { "api" } else { "apis" };
        let path = format!("{root}/{}", form.api_version());
        documents.entry(path.clone()).or_default().add(form, &path);
    }
    let to_json = |document: Document| {
        json!({
            "openapi": "3.0.0",
            "info": {"title": "Boss", "version": env!("CARGO_PKG_VERSION")},
            "paths": document.paths,
            "components": {"schemas": document.schemas},
        })
    };
    documents.into_iter().map(|(path, document)| (path, to_json(document))).collect()
}

#[derive(Default)]
struct Document {
    paths: Map<String, Value>,
    schemas: Map<String, Value>,
}

impl Document {
    fn add(&mut self, form: Form, root: &str) {
        let kind = form.kind();
        let gvk = json!({"group": form.group(), "version": form.version(), "kind": kind.as_str()});
        let schema = self.reference(form.message());
        self.schemas[&format!("{PREFIX}{}", form.message().name)][GVK] = json!([gvk]);
        let operation = |action: &str| operation(action, &gvk, &schema);
        let scope = if kind.is_namespaced() { "namespaces/{namespace}/" } else { "" };
        let collection = format!("/{root}/{scope}{}", kind.plural());
        let mut parameters: Vec<Value> =
            kind.is_namespaced().then(|| parameter("namespace", "path")).into_iter().collect();
        let collection_item =
            json!({"get": operation("list"), "post": operation("post"), "parameters": parameters});
        parameters.push(parameter("name", "path"));
        let object_item = json!({
            "get": operation("get"), "put": operation("put"), "patch": operation("patch"),
            "delete": operation("delete"), "parameters": parameters,
        });
        self.paths.insert(format!("{collection}/{{name}}"), object_item);
        self.paths.insert(collection, collection_item);
    }

    /// Adds the message and every message that it references to the document, and returns a
    /// reference to it.
    fn reference(&mut self, message: &Message) -> Value {
        let name = format!("{PREFIX}{}", message.name);
        if !self.schemas.contains_key(&name) {
            self.schemas.insert(name.clone(), Value::Null);
            let schema = self.object(message);
            self.schemas.insert(name.clone(), schema);
        }
        json!({"$ref": format!("#/components/schemas/{name}")})
    }

    fn object(&mut self, message: &Message) -> Value {
        let mut schema = json!({"type": "object"});
        if !message.description.is_empty() {
            schema["description"] = message.description.into();
        }
        for (name, field) in &message.fields {
            let mut property = self.type_schema(&field.field_type);
            let description = description(message, name, field);
            if !description.is_empty() {
                property["description"] = description.into();
            }
            add_merge_rules(message, name, &field.field_type, &mut property);
            // Clients need this default to identify the items of a list of ports.
            if *name == "protocol" && matches!(message.name, "ContainerPort" | "ServicePort") {
                property["default"] = "TCP".into();
            }
            schema["properties"][*name] = property;
        }
        if let Some(field) = &message.additional {
            schema["additionalProperties"] = self.type_schema(&field.field_type);
        }
        schema
    }

    fn type_schema(&mut self, value_type: &Type) -> Value {
        match value_type {
            Type::String => json!({"type": "string"}),
            Type::Bytes => json!({"type": "string", "format": "byte"}),
            Type::Boolean => json!({"type": "boolean"}),
            Type::Int32 => json!({"type": "integer", "format": "int32"}),
            Type::Integer => json!({"type": "integer"}),
            Type::Long | Type::IntOrString => self.string_or("IntOrString", "integer"),
            Type::Quantity => self.string_or("Quantity", "number"),
            Type::Time | Type::MicroTime => json!({"type": "string", "format": "date-time"}),
            Type::Any => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
            Type::List(item) => json!({"type": "array", "items": self.type_schema(item)}),
            Type::Map(item) => {
                json!({"type": "object", "additionalProperties": self.type_schema(item)})
            }
            // A description next to a plain `$ref` would be ignored.
            Type::Named(schema, name) => json!({"allOf": [self.reference(schema.message(name))]}),
            Type::Inline(message) => self.object(message),
        }
    }

    /// Returns a schema that accepts a string or a value of the type `other`.
    fn string_or(&mut self, name: &str, other: &str) -> Value {
        let name = format!("{PREFIX}{name}");
        let reference = json!({"$ref": format!("#/components/schemas/{name}")});
        self.schemas.insert(name, json!({"oneOf": [{"type": other}, {"type": "string"}]}));
        json!({"allOf": [reference]})
    }
}

fn description(message: &Message, name: &str, field: &Field) -> String {
    let note = match (field.origin, kubernetes::what_becomes(message.name, name)) {
        (Origin::Extension, _) => "A Boss extension.".to_owned(),
        (Origin::Alias, _) => "An alias of another field.".to_owned(),
        (Origin::KubernetesOnly(Fate::Derived), _) => "Read-only.".to_owned(),
        (_, Some(Becomes::Refused(reason))) => format!("Refused by Boss: it {reason}."),
        (Origin::KubernetesOnly(_), _) | (_, Some(Becomes::WithoutEffect(_))) => {
            "Stored, but has no effect in Boss.".to_owned()
        }
        (_, Some(Becomes::Honoured) | None) => String::new(),
    };
    format!("{note} {}", field.description).trim().to_owned()
}

fn add_merge_rules(message: &Message, name: &str, field_type: &Type, property: &mut Value) {
    let has =
        |field: &str| field_type.item_message().is_some_and(|item| item.fields.contains_key(field));
    // The lists in the rules of a NetworkPolicy and in endpoints are atomic.
    let key = keys::for_list(name).find(|key| {
        has(key.field)
            && !message.name.starts_with("NetworkPolicy")
            && !message.name.starts_with("Endpoint")
    });
    let mut strategies = Vec::new();
    if let Some(key) = key {
        let fields: Vec<_> =
            [key.field].into_iter().chain(key.second.map(|second| second.0)).collect();
        property["x-kubernetes-list-type"] = "map".into();
        property["x-kubernetes-list-map-keys"] = fields.into();
        property["x-kubernetes-patch-merge-key"] = key.field.into();
        strategies.push("merge");
    } else if keys::is_set(name) && message.name == "ObjectMeta" {
        property["x-kubernetes-list-type"] = "set".into();
        strategies.push("merge");
    } else if matches!(field_type, Type::List(_)) {
        property["x-kubernetes-list-type"] = "atomic".into();
    }
    if keys::retains_keys(name) && !matches!(field_type, Type::String) {
        strategies.push("retainKeys");
    }
    if !strategies.is_empty() {
        property["x-kubernetes-patch-strategy"] = strategies.join(",").into();
    }
}

fn operation(action: &str, gvk: &Value, schema: &Value) -> Value {
    let object = json!({"application/json": {"schema": schema}});
    let mut response = json!({"description": "OK"});
    if !matches!(action, "list" | "delete") {
        response["content"] = object.clone();
    }
    let mut operation = json!({"x-kubernetes-action": action, "responses": {"200": response}});
    operation[GVK] = gvk.clone();
    let patch = |content_type| (content_type, json!({"schema": {"type": "object"}}));
    let (names, content): (&[&str], _) = match action {
        "list" => (&["continue", "fieldSelector", "labelSelector", "limit", "watch"], None),
        "delete" => (&["dryRun", "gracePeriodSeconds", "propagationPolicy"], None),
        "post" | "put" => (&["dryRun", "fieldManager", "fieldValidation"], Some(object)),
        "patch" => (
            &["dryRun", "fieldManager", "fieldValidation", "force"],
            Some(PATCH_TYPES.into_iter().map(patch).collect()),
        ),
        _ => (&[], None),
    };
    operation["parameters"] = names.iter().map(|name| parameter(name, "query")).collect();
    if let Some(content) = content {
        operation["requestBody"] = json!({"content": content, "required": true});
    }
    operation
}

fn parameter(name: &str, location: &str) -> Value {
    json!({"name": name, "in": location, "required": location == "path", "schema": {"type": "string"}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_resolves_within_its_document() {
        for (path, document) in documents() {
            let text = document.to_string();
            for rest in text.split("\"#/components/schemas/").skip(1) {
                let name = rest.split('"').next().unwrap();
                assert!(document["components"]["schemas"][name].is_object(), "{path}: {name}");
            }
        }
    }

    #[test]
    fn fields_document_their_effect_in_boss_and_their_merge_strategy() {
        let document = &documents()["apis/apps/v1"];
        let patch = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        let gvk = json!({"group": "apps", "version": "v1", "kind": "Deployment"});
        assert_eq!(patch["patch"][GVK], gvk);
        let fields = &document["components"]["schemas"]["dev.boss.v1.PodSpec"]["properties"];
        for (field, expected) in [
            ("setHostnameAsFQDN", "no effect"),
            ("resourceClaims", "Refused"),
            ("sandboxClass", "extension"),
            ("dnsPolicy", "ClusterFirst"),
        ] {
            assert!(fields[field]["description"].as_str().unwrap().contains(expected), "{field}");
        }
        assert_eq!(fields["volumes"]["x-kubernetes-patch-strategy"], "merge,retainKeys");
        assert_eq!(fields["containers"]["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(fields["tolerations"]["x-kubernetes-list-type"], "atomic");
    }
}
