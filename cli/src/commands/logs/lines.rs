//! Reassembles partial log records into lines.

use std::collections::BTreeMap;

use boss_proto::v1::LogRecord;
use bossctl_runtime::output;

/// A line that never ends is still printed, in pieces of this size.
const LINE_BYTES_MAX: usize = 64 * 1_024;

/// Seconds and nanoseconds since the Unix epoch.
pub(super) type Time = (i64, i32);

/// A complete line of output, without its newline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Line {
    /// The time of the line's first record.
    pub time: Time,
    /// The sequence number of the line's last record in the pod's log.
    pub sequence: u64,
    pub content: Vec<u8>,
}

/// The unfinished lines of one pod, by stream, because a program may write to the other stream
/// meanwhile.
#[derive(Debug, Default)]
pub(super) struct Lines(BTreeMap<String, Line>);

impl Lines {
    /// Adds a record, and returns the line that it completes, if any.
    pub(super) fn add(&mut self, record: LogRecord) -> Option<Line> {
        let time = time_of(&record);
        let mut line = self.0.remove(&record.stream).unwrap_or(Line { time, ..Line::default() });
        line.sequence = record.sequence;
        line.content.extend_from_slice(&record.content);
        if record.partial && line.content.len() < LINE_BYTES_MAX {
            self.0.insert(record.stream, line);
            return None;
        }
        Some(line)
    }

    /// Drains the unfinished lines at the end of the log.
    pub(super) fn drain_unfinished(&mut self) -> impl Iterator<Item = Line> {
        std::iter::from_fn(move || self.0.pop_first().map(|(_, line)| line))
    }
}

/// Returns the time at which a record was written.
pub(super) fn time_of(record: &LogRecord) -> Time {
    record.time.as_ref().map_or((0, 0), |time| (time.seconds, time.nanos))
}

/// Formats a time with nine fractional digits, as Kubernetes and Docker do for log lines.
pub(super) fn timestamp((seconds, nanos): Time) -> String {
    format!("{}.{nanos:09}Z", output::rfc3339(seconds).trim_end_matches('Z'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_reassembled_across_records_of_another_stream() {
        let mut lines = Lines::default();
        let mut add = |stream: &str, content: &'static str, partial, sequence| {
            let record = LogRecord {
                stream: stream.to_owned(),
                content: content.into(),
                partial,
                sequence,
                ..LogRecord::default()
            };
            lines.add(record).map(|line| (String::from_utf8(line.content).unwrap(), line.sequence))
        };
        assert_eq!(add("stdout", "one ", true, 1), None);
        assert_eq!(add("stderr", "two", false, 2), Some(("two".to_owned(), 2)));
        assert_eq!(add("stdout", "line", false, 3), Some(("one line".to_owned(), 3)));
        assert_eq!(add("stdout", "Name? ", true, 4), None);
        let rest: Vec<_> = lines.drain_unfinished().map(|line| line.content).collect();
        assert_eq!(rest, [b"Name? "]);
    }
}
