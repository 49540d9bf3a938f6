//! The OpenAPI v3 document of custom resources.

use serde_json::{Value, json};

use super::{Document, GVK, operation, parameter};
use crate::{custom::CustomForm, schema::Schema};

/// Returns one document that describes all these forms.
#[must_use]
pub fn custom_document(forms: &[CustomForm]) -> Value {
    let mut document = Document::default();
    forms.iter().for_each(|form| document.add_custom(form));
    let mut value = json!({"openapi": "3.0.0", "info": {"title": "Boss", "version": env!("CARGO_PKG_VERSION")}});
    value["paths"] = document.paths.into();
    value["components"]["schemas"] = document.schemas.into();
    value
}

impl Document {
    fn add_custom(&mut self, form: &CustomForm) {
        let definition = form.definition();
        let (version, kind) = (&form.version().name, &definition.names.kind);
        let gvk = json!({"group": definition.group, "version": version, "kind": kind});
        let mut schema = form.schema_source();
        schema[GVK] = json!([gvk]);
        let properties = &mut schema["properties"];
        properties["apiVersion"] = json!({"type": "string"});
        properties["kind"] = json!({"type": "string"});
        properties["metadata"] =
            json!({"allOf": [self.reference(Schema::Kubernetes.message("ObjectMeta"))]});
        let domain: Vec<_> = definition.group.rsplit('.').collect();
        let name = format!("{}.{version}.{kind}", domain.join("."));
        let reference = json!({"$ref": format!("#/components/schemas/{name}")});
        self.schemas.insert(name, schema);

        let operation = |action: &str| operation(action, &gvk, &reference);
        let mut patch = operation("patch");
        // kubectl chooses its patch type by this list.
        if let Value::Object(types) = &mut patch["requestBody"]["content"] {
            types.retain(|name, _| !name.contains("strategic"));
        }
        let (scope, mut parameters) = if definition.is_namespaced() {
            ("namespaces/{namespace}/", vec![parameter("namespace", "path")])
        } else {
            ("", Vec::new())
        };
        let collection = format!("/apis/{}/{scope}{}", form.api_version(), definition.names.plural);
        self.paths.insert(
            collection.clone(),
            json!({"get": operation("list"), "post": operation("post"), "parameters": parameters}),
        );
        parameters.push(parameter("name", "path"));
        let item = json!({
            "get": operation("get"), "put": operation("put"), "patch": patch,
            "delete": operation("delete"), "parameters": parameters,
        });
        self.paths.insert(format!("{collection}/{{name}}"), item);
    }
}
