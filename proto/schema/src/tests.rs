//! Tests of compiling schemas and applying them to objects.

use proptest::prelude::*;
use serde_json::json;

use super::*;

fn compile_spec(spec: &Value) -> Result<Schema, Vec<FieldError>> {
    Schema::compile(&json!({"type": "object", "properties": {"spec": spec}}))
}

fn messages(errors: &[FieldError]) -> String {
    errors.iter().map(FieldError::to_string).collect::<Vec<_>>().join("\n")
}

fn check(spec: &Value, new: Value, old: Option<Value>) -> String {
    let old = old.map(|old| json!({"spec": old}));
    messages(&compile_spec(spec).unwrap().validate(&json!({"spec": new}), old.as_ref()))
}

fn with_rule(mut spec: Value, rule: &str) -> Value {
    spec["x-kubernetes-validations"] = json!([{"rule": rule}]);
    spec
}

fn nested_schema() -> Schema {
    let spec = json!({"type": "object", "properties": {
        "a": {"type": "integer", "default": 1},
        "b": {"type": "array", "items": {"type": "object", "properties": {
            "a": {"type": "string", "nullable": true, "default": "x"},
            "b": {"type": "string"},
        }}},
        "c": {"x-kubernetes-preserve-unknown-fields": true},
    }});
    compile_spec(&with_rule(spec, "self.a > 0")).unwrap()
}

#[test]
fn unknown_fields_are_pruned_and_missing_ones_defaulted() {
    let schema = nested_schema();
    let mut object = json!({"metadata": {"name": "n"}, "spec": {
        "a": null, "b": [{"a": null, "b": null}, {"z": 1}], "c": {"z": 1},
    }});
    assert_eq!(schema.prune(&mut object), ["spec.b[1].z"]);
    assert!(schema.apply_defaults(&mut object));
    let spec = json!({"a": 1, "b": [{"a": null}, {"a": "x"}], "c": {"z": 1}});
    assert_eq!(object, json!({"metadata": {"name": "n"}, "spec": spec}));
}

#[test]
fn an_error_does_not_repeat_a_long_key() {
    let spec = json!({"type": "object", "additionalProperties": {"type": "string"}});
    let message = check(&spec, json!({"k".repeat(100_000): 1}), None);
    assert!((1..1_000).contains(&message.len()), "{}", message.len());
}

#[test]
fn each_keyword_accepts_and_rejects_values() {
    let cases = json!([
        [{"type": "integer"}, 1.0, 1.5, "must be of type integer"],
        [{"x-kubernetes-int-or-string": true}, "1%", true, "integer,string"],
        [{"type": "number", "maximum": 2, "exclusiveMaximum": true}, 1, 2, "less than 2"],
        [{"type": "number", "multipleOf": 0.1}, 0.3, 0.35, "multiple of 0.1"],
        [{"type": "string", "maxLength": 1}, "ä", "ab", "Too long"],
        [{"type": "string", "enum": ["a"]}, "a", "b", "supported values: \"a\""],
        [{"type": "string", "format": "date"}, "2026-02-28", "2026-02-30", "type date"],
        [{"type": "string", "format": "hostname"}, "a.test", "a b", "type hostname"],
        [{"type": "string", "format": "uri"}, "a://b", "b", "type uri"],
        [{"type": "string", "pattern": r"^[\w-.&&[]+{}\<$"}, "a-.&[{}<", "ä{}<", "should match"],
        [{"type": "string", "pattern": r"^[+--a-c-[:digit:]]{2}$"}, ",1", "dd", "should match"],
        [{"type": "object", "required": ["a"]}, {"a": 1}, {}, "spec.a: Required value"],
        [{"type": "integer", "oneOf": [{"minimum": 1}, {"minimum": 2}]}, 1, 2, "(oneOf)"],
        [{"type": "array", "items": {"type": "integer"}, "x-kubernetes-list-type": "set"},
            [1, 2], [1, 1], "spec[1]: Duplicate value: 1"],
    ]);
    for case in cases.as_array().unwrap() {
        assert_eq!(check(&case[0], case[1].clone(), None), "", "{case}");
        let message = check(&case[0], case[2].clone(), None);
        assert!(message.contains(case[3].as_str().unwrap()), "{case}: {message}");
    }
}

#[test]
fn an_update_matches_items_by_key_and_may_keep_invalid_values() {
    let size = with_rule(json!({"type": "integer", "maximum": 9}), "self >= oldSelf");
    let spec = json!({
        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": {"type": "object", "required": ["name"], "properties": {
            "name": {"type": "string"}, "size": size,
        }},
    });
    let old = json!([{"name": "a", "size": 20}, {"name": "b", "size": 2}]);
    let new = |size| json!([{"name": "b", "size": size}, {"name": "a", "size": 20}]);
    assert_eq!(check(&spec, new(3), Some(old.clone())), "");
    let message = check(&spec, new(1), Some(old));
    assert_eq!(message, "spec[0].size: Invalid value: 1: failed rule: self >= oldSelf");
}

#[test]
fn a_rule_chooses_its_field_reason_and_message() {
    let spec = json!({
        "type": "object",
        "properties": {"ttl": {"type": "string", "format": "duration"}},
        "x-kubernetes-validations": [{
            "rule": "oldSelf.hasValue() || self.ttl < duration('1h')", "optionalOldSelf": true,
            "fieldPath": ".ttl", "reason": "FieldValueForbidden",
            "messageExpression": "string(self.ttl.getHours()) + ' hours'",
        }],
    });
    assert_eq!(check(&spec, json!({"ttl": "2h"}), None), "spec.ttl: Forbidden: 2 hours");
    assert_eq!(check(&spec, json!({"ttl": "2h"}), Some(json!({}))), "");
}

#[test]
fn an_invalid_large_deep_or_costly_schema_is_refused() {
    let string = json!({"type": "string"});
    let list = |items| json!({"type": "array", "items": items});
    let fields =
        Value::from_iter((0..compile::NODES_MAX).map(|at| (at.to_string(), string.clone())));
    for (spec, expected) in [
        (json!({}), "properties[spec].type: Required value"),
        (json!({"type": "array"}), "items: Required value"),
        (json!({"type": "string", "$ref": "a"}), "$ref: Forbidden"),
        (json!({"type": "string", "default": 1}), "default: Invalid value"),
        (json!({"type": "string", "pattern": "("}), "valid regular expression"),
        (json!({"type": "object", "properties": fields}), "more than 50000 fields"),
        ((0..compile::DEPTH_MAX).fold(string.clone(), |inner, _| list(inner)), "50 levels"),
        (with_rule(json!({"type": "object"}), "self.a > 1"), "undefined field 'a'"),
        (with_rule(string.clone(), "self == 1"), "no matching overload"),
        (with_rule(string.clone(), "self"), "must evaluate to a bool"),
        (with_rule(string.clone(), "self.shout()"), "undeclared reference to 'shout'"),
        (list(with_rule(string.clone(), "self == oldSelf")), "oldSelf cannot be used"),
        (with_rule(list(string.clone()), "self.all(x, x.contains('a'))"), "exceeds budget"),
    ] {
        let message = messages(&compile_spec(&spec).unwrap_err());
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

#[test]
fn constraints_have_a_cost_limit_too() {
    let spec =
        json!({"type": "array", "items": {"type": "integer", "enum": Value::from_iter(0..10_000)}});
    assert_eq!(check(&spec, vec![0; 100].into(), None), "");
    assert!(check(&spec, vec![0; 2000].into(), None).contains("cost limit"));
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf =
        prop_oneof![Just(Value::Null), (-2..3).prop_map(Value::from), Just(Value::from("text")),];
    leaf.prop_recursive(4, 32, 4, |inner| {
        let key = prop::sample::select(vec!["a", "b", "c", "z"]);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((key, inner), 0..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn a_stored_object_can_be_written_back_unchanged(spec in any_json()) {
        let schema = nested_schema();
        let mut object = json!({"spec": spec});
        schema.prune(&mut object);
        schema.apply_defaults(&mut object);
        let stored = object.clone();
        prop_assert!(schema.prune(&mut object).is_empty());
        prop_assert!(!schema.apply_defaults(&mut object));
        prop_assert_eq!(&object, &stored);
        prop_assert_eq!(schema.validate(&object, Some(&stored)), []);
    }
}
