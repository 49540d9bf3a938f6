//! `bossctl audit`: reads and verifies the audit log, from a server's files or from a running
//! cluster.

mod remote;

use std::{path::Path, time::Duration};

use boss_base::journal::{self, Head, Reader};
use boss_client::Query;
use boss_proto::{
    audit::{fits, operations, text},
    kind::Kind,
    manifest,
    v1::{AuditFilter, Object, object::Body},
};
use bossctl_args::{self as args, SearchAudit};
use bossctl_runtime::{
    Exit, Failure, Global, Session, chain,
    output::{clean, rfc3339},
    terminal,
};
use serde_json::Value;

/// How often followed files are polled.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);
/// The number of bytes read from the files at a time.
const CHUNK_BYTES: usize = 1 << 20;

pub(super) async fn run(args: args::Audit, global: &Global) -> Result<Exit, Failure> {
    match args {
        args::Audit::Tail { dir: None, lines, follow } => {
            remote::tail(&Session::open(global)?, lines, follow).await
        }
        args::Audit::Tail { dir: Some(dir), lines, follow } => tail(&dir, lines, follow).await,
        args::Audit::Search(search) => match &search.dir {
            None => remote::search(&Session::open(global)?, filter(&search)).await,
            Some(dir) => {
                let filter = filter(&search);
                for_each_record(dir, &mut reader_of(dir), |record| {
                    if fits(&filter, record) {
                        terminal::print(&format_record(record));
                    }
                })?;
                Ok(Exit::Ok)
            }
        },
        args::Audit::Verify { dir: None, known, .. } => {
            remote::verify(&Session::open(global)?, &known).await
        }
        args::Audit::Verify { dir: Some(dir), heads, offline, known } => {
            let (committed, witnessed) = match (&heads, offline) {
                (_, true) => Default::default(),
                (Some(file), false) => (heads_from_file(file)?, Vec::new()),
                (None, false) => {
                    let session = Session::open(global)?;
                    (heads_from_cluster(&session).await?, remote::witnessed_heads(&session).await)
                }
            };
            verify(&dir, &Anchors { committed, witnessed, known_lost: known }, offline)
        }
    }
}

fn read_failure(dir: &Path, error: &std::io::Error) -> Failure {
    Failure::bad_input(format!("cannot read the audit log in {}", dir.display()), chain(error))
}

fn reader_of(dir: &Path) -> Reader {
    Reader::after(dir.to_owned(), 0)
}

/// Visits every unread record, oldest first. A line that is not JSON is passed as a string, and
/// `verify` reports it. Files that cannot be decompressed are skipped and reported at the end.
fn for_each_record(
    dir: &Path,
    reader: &mut Reader,
    mut visit: impl FnMut(&Value),
) -> Result<(), Failure> {
    // Fail if there are no files, which means that the directory is wrong.
    journal::paths(dir).map_err(|error| read_failure(dir, &error))?;
    loop {
        let lines = reader.read(CHUNK_BYTES).map_err(|error| read_failure(dir, &error))?;
        if lines.is_empty() {
            return reader
                .take_corruption()
                .map_or(Ok(()), |corruption| Err(read_failure(dir, &corruption)));
        }
        for text in lines {
            visit(&serde_json::from_str(&text).unwrap_or(Value::String(text)));
        }
    }
}

async fn tail(dir: &Path, count: usize, follow: bool) -> Result<Exit, Failure> {
    let mut records = std::collections::VecDeque::new();
    let mut reader = reader_of(dir);
    let read = for_each_record(dir, &mut reader, |record| {
        records.push_back(format_record(record));
        if records.len() > count {
            records.pop_front();
        }
    });
    records.iter().for_each(|record| terminal::print(record));
    if !follow {
        return read.map(|()| Exit::Ok);
    }
    if let Err(failure) = read {
        // Keep following, because new records are still useful.
        terminal::note(&format!("{}: {}", failure.action, failure.reason));
    }
    loop {
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        for_each_record(dir, &mut reader, |record| terminal::print(&format_record(record)))?;
    }
}

fn filter(search: &SearchAudit) -> AuditFilter {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    AuditFilter {
        user: text(&search.user),
        object: text(&search.object),
        verb: text(&search.verb),
        refused: search.refused,
    }
}

/// Formats a record as one human-readable line.
fn format_record(record: &Value) -> String {
    let seconds =
        i64::try_from(record["time"].as_u64().unwrap_or_default() / 1_000).unwrap_or_default();
    let action = match text(record, "type") {
        "write" => format!(
            "{} {} {}",
            text(record, "verb"),
            describe_target(record),
            text(record, "podState")
        ),
        "call" => format!("{} {}", text(record, "method"), text(record, "object")),
        other => format!(
            "{other} {}",
            record["count"].as_u64().map(|count| count.to_string()).unwrap_or_default()
        ),
    };
    let outcome = [text(record, "result"), text(record, "code"), text(record, "message")];
    let outcome = outcome.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ");
    let caller =
        [text(record, "user"), text(record, "from")].into_iter().find(|name| !name.is_empty());
    let user = caller.unwrap_or("-");
    format!(
        "{} {} {} {}: {}\n",
        record["seq"],
        rfc3339(seconds),
        clean(user),
        clean(action.trim()),
        clean(&outcome)
    )
}

/// Describes the object of a write, or each operation of a transaction.
fn describe_target(record: &Value) -> String {
    let inner = operations(record)
        .iter()
        .map(|inner| format!("{} {}", text(inner, "verb"), text(inner, "object")));
    match text(record, "object") {
        "" => inner.collect::<Vec<_>>().join(", "),
        object => object.to_owned(),
    }
}

/// A head of a server's audit chain that was committed to the registry.
#[derive(Debug, Clone)]
struct CommittedHead {
    server: u64,
    /// The chain's ID, which distinguishes it from the server's earlier or later chains.
    chain: String,
    head: Head,
}

/// The reference data against which audit records are verified.
struct Anchors {
    /// The latest head of each chain, from the registry.
    committed: Vec<CommittedHead>,
    /// Earlier heads, from the audit logs of other servers. They are needed because the registry
    /// accepts the head of a rewritten chain once that chain has grown longer.
    witnessed: Vec<CommittedHead>,
    /// The chains whose loss the user has accepted.
    known_lost: Vec<String>,
}

impl Anchors {
    /// Returns the heads that this chain's records must contain.
    fn heads(&self, chain: &str) -> Vec<Head> {
        let all = self.committed.iter().chain(&self.witnessed);
        all.filter(|anchor| anchor.chain == chain).map(|anchor| anchor.head.clone()).collect()
    }

    /// Reports the server's other chains as lost, and returns how many of these losses were not
    /// accepted.
    fn report_lost_chains(&self, server: u64, chain: &str) -> usize {
        let mut problems = 0;
        for CommittedHead { chain: lost, head, .. } in
            self.committed.iter().filter(|anchor| anchor.server == server && anchor.chain != chain)
        {
            let text = format!(
                "server-{server}: {} committed records of the chain {} are missing",
                head.sequence,
                clean(lost)
            );
            if self.known_lost.contains(lost) {
                terminal::note(&text);
            } else {
                terminal::print(&format!("{text}\n"));
                problems += 1;
            }
        }
        problems
    }
}

fn verify(dir: &Path, anchors: &Anchors, offline: bool) -> Result<Exit, Failure> {
    let chain_name =
        std::fs::read_to_string(dir.join("chain")).map_err(|error| read_failure(dir, &error))?;
    let chain_name = chain_name.trim();
    let heads = anchors.heads(chain_name);
    let verified = journal::verify(dir, &heads).map_err(|error| read_failure(dir, &error))?;
    for problem in &verified.problems {
        terminal::print(&format!("{problem}\n"));
    }
    // Only the registry knows which server these files belong to.
    let server = anchors
        .committed
        .iter()
        .find(|anchor| anchor.chain == chain_name)
        .map(|anchor| anchor.server);
    let lost = server.map_or(0, |server| anchors.report_lost_chains(server, chain_name));
    let scope = match (offline, heads.len()) {
        (true, _) => "without the committed heads from the registry".to_owned(),
        (false, 0) => "the registry has no committed head for these files".to_owned(),
        (false, count) => format!("against {count} committed heads"),
    };
    let first = verified.first;
    let last = verified.head.sequence;
    if verified.problems.is_empty() {
        terminal::print(&format!("records {first} to {last} are intact, {scope}\n"));
    }
    match verified.problems.len() + lost {
        0 if heads.is_empty() && !offline => Ok(Exit::NotFound),
        0 => Ok(Exit::Ok),
        problems => Err(verification_failed(problems)),
    }
}

fn verification_failed(problems: usize) -> Failure {
    Failure::new(Exit::Failed, "audit log verification failed", format!("{problems} problems"))
}

async fn heads_from_cluster(session: &Session) -> Result<Vec<CommittedHead>, Failure> {
    let listed = session.client.list(&Query::all(Kind::AuditHead)).await;
    let listed =
        listed.map_err(|error| Failure::from_client("cannot get the audit heads", &error))?;
    Ok(listed.objects.iter().filter_map(head_in_object).collect())
}

fn heads_from_file(file: &Path) -> Result<Vec<CommittedHead>, Failure> {
    let invalid =
        |reason: String| Failure::bad_input(format!("cannot read {}", file.display()), reason);
    let text = std::fs::read(file).map_err(|error| invalid(chain(&error)))?;
    let value = manifest::value_from_json(&text).map_err(|error| invalid(error.to_string()))?;
    let items = match value.get("items") {
        Some(Value::Array(items)) => items.clone(),
        _ => vec![value],
    };
    let objects = items
        .into_iter()
        .map(|item| manifest::from_value(item).map_err(|error| invalid(error.to_string())));
    Ok(objects.collect::<Result<Vec<_>, _>>()?.iter().filter_map(head_in_object).collect())
}

/// Returns the head that a record of a successful write committed.
fn head_in_record(record: &Value) -> Option<CommittedHead> {
    let is_done = text(record, "result") == "done";
    head_in_object(&manifest::from_value(record.get("request").filter(|_| is_done)?.clone()).ok()?)
}

fn head_in_object(object: &Object) -> Option<CommittedHead> {
    match &object.body {
        Some(Body::AuditHead(head)) => {
            let spec = head.spec.clone()?;
            let head = Head { sequence: spec.sequence, hash: spec.hash };
            Some(CommittedHead { server: spec.server_id, chain: spec.chain, head })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use boss_base::journal::{Journal, Limits};

    use super::*;

    fn files() -> (tempfile::TempDir, Head) {
        let directory = tempfile::tempdir().unwrap();
        let limits = Limits { file_bytes: 1 << 20, files_max: 2, total_bytes: 1 << 30 };
        let mut journal = Journal::open(directory.path(), "c", limits).unwrap();
        let records = [
            r#"{"time":1000,"type":"write","user":"rita","verb":"create","object":"pods/default/a","result":"done"}"#,
            r#"{"time":2000,"type":"call","user":"eve","method":"/boss.v1.Registry/Get","object":"Secret/x","code":"PERMISSION_DENIED"}"#,
        ];
        journal.append(records.into_iter()).unwrap();
        let head = journal.head().clone();
        (directory, head)
    }

    fn search(dir: &Path, change: impl FnOnce(&mut SearchAudit)) -> Vec<String> {
        let mut search =
            SearchAudit { dir: None, user: None, object: None, verb: None, refused: false };
        change(&mut search);
        let filter = filter(&search);
        let mut found = Vec::new();
        for_each_record(dir, &mut reader_of(dir), |record| {
            if fits(&filter, record) {
                found.push(format_record(record));
            }
        })
        .unwrap();
        found
    }

    #[test]
    fn records_are_found_by_caller_object_verb_and_refusal() {
        let (directory, _) = files();
        let dir = directory.path();
        assert_eq!(search(dir, |_| ()).len(), 2);
        let rita = search(dir, |search| search.user = Some("rita".to_owned()));
        assert_eq!(rita, ["1 1970-01-01T00:00:01Z rita create pods/default/a: done\n"]);
        assert_eq!(search(dir, |search| search.refused = true).len(), 1);
        assert_eq!(search(dir, |search| search.object = Some("Secret/".to_owned())).len(), 1);
        assert_eq!(search(dir, |search| search.verb = Some("Registry/Get".to_owned())).len(), 1);
    }

    #[test]
    fn a_transaction_lists_its_operations() {
        let record = serde_json::json!({"seq": 1, "time": 1000, "type": "write", "user": "rita", "verb": "txn", "object": "",
            "operations": [{"verb": "update", "object": "controlplanes/boss"}, {"verb": "get", "object": "pods/a/b"}],
            "result": "done"});
        assert_eq!(
            format_record(&record),
            "1 1970-01-01T00:00:01Z rita txn update controlplanes/boss, get pods/a/b: done\n"
        );
    }

    fn committed_head(server: u64, chain: &str, head: Head) -> CommittedHead {
        CommittedHead { server, chain: chain.to_owned(), head }
    }

    /// Verifies the files, which belong to the chain `c`, and returns the exit code.
    fn verify_exit(dir: &Path, heads: &[CommittedHead], known: &[&str]) -> Exit {
        let known = known.iter().map(ToString::to_string).collect();
        let anchors =
            Anchors { committed: heads.to_vec(), witnessed: Vec::new(), known_lost: known };
        verify(dir, &anchors, false).unwrap_or_else(|failure| failure.exit)
    }

    #[test]
    fn files_are_verified_against_the_heads_of_their_own_chain() {
        let (directory, head) = files();
        let head_of =
            |chain: &str, sequence| committed_head(1, chain, Head { sequence, ..head.clone() });
        let verified = |anchor: CommittedHead| verify_exit(directory.path(), &[anchor], &[]);
        assert_eq!(verified(head_of("c", 2)), Exit::Ok);
        assert_eq!(verified(head_of("other", 9)), Exit::NotFound);
        assert_eq!(verified(head_of("c", 3)), Exit::Failed);
        assert_eq!(verified(head_of("c", 1)), Exit::Failed);
        let no_anchors =
            Anchors { committed: Vec::new(), witnessed: Vec::new(), known_lost: Vec::new() };
        assert_eq!(verify(directory.path(), &no_anchors, true).unwrap(), Exit::Ok);
    }

    #[test]
    fn rewritten_records_contradict_the_heads_witnessed_by_other_servers() {
        let (directory, head) = files();
        let committed = |result: &str, hash: &str| {
            let spec =
                serde_json::json!({"serverId": "1", "chain": "c", "sequence": "1", "hash": hash});
            let request =
                serde_json::json!({"apiVersion": "boss.dev/v1", "kind": "AuditHead", "spec": spec});
            serde_json::json!({"type": "write", "object": "auditheads/server-1", "result": result, "request": request})
        };
        let first =
            std::fs::read_to_string(directory.path().join("00000000000000000001.jsonl")).unwrap();
        let first = journal::hash(first.lines().next().unwrap().as_bytes());
        let verified = |record: &Value| {
            let witnessed = head_in_record(record).into_iter().collect();
            let anchors = Anchors {
                committed: vec![committed_head(1, "c", head.clone())],
                witnessed,
                known_lost: Vec::new(),
            };
            verify(directory.path(), &anchors, false).unwrap_or_else(|failure| failure.exit)
        };
        assert_eq!(verified(&committed("done", &first)), Exit::Ok);
        assert_eq!(verified(&committed("done", "another one")), Exit::Failed);
        assert_eq!(verified(&committed("refused: it does not exist", "another one")), Exit::Ok);
    }

    #[test]
    fn a_lost_earlier_chain_fails_verification_until_the_loss_is_accepted() {
        let (directory, head) = files();
        let lost = Head { sequence: 700, ..Head::default() };
        let own = committed_head(1, "c", head);
        let dir = directory.path();
        assert_eq!(
            verify_exit(dir, &[own.clone(), committed_head(1, "before", lost.clone())], &[]),
            Exit::Failed
        );
        assert_eq!(
            verify_exit(
                dir,
                &[own.clone(), committed_head(1, "before", lost.clone())],
                &["before"]
            ),
            Exit::Ok
        );
        assert_eq!(
            verify_exit(dir, &[own, committed_head(2, "of another server", lost)], &[]),
            Exit::Ok
        );
    }
}
