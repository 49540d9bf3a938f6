//! Merges the logs of several pods: first the existing lines in time order, then new lines as they
//! arrive, including those of new pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use boss_base::{backoff::Backoff, clock::SystemClock};
use boss_client::{
    Error, Query,
    watch::{EventKind, Item},
};
use boss_proto::{
    intent::PodPhase,
    key::Key,
    v1::{self, LogRecord, LogsRequest},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, terminal};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::sync::mpsc::{self, Sender};
use tonic::Streaming;

use super::{
    is_interruption,
    lines::{Line, Lines, Time, time_of},
};

/// The number of logs that the servers let one user read at once.
pub(super) const PODS_MAX: usize = 50;
/// The number of lines buffered for standard output.
const LINES_MAX: usize = 256;
/// The number of extra lines that are requested when a log is resumed, to overlap with those
/// already printed.
const OVERLAP_LINES: u32 = 1_000;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// The pods whose logs are read.
pub(super) struct Pods {
    pub(super) query: Query,
    /// The workload that owns the pods. `--follow` waits for replacement pods until the workload is
    /// deleted.
    pub(super) owner: Option<Key>,
}

/// The options for printing lines.
pub(super) struct PrintOptions<'a> {
    pub(super) args: &'a args::Logs,
    /// Lines older than this are skipped.
    pub(super) since: Time,
}

impl PrintOptions<'_> {
    fn print(&self, pod: &str, line: &Line) {
        if line.time < self.since {
            return;
        }
        let mut bytes = Vec::with_capacity(line.content.len() + 64);
        if self.args.prefix {
            let container = &self.args.container;
            let slash = if container.is_empty() { "" } else { "/" };
            bytes.extend_from_slice(format!("[pod/{pod}{slash}{container}] ").as_bytes());
        }
        if self.args.timestamps {
            bytes.extend_from_slice(format!("{} ", super::lines::timestamp(line.time)).as_bytes());
        }
        bytes.extend_from_slice(&line.content);
        bytes.push(b'\n');
        terminal::print_bytes(&bytes);
    }

    fn request(&self, session: &Session, pod: &str) -> LogsRequest {
        LogsRequest {
            namespace: session.namespace.clone(),
            name: pod.to_owned(),
            container: self.args.container.clone(),
            follow: false,
            tail_lines: self.args.tail,
            previous: self.args.previous,
            all_executions: false,
        }
    }
}

pub(super) async fn run(
    options: &PrintOptions<'_>,
    pods: Pods,
    session: &Session,
) -> Result<Exit, Failure> {
    let failed = |error: Error| Failure::from_client("cannot read the logs", &error);
    let response = terminal::with_spinner("querying", session.client.list(&pods.query)).await;
    let objects = response.map_err(failed)?.objects;
    if objects.len() > PODS_MAX {
        let reason = format!("{} pods are selected, at most {PODS_MAX} can be read", objects.len());
        return Err(Failure::bad_input("cannot read the logs", reason)
            .with_hint("narrow the selector: -l app=web,version=2"));
    }
    if objects.is_empty() && !options.args.follow {
        return Err(Failure::new(Exit::NotFound, "cannot read the logs", "no matching pods found"));
    }
    let (printed, failure) = print_all(options, &objects, session).await;
    if !options.args.follow {
        return failure.map_or(Ok(Exit::Ok), Err);
    }
    follow(options, &pods, printed, session).await.map_err(failed)?;
    Ok(Exit::Ok)
}

/// A log that is being read.
struct Source {
    pod: String,
    records: Streaming<LogRecord>,
    lines: Lines,
    next: Option<Line>,
    last_sequence: u64,
}

impl Source {
    /// Reads until the next complete line or the end of the log.
    async fn advance(&mut self) -> Result<(), Error> {
        while let Some(record) =
            self.records.message().await.map_err(|status| Error::from_status(&status))?
        {
            self.last_sequence = record.sequence;
            if let Some(line) = self.lines.add(record) {
                self.next = Some(line);
                return Ok(());
            }
        }
        self.next = self.lines.drain_unfinished().next();
        Ok(())
    }
}

/// Prints the existing lines, oldest first. Returns the last printed sequence number of each pod,
/// and the first failure.
async fn print_all(
    options: &PrintOptions<'_>,
    pods: &[v1::Object],
    session: &Session,
) -> (BTreeMap<String, u64>, Option<Failure>) {
    let names = pods
        .iter()
        .filter(|pod| has_log(pod, &options.args.container))
        .filter_map(v1::Object::metadata);
    let open = |pod: String| async move {
        let records = session.client.logs(options.request(session, &pod)).await;
        (pod, records)
    };
    let opened = join_all(names.map(|metadata| open(metadata.name.clone()))).await;
    let mut failure = None;
    let mut fail = |pod: &str, error: &Error| {
        let read_failure =
            Failure::from_client(format!("cannot read the log of pods/{pod}"), error);
        match &failure {
            None if !options.args.follow => failure = Some(read_failure),
            _ => terminal::note(&read_failure.to_string()),
        }
    };
    let mut sources = Vec::new();
    for (pod, records) in opened {
        match records {
            Ok(records) => {
                let lines = Lines::default();
                let mut source = Source { pod, records, lines, next: None, last_sequence: 0 };
                match source.advance().await {
                    Ok(()) => sources.push(source),
                    Err(error) => fail(&source.pod, &error),
                }
            }
            Err(error) => fail(&pod, &error),
        }
    }
    let has_next = |source: &&mut Source| source.next.is_some();
    let time = |source: &&mut Source| source.next.as_ref().map(|line| line.time);
    while let Some(oldest) = sources.iter_mut().filter(has_next).min_by_key(time) {
        if let Some(line) = oldest.next.take() {
            options.print(&oldest.pod, &line);
        }
        if let Err(error) = oldest.advance().await {
            fail(&oldest.pod, &error);
        }
    }
    // A log without printed records has no position to resume from.
    let started = sources.into_iter().filter(|source| source.last_sequence > 0);
    (started.map(|source| (source.pod, source.last_sequence)).collect(), failure)
}

/// Returns whether the pod is in a terminal phase.
fn has_ended(pod: &v1::Object) -> bool {
    let Some(v1::object::Body::Pod(pod)) = &pod.body else { return false };
    PodPhase::of(pod).is_terminal()
}

/// Returns whether any regular container, or the named init container, has started.
fn has_log(pod: &v1::Object, container: &str) -> bool {
    let Some(v1::object::Body::Pod(pod)) = &pod.body else { return false };
    let statuses = pod.status.iter().flat_map(|status| &status.container_statuses);
    let init = pod.status.iter().flat_map(|status| &status.init_container_statuses);
    let named_init = init.filter(|status| status.name == container);
    let is_waiting = |status: &v1::ContainerStatus| {
        status.state.as_ref().is_none_or(|state| state.waiting.is_some())
            && status.restart_count == 0
    };
    statuses.chain(named_init).any(|status| !is_waiting(status))
}

/// Prints new lines until all pods have finished and none will replace them.
async fn follow(
    options: &PrintOptions<'_>,
    pods: &Pods,
    printed: BTreeMap<String, u64>,
    session: &Session,
) -> Result<(), Error> {
    let (lines, mut incoming) = mpsc::channel::<(String, Line)>(LINES_MAX);
    let (updates, mut changed) = mpsc::channel(1);
    let mut watching = std::pin::pin!(watch(session, &pods.query, updates));
    let mut readers = FuturesUnordered::new();
    let mut started = BTreeSet::new();
    let mut pending_pods = BTreeSet::new();
    let mut has_listed = false;
    loop {
        let is_idle = has_listed && readers.is_empty() && pending_pods.is_empty();
        if is_idle && incoming.is_empty() && is_owner_deleted(pods, session).await {
            return Ok(());
        }
        tokio::select! {
            biased;
            Some((pod, line)) = incoming.recv() => options.print(&pod, &line),
            Some(finished) = readers.next() => {
                let (pod, result): (String, Result<(), Error>) = finished;
                if let Err(error) = result {
                    terminal::note(&format!("cannot read the log of pods/{pod}: {error}"));
                }
            }
            error = &mut watching => return error,
            Some(objects) = changed.recv() => {
                has_listed = true;
                let objects: Vec<v1::Object> = objects;
                pending_pods.clear();
                for object in &objects {
                    let metadata = object.metadata().cloned().unwrap_or_default();
                    if !has_log(object, &options.args.container) {
                        if !has_ended(object) {
                            pending_pods.insert(metadata.uid);
                        }
                    } else if started.insert(metadata.uid) {
                        let last = printed.get(&metadata.name).copied();
                        let request = options.request(session, &metadata.name);
                        readers.push(read(request, last, lines.clone(), session));
                    }
                }
            }
            // The pod watch does not report the deletion of the workload, so poll for it.
            () = tokio::time::sleep(RETRY_MAX), if is_idle => {}
            else => return Ok(()),
        }
    }
}

/// Returns whether no more pods will be created.
async fn is_owner_deleted(pods: &Pods, session: &Session) -> bool {
    match &pods.owner {
        Some(owner) => matches!(session.client.get(owner).await, Err(Error::NotFound(_))),
        None => true,
    }
}

/// Sends the list of all selected pods whenever one changes.
async fn watch(
    session: &Session,
    query: &Query,
    updates: Sender<Vec<v1::Object>>,
) -> Result<(), Error> {
    let mut watch = session.client.watch(query.clone());
    let mut pods = BTreeMap::new();
    let uid =
        |pod: &v1::Object| pod.metadata().map(|metadata| metadata.uid.clone()).unwrap_or_default();
    loop {
        match watch.next().await? {
            Item::Restarted { objects, .. } => {
                pods = objects.into_iter().map(|pod| (uid(&pod), pod)).collect();
            }
            Item::Event { kind: EventKind::Deleted, object, .. } => {
                drop(pods.remove(&uid(&object)))
            }
            Item::Event { object, .. } => drop(pods.insert(uid(&object), object)),
            _ => continue,
        }
        // The receiver was dropped because the command is exiting.
        if updates.send(pods.values().cloned().collect()).await.is_err() {
            return Ok(());
        }
    }
}

/// Reads one pod's log to its end, and reconnects if a server fails. Records up to `last_sequence`
/// were already printed.
async fn read(
    initial_request: LogsRequest,
    mut last_sequence: Option<u64>,
    lines: Sender<(String, Line)>,
    session: &Session,
) -> (String, Result<(), Error>) {
    let pod = initial_request.name.clone();
    let mut parts = Lines::default();
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    // Request the whole log only if its tail does not cover the missing records.
    let overlap = initial_request.tail_lines.unwrap_or_default().saturating_add(OVERLAP_LINES);
    let mut tail_lines =
        if last_sequence.is_some() { Some(overlap) } else { initial_request.tail_lines };
    loop {
        // The container instance that was being printed may have exited meanwhile.
        let previous = initial_request.previous || last_sequence.is_some();
        let request = LogsRequest { follow: true, tail_lines, previous, ..initial_request.clone() };
        let error = match session.client.logs(request).await {
            Err(error) => error,
            Ok(mut records) => loop {
                let record = match records.message().await {
                    Ok(Some(record)) => record,
                    Ok(None) => {
                        for line in parts.drain_unfinished() {
                            let _ = lines.send((pod.clone(), line)).await;
                        }
                        return (pod, Ok(()));
                    }
                    Err(status) => break Error::from_status(&status),
                };
                backoff.reset();
                if last_sequence.is_some_and(|last| record.sequence <= last) {
                    tail_lines = None;
                    continue;
                }
                let has_gap = last_sequence.is_some_and(|last| record.sequence > last + 1);
                if has_gap && tail_lines.take().is_some() {
                    break Error::Unavailable(boss_client::Detail::default());
                }
                last_sequence = Some(record.sequence);
                if let Some(line) = parts.add(record) {
                    let _ = lines.send((pod.clone(), line)).await;
                }
            },
        };
        if !is_interruption(&error) {
            return (pod, Err(error));
        }
        tokio::time::sleep(backoff.next_delay(&SystemClock)).await;
    }
}

/// Returns whether a record was written before `since`.
pub(super) fn is_older(record: &LogRecord, since: Time) -> bool {
    time_of(record) < since
}
