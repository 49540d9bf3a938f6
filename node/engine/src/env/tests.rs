//! Tests of variable resolution and its error messages.

use boss_proto::{key::Key, manifest, v1::object::Body};

use super::*;

const CANARY: &str = "canary-91";

fn container(fields: &str) -> v1::Container {
    let text = format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{containers: [{{name: main, {fields}}}]}}"
    );
    match manifest::from_yaml(&text).unwrap().remove(0).body {
        Some(Body::Pod(pod)) => pod.spec.unwrap().containers.remove(0),
        other => panic!("{other:?}"),
    }
}

fn fetched_objects() -> FetchedObjects {
    let content = |pairs: &[(&str, &'static [u8])]| {
        Some(
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), Bytes::from_static(value)))
                .collect(),
        )
    };
    [
        (
            Key::new(Kind::Secret, "n", "s"),
            content(&[("token", CANARY.as_bytes()), ("raw", b"\xff"), ("zero", b"a\0b")]),
        ),
        (
            Key::new(Kind::ConfigMap, "n", "m"),
            content(&[("A", b"1"), ("app.conf", b"x"), ("B", b"2")]),
        ),
        (Key::new(Kind::Secret, "n", "gone"), None),
    ]
    .into()
}

fn resolve_fields(fields: &str) -> Result<Vec<String>, String> {
    let values =
        collect("n", &container(fields), &fetched_objects()).map_err(|error| error.to_string())?;
    Ok(values.iter().map(|(name, value)| format!("{name}={value}")).collect())
}

#[test]
fn variables_come_from_keys_and_whole_objects_and_env_takes_precedence() {
    let token = "env: [{name: T, valueFrom: {secretKeyRef: {name: s, key: token}}}]";
    assert_eq!(resolve_fields(token).unwrap(), [format!("T={CANARY}")]);
    let fields = "envFrom: [{prefix: P_, configMapRef: {name: m}}, {configMapRef: {name: m}}], env: [{name: A, value: x},
               {name: B, valueFrom: {secretKeyRef: {name: s, key: token}}}]";
    assert_eq!(
        resolve_fields(fields).unwrap(),
        [&*format!("B={CANARY}"), "P_A=1", "P_B=2", "P_app.conf=x", "app.conf=x"]
    );
    assert_eq!(
        resolve_fields("env: [{name: A, value: x}]").unwrap(),
        Vec::<String>::new(),
        "literal values are not included"
    );
}

#[test]
fn env_from_accepts_any_prefix_and_skips_binary_files() {
    let resolve_source =
        |source: &str| resolve_fields(&format!("envFrom: [{{prefix: '1-', {source}}}]")).unwrap();
    assert_eq!(resolve_source("configMapRef: {name: m}"), ["1-A=1", "1-B=2", "1-app.conf=x"]);
    assert_eq!(resolve_source("secretRef: {name: s}"), [format!("1-token={CANARY}")]);
}

#[test]
fn a_missing_object_or_key_is_named_unless_it_is_optional() {
    let resolve_key = |name: &str, key: &str, extra_fields: &str| {
        resolve_fields(&format!(
            "env: [{{name: T, valueFrom: {{secretKeyRef: {{name: {name}, key: {key}{extra_fields}}}}}}}]"
        ))
    };
    assert_eq!(
        resolve_key("gone", "k", "").unwrap_err(),
        "Secret gone does not exist: create it, and the pod starts automatically"
    );
    assert_eq!(
        resolve_key("s", "pin", "").unwrap_err(),
        "Secret s has no key \"pin\": add it, and the pod starts automatically"
    );
    for (name, key) in [("gone", "k"), ("s", "pin")] {
        assert_eq!(resolve_key(name, key, ", optional: true").unwrap(), Vec::<String>::new());
    }
    assert_eq!(
        resolve_fields("envFrom: [{secretRef: {name: gone}}]").unwrap_err(),
        "Secret gone does not exist: create it, and the pod starts automatically"
    );
    assert_eq!(
        resolve_fields("envFrom: [{secretRef: {name: gone, optional: true}}]").unwrap(),
        Vec::<String>::new()
    );
}

#[test]
fn a_binary_or_oversized_value_is_rejected_without_showing_it() {
    for key in ["raw", "zero"] {
        let fields =
            format!("env: [{{name: T, valueFrom: {{secretKeyRef: {{name: s, key: {key}}}}}}}]");
        let problem = resolve_fields(&fields).unwrap_err();
        assert_eq!(
            problem,
            format!(
                "key \"{key}\" of Secret s is not text, so it cannot be an environment variable"
            )
        );
    }
    let resolve_bytes = |bytes: usize| {
        let mut large = fetched_objects();
        let content = [("token".to_owned(), Bytes::from(vec![b'x'; bytes]))].into();
        large.insert(Key::new(Kind::Secret, "n", "s"), Some(content));
        let fields = "env: [{name: T, valueFrom: {secretKeyRef: {name: s, key: token}}}]";
        collect("n", &container(fields), &large)
    };
    // The name counts, too.
    assert!(resolve_bytes(SANDBOX_VALUES_BYTES_MAX - 1).is_ok());
    let problem = resolve_bytes(SANDBOX_VALUES_BYTES_MAX).unwrap_err().to_string();
    assert!(
        problem.contains(&SANDBOX_VALUES_BYTES_MAX.to_string()) && !problem.contains("xxx"),
        "{problem}"
    );
}
