//! Inserts a notice into a log stream where lines are missing: a log keeps only its newest lines,
//! so rotation may overtake a slow reader. Pure: no I/O.

use boss_sandbox::{
    SandboxId,
    logs::record::{Header, Record, Stream, first_sequence},
};

/// Tracks the position in one execution's log up to which records have been sent.
pub(super) struct GapTracker {
    /// The next expected sequence number; `None` if the reader asked only for the tail.
    next: Option<u64>,
    /// Whether the reader has got the log of the previous execution.
    has_earlier_log: bool,
    /// The records below this sequence number repeat that log.
    first_new: u64,
}

impl GapTracker {
    /// Creates a tracker for a reader that wants the whole log.
    pub(super) fn from_start(id: &SandboxId) -> Self {
        Self { next: Some(first_sequence(id.attempt)), ..Self::from_tail() }
    }

    /// Creates a tracker for a reader that starts at whichever record comes first.
    pub(super) fn from_tail() -> Self {
        Self { next: None, has_earlier_log: false, first_new: 0 }
    }

    /// Records whether the reader has got the log of the previous execution.
    pub(super) fn after_earlier_log(self, has_earlier_log: bool) -> Self {
        Self { has_earlier_log, ..self }
    }

    /// Leaves out the records that a resumed execution has copied, if the reader already has them.
    pub(super) fn skip_copied(&mut self, first_new: u64) {
        if self.has_earlier_log {
            self.first_new = first_new;
            self.next = self.next.map(|next| next.max(first_new));
        }
    }

    /// Returns the records, with a notice inserted before each gap.
    pub(super) fn annotate(&mut self, records: Vec<Record>) -> Vec<Record> {
        let mut annotated = Vec::with_capacity(records.len());
        for record in records.into_iter().filter(|record| record.header.sequence >= self.first_new)
        {
            let sequence = record.header.sequence;
            let missing = self.next.map_or(0, |next| sequence.saturating_sub(next));
            // A record without a time is the monitor's own notice about output that it could not
            // write to disk.
            if missing > 0 && record.header.time_us > 0 {
                annotated.push(notice(missing, &record.header));
            }
            self.next = Some(sequence + 1);
            annotated.push(record);
        }
        annotated
    }
}

/// Builds a notice with the sequence number of the last missing record and the time of the next
/// record.
fn notice(missing: u64, next: &Header) -> Record {
    let lines = if missing == 1 { "line is" } else { "lines are" };
    let text = format!("[boss: {missing} {lines} missing here: the log keeps the newest only]");
    let header = Header {
        stream: Stream::Stderr,
        partial: false,
        unterminated: false,
        length: u32::try_from(text.len()).unwrap_or(u32::MAX),
        sequence: next.sequence - 1,
        time_us: next.time_us,
    };
    Record { header, content: text.into_bytes() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(sequence: u64, time_us: u64) -> Record {
        let header = Header {
            stream: Stream::Stdout,
            partial: false,
            unterminated: false,
            length: 1,
            sequence,
            time_us,
        };
        Record { header, content: vec![b'x'] }
    }

    fn annotated(mut gaps: GapTracker, sequences: &[u64]) -> Vec<String> {
        let records = sequences.iter().map(|sequence| record(*sequence, 5)).collect();
        let text = |record: &Record| String::from_utf8(record.content.clone()).unwrap();
        gaps.annotate(records).iter().map(text).collect()
    }

    #[test]
    fn missing_lines_are_counted_wherever_they_were() {
        let id = SandboxId { uid: "u".to_owned(), attempt: 1 };
        let first = first_sequence(1);
        assert_eq!(annotated(GapTracker::from_start(&id), &[first, first + 1]), ["x", "x"]);
        let lines = annotated(GapTracker::from_start(&id), &[first + 7, first + 8, first + 10]);
        assert!(lines[0].contains("7 lines are missing"), "{lines:?}");
        assert!(lines[3].contains("1 line is missing"), "{lines:?}");
        assert_eq!(lines.len(), 5);
        assert_eq!(
            annotated(GapTracker::from_tail(), &[first + 7]),
            ["x"],
            "a tail request gets no notice"
        );
    }

    #[test]
    fn a_gap_that_the_monitor_has_reported_is_not_reported_twice() {
        let mut gaps = GapTracker { next: Some(3), ..GapTracker::from_tail() };
        assert_eq!(gaps.annotate(vec![record(9, 0), record(10, 5)]).len(), 2);
    }
}
