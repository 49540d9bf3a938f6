//! Tests of the audit log on real files: what is recorded, what is not, and the behavior with a
//! full disk.

use std::fs;

use boss_base::{clock::SystemClock, journal};
use boss_proto::{
    raft::v1::{
        Admitted, Caller, Command, Create, Operation, PolicyResult, Txn, Update, operation::Action,
    },
    v1::{AuditHead, AuditHeadSpec, ConfigMap, Object, ObjectMeta},
};
use boss_raft_state::Rejection;
use prost::Message;
use serde_json::Value;
use tempfile::TempDir;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

fn settings(directory: &TempDir) -> Settings {
    Settings {
        level: Level::Metadata,
        reads: false,
        directory: directory.path().join("audit"),
        limits: Limits { file_bytes: 1 << 20, files_max: 4, total_bytes: 1 << 30 },
        when_full: WhenFull::Drop,
        redact: Vec::new(),
    }
}

fn config_map(name: &str) -> Object {
    let metadata = ObjectMeta {
        name: name.to_owned(),
        namespace: "default".to_owned(),
        ..ObjectMeta::default()
    };
    let data = [("password".to_owned(), "hunter2".to_owned())].into();
    ConfigMap { metadata: Some(metadata), data, ..ConfigMap::default() }.into()
}

fn command(name: &str) -> Arc<Command> {
    let caller =
        Caller { username: "rita".to_owned(), uid: "user:rita".to_owned(), ..Caller::default() };
    let operation = Operation {
        caller: Some(caller),
        admitted: Some(Admitted {
            allowed_by: "RoleBinding editors".to_owned(),
            policies: Vec::new(),
        }),
        action: Some(Action::Create(Create { object: Some(config_map(name)) })),
        ..Operation::default()
    };
    Arc::new(Command { format: 1, proposed_at_ms: 7, operations: vec![operation] })
}

fn logged(command: &Arc<Command>) -> LoggedCommand<'_> {
    LoggedCommand { command, bytes: command.encoded_len() }
}

fn position(index: u64) -> Position {
    Position { term: 2, index }
}

/// Exports a rejected write.
fn export_rejected_write(audit: &Audit, index: u64) {
    let outcomes = [Outcome::Rejected(Rejection::NotFound)];
    audit.exporter().unwrap().applied(position(index), Some(logged(&command("a"))), &outcomes);
}

fn lines(settings: &Settings) -> Vec<Value> {
    let paths = journal::paths(&settings.directory).unwrap();
    let texts = paths.into_iter().map(|(_, path)| fs::read_to_string(path).unwrap());
    texts
        .flat_map(|text| {
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<_>>()
        })
        .collect()
}

async fn wait_until_exported(audit: &Audit, index: u64) {
    let mut exported = audit.exporter().unwrap().exported();
    let reached = exported.wait_for(|at| at.index >= index);
    tokio::time::timeout(TIMEOUT, reached)
        .await
        .expect("the entry is exported in time")
        .expect("the writer is running");
}

fn start(settings: &Settings) -> (Audit, Tasks) {
    let tasks = Tasks::new();
    (Audit::start(settings.clone(), Arc::new(SystemClock), &tasks).unwrap(), tasks)
}

async fn stop(tasks: Tasks) {
    tasks.stop(TIMEOUT).await.expect("the writer stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_recorded_with_caller_verb_object_decision_and_result() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory);
    let (audit, tasks) = start(&settings);
    let exporter = audit.exporter().unwrap();
    let refused = Outcome::Rejected(Rejection::NotFound);
    exporter.applied(position(1), Some(logged(&command("a"))), &[refused]);
    exporter.applied(position(2), None, &[]);
    wait_until_exported(&audit, 2).await;
    let lines = lines(&settings);
    assert_eq!(lines.len(), 1, "{lines:?}");
    for (field, value) in [
        ("type", "write"),
        ("user", "rita"),
        ("verb", "create"),
        ("object", "configmaps/default/a"),
        ("allowedBy", "RoleBinding editors"),
        ("result", "refused: it does not exist"),
    ] {
        assert_eq!(lines[0][field], value, "{field}");
    }
    assert!(lines[0].get("request").is_none(), "metadata holds no content");
    stop(tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn content_is_recorded_on_demand_and_never_for_redacted_kinds() {
    for (redact, has_content) in [(Vec::new(), true), (vec![Kind::ConfigMap], false)] {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings { level: Level::Request, redact, ..settings(&directory) };
        let (audit, tasks) = start(&settings);
        export_rejected_write(&audit, 1);
        wait_until_exported(&audit, 1).await;
        assert_eq!(lines(&settings)[0]["request"].to_string().contains("hunter2"), has_content);
        stop(tasks).await;
    }
}

/// Returns the record of one rejected operation.
async fn record_of(level: Level, operation: Operation) -> Value {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings { level, ..settings(&directory) };
    let (audit, tasks) = start(&settings);
    let command = Arc::new(Command { format: 1, proposed_at_ms: 7, operations: vec![operation] });
    audit.exporter().unwrap().applied(
        position(1),
        Some(logged(&command)),
        &[Outcome::Rejected(Rejection::NotFound)],
    );
    wait_until_exported(&audit, 1).await;
    stop(tasks).await;
    lines(&settings).remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_of_a_transaction_is_recorded_like_a_single_write() {
    let mut part = command("a").operations[0].clone();
    let finding = PolicyResult {
        policy: "images".into(),
        result: "audited".into(),
        message: "an old one".into(),
    };
    part.admitted.as_mut().unwrap().policies.push(finding);
    for (level, has_content) in [(Level::Metadata, false), (Level::Request, true)] {
        let single = record_of(level, part.clone()).await;
        let txn = Txn { failure: vec![part.clone()], ..Txn::default() };
        let in_transaction =
            record_of(level, Operation { action: Some(Action::Txn(txn)), ..Operation::default() })
                .await;
        for field in ["verb", "object", "allowedBy", "policies", "request"] {
            assert_eq!(in_transaction["operations"][0][field], single[field], "{field}");
        }
        assert_eq!(single["policies"][0]["message"], "an old one");
        assert_eq!(single["request"].to_string().contains("hunter2"), has_content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_heads_of_other_servers_are_recorded_at_every_level() {
    let metadata = Some(ObjectMeta { name: "server-2".into(), ..ObjectMeta::default() });
    let spec =
        Some(AuditHeadSpec { server_id: 2, hash: "f00d".into(), ..AuditHeadSpec::default() });
    let object = Some(AuditHead { metadata, spec, ..AuditHead::default() }.into());
    let action = Some(Action::Update(Update { object }));
    let record = record_of(Level::Metadata, Operation { action, ..Operation::default() }).await;
    assert_eq!(
        (&record["object"], &record["request"]["spec"]["hash"]),
        (&"auditheads/server-2".into(), &"f00d".into())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restart_nothing_is_recorded_twice_and_a_gap_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory);
    for first in [1, 2, 3] {
        let (audit, tasks) = start(&settings);
        (first..=3).for_each(|index| export_rejected_write(&audit, index));
        wait_until_exported(&audit, 3).await;
        stop(tasks).await;
    }
    assert_eq!(lines(&settings).len(), 3);
    let (audit, tasks) = start(&settings);
    audit.exporter().unwrap().begins_after(position(9));
    wait_until_exported(&audit, 9).await;
    let last = lines(&settings).pop().unwrap();
    assert_eq!(
        (&last["type"], &last["after"], &last["index"]),
        (&"gap".into(), &3.into(), &9.into())
    );
    stop(tasks).await;
    let verified = journal::verify(&settings.directory, &[]).unwrap();
    assert_eq!((verified.head.sequence, verified.problems), (4, Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_drops_and_counts_or_blocks_as_configured() {
    for when_full in [WhenFull::Drop, WhenFull::Block] {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings { when_full, ..settings(&directory) };
        let (audit, tasks) = start(&settings);
        block_first_file(&settings);
        export_rejected_write(&audit, 1);
        let state = async {
            loop {
                let state = audit.state().unwrap();
                if !state.problem.is_empty() {
                    break state;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, state).await.expect("the failure is reported");
        match when_full {
            WhenFull::Drop => {
                wait_until_exported(&audit, 1).await;
                assert_eq!((audit.state().unwrap().dropped, audit.block_reason()), (1, None));
            }
            WhenFull::Block => {
                assert!(audit.block_reason().unwrap().contains("cannot be written"));
                assert_eq!(audit.exporter().unwrap().exported().borrow().index, 0);
            }
        }
        // Make the file writable again.
        fs::remove_dir(settings.directory.join("00000000000000000001.jsonl")).unwrap();
        export_rejected_write(&audit, 2);
        wait_until_exported(&audit, 2).await;
        let lines = lines(&settings);
        let types: Vec<_> = lines.iter().map(|line| line["type"].as_str().unwrap()).collect();
        let expected =
            if when_full == WhenFull::Drop { ["dropped", "write"] } else { ["write", "write"] };
        assert_eq!(types, expected);
        assert_eq!(audit.block_reason(), None);
        stop(tasks).await;
    }
}

#[tokio::test]
async fn the_queue_for_a_stalled_disk_is_also_limited_in_bytes() {
    let mut large = Command::clone(&command("a"));
    if let Some(Action::Create(create)) = &mut large.operations[0].action {
        let data = [("value".to_owned(), "x".repeat(200 << 10))].into();
        create.object = Some(ConfigMap { data, ..ConfigMap::default() }.into());
    }
    let large = Arc::new(large);
    let outcomes = [Outcome::Rejected(Rejection::NotFound)];
    let entry_bytes =
        Item::entry(position(1), Some(logged(&large)), &outcomes, Level::Metadata).bytes();
    let capacity = (AUDIT_QUEUE_BYTES_MAX / entry_bytes) as u64;
    for when_full in [WhenFull::Drop, WhenFull::Block] {
        let directory = tempfile::tempdir().unwrap();
        // The queue is never drained.
        let (queue, _items) = mpsc::channel(QUEUE_MAX);
        let shared = Arc::new(AuditInner {
            level: Level::Metadata,
            reads: false,
            when_full,
            queue,
            exported: watch::Sender::new(Position::default()),
            state: Arc::default(),
            archive: Archive::new(directory.path().to_owned(), Tasks::new()),
        });
        let audit = Audit(Some(Arc::clone(&shared)));
        (1..=capacity)
            .for_each(|index| shared.applied(position(index), Some(logged(&large)), &outcomes));
        assert_eq!((audit.state().unwrap().dropped, audit.block_reason()), (0, None));
        assert!(futures_util::poll!(shared.wait_for_capacity()).is_ready());

        shared.applied(position(capacity + 1), Some(logged(&large)), &outcomes);
        let dropped = audit.state().unwrap().dropped;
        let waits = futures_util::poll!(shared.wait_for_capacity()).is_pending();
        let is_blocked = audit.block_reason().is_some();
        let expected =
            if when_full == WhenFull::Drop { (1, false, false) } else { (0, true, true) };
        assert_eq!((dropped, waits, is_blocked), expected, "{when_full:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_that_callers_control_are_truncated() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory);
    let (audit, tasks) = start(&settings);
    let long = "n".repeat(1 << 20);
    audit.record_call(Call {
        object: long.clone(),
        message: long,
        code: "INVALID_ARGUMENT",
        ..Call::default()
    });
    audit.exporter().unwrap().applied(position(1), None, &[]);
    wait_until_exported(&audit, 1).await;
    let record = lines(&settings).pop().unwrap().to_string();
    assert!(record.contains("nnn") && record.len() < 2_000, "{} bytes", record.len());
    stop(tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_rejections_is_partly_recorded_and_partly_counted() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory);
    let (audit, tasks) = start(&settings);
    for _ in 0..1_000 {
        audit.record_call(Call {
            uid: "user:eve".to_owned(),
            code: "PERMISSION_DENIED",
            ..Call::default()
        });
    }
    // Use the journal reader, because the writer may be in the middle of a line.
    let read = || journal::Reader::after(settings.directory.clone(), 0).read(1 << 20).unwrap();
    let recorded = async {
        loop {
            let lines: Vec<Value> =
                read().iter().map(|line| serde_json::from_str(line).unwrap()).collect();
            let total: u64 = lines.iter().map(|line| line["count"].as_u64().unwrap_or(1)).sum();
            if total == 1_000 {
                break lines;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let recorded = tokio::time::timeout(TIMEOUT, recorded)
        .await
        .expect("every rejection is recorded or counted");
    assert!(recorded.len() < 200, "{} lines", recorded.len());
    assert!(
        recorded.iter().any(|line| line["type"] == "refusals" && line["uid"] == "user:eve"),
        "{recorded:?}"
    );
    stop(tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_server_records_the_count_of_suppressed_rejections() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory);
    let (audit, tasks) = start(&settings);
    // This starts a one-second interval, and the server stops within it.
    audit.exporter().unwrap().applied(position(1), None, &[]);
    wait_until_exported(&audit, 1).await;
    for _ in 0..1_000 {
        audit.record_call(Call {
            uid: "user:eve".to_owned(),
            code: "PERMISSION_DENIED",
            ..Call::default()
        });
    }
    stop(tasks).await;
    let total: u64 = lines(&settings).iter().map(|line| line["count"].as_u64().unwrap_or(1)).sum();
    assert_eq!(total, 1_000);
}

/// Creates a directory at the path of the first file, so that it cannot be opened for writing.
fn block_first_file(settings: &Settings) {
    fs::create_dir(settings.directory.join("00000000000000000001.jsonl")).unwrap();
}
