//! The on-disk format of a log record. Pure: no I/O.

use std::path::{Path, PathBuf};

/// The size of a record's header.
pub const HEADER_BYTES: usize = 22;

const MAGIC: u8 = 0xB5;
const FLAG_STDERR: u8 = 1;
const FLAG_PARTIAL: u8 = 2;
const FLAG_UNTERMINATED: u8 = 4;

/// An output stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    /// Returns the name that users see.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        }
    }
}

/// The header of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The stream that the output came from.
    pub stream: Stream,
    /// Whether the line continues in this stream's next record.
    pub partial: bool,
    /// Whether the output ended here without a newline.
    pub unterminated: bool,
    /// Length of the content in bytes.
    pub length: u32,
    /// Position in the pod's log, strictly increasing over all attempts.
    pub sequence: u64,
    /// Unix time in microseconds.
    pub time_us: u64,
}

impl Header {
    /// Appends the encoded header to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let stderr = if self.stream == Stream::Stderr { FLAG_STDERR } else { 0 };
        let partial = if self.partial { FLAG_PARTIAL } else { 0 };
        let unterminated = if self.unterminated { FLAG_UNTERMINATED } else { 0 };
        out.extend_from_slice(&[MAGIC, stderr | partial | unterminated]);
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend_from_slice(&self.time_us.to_le_bytes());
    }

    /// Decodes a header from the start of `bytes`. Returns `None` if they are too short or not a
    /// header.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.first_chunk::<HEADER_BYTES>()?;
        if bytes[0] != MAGIC {
            return None;
        }
        Some(Self {
            stream: if bytes[1] & FLAG_STDERR == 0 { Stream::Stdout } else { Stream::Stderr },
            partial: bytes[1] & FLAG_PARTIAL != 0,
            unterminated: bytes[1] & FLAG_UNTERMINATED != 0,
            length: u32::from_le_bytes(*bytes[2..].first_chunk()?),
            sequence: u64::from_le_bytes(*bytes[6..].first_chunk()?),
            time_us: u64::from_le_bytes(*bytes[14..].first_chunk()?),
        })
    }
}

/// One line, or a part of a long one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The record's header.
    pub header: Header,
    /// The content, without its newline.
    pub content: Vec<u8>,
}

/// Returns the first sequence number of an attempt, chosen so that numbers increase across all
/// attempts of a pod.
#[must_use]
pub fn first_sequence(attempt: u32) -> u64 {
    u64::from(attempt) << 40
}

/// Returns the path of segment `number` of the sandbox in `dir`.
#[must_use]
pub fn segment_path(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("log.{number}"))
}

/// Parses the segment number from a file name that [`segment_path`] produced.
#[must_use]
pub fn segment_number(file_name: &str) -> Option<u32> {
    file_name.strip_prefix("log.")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips() {
        for (stream, partial) in [(Stream::Stdout, false), (Stream::Stderr, true)] {
            let header = Header {
                stream,
                partial,
                unterminated: !partial,
                length: 9,
                sequence: first_sequence(3) + 5,
                time_us: 1 << 50,
            };
            let mut bytes = Vec::new();
            header.write(&mut bytes);
            assert_eq!(bytes.len(), HEADER_BYTES);
            assert_eq!(Header::read(&bytes), Some(header));
            assert_eq!(Header::read(&bytes[1..]), None);
        }
    }

    #[test]
    fn later_attempts_have_higher_sequences() {
        assert!(first_sequence(2) > first_sequence(1) + 1_000_000_000);
    }
}
