//! Tests that each write is serialized as one plain JSON object, regardless of the previous write's
//! caller.

use boss_proto::{
    raft::v1::{Admitted, Create, Delete, PolicyResult, Update},
    v1::{ConfigMap, ObjectMeta},
};
use proptest::{
    collection::vec,
    option,
    prelude::*,
    sample::{Index, select},
};

use super::*;
use crate::audit::lines::CallerFields;

/// A line as `serde_json` serializes it in one call.
#[derive(Serialize)]
struct ReferenceLine<'a> {
    #[serde(flatten)]
    header: WriteHeader,
    #[serde(flatten)]
    caller: CallerFields<'a>,
    #[serde(flatten)]
    details: WriteDetails<'a>,
}

fn entry(
    index: u64,
    level: Level,
    (operations, results): (Vec<Operation>, Vec<OperationResult>),
) -> Entry {
    let command = Some(Arc::new(Command { format: 1, proposed_at_ms: 7, operations }));
    Entry { position: Position { term: 2, index }, command, results, level, bytes: 0 }
}

fn reference_lines(entry: &Entry) -> Vec<String> {
    let operations = entry.command.iter().flat_map(|command| &command.operations);
    let recorded = operations
        .zip(&entry.results)
        .enumerate()
        .filter(|(_, (_, outcome))| outcome.result != "readmit");
    let line = |(ordinal, (operation, result)): (usize, (&Operation, &OperationResult))| {
        let caller = CallerFields::from_caller(operation.caller.as_ref().unwrap_or(&NO_CALLER));
        let details = entry.details(result, operation, &[]);
        serde_json::to_string(&ReferenceLine { header: entry.header(ordinal), caller, details })
            .unwrap()
    };
    recorded.map(line).collect()
}

fn serialized_lines(entries: &[Entry]) -> Vec<String> {
    let mut lines = Lines::default();
    for entry in entries {
        entry.write(&[], &mut lines);
        // Request records are interleaved with writes, and do not change the cached caller.
        lines.push("{}");
    }
    lines.iter().map(|line| std::str::from_utf8(line).unwrap().to_owned()).collect()
}

/// Generates text with characters that JSON escapes or uses as syntax.
fn any_text() -> impl Strategy<Value = String> {
    vec(select(&['a', 'ö', '"', '\\', '\n', '\u{1}', '{', '}', ','][..]), 0..5)
        .prop_map(String::from_iter)
}

fn any_caller() -> impl Strategy<Value = Caller> {
    let texts = (any_text(), any_text(), any_text(), any_text());
    (texts, vec(any_text(), 0..3)).prop_map(
        |((username, uid, token_id, certificate_serial), groups)| Caller {
            username,
            uid,
            groups,
            token_id,
            certificate_serial,
            ..Caller::default()
        },
    )
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let policy = (any_text(), any_text()).prop_map(|(policy, message)| {
        let result = "warned".to_owned();
        PolicyResult { policy, result, message }
    });
    let admitted = (any_text(), vec(policy, 0..2))
        .prop_map(|(allowed_by, policies)| Admitted { allowed_by, policies });
    (option::of(admitted), any_text(), any_text()).prop_map(|(admitted, name, value)| {
        let metadata =
            Some(ObjectMeta { name, namespace: "default".to_owned(), ..ObjectMeta::default() });
        let object = ConfigMap {
            metadata,
            data: [("key".to_owned(), value)].into(),
            ..ConfigMap::default()
        };
        let action = Some(Action::Update(Update { object: Some(object.into()) }));
        Operation { admitted, action, ..Operation::default() }
    })
}

/// Operations, each with the index of its caller and its result.
type GeneratedOperations = Vec<(Operation, Index, String)>;

/// Generates entries whose operations come from a few callers, which may be absent.
fn any_entries() -> impl Strategy<Value = Vec<Entry>> {
    let result = prop_oneof![Just("done".to_owned()), Just("readmit".to_owned()), any_text()];
    let level = select(&[Level::Metadata, Level::Request][..]);
    let operations = vec((any_operation(), any::<Index>(), result), 0..6);
    (vec(option::of(any_caller()), 1..4), vec((operations, level), 1..4)).prop_map(
        |(callers, entries)| {
            let to_entry = |(index, (operations, level)): (u64, (GeneratedOperations, Level))| {
                let operations = operations.into_iter().map(|(operation, caller, result)| {
                    let operation = Operation { caller: caller.get(&callers).clone(), ..operation };
                    (operation, OperationResult { result: Cow::Owned(result), revision: 9 })
                });
                entry(index, level, operations.unzip())
            };
            (1..).zip(entries).map(to_entry).collect()
        },
    )
}

proptest! {
    #[test]
    fn each_write_is_serialized_as_one_plain_json_object(entries in any_entries()) {
        let plain = entries.iter().flat_map(|entry| reference_lines(entry).into_iter().chain(["{}".to_owned()]));
        prop_assert_eq!(serialized_lines(&entries), plain.collect::<Vec<_>>());
    }
}

#[test]
fn a_line_has_the_header_then_the_caller_then_the_details() {
    let caller = Caller {
        username: "rita".to_owned(),
        uid: "user:rita".to_owned(),
        groups: vec!["devs".to_owned()],
        token_id: "t1".to_owned(),
        certificate_serial: "0a".to_owned(),
        ..Caller::default()
    };
    let policy = PolicyResult {
        policy: "p".to_owned(),
        result: "warned".to_owned(),
        message: "m".to_owned(),
    };
    let key = Some(Key::new(Kind::Pod, "default", "web").to_proto());
    let operation = Operation {
        caller: Some(caller),
        admitted: Some(Admitted {
            allowed_by: "RoleBinding editors".to_owned(),
            policies: vec![policy],
        }),
        action: Some(Action::Delete(Delete { key, ..Delete::default() })),
        ..Operation::default()
    };
    let result = OperationResult { result: Cow::Borrowed("done"), revision: 9 };
    let line = concat!(
        r#"{"time":7,"index":3,"term":2,"type":"write","ordinal":0,"#,
        r#""user":"rita","uid":"user:rita","groups":["devs"],"token":"t1","certificate":"0a","#,
        r#""verb":"delete","object":"pods/default/web","allowedBy":"RoleBinding editors","#,
        r#""policies":[{"policy":"p","result":"warned","message":"m"}],"result":"done","revision":9}"#,
    );
    assert_eq!(
        serialized_lines(&[entry(3, Level::Metadata, (vec![operation], vec![result]))])[0],
        line
    );
}

#[test]
fn a_submitted_object_is_named_like_its_key() {
    for kind in Kind::ALL {
        let mut object = Object::empty(kind);
        let object_name_of = |object: &Object| {
            let action = Some(Action::Create(Create { object: Some(object.clone()) }));
            describe(&Operation { action, ..Operation::default() }).1
        };
        assert_eq!(object_name_of(&object), "", "the object has no name");
        let namespace = if kind.is_namespaced() { "a" } else { "" };
        *object.metadata_mut().unwrap() = ObjectMeta {
            name: "x".to_owned(),
            namespace: namespace.to_owned(),
            ..ObjectMeta::default()
        };
        assert_eq!(object_name_of(&object), key_name(&object.key().unwrap()));
    }
}

#[test]
fn the_updates_of_a_pod_are_told_apart() {
    for (annotations, spec, expected) in [
        ("", "runState: Hibernated", "Hibernated"),
        ("", "runState: Stopped", "Stopped"),
        ("boss.dev/move: id/", "runState: Running", "Moved"),
        ("", "moveRequest: {id: id}", "Moved"),
        ("", "recovery: {reset: true}", "Reset"),
        ("", "recovery: {reset: true, storageSnapshot: s}", "Restored"),
        ("boss.dev/rollback: uid/s", "recovery: {reset: true}", "Restored"),
    ] {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, annotations: {{{annotations}}}}}\nspec: {{{spec}}}"
        );
        let update = Update { object: manifest::from_yaml(&text).unwrap().pop() };
        let operation = Operation { action: Some(Action::Update(update)), ..Operation::default() };
        assert_eq!(requested_pod_state(&operation), expected);
    }
}
