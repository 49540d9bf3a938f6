//! Tests each rule of the JSON mapping on a message that needs it.

use serde::{Serialize, de::DeserializeOwned};

use crate::v1;

fn round_trip<M: Serialize + DeserializeOwned>(text: &str) -> String {
    match serde_json::from_str::<M>(text) {
        Ok(message) => serde_json::to_string(&message).unwrap(),
        Err(error) => error.to_string().split(" at line ").next().unwrap().to_owned(),
    }
}

#[test]
fn fields_are_read_by_either_name_and_written_in_order_without_defaults() {
    assert_eq!(
        round_trip::<v1::ContainerPort>(r#"{"host_ip":"::1","hostPort":0,"containerPort":"80"}"#),
        r#"{"containerPort":80,"hostIP":"::1"}"#
    );
}

#[test]
fn bytes_times_and_large_numbers_are_strings() {
    let text = r#"{"metadata":{"resourceVersion":7,"creationTimestamp":"2027-01-02T03:04:05Z"},
        "data":{"b":"_w","a":"YQ=="}}"#;
    let secret: serde_json::Value = round_trip::<v1::Secret>(text).parse().unwrap();
    assert_eq!(secret["metadata"]["resourceVersion"], "7");
    assert_eq!(secret["metadata"]["creationTimestamp"], "2027-01-02T03:04:05+00:00");
    assert_eq!(secret["data"].to_string(), r#"{"a":"YQ==","b":"/w=="}"#);
}

#[test]
fn an_optional_field_keeps_its_zero_and_only_such_a_field_may_be_null() {
    let zero = r#"{"replicas":0}"#;
    assert_eq!(round_trip::<v1::DeploymentSpec>(zero), zero);
    assert_eq!(round_trip::<v1::DeploymentSpec>(r#"{"replicas":null,"template":null}"#), "{}");
    assert_eq!(
        round_trip::<v1::Container>(r#"{"args":null}"#),
        "invalid type: null, expected a sequence"
    );
}

#[test]
fn a_field_and_a_oneof_can_be_set_only_once() {
    assert_eq!(
        round_trip::<v1::ContainerPort>(r#"{"hostPort":1,"host_port":2}"#),
        "duplicate field `hostPort`"
    );
    let responses = round_trip::<v1::WatchResponse>;
    assert_eq!(responses(r#"{"event":{},"bookmark":{}}"#), "duplicate field `bookmark`");
    assert_eq!(responses(r#"{"event":null,"bookmark":{}}"#), r#"{"bookmark":{}}"#);
}

#[test]
fn an_enum_is_read_by_name_or_number_and_written_by_name() {
    let name = r#""CONSISTENCY_LOCAL""#;
    assert_eq!([name, "1"].map(round_trip::<v1::Consistency>), [name; 2]);
    assert!(round_trip::<v1::Consistency>("9").starts_with("invalid value: integer `9`"));
    assert!(round_trip::<v1::WatchEvent>(r#"{"type":"x"}"#).starts_with("unknown variant `x`"));
    assert!(serde_json::to_string(&v1::WatchEvent { r#type: 9, ..Default::default() }).is_err());
}

#[test]
fn an_unknown_field_is_reported_with_the_known_ones() {
    assert_eq!(
        round_trip::<v1::WatchResponse>(r#"{"evnet":{}}"#),
        "unknown field `evnet`, expected `event` or `bookmark`"
    );
}
