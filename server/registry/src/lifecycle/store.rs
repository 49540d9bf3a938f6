//! The files of the life cycle log. Each segment has all events of a range of revisions, and is named
//! after the revision before that range. Revisions that no segment covers are gaps.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, MetadataExt},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_base::files;
use boss_proto::{peer::v1::RevisionRange, v1::LifecycleEvent};
use prost::Message;

use super::{
    Batch,
    segment::{self, Block, Filter, HEADER_BYTES, Header},
};

/// The uncompressed size at which a segment is sealed: about 8,000 events, which suits its filter.
const SEGMENT_BYTES: usize = 2 << 20;
/// The age at which a segment is sealed, so that its first events can expire.
const SEGMENT_AGE_MS: u64 = 3_600_000;

/// What is kept in memory about one file.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Segment {
    pub(super) after: u64,
    pub(super) through: u64,
    time_ms: u64,
    bytes: u64,
}

#[derive(Default)]
struct Index {
    segments: BTreeMap<u64, Segment>,
    /// The last revision that the writer has handled.
    end: u64,
    /// The last revision that has expired.
    floor: u64,
    /// The revision up to which webhooks no longer wait for gaps to be filled.
    settled: u64,
}

/// The bytes of each namespace, by segment. A segment is read for that only once the log is full.
type Usage = BTreeMap<u64, BTreeMap<String, usize>>;

pub(super) struct Store {
    directory: PathBuf,
    total_bytes: u64,
    index: Mutex<Index>,
    usage: Mutex<Usage>,
}

impl Store {
    /// Reads the headers, and the intact blocks of the segments that were not sealed.
    pub(super) fn open(directory: PathBuf, total_bytes: u64) -> io::Result<Self> {
        files::create_private_directory(&directory)?;
        let store =
            Self { directory, total_bytes, index: Mutex::default(), usage: Mutex::default() };
        for entry in fs::read_dir(&store.directory)? {
            let name = entry?.file_name();
            let after = name.to_str().and_then(|name| name.strip_suffix(".log")?.parse().ok());
            let Some(after) = after else { continue };
            match store.recover(after) {
                Ok(segment) if segment.through > after => store.publish(segment),
                Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
                Ok(_) | Err(_) => fs::remove_file(store.path(after))?,
            }
        }
        Ok(store)
    }

    fn recover(&self, after: u64) -> io::Result<Segment> {
        let file = File::open(self.path(after))?;
        let Header { through, time_ms, .. } = read_header(&file)?;
        let mut segment = Segment { after, through, time_ms, bytes: file.metadata()?.len() };
        if through == 0 {
            file.sync_data()?;
            let content = fs::read(self.path(after))?;
            let intact =
                segment::blocks(&content, after).take_while(|block| block.events().is_ok());
            if let Some(Block { through, time_ms, .. }) = intact.last() {
                segment = Segment { through, time_ms, ..segment };
            }
        }
        Ok(segment)
    }

    fn path(&self, after: u64) -> PathBuf {
        self.directory.join(format!("{after:020}.log"))
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn publish(&self, segment: Segment) {
        let mut index = self.index();
        index.end = index.end.max(segment.through);
        index.segments.insert(segment.after, segment);
    }

    fn remove(&self, segment: Segment) {
        if let Err(error) = fs::remove_file(self.path(segment.after)) {
            tracing::warn!(%error, "failed to delete a file of the life cycle log");
        }
        let mut index = self.index();
        index.segments.remove(&segment.after);
        if segment.through > index.floor {
            index.settled = index.settled.min(segment.after);
        }
    }

    /// Returns the last revision that the writer has handled.
    pub(super) fn end(&self) -> u64 {
        self.index().end
    }

    /// Records that no more events up to this revision will be appended.
    pub(super) fn advance(&self, revision: u64) {
        let mut index = self.index();
        index.end = index.end.max(revision);
    }

    /// Lets webhooks pass the gaps up to this revision.
    pub(super) fn settle(&self, revision: u64) {
        self.index().settled = revision;
    }

    /// Returns the revision up to which missing events are not expected to arrive.
    pub(super) fn settled(&self) -> u64 {
        let index = self.index();
        index.settled.max(index.floor)
    }

    /// Returns the last revision that has expired.
    pub(super) fn floor(&self) -> u64 {
        self.index().floor
    }

    /// Returns the segments that overlap the range, oldest first.
    pub(super) fn segments(&self, range: RevisionRange) -> Vec<Segment> {
        let index = self.index();
        let newest_first = index.segments.range(..range.through).rev().map(|(_, segment)| *segment);
        let mut segments: Vec<_> =
            newest_first.take_while(|segment| segment.through > range.after).collect();
        segments.reverse();
        segments
    }

    /// Returns the missing ranges after a revision, oldest first.
    pub(super) fn gaps_after(&self, mut after: u64) -> Vec<RevisionRange> {
        let end = self.end();
        let mut gaps = Vec::new();
        for segment in self.segments(RevisionRange { after, through: end }) {
            gaps.push(RevisionRange { after, through: segment.after });
            after = segment.through;
        }
        gaps.push(RevisionRange { after, through: end });
        gaps.retain(|gap| gap.after < gap.through);
        gaps
    }

    /// Returns a segment's events in the range, or `None` if its filter rules them out. A damaged
    /// segment becomes a gap.
    pub(super) fn events(
        &self,
        segment: Segment,
        range: RevisionRange,
        is_relevant: impl FnOnce(&Filter) -> bool,
    ) -> io::Result<Option<Vec<LifecycleEvent>>> {
        let read = || {
            let is_read = is_relevant(&read_header(&File::open(self.path(segment.after))?)?.filter);
            is_read.then(|| fs::read(self.path(segment.after))).transpose()
        };
        let file = match read() {
            Ok(Some(file)) => file,
            Ok(None) => return Ok(None),
            Err(error)
                if [ErrorKind::NotFound, ErrorKind::UnexpectedEof].contains(&error.kind()) =>
            {
                Vec::new()
            }
            Err(error) => return Err(error),
        };
        let through = range.through.min(segment.through);
        let mut events = Vec::new();
        for block in segment::blocks(&file, segment.after) {
            if block.through > range.after && block.after < through {
                let Ok(decoded) = block.events() else { break };
                events.extend(decoded);
            }
            if block.through >= through {
                events.retain(|event| range.after < event.revision && event.revision <= through);
                return Ok(Some(events));
            }
        }
        self.remove(segment);
        Err(io::Error::other("a file was damaged or has just expired: try again"))
    }

    /// Returns the newest part of the range that this server has, or an empty batch.
    pub(super) fn export(&self, range: RevisionRange) -> io::Result<Batch> {
        let Some(segment) = self.segments(range).pop() else { return Ok(Batch::default()) };
        Ok(Batch {
            after: segment.after.max(range.after),
            through: segment.through.min(range.through),
            time_ms: segment.time_ms,
            events: self.events(segment, range, |_| true)?.unwrap_or_default(),
        })
    }

    /// Stores another server's events for a part of a gap.
    pub(super) fn import(&self, batch: &Batch) -> io::Result<()> {
        let mut open = OpenSegment::create(self, batch)?;
        open.write(self, batch)?;
        open.seal()
    }

    /// Deletes the segments that have expired. While the files are too large, the namespace that has
    /// most loses its oldest events, so that it cannot erase those of others.
    pub(super) fn prune(&self, oldest_ms: u64) {
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let segments = self.segments(RevisionRange { after: 0, through: u64::MAX });
            let Some(&oldest) = segments.first() else { return };
            let bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
            let has_expired = oldest.time_ms < oldest_ms;
            if !has_expired && bytes <= self.total_bytes {
                return;
            }
            // The newest segment may still grow.
            let sealed = &segments[..segments.len() - 1];
            if has_expired || !self.trim_largest(sealed, &mut usage).unwrap_or(false) {
                usage.remove(&oldest.after);
                self.index().floor = oldest.through;
                self.remove(oldest);
            }
        }
    }

    /// Removes the events of the largest namespace from its oldest segment. Returns false if the
    /// oldest segment of all should be deleted instead.
    fn trim_largest(&self, segments: &[Segment], usage: &mut Usage) -> io::Result<bool> {
        let read = |Segment { after, through, .. }| RevisionRange { after, through };
        let mut totals: BTreeMap<String, usize> = BTreeMap::new();
        for &segment in segments {
            if let Entry::Vacant(entry) = usage.entry(segment.after) {
                let events = self.events(segment, read(segment), |_| true)?;
                entry.insert(bytes_by_namespace(&events.unwrap_or_default()));
            }
            for (namespace, bytes) in &usage[&segment.after] {
                *totals.entry(namespace.clone()).or_default() += bytes;
            }
        }
        let Some((largest, _)) = totals.into_iter().max_by_key(|(_, bytes)| *bytes) else {
            return Ok(false);
        };
        let has_others = usage[&segments[0].after].keys().any(|namespace| *namespace != largest);
        let found = segments.iter().find(|segment| usage[&segment.after].contains_key(&largest));
        let Some(&segment) = found.filter(|_| has_others) else { return Ok(false) };
        let Segment { after, through, time_ms, .. } = segment;
        let mut events = self.events(segment, read(segment), |_| true)?.unwrap_or_default();
        events.retain(|event| event.namespace_uid != largest);
        let mut filter = Filter::default();
        events.iter().for_each(|event| filter.add(event));
        let remaining = bytes_by_namespace(&events);
        let mut file = Header { through, time_ms, filter }.encode();
        file.extend(segment::encode_block(&Batch { after, through, time_ms, events })?);
        files::write_atomic(&self.path(after), &file, files::PRIVATE)?;
        usage.insert(after, remaining);
        self.publish(Segment { bytes: file.len() as u64, ..segment });
        Ok(true)
    }
}

fn bytes_by_namespace(events: &[LifecycleEvent]) -> BTreeMap<String, usize> {
    let mut sizes = BTreeMap::new();
    for event in events {
        *sizes.entry(event.namespace_uid.clone()).or_default() += event.encoded_len();
    }
    sizes
}

fn read_header(file: &File) -> io::Result<Header> {
    let mut bytes = [0; HEADER_BYTES];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Header::decode(&bytes))
}

struct OpenSegment {
    file: File,
    segment: Segment,
    filter: Filter,
    created_ms: u64,
    uncompressed_bytes: usize,
}

impl OpenSegment {
    fn create(store: &Store, first: &Batch) -> io::Result<Self> {
        let Batch { after, time_ms, .. } = *first;
        let file = File::create(store.path(after))?;
        file.write_all_at(&Header::unsealed().encode(), 0)?;
        files::sync_directory(&store.directory)?;
        let segment = Segment { after, through: after, time_ms, bytes: HEADER_BYTES as u64 };
        let filter = Filter::default();
        Ok(Self { file, segment, filter, created_ms: time_ms, uncompressed_bytes: 0 })
    }

    fn write(&mut self, store: &Store, batch: &Batch) -> io::Result<()> {
        let block = segment::encode_block(batch)?;
        self.file.write_all_at(&block, self.segment.bytes)?;
        // The loss of an empty block only leaves a gap without events.
        if !batch.events.is_empty() {
            self.file.sync_data()?;
        }
        batch.events.iter().for_each(|event| self.filter.add(event));
        self.uncompressed_bytes += batch.encoded_len();
        self.segment.bytes += block.len() as u64;
        self.segment.through = batch.through;
        self.segment.time_ms = batch.time_ms;
        store.publish(self.segment);
        Ok(())
    }

    fn seal(self) -> io::Result<()> {
        let Segment { through, time_ms, .. } = self.segment;
        self.file.sync_data()?;
        self.file.write_all_at(&Header { through, time_ms, filter: self.filter }.encode(), 0)
    }

    fn accepts(&self, batch: &Batch) -> bool {
        self.segment.through == batch.after
            && self.uncompressed_bytes < SEGMENT_BYTES
            && batch.time_ms < self.created_ms + SEGMENT_AGE_MS
            // It is deleted if it has expired or is damaged.
            && self.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0)
    }
}

/// Appends to the newest segment.
#[derive(Default)]
pub(super) struct Appender(Option<OpenSegment>);

impl Appender {
    /// Writes a batch, except for what was written before a restart.
    pub(super) fn append(&mut self, store: &Store, batch: Batch) -> io::Result<()> {
        let Batch { through, time_ms, .. } = batch;
        let first = batch.after.max(store.end());
        let mut block = Batch { after: first, through: first, time_ms, events: Vec::new() };
        let mut bytes = 0;
        for event in batch.events.into_iter().filter(|event| event.revision > first) {
            if bytes >= SEGMENT_BYTES && event.revision > block.through {
                self.write(store, &block)?;
                block.after = block.through;
                block.events.clear();
                bytes = 0;
            }
            bytes += event.encoded_len();
            block.through = event.revision;
            block.events.push(event);
        }
        block.through = through;
        if block.after < through { self.write(store, &block) } else { Ok(()) }
    }

    fn write(&mut self, store: &Store, batch: &Batch) -> io::Result<()> {
        if let Some(full) = self.0.take_if(|open| !open.accepts(batch)) {
            full.seal()?;
        }
        let open = self.0.take().map_or_else(|| OpenSegment::create(store, batch), Ok);
        let result = open.and_then(|open| self.0.insert(open).write(store, batch));
        // On a full disk, each attempt would leave another empty file.
        if result.is_err() && self.0.iter().all(|open| open.segment.after == batch.after) {
            self.0 = None;
            let _ = fs::remove_file(store.path(batch.after));
        }
        result
    }
}

#[cfg(test)]
mod tests;
