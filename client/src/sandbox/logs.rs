//! Reads a container's log, and resumes following it if the relaying server fails or the pod moves.

use std::time::Duration;

use boss_proto::{
    hibernation::{self, Availability},
    lifetime, v1,
};
use tonic::Streaming;

use super::{Error, Progress, Sandbox, uid_of};

/// The delay before the log is requested again.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Options that select a part of a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Follows the log, across restarts and moves, until the container has terminated permanently.
    pub follow: bool,
    /// Starts with this many lines from the end.
    pub tail_lines: Option<u32>,
    /// Starts with the container's previous execution.
    pub previous: bool,
}

/// A log that is being read.
pub struct Logs {
    sandbox: Sandbox,
    request: v1::LogsRequest,
    /// The record stream, or `None` after an interruption.
    records: Option<Box<Streaming<v1::LogRecord>>>,
    /// The sequence number of the last record that was returned.
    last_sequence: Option<u64>,
    /// The pod as it was before the stream was opened. Set when following, if the caller may read it.
    pod: Option<Box<v1::Pod>>,
    /// Whether the stream has ended, and it is not known yet whether the log has.
    has_ended: bool,
    position: Position,
    /// What was returned before a pause. The restored container's log repeats it with new sequence
    /// numbers.
    copied: Option<Position>,
    /// The Unix time of a request for new lines only. It is the position until a record has arrived.
    since_ms: u64,
}

/// The end of a log, by the times of its records, which a copy keeps. Later records may have earlier
/// times, because their node has another clock.
#[derive(Debug, Clone, Copy, Default)]
struct Position {
    /// The time of the last record.
    last: (i64, i32),
    /// The number of consecutive records with that time.
    count: usize,
    /// The latest time of any record.
    latest: (i64, i32),
}

impl Position {
    fn advance(&mut self, time: (i64, i32)) {
        self.count = if time == self.last { self.count + 1 } else { 1 };
        self.last = time;
        self.latest = self.latest.max(time);
    }

    /// Whether the next record of a copy of the log is before this position.
    fn skips(&mut self, time: (i64, i32)) -> bool {
        // The last record may have been rotated away.
        let is_before = self.count > 0 && time <= self.latest;
        self.count = if is_before { self.count - usize::from(time == self.last) } else { 0 };
        is_before
    }
}

impl Sandbox {
    /// Opens the container's log.
    pub async fn logs(&self, options: LogOptions) -> Result<Logs, Error> {
        self.open_logs(options, false).await
    }

    /// Opens the logs of all executions that the node has kept. They are empty for a container that
    /// has never started, and following ends when the container exits or is stopped.
    pub async fn all_logs(&self, options: LogOptions) -> Result<Logs, Error> {
        self.open_logs(options, true).await
    }

    async fn open_logs(&self, options: LogOptions, all_executions: bool) -> Result<Logs, Error> {
        let request = v1::LogsRequest {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            container: self.container.clone(),
            follow: options.follow,
            tail_lines: options.tail_lines,
            previous: options.previous,
            all_executions,
        };
        let since_ms =
            if options.tail_lines == Some(0) { self.client.clock().unix_millis() } else { 0 };
        let pod = if options.follow { Box::pin(self.pod()).await.ok().map(Box::new) } else { None };
        let records = Some(Box::new(self.client.logs(request.clone()).await?));
        Ok(Logs {
            sandbox: self.clone(),
            request,
            records,
            last_sequence: None,
            pod,
            has_ended: false,
            position: Position::default(),
            copied: None,
            since_ms,
        })
    }
}

impl Logs {
    /// Returns the next line or partial line, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<v1::LogRecord>, Error> {
        loop {
            if self.has_ended && !Box::pin(self.continue_after_pause()).await? {
                return Ok(None);
            }
            let cause = match self.read().await {
                Ok(Some(record)) if self.is_before_position(&record) => continue,
                Ok(Some(record)) => {
                    self.last_sequence = Some(record.sequence);
                    let time = record.time.map_or((0, 0), |time| (time.seconds, time.nanos));
                    if self.copied.as_mut().is_some_and(|copied| copied.skips(time)) {
                        continue;
                    }
                    self.position.advance(time);
                    return Ok(Some(record));
                }
                Ok(None) => {
                    self.has_ended = true;
                    continue;
                }
                Err(cause) => cause,
            };
            let error = Error::from(cause.clone());
            if !self.request.follow || !should_resume(&error, self.last_sequence) {
                return Err(error);
            }
            self.sandbox.report_progress(Progress::Interrupted(&cause));
            self.records = None;
            // Request everything and skip the records already returned. Unlike a line count, this
            // neither loses nor repeats any. The execution that was being read may have ended
            // meanwhile.
            self.request.tail_lines = None;
            self.request.previous |= self.last_sequence.is_some();
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// If a move or a hibernation has ended the stream, waits until the sandbox runs again, and returns
    /// true.
    async fn continue_after_pause(&mut self) -> Result<bool, Error> {
        let Some(before) = self.pod.as_deref() else { return Ok(false) };
        let continued = async {
            let pod = self.sandbox.pod().await?;
            let was_paused = if uid_of(&pod) == uid_of(before) {
                hibernation::transition(&pod) != hibernation::transition(before)
                    || Availability::of(&pod) != Availability::Available
            } else {
                hibernation::restored_from(&pod).is_some()
            };
            if !was_paused || lifetime::sandbox_uid(&pod) != lifetime::sandbox_uid(before) {
                return Ok(None);
            }
            self.sandbox.wait_until_available(&pod).await.map(Some)
        };
        let pod = match continued.await {
            Ok(Some(pod)) => pod,
            Ok(None) | Err(Error::NotFound(_)) => {
                self.pod = None;
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        self.copied = Some(self.position);
        self.last_sequence = None;
        self.request.tail_lines = None;
        self.pod = Some(Box::new(pod));
        self.records = None;
        self.has_ended = false;
        Ok(true)
    }

    fn is_before_position(&self, record: &v1::LogRecord) -> bool {
        match self.last_sequence {
            Some(last) => record.sequence <= last,
            None if self.request.tail_lines.is_some() => false,
            None => record.time.as_ref().map_or(0, lifetime::unix_ms) < self.since_ms,
        }
    }

    async fn read(&mut self) -> Result<Option<v1::LogRecord>, crate::Error> {
        let records = match &mut self.records {
            Some(records) => records,
            none => none.insert(Box::new(self.sandbox.client.logs(self.request.clone()).await?)),
        };
        records.message().await.map_err(|status| crate::Error::from_status(&status))
    }
}

/// Whether to resume through another server. Before the first record, a rejection by the node is
/// treated as final.
fn should_resume(error: &Error, last_sequence: Option<u64>) -> bool {
    error.is_transient() && (last_sequence.is_some() || !error.is_from_node())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Detail, Error as ApiError};

    #[test]
    fn the_copy_of_a_log_continues_after_the_last_record_whatever_the_clocks_say() {
        for (read, copy, expected) in [
            (&[1, 3, 2, 2][..], &[1, 3, 2, 2, 2, 0][..], &[2, 0][..]),
            (&[3], &[1, 2, 3, 4], &[4]),
            (&[1, 2], &[5, 1], &[5, 1]),
            (&[], &[0, 1], &[0, 1]),
        ] {
            let mut position = Position::default();
            read.iter().for_each(|seconds| position.advance((*seconds, 0)));
            let new = copy.iter().copied().filter(|seconds| !position.skips((*seconds, 0)));
            assert_eq!(new.collect::<Vec<i64>>(), expected, "after {read:?}");
        }
    }

    #[test]
    fn transient_errors_resume_unless_the_node_rejects_before_any_record() {
        let unavailable = |reason: &str| {
            ApiError::Unavailable(Detail { reason: reason.to_owned(), ..Detail::default() })
        };
        for (last, error, resumes) in [
            (None, unavailable("NO_LEADER"), true),
            (None, ApiError::Timeout(Detail::default()), true),
            (None, unavailable("NODE_REFUSED"), false),
            (None, ApiError::Forbidden(Detail::default()), false),
            (Some(1), unavailable("NODE_REFUSED"), true),
            (Some(1), ApiError::NotFound(Detail::default()), false),
        ] {
            let error = Error::from(error);
            assert_eq!(should_resume(&error, last), resumes, "{error:?} after {last:?}");
        }
    }
}
