//! Encodes OpenAPI v2 in the protobuf form that client-go requests: the messages of gnostic's `OpenAPIv2.proto`.
//!
//! kubectl, Helm and Argo CD validate objects against this form, and one schema that they cannot read makes them reject the whole
//! document. So it has only the keywords that they use, and whatever they would validate more strictly than the server has no type.

use prost::Message;
use serde_json::Value;

use super::{GVK, OWN_PREFIX};

#[derive(Message)]
struct Document {
    #[prost(string, tag = "1")]
    swagger: String,
    #[prost(message, optional, tag = "2")]
    info: Option<Info>,
    #[prost(message, optional, tag = "9")]
    definitions: Option<Definitions>,
}

#[derive(Message)]
struct Info {
    #[prost(string, tag = "1")]
    title: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Message)]
struct Definitions {
    /// Encoded `NamedSchema` messages, which take less memory than the messages.
    #[prost(bytes = "vec", repeated, tag = "1")]
    schemas: Vec<Vec<u8>>,
}

#[derive(Message)]
struct Properties {
    #[prost(message, repeated, tag = "1")]
    schemas: Vec<NamedSchema>,
}

#[derive(Message)]
struct NamedSchema {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Schema>,
}

#[derive(Message)]
struct Schema {
    #[prost(string, tag = "1")]
    reference: String,
    #[prost(string, tag = "2")]
    format: String,
    #[prost(string, tag = "4")]
    description: String,
    #[prost(message, optional, tag = "5")]
    default_value: Option<Any>,
    #[prost(string, repeated, tag = "19")]
    required: Vec<String>,
    #[prost(message, optional, tag = "21")]
    additional_properties: Option<SchemaItem>,
    #[prost(message, optional, tag = "22")]
    value_type: Option<TypeItem>,
    #[prost(message, optional, tag = "23")]
    items: Option<SchemaItem>,
    #[prost(message, optional, tag = "25")]
    properties: Option<Properties>,
    #[prost(message, repeated, tag = "31")]
    extensions: Vec<NamedAny>,
}

#[derive(Message)]
struct SchemaItem {
    #[prost(message, repeated, tag = "1")]
    schemas: Vec<Schema>,
}

#[derive(Message)]
struct TypeItem {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Message)]
struct NamedAny {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Any>,
}

#[derive(Message)]
struct Any {
    #[prost(string, tag = "2")]
    yaml: String,
}

/// Encodes a document with these definitions.
pub fn encode(version: String, definitions: impl Iterator<Item = (String, Value)>) -> Vec<u8> {
    let encode_definition = |(name, mut definition): (String, Value)| {
        // An export from Kubernetes has status fields that Boss lacks, and that the server ignores.
        if name.starts_with(OWN_PREFIX)
            && definition.get(GVK).is_some()
            && let Some(status) = definition.pointer_mut("/properties/status")
        {
            *status = Value::Null;
        }
        NamedSchema { name, value: Some(schema(&definition)) }.encode_to_vec()
    };
    let document = Document {
        swagger: "2.0".to_owned(),
        info: Some(Info { title: "Boss".to_owned(), version }),
        definitions: Some(Definitions { schemas: definitions.map(encode_definition).collect() }),
    };
    document.encode_to_vec()
}

fn schema(source: &Value) -> Schema {
    let text = |keyword: &str| source[keyword].as_str().unwrap_or_default().to_owned();
    let any = |value: &Value| Any { yaml: value.to_string() };
    let keywords = source.as_object().into_iter().flatten();
    let extensions = keywords
        .filter(|(name, _)| name.starts_with("x-kubernetes-") && !name.ends_with("validations"))
        .map(|(name, value)| NamedAny { name: name.clone(), value: Some(any(value)) });
    // Clients need defaults for the keys of lists. Other characters may not be valid in YAML.
    let is_key = |value: &&Value| {
        let is_printable = |text: &str| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        value.is_i64() || value.is_boolean() || value.as_str().is_some_and(is_printable)
    };
    let untyped = Schema {
        reference: text("$ref"),
        description: text("description"),
        default_value: source.get("default").filter(is_key).map(any),
        extensions: extensions.collect(),
        ..Schema::default()
    };
    if !has_closed_type(source) {
        return untyped;
    }
    let item = |keyword: &str| {
        let inner = source.get(keyword).filter(|inner| inner.is_object());
        inner.map(|inner| SchemaItem { schemas: vec![schema(inner)] })
    };
    let property = |(name, inner): (&String, &Value)| NamedSchema {
        name: name.clone(),
        value: Some(schema(inner)),
    };
    // Clients ignore `additionalProperties` next to `properties`.
    let is_map = source.get("additionalProperties").is_some_and(|inner| *inner != false);
    let properties = source["properties"].as_object().filter(|_| !is_map);
    let is_required = |name: &&str| {
        let inner = &source["properties"][*name];
        inner.get("default").is_none() && inner["x-nullable"] != true
    };
    let required = source["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    Schema {
        format: text("format"),
        required: required.filter(is_required).map(str::to_owned).collect(),
        additional_properties: item("additionalProperties"),
        value_type: Some(TypeItem { name: text("type") }),
        items: item("items"),
        properties: properties
            .map(|all| Properties { schemas: all.iter().map(property).collect() }),
        ..untyped
    }
}

/// Returns whether the schema's type and properties describe every valid value.
fn has_closed_type(source: &Value) -> bool {
    let is_open = ["x-kubernetes-preserve-unknown-fields", "x-kubernetes-embedded-resource"]
        .iter()
        .any(|keyword| source[*keyword] == true);
    // Clients reject null in lists and maps.
    let has_nulls = ["items", "additionalProperties"]
        .iter()
        .any(|keyword| source[*keyword]["x-nullable"] == true);
    let is_complete = match source["type"].as_str() {
        Some("array") => source["items"].is_object(),
        Some("boolean" | "integer" | "number" | "object" | "string") => true,
        _ => false,
    };
    is_complete && !is_open && !has_nulls
}
