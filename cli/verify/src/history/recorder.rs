//! Records a history as it happens, with one clock for all clients and one line per event.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_proto::v1;

use super::{
    Action, Call, Event, EventData, FaultOutcome, Process, REJECTION_PREFIX, RegisterResponse,
    Reply,
};

/// Records the events of many clients. Each timestamp is taken under the lock that orders the
/// lines.
pub struct Recorder {
    clock: Arc<dyn Clock>,
    started: Duration,
    next_process: AtomicU64,
    next_value: AtomicU64,
    completed: AtomicUsize,
    log: Mutex<EventLog>,
}

struct EventLog {
    events: Vec<Event>,
    /// The history file, or `None` if the history is kept only in memory.
    file: Option<BufWriter<File>>,
}

/// A pending operation. If it is dropped before it completes, as when its client is cancelled, its
/// outcome is recorded as unknown.
pub struct Invocation<'a> {
    recorder: &'a Recorder,
    process: Process,
    ended: bool,
}

impl Recorder {
    /// Creates a recorder that writes to a new file.
    pub fn create(path: &Path) -> io::Result<Self> {
        Ok(Self::new(Some(BufWriter::new(File::create_new(path)?)), Arc::new(SystemClock)))
    }

    /// Creates a recorder that keeps the history only in memory.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::new(None, Arc::new(SystemClock))
    }

    /// Creates a recorder that writes to a new file and uses the given clock.
    pub fn with_clock(path: &Path, clock: Arc<dyn Clock>) -> io::Result<Self> {
        Ok(Self::new(Some(BufWriter::new(File::create_new(path)?)), clock))
    }

    fn new(file: Option<BufWriter<File>>, clock: Arc<dyn Clock>) -> Self {
        Self {
            started: clock.monotonic(),
            clock,
            next_process: AtomicU64::new(1),
            next_value: AtomicU64::new(1),
            completed: AtomicUsize::new(0),
            log: Mutex::new(EventLog { events: Vec::new(), file }),
        }
    }

    /// Allocates a new process ID.
    #[must_use]
    pub fn new_process(&self) -> Process {
        self.next_process.fetch_add(1, Ordering::Relaxed)
    }

    /// Allocates a value that has never been written.
    #[must_use]
    pub fn new_value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    /// Records the start of a register operation, with the request ID if it is a write. Call it
    /// before sending anything.
    pub fn invoke(
        &self,
        process: Process,
        key: &str,
        action: Action,
        request: Option<&v1::RequestId>,
    ) -> Invocation<'_> {
        self.begin(
            process,
            EventData::Invoke { key: key.to_owned(), action, request: request.map(Into::into) },
        )
    }

    /// Like [`Recorder::invoke`], for the other workloads.
    pub fn call(
        &self,
        process: Process,
        call: Call,
        request: Option<&v1::RequestId>,
    ) -> Invocation<'_> {
        self.begin(process, EventData::Call { call, request: request.map(Into::into) })
    }

    fn begin(&self, process: Process, data: EventData) -> Invocation<'_> {
        self.write(process, data);
        Invocation { recorder: self, process, ended: false }
    }

    /// Returns the monotonic time that event timestamps are relative to.
    #[must_use]
    pub fn started(&self) -> Duration {
        self.started
    }

    /// Returns how many operations and calls have got a response so far.
    #[must_use]
    pub fn completed(&self) -> usize {
        self.completed.load(Ordering::Relaxed)
    }

    /// Records a fault event.
    pub fn fault(&self, name: impl Into<String>, outcome: FaultOutcome) {
        self.fault_on(name, outcome, Vec::new());
    }

    /// Records a fault event that affects these hosts.
    pub fn fault_on(&self, name: impl Into<String>, outcome: FaultOutcome, hosts: Vec<String>) {
        self.write(0, EventData::Fault { name: name.into(), outcome, hosts });
    }

    /// Flushes the file and returns all events so far.
    pub fn events(&self) -> io::Result<Vec<Event>> {
        let mut log = self.log();
        if let Some(file) = &mut log.file {
            file.flush()?;
        }
        Ok(log.events.clone())
    }

    fn write(&self, process: Process, data: EventData) {
        let mut log = self.log();
        let at_ns = self.clock.monotonic().saturating_sub(self.started).as_nanos();
        let event = Event { at_ns: u64::try_from(at_ns).unwrap_or(u64::MAX), process, what: data };
        if let Some(file) = &mut log.file {
            let line = serde_json::to_string(&event).expect("an event is serializable");
            writeln!(file, "{line}")
                .unwrap_or_else(|error| panic!("failed to write the history: {error}"));
        }
        log.events.push(event);
    }

    fn log(&self) -> MutexGuard<'_, EventLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Invocation<'_> {
    /// Records the response to a register operation.
    pub fn ok(mut self, response: RegisterResponse) {
        self.end(EventData::Ok { answer: response });
    }

    /// Records the reply to a call.
    pub fn reply(mut self, reply: Reply) {
        self.end(EventData::Reply { reply });
    }

    /// Records that the operation definitely had no effect.
    pub fn fail(mut self, reason: impl Into<String>) {
        self.end(EventData::Fail { why: reason.into() });
    }

    /// Records a rejection that the object's state does not explain.
    pub fn refused(self, reason: impl std::fmt::Display) {
        self.fail(format!("{REJECTION_PREFIX}{reason}"));
    }

    /// Records an unknown outcome. The process must not be used again.
    pub fn info(mut self, reason: impl Into<String>) {
        self.end(EventData::Info { why: reason.into() });
    }

    fn end(&mut self, data: EventData) {
        self.ended = true;
        if matches!(data, EventData::Ok { .. } | EventData::Reply { .. }) {
            self.recorder.completed.fetch_add(1, Ordering::Relaxed);
        }
        self.recorder.write(self.process, data);
    }
}

impl Drop for Invocation<'_> {
    fn drop(&mut self) {
        if !self.ended {
            self.end(EventData::Info { why: "the client was cancelled".to_owned() });
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::ids::Revision;

    use super::*;

    #[test]
    fn lines_read_back_are_the_events_that_were_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history.jsonl");
        let recorder = Recorder::create(&path).unwrap();
        let process = recorder.new_process();
        let action = Action::Create { value: recorder.new_value() };
        let id = v1::RequestId::random(Revision(3));
        recorder
            .invoke(process, "k", action, Some(&id))
            .ok(RegisterResponse::Changed { revision: 7 });
        recorder.fault("kill server-1", FaultOutcome::Installed);
        drop(recorder.invoke(process, "k", Action::Read, None));
        let events = recorder.events().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<Event> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines, events);
        assert_eq!(events.len(), 5);
        assert!(
            matches!(events[4].what, EventData::Info { .. }),
            "a cancelled operation has an unknown outcome"
        );
        assert!(events.windows(2).all(|pair| pair[0].at_ns <= pair[1].at_ns));
    }
}
