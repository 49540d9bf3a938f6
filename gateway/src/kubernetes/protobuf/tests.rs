//! Tests of the protobuf decoder. The corpus holds request bodies of kubectl 1.34.

use std::path::{Path, PathBuf};

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::json;

use super::*;

pub(super) fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus/protobuf")
}

fn read(name: &str) -> Value {
    to_json(&std::fs::read(corpus().join(name)).unwrap()).unwrap()
}

fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(bytes.len() as u64, &mut field);
    [&field, bytes].concat()
}

fn body(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
    [MAGIC, &field(1, &type_meta), &field(2, object)].concat()
}

#[test]
fn zero_values_are_kept_only_for_pointer_fields() {
    let labels = json!({ "app": "web" });
    let container =
        json!({ "name": "busybox", "image": "busybox", "ports": [{ "containerPort": 80 }] });
    let template =
        json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
    let expected = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web", "labels": labels },
        "spec": { "replicas": 0, "selector": { "matchLabels": labels }, "template": template },
    });
    assert_eq!(read("deployments"), expected);
}

#[test]
fn special_types_use_their_custom_json_encoding() {
    let ports = &read("services")["spec"]["ports"];
    assert_eq!((&ports[0]["targetPort"], &ports[1]["targetPort"]), (&json!("http"), &json!(8080)));
    assert_eq!(read("secrets")["data"], json!({ "a": "Yg==", "empty": "" }));
    assert_eq!(read("resourcequotas")["spec"]["hard"], json!({ "cpu": "500m" }));
    assert_eq!(read("token")["spec"]["boundObjectRef"]["uid"], "u");
    let created = to_json(&body("v1", "Pod", &field(1, &field(8, &[8, 60])))).unwrap();
    assert_eq!(created["metadata"]["creationTimestamp"], "1970-01-01T00:01:00Z");
}

#[test]
fn inlined_messages_are_flattened_into_their_parent() {
    let volume = [field(1, b"v"), field(2, &field(2, b""))].concat();
    let pod = to_json(&body("v1", "Pod", &field(2, &field(1, &volume)))).unwrap();
    assert_eq!(pod["spec"]["volumes"], json!([{ "name": "v", "emptyDir": {} }]));
}

#[test]
fn bad_bodies_are_errors() {
    assert_eq!(to_json(b"{}"), Err(Error::Malformed));
    assert_eq!(to_json(&body("v1", "Pod", &[0x0a, 0xff])), Err(Error::Malformed));
    assert_eq!(to_json(&body("x/v1", "Y", b"")), Err(Error::UnknownKind("x/v1.Y".into())));
    let containers = field(2, b"").repeat(VALUES_MAX);
    assert_eq!(to_json(&body("v1", "Pod", &field(2, &containers))), Err(Error::TooManyValues));
}

#[test]
fn schemas_are_decoded_up_to_a_depth_limit() {
    let nested = |depth: usize| {
        let maximum = [&[(9 << 3) | 1][..], &10_f64.to_le_bytes()].concat();
        let schema = (0..depth).fold(maximum, |inner, _| field(24, &field(1, &inner)));
        to_json(&body("apiextensions.k8s.io/v1", "JSONSchemaProps", &schema))
    };
    assert_eq!(nested(2).unwrap()["items"], json!({"items": {"maximum": 10}}));
    assert_eq!(nested(SCHEMA_DEPTH_MAX + 1), Err(Error::TooDeep));
}
