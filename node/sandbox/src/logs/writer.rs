//! Splits output into lines and stores them in a bounded ring of segment files. Used by the
//! monitor.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_proto::limits::LOG_LINE_BYTES_MAX;

use crate::{
    files::LogLimits,
    logs::{
        CONTINUED_AT,
        reader::LogReader,
        record::{Header, Record, Stream, first_sequence, segment_path},
    },
};

/// Writes the log of one execution.
#[derive(Debug)]
pub struct LogWriter {
    dir: PathBuf,
    limits: LogLimits,
    file: File,
    segment: u32,
    segment_bytes: u64,
    sequence: u64,
    /// The number of lines lost since the last successful write.
    lost_lines: u64,
    stdout: PartialLine,
    stderr: PartialLine,
    deferred: Vec<DeferredOutput>,
    batch: Vec<u8>,
    /// The number of lines in `batch`.
    batch_lines: u64,
}

/// A line whose newline has not arrived yet.
#[derive(Debug, Default)]
struct PartialLine {
    bytes: Vec<u8>,
    /// The arrival time of the first byte, in Unix microseconds.
    since_us: u64,
    /// Whether the line is so long that parts of it are already in the log.
    is_partly_written: bool,
}

/// Output that is deferred until the other stream's long line is complete.
#[derive(Debug)]
struct DeferredOutput {
    stream: Stream,
    bytes: Vec<u8>,
    time_us: u64,
}

/// The boundary at which a record ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Boundary {
    Part,
    Line,
    /// The end of all output, in the middle of a line.
    Output,
}

/// The delay after which an unterminated line is written, so that prompts and progress output
/// appear.
const PARTIAL_LINE_DELAY: Duration = Duration::from_millis(500);
/// The maximum amount of deferred output. Beyond it, the output is written without waiting.
const DEFERRED_BYTES_MAX: usize = 1024 * 1024;

impl LogWriter {
    /// Starts the log of attempt `attempt` in `dir`.
    pub fn create(dir: PathBuf, attempt: u32, limits: LogLimits) -> io::Result<Self> {
        let file = create_segment(&dir, 1)?;
        Ok(Self {
            dir,
            limits,
            file,
            segment: 1,
            segment_bytes: 0,
            sequence: first_sequence(attempt),
            lost_lines: 0,
            stdout: PartialLine::default(),
            stderr: PartialLine::default(),
            deferred: Vec::new(),
            batch: Vec::new(),
            batch_lines: 0,
        })
    }

    /// Copies the log in `earlier`, of the execution that this one continues. Call it first.
    pub(crate) fn continue_from(&mut self, earlier: &Path) -> io::Result<()> {
        let mut reader = LogReader::from_start(earlier);
        while let records @ [_, ..] = &reader.read()?[..] {
            for Record { header, content } in records {
                let end = match header {
                    Header { partial: true, .. } | Header { unterminated: true, .. } => {
                        Boundary::Part
                    }
                    _ => Boundary::Line,
                };
                self.record(header.stream, end, content, header.time_us);
            }
        }
        self.flush();
        fs::write(self.dir.join(CONTINUED_AT), self.sequence.to_string())
    }

    /// Appends output. Complete lines are in the file when this returns. A write error loses lines
    /// but never fails the sandbox, and the log reports the number of lost lines once writes
    /// succeed again.
    pub fn append(&mut self, stream: Stream, bytes: &[u8], time_us: u64) {
        if self.unfinished(other_stream(stream)).is_partly_written {
            // Writing this now would split the other stream's line.
            self.deferred.push(DeferredOutput { stream, bytes: bytes.to_vec(), time_us });
            if self.deferred.iter().map(|deferred| deferred.bytes.len()).sum::<usize>()
                > DEFERRED_BYTES_MAX
            {
                self.write_deferred();
            }
        } else {
            self.append_lines(stream, bytes, time_us);
            if !self.deferred.is_empty() && !self.unfinished(stream).is_partly_written {
                self.write_deferred();
            }
        }
        self.flush();
    }

    /// Returns a value that changes whenever a record is written.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.sequence
    }

    /// Writes the unterminated lines that have waited long enough. Returns the time until the next
    /// one is due.
    pub fn flush_overdue_lines(&mut self, now_us: u64) -> Option<Duration> {
        let mut next: Option<Duration> = None;
        for stream in [Stream::Stdout, Stream::Stderr] {
            let unfinished = self.unfinished(stream);
            if unfinished.bytes.is_empty() && !unfinished.is_partly_written {
                continue;
            }
            let waited = Duration::from_micros(now_us.saturating_sub(unfinished.since_us));
            match PARTIAL_LINE_DELAY.checked_sub(waited).filter(|remaining| !remaining.is_zero()) {
                Some(remaining) => next = Some(next.map_or(remaining, |next| next.min(remaining))),
                None => self.flush_partial_line(stream, now_us),
            }
        }
        self.flush();
        next
    }

    /// Writes the remaining unterminated output. No more output may follow.
    pub fn finish(&mut self, time_us: u64) {
        self.write_deferred();
        for stream in [Stream::Stdout, Stream::Stderr] {
            let rest = std::mem::take(self.unfinished(stream)).bytes;
            if !rest.is_empty() {
                self.record(stream, Boundary::Output, &rest, time_us);
            }
        }
        self.flush();
    }

    fn append_lines(&mut self, stream: Stream, mut bytes: &[u8], time_us: u64) {
        while let Some(end) = bytes.iter().position(|byte| *byte == b'\n') {
            self.extend_line(stream, &bytes[..end], time_us);
            self.end_line(stream, time_us);
            bytes = &bytes[end + 1..];
        }
        self.extend_line(stream, bytes, time_us);
    }

    fn flush_partial_line(&mut self, stream: Stream, now_us: u64) {
        let part = std::mem::take(&mut self.unfinished(stream).bytes);
        self.unfinished(stream).is_partly_written = false;
        if !part.is_empty() {
            self.record(stream, Boundary::Part, &part, now_us);
        }
        self.write_deferred();
    }

    /// Writes the deferred output, even if that splits an unfinished line.
    fn write_deferred(&mut self) {
        for DeferredOutput { stream, bytes, time_us } in std::mem::take(&mut self.deferred) {
            self.append_lines(stream, &bytes, time_us);
        }
    }

    fn unfinished(&mut self, stream: Stream) -> &mut PartialLine {
        match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        }
    }

    /// Extends the unfinished line. A line that exceeds the maximum length is written in parts.
    fn extend_line(&mut self, stream: Stream, mut bytes: &[u8], time_us: u64) {
        loop {
            let unfinished = self.unfinished(stream);
            if unfinished.bytes.is_empty() {
                unfinished.since_us = time_us;
            }
            let available = LOG_LINE_BYTES_MAX - unfinished.bytes.len();
            if bytes.len() <= available {
                unfinished.bytes.extend_from_slice(bytes);
                return;
            }
            unfinished.bytes.extend_from_slice(&bytes[..available]);
            unfinished.is_partly_written = true;
            bytes = &bytes[available..];
            let part = std::mem::take(&mut unfinished.bytes);
            self.record(stream, Boundary::Part, &part, time_us);
        }
    }

    fn end_line(&mut self, stream: Stream, time_us: u64) {
        let mut line = std::mem::take(&mut self.unfinished(stream).bytes);
        self.record(stream, Boundary::Line, &line, time_us);
        line.clear();
        let unfinished = self.unfinished(stream);
        unfinished.bytes = line;
        unfinished.is_partly_written = false;
    }

    fn record(&mut self, stream: Stream, end: Boundary, content: &[u8], time_us: u64) {
        let length = u32::try_from(content.len()).expect("bounded by LOG_LINE_BYTES_MAX");
        let partial = end == Boundary::Part;
        let unterminated = end == Boundary::Output;
        Header { stream, partial, unterminated, length, sequence: self.sequence, time_us }
            .write(&mut self.batch);
        self.batch.extend_from_slice(content);
        self.sequence += 1;
        self.batch_lines += 1;
        let batch_bytes = self.batch.len() as u64;
        if batch_bytes >= BATCH_BYTES_MAX
            || self.segment_bytes + batch_bytes >= self.limits.segment_bytes_max
        {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let batch = std::mem::take(&mut self.batch);
        match self.write_batch(&batch) {
            Ok(()) => self.lost_lines = 0,
            Err(_) => self.lost_lines += self.batch_lines,
        }
        self.batch = batch;
        self.batch.clear();
        self.batch_lines = 0;
    }

    fn write_batch(&mut self, batch: &[u8]) -> io::Result<()> {
        if self.segment_bytes >= self.limits.segment_bytes_max {
            self.rotate()?;
        }
        let notice = self.loss_notice(batch);
        let previous_length = self.segment_bytes;
        let written = self.file.write_all(&notice).and_then(|()| self.file.write_all(batch));
        if let Err(error) = written {
            // Truncate, so that no partial record precedes the next one.
            self.file.set_len(previous_length)?;
            return Err(error);
        }
        self.segment_bytes += (notice.len() + batch.len()) as u64;
        Ok(())
    }

    /// Returns a record that reports the lines that were lost before `batch`, if there are any.
    fn loss_notice(&self, batch: &[u8]) -> Vec<u8> {
        if self.lost_lines == 0 {
            return Vec::new();
        }
        let text = format!("[boss: {} lines lost: cannot write to the disk]", self.lost_lines);
        let header = Header {
            stream: Stream::Stderr,
            partial: false,
            unterminated: false,
            length: u32::try_from(text.len()).expect("the notice is short"),
            // The number of the last lost line, which no other record has.
            sequence: Header::read(batch)
                .map_or(self.sequence, |first| first.sequence)
                .saturating_sub(1),
            time_us: 0,
        };
        let mut record = Vec::new();
        header.write(&mut record);
        record.extend_from_slice(text.as_bytes());
        record
    }

    fn rotate(&mut self) -> io::Result<()> {
        let next = self.segment + 1;
        self.file = create_segment(&self.dir, next)?;
        self.segment = next;
        self.segment_bytes = 0;
        if let Some(oldest) =
            next.checked_sub(self.limits.segments_max).filter(|oldest| *oldest > 0)
        {
            fs::remove_file(segment_path(&self.dir, oldest))?;
        }
        Ok(())
    }
}

fn other_stream(stream: Stream) -> Stream {
    match stream {
        Stream::Stdout => Stream::Stderr,
        Stream::Stderr => Stream::Stdout,
    }
}

/// Limits the monitor's memory use. It equals the default capacity of a pipe.
const BATCH_BYTES_MAX: u64 = 64 * 1024;

fn create_segment(dir: &Path, number: u32) -> io::Result<File> {
    File::options().append(true).create(true).mode(0o600).open(segment_path(dir, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_of_lost_lines_has_the_number_of_the_last_of_them() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = LogWriter::create(dir.path().to_owned(), 1, LogLimits::default()).unwrap();
        let path = segment_path(dir.path(), writer.segment);
        let writable = std::mem::replace(&mut writer.file, File::open(&path).unwrap());
        let lost_lines = writer.sequence;
        writer.append(Stream::Stdout, b"lost\n", 1);
        writer.file = writable;
        writer.append(Stream::Stdout, b"one\ntwo\n", 2);
        assert_eq!(Header::read(&fs::read(path).unwrap()).unwrap().sequence, lost_lines);
    }
}
