//! Reads the audit log from a running cluster by merging the records of all servers. Every server
//! records each write, but it is shown only once.

use std::{
    collections::{HashSet, VecDeque},
    path::PathBuf,
};

use boss_base::journal::{Verification, Verifier};
use boss_client::{Client, Config, Endpoint, Error as ClientError};
use boss_proto::{
    audit::text,
    kind::Kind,
    v1::{AuditFilter, ReadAuditRequest, ReadAuditResponse},
};
use bossctl_runtime::{Exit, Failure, Session, terminal};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use serde_json::Value;
use tonic::Streaming;

use super::{
    Anchors, CommittedHead, format_record, head_in_record, heads_from_cluster, verification_failed,
};

/// The number of writes remembered for deduplication. In the merged log, the servers' records of
/// the same write are fewer than this many writes apart.
const DEDUPLICATION_WINDOW: usize = 20_000;
const ACTION: &str = "cannot read the audit log";
/// The reason with which a server ends a followed stream when it cannot reach a leader.
const NO_LEADER: &str = "NO_LEADER";

/// The stream of one server's records.
struct Source {
    server: Endpoint,
    responses: Streaming<ReadAuditResponse>,
    buffered: VecDeque<Value>,
    /// The sequence number of the last record taken.
    last: u64,
    problem: Option<String>,
    /// Whether the stream failed because the server had no leader, in which case it can be resumed.
    lost_leader: bool,
}

impl Source {
    async fn open(
        config: &Config,
        server: Endpoint,
        request: ReadAuditRequest,
    ) -> Result<Self, (Endpoint, ClientError)> {
        let server_config = Config { servers: vec![server.clone()], ..config.clone() };
        let opened = async { Client::connect(server_config)?.read_audit(request).await };
        match opened.await {
            Ok(responses) => {
                let buffered = VecDeque::new();
                Ok(Self { server, responses, buffered, last: 0, problem: None, lost_leader: false })
            }
            Err(error) => Err((server, error)),
        }
    }

    /// Opens a stream that follows the records after `after`.
    async fn follow(
        config: &Config,
        server: Endpoint,
        after_offset: u64,
    ) -> Result<Self, (Endpoint, ClientError)> {
        let request =
            ReadAuditRequest { after: after_offset, follow: true, ..ReadAuditRequest::default() };
        Ok(Self { last: after_offset, ..Self::open(config, server, request).await? })
    }

    /// Waits until a record is buffered, or the stream has ended.
    async fn fill(&mut self) {
        while self.buffered.is_empty() && self.problem.is_none() {
            match self.responses.message().await {
                Ok(Some(response)) => {
                    self.buffered.extend(response.lines.into_iter().map(|line| parse_record(&line)))
                }
                Ok(None) => return,
                Err(status) => {
                    self.lost_leader =
                        ClientError::from_status(&status).detail().reason == NO_LEADER;
                    self.problem = Some(status.message().to_owned());
                }
            }
        }
    }

    fn next_time(&self) -> Option<u64> {
        self.buffered.front().map(|record| record["time"].as_u64().unwrap_or_default())
    }

    fn take(&mut self) -> Option<Value> {
        let record = self.buffered.pop_front()?;
        self.last = record["seq"].as_u64().unwrap_or(self.last);
        Some(record)
    }
}

fn parse_record(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|_| Value::String(line.to_owned()))
}

/// The most recently shown writes, for deduplication.
#[derive(Default)]
struct RecentWrites {
    keys: HashSet<(u64, u64)>,
    order: VecDeque<(u64, u64)>,
}

impl RecentWrites {
    /// Returns whether another server's record of this write was already shown, and remembers it
    /// otherwise.
    fn is_duplicate(&mut self, record: &Value) -> bool {
        let (Some(index), Some(ordinal)) = (record["index"].as_u64(), record["ordinal"].as_u64())
        else {
            return false;
        };
        if text(record, "type") != "write" {
            return false;
        }
        if !self.keys.insert((index, ordinal)) {
            return true;
        }
        self.order.push_back((index, ordinal));
        if self.order.len() > DEDUPLICATION_WINDOW
            && let Some(oldest) = self.order.pop_front()
        {
            self.keys.remove(&oldest);
        }
        false
    }
}

/// Opens a stream to every server that responds, and prints a note for each that does not.
async fn open_sources(
    session: &Session,
    request: &ReadAuditRequest,
) -> Result<Vec<Source>, Failure> {
    session.discover_servers().await;
    let servers = session.client.servers();
    let opened =
        servers.into_iter().map(|server| Source::open(&session.config, server, request.clone()));
    let mut sources = Vec::new();
    let mut last_error = None;
    for opened in join_all(opened).await {
        match opened {
            Ok(source) => sources.push(source),
            Err((server, error)) => {
                terminal::note(&format!("cannot read the audit log of {server}: {error}"));
                last_error = Some(error);
            }
        }
    }
    match last_error {
        Some(error) if sources.is_empty() => Err(Failure::from_client(ACTION, &error)),
        _ => Ok(sources),
    }
}

/// Visits the records of all sources in time order, each write only once.
async fn visit_merged(
    sources: &mut [Source],
    shown: &mut RecentWrites,
    mut visit: impl FnMut(&Endpoint, Value),
) {
    loop {
        join_all(sources.iter_mut().map(Source::fill)).await;
        let oldest = sources
            .iter_mut()
            .filter(|source| !source.buffered.is_empty())
            .min_by_key(|source| source.next_time());
        let Some(source) = oldest else { return };
        let Some(record) = source.take() else { return };
        if !shown.is_duplicate(&record) {
            visit(&source.server, record);
        }
    }
}

fn print(server: &Endpoint, record: &Value) {
    terminal::print(&format!("{server} {}", format_record(record)));
}

/// Reports the streams that failed, and returns the exit code.
fn report_failures(sources: &[Source]) -> Exit {
    let mut exit = Exit::Ok;
    for source in sources {
        if let Some(problem) = &source.problem {
            terminal::note(&format!("the audit stream of {} failed: {problem}", source.server));
            exit = Exit::Unavailable;
        }
    }
    exit
}

pub(super) async fn search(session: &Session, filter: AuditFilter) -> Result<Exit, Failure> {
    let request = ReadAuditRequest { filter: Some(filter), ..ReadAuditRequest::default() };
    let mut sources = open_sources(session, &request).await?;
    visit_merged(&mut sources, &mut RecentWrites::default(), |server, record| {
        print(server, &record)
    })
    .await;
    Ok(report_failures(&sources))
}

pub(super) async fn tail(session: &Session, count: usize, follow: bool) -> Result<Exit, Failure> {
    let last = u32::try_from(count).unwrap_or(u32::MAX);
    let mut sources =
        open_sources(session, &ReadAuditRequest { last, ..ReadAuditRequest::default() }).await?;
    let mut shown = RecentWrites::default();
    let mut records = VecDeque::new();
    visit_merged(&mut sources, &mut shown, |server, record| {
        records.push_back((server.clone(), record));
        if records.len() > count {
            records.pop_front();
        }
    })
    .await;
    records.iter().for_each(|(server, record)| print(server, record));
    let exit = report_failures(&sources);
    if !follow {
        return Ok(exit);
    }
    let follow_streams = sources
        .into_iter()
        .map(|source| Source::follow(&session.config, source.server, source.last));
    let mut pending_reads: FuturesUnordered<_> = FuturesUnordered::new();
    for source in join_all(follow_streams).await.into_iter().flatten() {
        pending_reads.push(fill_with_reconnect(&session.config, source));
    }
    while let Some(mut source) = pending_reads.next().await {
        while let Some(record) = source.take() {
            if !shown.is_duplicate(&record) {
                print(&source.server, &record);
            }
        }
        match &source.problem {
            None => pending_reads.push(fill_with_reconnect(&session.config, source)),
            Some(problem) => {
                terminal::note(&format!("the audit stream of {} failed: {problem}", source.server))
            }
        }
    }
    Ok(Exit::Unavailable)
}

async fn fill_with_reconnect(config: &Config, mut source: Source) -> Source {
    source.fill().await;
    while source.lost_leader {
        // If reopening fails, keep the server's original error.
        let Ok(reopened) = Source::follow(config, source.server.clone(), source.last).await else {
            return source;
        };
        source = reopened;
        source.fill().await;
    }
    if source.buffered.is_empty() && source.problem.is_none() {
        source.problem = Some("the server closed the stream".to_owned());
    }
    source
}

/// Reads all records of every server, and verifies them against the committed heads.
pub(super) async fn verify(session: &Session, known_lost: &[String]) -> Result<Exit, Failure> {
    // Fetch the heads first, so that no head is newer than the records that are read.
    let committed = heads_from_cluster(session).await?;
    let witnessed = witnessed_heads(session).await;
    let anchors = Anchors { committed, witnessed, known_lost: known_lost.to_vec() };
    let sources = open_sources(session, &ReadAuditRequest::default()).await?;
    let servers = session.client.servers().len();
    let mut problems = 0;
    let mut unread = servers.saturating_sub(sources.len());
    for source in sources {
        let server = source.server.clone();
        let ServerVerification { verified, lost, stream_error } =
            verify_one(source, &anchors).await;
        for problem in &verified.problems {
            terminal::print(&format!("{problem}\n"));
        }
        problems += verified.problems.len() + lost;
        match stream_error {
            None => {
                let first = verified.first;
                let last = verified.head.sequence;
                let verdict = if verified.problems.is_empty() { "intact" } else { "not intact" };
                terminal::print(&format!("{server}: records {first} to {last} are {verdict}\n"));
            }
            Some(problem) => {
                terminal::note(&format!("the audit stream of {server} failed: {problem}"));
                unread += 1;
            }
        }
    }
    match (problems, unread) {
        (0, 0) => Ok(Exit::Ok),
        (0, _) => Ok(Exit::Unavailable),
        _ => Err(verification_failed(problems)),
    }
}

/// Returns the heads of each server that the other servers' records show as committed. Servers that
/// do not respond are skipped; verification reports them separately.
pub(super) async fn witnessed_heads(session: &Session) -> Vec<CommittedHead> {
    let filter =
        AuditFilter { object: format!("{}/", Kind::AuditHead.plural()), ..AuditFilter::default() };
    let request = ReadAuditRequest { filter: Some(filter), ..ReadAuditRequest::default() };
    session.discover_servers().await;
    let servers = session.client.servers().into_iter();
    let opened = servers.map(|server| Source::open(&session.config, server, request.clone()));
    let mut heads = Vec::new();
    for mut source in join_all(opened).await.into_iter().flatten() {
        while let Ok(Some(ReadAuditResponse { server_id, lines, .. })) =
            source.responses.message().await
        {
            let recorded = lines.iter().filter_map(|line| head_in_record(&parse_record(line)));
            // Ignore a server's records of its own heads, since an attacker who rewrites the log
            // can change those too.
            heads.extend(recorded.filter(|anchor| anchor.server != server_id));
        }
    }
    heads
}

/// The result of verifying one server's records.
struct ServerVerification {
    verified: Verification,
    /// The number of the server's other chains that are lost.
    lost: usize,
    /// The error that ended the stream early.
    stream_error: Option<String>,
}

async fn verify_one(mut source: Source, anchors: &Anchors) -> ServerVerification {
    let label = PathBuf::from(source.server.to_string());
    let mut verifier: Option<Verifier> = None;
    let mut lost: usize = 0;
    loop {
        let response = match source.responses.message().await {
            Ok(Some(response)) => response,
            Ok(None) => {
                let verified = verifier.map(Verifier::finish).unwrap_or_default();
                return ServerVerification { verified, lost, stream_error: None };
            }
            Err(status) => {
                let verified = verifier.map(Verifier::stop).unwrap_or_default();
                return ServerVerification {
                    verified,
                    lost,
                    stream_error: Some(status.message().to_owned()),
                };
            }
        };
        let verifier = verifier.get_or_insert_with(|| {
            lost = anchors.report_lost_chains(response.server_id, &response.chain);
            Verifier::new(&anchors.heads(&response.chain))
        });
        response.lines.iter().for_each(|line| verifier.line(&label, line.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_write_is_shown_once_and_calls_always() {
        let mut shown = RecentWrites::default();
        let write = json!({"type": "write", "index": 7, "ordinal": 0});
        assert_eq!([shown.is_duplicate(&write), shown.is_duplicate(&write)], [false, true]);
        assert!(!shown.is_duplicate(&json!({"type": "write", "index": 7, "ordinal": 1})));
        let call = json!({"type": "call", "index": 7});
        assert_eq!([shown.is_duplicate(&call), shown.is_duplicate(&call)], [false, false]);
        for index in 8..=(DEDUPLICATION_WINDOW as u64 + 8) {
            assert!(!shown.is_duplicate(&json!({"type": "write", "index": index, "ordinal": 0})));
        }
        assert!(!shown.is_duplicate(&write), "the write has left the window");
        assert_eq!(shown.keys.len(), DEDUPLICATION_WINDOW);
    }
}
