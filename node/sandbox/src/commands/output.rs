//! A command's output on disk. Both streams share one sequence of offsets. The output is stored in
//! segment files, each named after its first offset. A segment consists of frames: one byte for the
//! stream, a little-endian `u32` length, and the data.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use crate::logs::record::Stream;

/// The maximum data size of a frame and of a [`Chunk`].
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;
const HEADER_BYTES: usize = 5;
/// The size of one read, which covers several whole frames.
const READ_BYTES: u64 = 4 * (CHUNK_BYTES_MAX + HEADER_BYTES) as u64;
/// The number of segments that hold the retained output. One more is being written.
const SEGMENTS: u64 = 8;

/// Consecutive output of one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The offset of the first byte.
    pub offset: u64,
    /// The stream that the data was written to.
    pub stream: Stream,
    /// The data, which is never empty.
    pub data: Vec<u8>,
}

/// Writes a command's output. Used by the monitor.
pub(crate) struct Writer {
    dir: PathBuf,
    retained_bytes: u64,
    /// The first offsets of the segments.
    segments: VecDeque<u64>,
    current: Option<File>,
    length: u64,
}

impl Writer {
    /// Creates a writer that retains at least the last `retained_bytes`.
    pub(crate) fn new(dir: PathBuf, retained_bytes: u64) -> Self {
        Self { dir, retained_bytes, segments: VecDeque::new(), current: None, length: 0 }
    }

    /// Makes the output of a new writer start at `offset`. It replaces any later output on disk.
    /// Readers see a gap where there is no earlier output.
    pub(crate) fn start_at(&mut self, offset: u64) {
        for first in segments(&self.dir).unwrap_or_default() {
            if first < offset {
                self.segments.push_back(first);
            } else {
                let _ = fs::remove_file(segment_path(&self.dir, first));
            }
        }
        // After a rollback, the last of these segments may continue beyond the offset.
        if length(&self.dir).is_ok_and(|length| length > offset)
            && let Some(first) = self.segments.pop_back()
        {
            let _ = fs::remove_file(segment_path(&self.dir, first));
        }
        self.length = offset;
        self.current = File::create_new(segment_path(&self.dir, offset)).ok();
        self.segments.extend(self.current.is_some().then_some(offset));
    }

    /// Returns a reader that starts at `offset`.
    pub(crate) fn reader(&self, offset: u64) -> Reader {
        Reader::new(self.dir.clone(), offset)
    }

    /// Appends output. Data that does not fit on a full disk becomes a gap for readers, and the
    /// command keeps running.
    pub(crate) fn append(&mut self, stream: Stream, data: &[u8]) {
        for data in data.chunks(CHUNK_BYTES_MAX) {
            if self.write(stream, data).is_err() {
                // Readers ignore the torn frame at the end of a segment.
                self.current = None;
                if self.segments.back() == Some(&self.length) {
                    self.segments.pop_back();
                    let _ = fs::remove_file(segment_path(&self.dir, self.length));
                }
            }
            self.length += data.len() as u64;
        }
        while self.segments.get(1).is_some_and(|next| self.length - next >= self.retained_bytes)
            && let Some(oldest) = self.segments.pop_front()
        {
            let _ = fs::remove_file(segment_path(&self.dir, oldest));
        }
    }

    fn write(&mut self, stream: Stream, data: &[u8]) -> io::Result<()> {
        let is_full = |first: &u64| self.length - first >= self.retained_bytes / SEGMENTS;
        let is_full = self.segments.back().is_some_and(is_full);
        let mut file = match self.current.take().filter(|_| !is_full) {
            Some(file) => file,
            None => {
                let file = File::create_new(segment_path(&self.dir, self.length))?;
                self.segments.push_back(self.length);
                file
            }
        };
        let length = (data.len() as u32).to_le_bytes();
        file.write_all(&[&[u8::from(stream == Stream::Stderr)][..], &length, data].concat())?;
        self.current = Some(file);
        Ok(())
    }
}

/// Reads output in order, while it is written.
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    offset: u64,
    segment: Option<Segment>,
}

#[derive(Debug)]
struct Segment {
    file: File,
    first: u64,
    /// The file position of the next frame.
    position: u64,
    /// The output offset of the next frame.
    offset: u64,
}

impl Reader {
    /// Creates a reader for the command in `dir`, starting at `offset`.
    #[must_use]
    pub fn new(dir: PathBuf, offset: u64) -> Self {
        Self { dir, offset, segment: None }
    }

    /// Returns the offset up to which output has been read.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next chunks, or none if no more are available yet. Skips output that has been
    /// discarded.
    pub fn read(&mut self) -> io::Result<Vec<Chunk>> {
        loop {
            // List the segments first: one that has a successor no longer grows.
            let first_offsets = segments(&self.dir)?;
            let next = match &mut self.segment {
                Some(segment) => {
                    while let Some(chunks) = segment.read(self.offset)? {
                        if !chunks.is_empty() {
                            self.offset = segment.offset;
                            return Ok(chunks);
                        }
                    }
                    first_offsets.iter().find(|first| **first > segment.first)
                }
                None => first_offsets
                    .iter()
                    .rfind(|first| **first <= self.offset)
                    .or(first_offsets.first()),
            };
            let Some(&first) = next else { return Ok(Vec::new()) };
            match File::open(segment_path(&self.dir, first)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => {
                    self.segment = Some(Segment { file: file?, first, position: 0, offset: first });
                }
            }
        }
    }
}

impl Segment {
    /// Reads the next frames and returns their data from `start_offset` on. Returns `None` if there
    /// is no complete frame.
    fn read(&mut self, start_offset: u64) -> io::Result<Option<Vec<Chunk>>> {
        let unread = self.file.metadata()?.len().saturating_sub(self.position);
        let mut bytes = vec![0; unread.min(READ_BYTES) as usize];
        self.file.read_exact_at(&mut bytes, self.position)?;
        let mut rest = &bytes[..];
        let mut chunks = Vec::<Chunk>::new();
        while let Some((&[stream, a, b, c, d], body)) = rest.split_first_chunk::<HEADER_BYTES>()
            && let length @ 1..=CHUNK_BYTES_MAX = u32::from_le_bytes([a, b, c, d]) as usize
            && let Some((data, after)) = body.split_at_checked(length)
        {
            let stream = if stream == 0 { Stream::Stdout } else { Stream::Stderr };
            let skipped = start_offset.saturating_sub(self.offset).min(length as u64);
            let data = &data[skipped as usize..];
            match chunks.last_mut() {
                _ if data.is_empty() => {}
                Some(last)
                    if last.stream == stream && last.data.len() + data.len() <= CHUNK_BYTES_MAX =>
                {
                    last.data.extend_from_slice(data);
                }
                _ => {
                    chunks.push(Chunk { offset: self.offset + skipped, stream, data: data.into() })
                }
            }
            self.offset += length as u64;
            rest = after;
        }
        let consumed_bytes = (bytes.len() - rest.len()) as u64;
        self.position += consumed_bytes;
        Ok((consumed_bytes > 0).then_some(chunks))
    }
}

/// Returns the offset at the end of the output on disk.
pub(super) fn length(dir: &Path) -> io::Result<u64> {
    let mut reader = Reader::new(dir.to_owned(), u64::MAX);
    reader.read()?;
    Ok(reader.segment.map_or(0, |segment| segment.offset))
}

/// Removes all output of a finished command.
pub(crate) fn remove(dir: &Path) {
    for first in segments(dir).unwrap_or_default() {
        let _ = fs::remove_file(segment_path(dir, first));
    }
}

/// Returns the first offsets of the segments, in order. A removed command has none.
fn segments(dir: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut first_offsets: Vec<u64> =
        entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect();
    first_offsets.sort_unstable();
    Ok(first_offsets)
}

fn segment_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(first.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RETAINED_BYTES: u64 = 400;

    /// Returns each byte with its offset and stream.
    fn read_all(reader: &mut Reader) -> Vec<(u64, Stream, u8)> {
        let next = || Some(reader.read().unwrap()).filter(|chunks| !chunks.is_empty());
        let bytes = |Chunk { offset, stream, data }| {
            (offset..).zip(data).map(move |(offset, byte)| (offset, stream, byte))
        };
        std::iter::from_fn(next).flatten().flat_map(bytes).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_reader_that_keeps_up_gets_everything_and_a_late_one_gets_the_end(
            writes in prop::collection::vec((any::<bool>(), prop::collection::vec(any::<u8>(), 1..60)), 0..40),
            from in 0..1_500_u64,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = Writer::new(dir.path().to_owned(), RETAINED_BYTES);
            let mut live = Reader::new(dir.path().to_owned(), 0);
            let mut written = Vec::new();
            let mut seen = Vec::new();
            for (is_stderr, data) in writes {
                let stream = if is_stderr { Stream::Stderr } else { Stream::Stdout };
                written.extend((writer.length..).zip(&data).map(|(offset, byte)| (offset, stream, *byte)));
                writer.append(stream, &data);
                seen.extend(read_all(&mut live));
            }
            prop_assert_eq!(&seen, &written);
            prop_assert_eq!(length(dir.path()).unwrap(), writer.length);

            let late = read_all(&mut Reader::new(dir.path().to_owned(), from));
            let requested = writer.length.saturating_sub(from);
            prop_assert!(written.ends_with(&late));
            prop_assert!((requested.min(RETAINED_BYTES)..=requested.min(2 * RETAINED_BYTES)).contains(&(late.len() as u64)));
        }
    }

    #[test]
    fn output_that_cannot_be_written_is_a_gap() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(dir.path().to_owned(), RETAINED_BYTES);
        writer.append(Stream::Stdout, b"a");
        writer.current = Some(File::options().write(true).open("/dev/full").unwrap());
        writer.append(Stream::Stdout, b"bc");
        writer.append(Stream::Stderr, b"d");
        let read = read_all(&mut Reader::new(dir.path().to_owned(), 0));
        assert_eq!(read, [(0, Stream::Stdout, b'a'), (3, Stream::Stderr, b'd')]);
    }
}
