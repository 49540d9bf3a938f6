//! Tests of manifest parsing and of each kind of error.

use proptest::{collection::btree_map, prelude::*};

use super::*;
use crate::object::Resource;

const POD: &str = r#"
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: hello
  namespace: default
  labels: { app: hello, on: "yes" }
  creationTimestamp: 2026-11-22T00:00:00Z
spec:
  sandboxClass: process
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      command: [/bin/sh, -c, 'sleep 1']
      env:
        - { name: A, value: "1" }
"#;

fn problem(text: &str) -> Problem {
    from_yaml(text).expect_err("the manifest must be rejected").problem
}

/// Returns the sample pod with the first occurrence of `from` replaced by `to`.
fn pod_with(from: &str, to: &str) -> String {
    assert!(POD.contains(from), "{from}");
    POD.replacen(from, to, 1)
}

#[test]
fn a_manifest_becomes_the_message_of_its_kind() {
    let objects = from_yaml(POD).unwrap();
    let pod = v1::Pod::from_object(&objects[0]).unwrap();
    assert_eq!(pod.metadata.as_ref().unwrap().labels["on"], "yes");
    let spec = pod.spec.as_ref().unwrap();
    assert_eq!(spec.termination_grace_period_seconds, Some(0));
    assert_eq!(spec.containers[0].command, ["/bin/sh", "-c", "sleep 1"]);
}

#[test]
fn several_documents_are_read_in_order_and_empty_ones_skipped() {
    let text = format!(
        "---\n{POD}\n---\n# nothing\n---\napiVersion: boss.dev/v1\nkind: Namespace\nmetadata: {{name: x}}\n---\n"
    );
    let kinds: Vec<_> =
        from_yaml(&text).unwrap().iter().map(|object| object.kind().unwrap()).collect();
    assert_eq!(kinds, [Kind::Pod, Kind::Namespace]);
    assert_eq!(from_yaml(""), Ok(Vec::new()));
}

#[test]
fn a_bad_document_does_not_hide_the_others() {
    let text = format!("{POD}---\nkind: Pod\n---\n{POD}");
    let results: Vec<_> = documents(&text).collect();
    assert_eq!(results.len(), 3);
    assert_eq!(
        results[1],
        Err(Error { document: 2, problem: Problem::Missing { path: "apiVersion" } })
    );
    assert!(results[2].is_ok());
}

#[test]
fn a_text_with_a_syntax_error_yields_no_objects() {
    let stray =
        "  apiVersion: boss.dev/v1\n  kind: ConfigMap\n  metadata: {name: x}\ndata: {a: b}\n";
    for (text, document) in [
        (format!("{POD}---\na: [b\n---\n{POD}"), 2),
        // The first three lines form a complete document. Storing it would delete the data.
        (stray.to_owned(), 1),
        (format!("{POD}---\n{stray}"), 2),
        (format!("{}]", pod_with("hello", "x")), 1),
        ("{\"apiVersion\":\"boss.dev/v1\",\"kind\":\"Pod\"}\n{\"kind\":".to_owned(), 2),
    ] {
        let results: Vec<_> = documents(&text).collect();
        let [Err(error)] = &results[..] else { panic!("{text}: {results:?}") };
        assert_eq!(error.document, document, "{text}: {error}");
        assert!(matches!(error.problem, Problem::Syntax { .. }), "{error:?}");
        assert!(value_from_yaml(&text).is_err(), "{text}");
    }
}

#[test]
fn an_empty_section_is_treated_as_absent() {
    let text = "
apiVersion: boss.dev/v1
kind: Pod
metadata: { name: x, labels: , annotations: null, creationTimestamp: }
spec:
  nodeSelector:
  hostUsers:
  resources: { limits: { cpu: } }
  containers:
  - name: main
    args:
    env: [{ name: A, value: }]
    securityContext: ~
status:
";
    let short = "
apiVersion: boss.dev/v1
kind: Pod
metadata: { name: x }
spec: { resources: { limits: {} }, containers: [{ name: main, env: [{ name: A }] }] }
";
    assert_eq!(from_yaml(text), from_yaml(short));
    for empty in ["args: [a, ~]", "env:\n      -\n      - { name: A }"] {
        let error = problem(&pod_with("command: [/bin/sh, -c, 'sleep 1']", empty));
        assert!(matches!(error, Problem::WrongType { .. } | Problem::DuplicateField { .. }));
    }
    let error = problem(&pod_with("on: \"yes\"", "on: "));
    assert_eq!(error.field(), Some("metadata.labels.on"), "{error}");
}

#[test]
fn quantities_can_be_plain_numbers_but_other_strings_cannot() {
    let limits = |text: &str| {
        let text = pod_with("spec:", &format!("spec:\n  resources: {{ limits: {{ {text} }} }}"));
        let object = from_yaml(&text).unwrap().remove(0);
        let spec = v1::Pod::from_object(&object).unwrap().spec.clone().unwrap();
        let limits = spec.resources.unwrap().limits.unwrap();
        (limits.cpu, limits.memory)
    };
    for (text, cpu, memory) in [
        ("cpu: 2, memory: 64Mi", "2", "64Mi"),
        ("cpu: 0.5, memory: 5.0", "0.5", "5"),
        ("cpu: \"1\", memory: 1e9", "1", "1000000000"),
        ("cpu: 0.00001", "0.00001", ""),
    ] {
        assert_eq!(limits(text), (cpu.to_owned(), memory.to_owned()), "{text}");
    }
    let quota = "apiVersion: boss.dev/v1\nkind: ResourceQuota\nmetadata: { name: x }\n\
                 spec: { hard: { pods: 10, requests.cpu: 1.5 } }\n";
    let value = to_value(&from_yaml(quota).unwrap()[0]);
    assert_eq!(value["spec"]["hard"], serde_json::json!({ "pods": "10", "requests.cpu": "1.5" }));
    // The trailing zero would be lost.
    let error = problem(&pod_with("on: \"yes\"", "version: 1.10"));
    assert!(error.to_string().contains("put it in quotes"), "{error}");
}

#[test]
fn whole_numbers_can_be_written_in_each_unambiguous_way() {
    let seconds = |text: &str| {
        let text = pod_with("Seconds: 0", &format!("Seconds: {text}"));
        let objects = from_yaml(&text).map_err(|error| error.to_string())?;
        let spec = v1::Pod::from_object(&objects[0]).unwrap().spec.clone().unwrap();
        Ok::<_, String>(spec.termination_grace_period_seconds)
    };
    for (text, number) in [("5.0", 5), ("\"5\"", 5), ("1e2", 100), ("0x10", 16), ("5", 5)] {
        assert_eq!(seconds(text), Ok(Some(number)), "{text}");
    }
    for text in ["1.5", "-1", "010", "abc", "[1]", "true"] {
        let problem = seconds(text).unwrap_err();
        assert!(problem.contains("expected a whole number from 0 to 4294967295"), "{problem}");
    }
    let volume = |mode: &str| {
        let volume =
            format!("volumes: [{{ name: v, configMap: {{ name: c, defaultMode: {mode} }} }}]");
        let objects = from_yaml(&pod_with("spec:", &format!("spec:\n  {volume}"))).unwrap();
        to_value(&objects[0])["spec"]["volumes"][0]["configMap"]["defaultMode"].clone()
    };
    for mode in ["0644", "0o644", "\"0644\"", "420"] {
        assert_eq!(volume(mode), 0o644, "{mode}");
    }
}

#[test]
fn local_tags_and_long_integers_are_read_as_in_release_0_5() {
    use serde_json::json;
    for (text, expected) in [
        ("!str 1", json!("1")),
        ("!<!str> true", json!("true")),
        ("!map {é: !seq [!int '1', !float 1, !bool true]}", json!({"é": [1, 1.0, true]})),
        ("[!null , !binary aGk=, '!str 1']", json!([null, "hi", "!str 1"])),
        ("!!float 007", json!(7.0)),
        ("0x1234567890abcdef12", json!("0x1234567890abcdef12")),
        ("-9_223_372_036_854_775_809", json!("-9_223_372_036_854_775_809")),
        ("[&a 18446744073709551616, *a]", json!([2f64.powi(64), 2f64.powi(64)])),
        ("[0xffffffffffffffff, !str 1]", json!([u64::MAX, "1"])),
        ("{18446744073709551616: !str 1}", json!({"18446744073709551616": "1"})),
    ] {
        let documents = yaml::parse_documents(&format!("a: 1\n---\na: {text} # !str\n"));
        assert_eq!(documents.unwrap(), [json!({"a": 1}), json!({"a": expected})], "{text}");
    }
    assert!(matches!(problem("a: !str 1\nb: !Ref c"), Problem::Syntax { line: 2, .. }));
}

#[test]
fn base64_can_be_wrapped_across_lines() {
    let text = "apiVersion: boss.dev/v1\nkind: Secret\nmetadata: { name: x }\n\
                data:\n  a: |\n    aGVs\n    bG8=\n  b: \"aGVs\\r\\nbG8=\"\n";
    let value = to_value(&from_yaml(text).unwrap()[0]);
    assert_eq!(value["data"], serde_json::json!({ "a": "aGVsbG8=", "b": "aGVsbG8=" }));
}

#[test]
fn a_list_and_concatenated_json_objects_are_read_as_documents() {
    let objects = from_yaml(&format!("{POD}---\n{}", pod_with("hello", "other"))).unwrap();
    let list = to_list(&objects);
    assert_eq!((&list["kind"], &list["apiVersion"]), (&"List".into(), &API_VERSION.into()));
    let json = |value: &Value| value.to_string();
    let several = format!("{}\n{}", to_json(&objects[0]), json(&to_value(&objects[1])));
    let mut old = list.clone();
    old.as_object_mut().unwrap().retain(|name, _| name == "items");
    for text in [json(&list), format!("{list:#}\n"), value_to_yaml(&list), several, json(&old)] {
        assert_eq!(from_yaml(&text).as_ref(), Ok(&objects), "{text}");
    }
    assert_eq!(from_yaml("kind: List\nitems:\n"), Ok(Vec::new()));
    let bad = "kind: List\nitems: [{ apiVersion: boss.dev/v1, kind: Pod, spec: { x: 1 } }]";
    assert!(problem(bad).to_string().starts_with("items[0]: spec.x: unknown field"));
}

#[test]
fn byte_order_marks_and_crlf_line_endings_are_accepted() {
    let objects = from_yaml(POD).unwrap();
    let windows = POD.replace('\n', "\r\n");
    for text in [format!("\u{feff}{POD}"), windows.clone(), format!("\u{feff}{windows}")] {
        assert_eq!(from_yaml(&text).as_ref(), Ok(&objects));
    }
    let two = format!("\u{feff}{windows}---\r\n\u{feff}{windows}\u{feff}---\r\n{windows}");
    assert_eq!(from_yaml(&two).unwrap().len(), 3);
    let json = format!("\u{feff}{}", to_json(&objects[0]));
    assert_eq!(from_json(json.as_bytes()).as_ref(), Ok(&objects[0]));
    assert_eq!(from_yaml(&json).as_ref(), Ok(&objects));
    // A byte order mark at the start of a user's string is preserved.
    let text =
        "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata: {name: x}\ndata: {a: \"\u{feff}b\"}";
    assert_eq!(to_value(&from_yaml(text).unwrap()[0])["data"]["a"], "\u{feff}b");
}

#[test]
fn the_error_for_tab_indentation_mentions_tabs() {
    let error = problem(&pod_with("  name: hello", "\tname: hello")).to_string();
    assert!(error.contains("line 5") && error.contains("indent with spaces"), "{error}");
}

#[test]
fn explicit_zero_values_are_included_in_an_apply() {
    let text = "apiVersion: boss.dev/v1\nkind: RoleBinding\nmetadata: { name: x, labels: {} }\n\
                roleRef: { kind: Role, name: y }\nsubjects: []\n";
    let parsed: Vec<_> = manifests(text).collect::<Result<_, _>>().unwrap();
    let sent = parsed[0].to_apply();
    assert_eq!(sent["subjects"], serde_json::json!([]));
    assert_eq!(sent["metadata"], serde_json::json!({ "name": "x", "labels": {} }));
    assert_eq!(from_value(sent).as_ref(), Ok(&parsed[0].object));
    let node = "apiVersion: boss.dev/v1\nkind: Node\nmetadata: { name: x }\n\
                spec: { unschedulable: false, taints: }\n";
    let parsed: Vec<_> = manifests(node).collect::<Result<_, _>>().unwrap();
    assert_eq!(parsed[0].to_apply()["spec"], serde_json::json!({ "unschedulable": false }));
}

#[test]
fn an_unknown_field_is_named_with_its_path() {
    let check = |text: String, path: &str, expected_suggestion: Option<&str>| match problem(&text) {
        Problem::UnknownField { path: found, meant: suggested, possible } => {
            assert_eq!(found, path);
            assert_eq!(suggested.as_deref(), expected_suggestion);
            assert!(possible.iter().all(|name| !name.contains('_')), "{possible:?}");
        }
        other => panic!("{other:?}"),
    };
    check(pod_with("spec:", "extra: 1\nspec:"), "extra", None);
    check(pod_with("sandboxClass", "sandBoxClas"), "spec.sandBoxClas", Some("sandboxClass"));
    check(pod_with("      command", "      comand"), "spec.containers[0].comand", Some("command"));
    check(
        pod_with("value: \"1\"", "vaule: \"1\""),
        "spec.containers[0].env[0].vaule",
        Some("value"),
    );
    check(pod_with("  name: hello", "  name: hello\n  zone: x"), "metadata.zone", None);
}

#[test]
fn a_wrong_type_is_named_with_its_path() {
    let check = |text: String, path: &str| match problem(&text) {
        Problem::WrongType { path: found, problem } => {
            assert_eq!(found, path);
            assert!(problem.contains("expected"), "{problem}");
        }
        other => panic!("{other:?}"),
    };
    check(pod_with("name: hello", "name: 123"), "metadata.name");
    check(pod_with("name: hello", "name: true"), "metadata.name");
    check(pod_with("name: hello", "name: [a]"), "metadata.name");
    check(pod_with("app: hello", "app: 1.5"), "metadata.labels.app");
    check(pod_with("value: \"1\"", "value: 1"), "spec.containers[0].env[0].value");
    check(
        pod_with("command: [/bin/sh, -c, 'sleep 1']", "command: sleep"),
        "spec.containers[0].command",
    );
    check(pod_with("/bin/sh, -c", "/bin/sh, 5"), "spec.containers[0].command[1]");
    check(pod_with("spec:\n  sandboxClass: process", "spec: fast\nstatus:"), "spec");
    check(pod_with("kind: Pod", "kind: [Pod]"), "kind");
}

#[test]
fn a_number_out_of_range_is_refused_with_its_path() {
    for number in ["-1", "4294967296", "1.5", "abc", "99999999999999999999999999"] {
        let error = problem(&pod_with("Seconds: 0", &format!("Seconds: {number}")));
        assert_eq!(
            error.field(),
            Some("spec.terminationGracePeriodSeconds"),
            "{number}: {error:?}"
        );
    }
}

#[test]
fn each_other_bad_input_has_its_own_error() {
    assert!(matches!(problem("just text"), Problem::NotAnObject { .. }));
    assert!(matches!(problem("- a\n- b"), Problem::NotAnObject { .. }));
    assert_eq!(problem(&pod_with("kind: Pod\n", "")), Problem::Missing { path: "kind" });
    assert!(matches!(problem(&pod_with("kind: Pod", "kind: Pot")), Problem::UnknownKind(_)));
    assert!(
        matches!(problem(&pod_with("boss.dev/v1", "boss.dev/v2")), Problem::UnknownVersion { found } if found == "boss.dev/v2")
    );
    assert!(matches!(
        problem(&pod_with("  name: hello", "  name: hello\n  name: other")),
        Problem::DuplicateField { line: 6, field, .. } if field == "name"
    ));
    assert!(matches!(
        problem(&pod_with("app: hello,", "app: hello, app: other,")),
        Problem::DuplicateField { .. }
    ));
    assert!(matches!(problem("a: \"unclosed"), Problem::Syntax { line: 1, .. }));
    assert!(matches!(problem("a: b: c"), Problem::Syntax { .. }));
    assert!(matches!(problem("a: *nothing"), Problem::Syntax { .. }));
    assert!(matches!(problem("a: !!custom b"), Problem::Syntax { .. }));
    assert!(matches!(problem("a: .nan"), Problem::Syntax { .. }));
}

#[test]
fn both_spellings_of_one_field_are_refused() {
    let error =
        problem(&pod_with("sandboxClass: process", "sandboxClass: process\n  sandbox_class: vm"));
    assert!(
        matches!(&error, Problem::WrongType { problem, .. } if problem.contains("duplicate field")),
        "{error:?}"
    );
}

#[test]
fn alias_bombs_and_deep_nesting_are_rejected() {
    let mut bomb = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x]\n");
    for level in 1..12 {
        let items = vec![format!("*a{}", level - 1); 9].join(", ");
        bomb.push_str(&format!("a{level}: &a{level} [{items}]\n"));
    }
    assert!(matches!(problem(&bomb), Problem::TooComplex { .. }), "{:?}", problem(&bomb));
    let deep = format!("a: {}{}", "[".repeat(5_000), "]".repeat(5_000));
    assert!(matches!(problem(&deep), Problem::TooComplex { .. } | Problem::Syntax { .. }));
    assert!(from_json(deep.trim_start_matches("a: ").as_bytes()).is_err());
}

#[test]
fn a_text_or_object_over_the_limit_is_refused() {
    let text = " ".repeat(MANIFEST_BYTES_MAX + 1);
    assert!(matches!(problem(&text), Problem::FileTooLarge { .. }));
    assert!(matches!(
        from_json(text.as_bytes()).unwrap_err().problem,
        Problem::FileTooLarge { .. }
    ));
    let object = |len: usize| pod_with("value: \"1\"", &format!("value: {}", "x".repeat(len)));
    let spare_bytes = crate::size::bytes_max(&from_yaml(POD).unwrap()[0])
        - from_yaml(POD).unwrap()[0].encoded_len();
    assert!(from_yaml(&object(spare_bytes - 100)).is_ok());
    assert!(matches!(problem(&object(spare_bytes + 1)), Problem::ObjectTooLarge { .. }));
}

#[test]
fn json_is_as_strict_as_yaml() {
    let good = to_json(&from_yaml(POD).unwrap()[0]);
    assert_eq!(from_json(good.as_bytes()).unwrap(), from_yaml(POD).unwrap()[0]);
    let json_problem = |text: &str| from_json(text.as_bytes()).unwrap_err().problem;
    let twice = json_problem(
        r#"{"apiVersion":"boss.dev/v1","kind":"Pod","metadata":{"name":"a","name":"b"}}"#,
    );
    assert!(matches!(twice, Problem::DuplicateField { line: 1, field, .. } if field == "name"));
    assert!(matches!(json_problem("{"), Problem::Syntax { line: 1, .. }));
    assert!(matches!(json_problem("[]"), Problem::NotAnObject { .. }));
    assert!(matches!(
        json_problem(r#"{"apiVersion":"boss.dev/v1","kind":"Pod"} x"#),
        Problem::Syntax { .. }
    ));
}

#[test]
fn times_are_written_with_z_and_user_text_is_left_alone() {
    let text = pod_with("on: \"yes\"", "startTime: \"2026+00:00\"");
    let value = to_value(&from_yaml(&text.replace("labels", "annotations")).unwrap()[0]);
    assert_eq!(value["metadata"]["creationTimestamp"], "2026-11-22T00:00:00Z");
    assert_eq!(value["metadata"]["annotations"]["startTime"], "2026+00:00");
}

#[test]
fn config_map_keys_are_not_treated_as_field_names() {
    let text = "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata: { name: x }\n\
                data: { startTime: 2026+00:00, kind: Pod }\nbinaryData: { b: AAE= }\n";
    let object = from_yaml(text).unwrap().remove(0);
    let value = to_value(&object);
    assert_eq!(value["data"]["startTime"], "2026+00:00");
    assert_eq!(value["binaryData"]["b"], "AAE=");
    let Some(Body::ConfigMap(map)) = &object.body else { panic!("{object:?}") };
    assert_eq!(map.binary_data["b"].as_ref(), [0, 1]);
    assert_eq!(from_yaml(&to_yaml(&object)).unwrap(), [object]);
}

#[test]
fn every_kind_round_trips_through_yaml_and_json() {
    for kind in Kind::ALL {
        let text = format!("apiVersion: boss.dev/v1\nkind: {kind}\nmetadata:\n  name: x\n");
        let object = from_yaml(&text).unwrap().remove(0);
        assert_eq!(object.kind(), Some(kind));
        assert_eq!(from_yaml(&to_yaml(&object)).unwrap(), std::slice::from_ref(&object));
        assert_eq!(from_json(to_json(&object).as_bytes()).unwrap(), object);
    }
}

proptest! {
    #[test]
    fn any_text_in_an_object_round_trips_through_yaml_and_json(
        name: String,
        annotations in btree_map(any::<String>(), any::<String>(), 0..4),
        args in proptest::collection::vec(any::<String>(), 0..4),
        tricky in "[-~?:,#&*!|>'\"%@` \n\ttruefalsenull0-9.]{0,12}",
        seconds in proptest::option::of(any::<u32>()),
        revision: u64,
    ) {
        let metadata = v1::ObjectMeta { name, annotations, resource_version: revision, ..Default::default() };
        let container = v1::Container { args, working_dir: tricky, ..Default::default() };
        let spec = v1::PodSpec { containers: vec![container], termination_grace_period_seconds: seconds, ..Default::default() };
        let object = v1::Pod { metadata: Some(metadata), spec: Some(spec), ..Default::default() }.into_object();
        prop_assert_eq!(from_json(to_json(&object).as_bytes()).unwrap(), object.clone());
        prop_assert_eq!(from_yaml(&to_yaml(&object)).unwrap(), vec![object]);
    }

    #[test]
    fn the_parser_never_panics(text: String) {
        let _ = from_yaml(&text);
        let _ = from_json(text.as_bytes());
    }
}
