//! Reads a container's log, and resumes following it if the relaying server fails.

use std::time::Duration;

use boss_proto::{lifetime, v1};
use tonic::Streaming;

use super::{Error, Progress, Sandbox};

/// The delay before the log is requested again.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Options that select a part of a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Follows the log, across restarts, until the container has terminated permanently.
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
    /// The Unix time of a request for new lines only. It is the position until a record has arrived.
    since_ms: u64,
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
        let records = Some(Box::new(self.client.logs(request.clone()).await?));
        Ok(Logs { sandbox: self.clone(), request, records, last_sequence: None, since_ms })
    }
}

impl Logs {
    /// Returns the next line or partial line, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<v1::LogRecord>, Error> {
        loop {
            let cause = match self.read().await {
                Ok(Some(record)) if self.is_before_position(&record) => continue,
                Ok(Some(record)) => {
                    self.last_sequence = Some(record.sequence);
                    return Ok(Some(record));
                }
                Ok(None) => return Ok(None),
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
