//! Streams the changes of a tree to a copy of an earlier state of it. Nothing is stored in between,
//! and nothing is encrypted.

use std::{collections::HashMap, io, mem, path::Path};

use prost::Message;

use crate::{
    Error, Manifest, Source,
    apply::Applier,
    blob::{compress, decompress},
    scan::{Sink, scan},
    seed::{self, SEED_ROOT, SeedChunk, SeedReader},
    tree::{self, Change, Entry, Extent},
};

/// The size at which a batch of records is sent.
const BATCH_BYTES: usize = 512 * 1024;
/// The most file data that a batch stands for, so that the receiver writes while the sender reads.
const BATCH_FILE_BYTES: u64 = 8 << 20;
/// The hashes never leave the sender, so their key need not be secret.
const HASH_KEY: [u8; 32] = [0; 32];

/// An entry, a range of the last entry, or the end of the stream.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(message, optional, tag = "1")]
    entry: Option<Entry>,
    #[prost(enumeration = "Change", tag = "2")]
    change: i32,
    #[prost(uint64, tag = "3")]
    offset: u64,
    #[prost(uint64, tag = "4")]
    len: u64,
    /// Empty for a hole, and for a chunk of a seed.
    #[prost(bytes = "vec", tag = "5")]
    data: Vec<u8>,
    #[prost(bool, tag = "6")]
    is_end: bool,
    #[prost(message, optional, tag = "7")]
    seed: Option<SeedChunk>,
}

/// The result of [`send`].
pub struct Sent {
    /// What the receiver has once it has applied the changes.
    pub manifest: Manifest,
    /// The size of the files, without holes.
    pub bytes: u64,
    /// The size of the stream.
    pub new_bytes: u64,
}

struct Sender<'a> {
    output: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    seeds: HashMap<&'a [u8], SeedChunk>,
    batch: Vec<u8>,
    batch_file_bytes: u64,
    sent_bytes: u64,
}

/// Passes the differences between `received` and the source to `output`, in batches for
/// [`Receiver::apply`].
pub fn send(
    source: &Source,
    received: &Manifest,
    output: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
) -> Result<Sent, Error> {
    // New seeds overwrite the earlier ones.
    let seeds = if source.has_root(SEED_ROOT) { HashMap::new() } else { seed::chunks(received) };
    let mut sender =
        Sender { output, seeds, batch: Vec::new(), batch_file_bytes: 0, sent_bytes: 0 };
    let entries = scan(source, &HASH_KEY, &received.entries, &mut sender)?;
    sender.add(&Record { is_end: true, ..Record::default() })?;
    let bytes = tree::data_bytes(&entries);
    let manifest = Manifest { entries, packs: Vec::new() };
    Ok(Sent { manifest, bytes, new_bytes: sender.sent_bytes })
}

impl Sender<'_> {
    fn add(&mut self, record: &Record) -> Result<(), Error> {
        record.encode_length_delimited(&mut self.batch).expect("a vector grows");
        self.batch_file_bytes += record.len;
        if record.is_end
            || self.batch.len() >= BATCH_BYTES
            || self.batch_file_bytes >= BATCH_FILE_BYTES
        {
            self.batch_file_bytes = 0;
            self.sent_bytes += self.batch.len() as u64;
            (self.output)(mem::replace(&mut self.batch, Vec::with_capacity(2 * BATCH_BYTES)))?;
        }
        Ok(())
    }
}

impl Sink for Sender<'_> {
    fn has(&self, _: &Extent) -> bool {
        true
    }

    fn entry(&mut self, entry: &Entry, change: Change) -> Result<(), Error> {
        self.add(&Record {
            entry: Some(entry.header()),
            change: change.into(),
            ..Record::default()
        })
    }

    fn chunk(&mut self, extent: &Extent, data: &[u8]) -> Result<(), Error> {
        let seed = self.seeds.get(&extent.id[..]).cloned();
        let data = if seed.is_some() { Vec::new() } else { compress(data).into_owned() };
        self.add(&Record {
            offset: extent.offset,
            len: extent.len.into(),
            data,
            seed,
            ..Record::default()
        })
    }

    fn hole(&mut self, offset: u64, len: u64) -> Result<(), Error> {
        self.add(&Record { offset, len, ..Record::default() })
    }
}

/// Applies the output of [`send`]. After an error, the destination is in no defined state.
pub struct Receiver {
    applier: Applier,
    seeds: SeedReader,
    has_ended: bool,
}

impl Receiver {
    /// Opens a directory that is empty, or holds what the sender takes as received.
    pub fn open(destination: &Path, room: crate::Room) -> Result<Self, Error> {
        Ok(Self {
            applier: Applier::open(destination, room)?,
            seeds: SeedReader::new(destination),
            has_ended: false,
        })
    }

    /// Applies the next batch.
    pub fn apply(&mut self, mut batch: &[u8]) -> Result<(), Error> {
        let invalid = || Error::Invalid("a change cannot be decoded");
        while !batch.is_empty() {
            let record = Record::decode_length_delimited(&mut batch).map_err(|_| invalid())?;
            self.has_ended = record.is_end;
            if let Some(entry) = record.entry {
                self.applier.entry(entry, record.change.try_into().map_err(|_| invalid())?)?;
            } else if let Some(chunk) = record.seed {
                self.applier.write(record.offset, self.seeds.read(&chunk, record.len)?)?;
            } else if !record.data.is_empty() {
                let data = decompress(&record.data, record.len as usize).ok_or_else(invalid)?;
                self.applier.write(record.offset, &data)?;
            } else if !record.is_end {
                self.applier.punch_hole(record.offset, record.len)?;
            }
        }
        Ok(())
    }

    /// Completes the copy, and syncs it to disk.
    pub fn finish(self) -> Result<(), Error> {
        if self.has_ended { self.applier.finish() } else { Err(Error::Invalid("it is incomplete")) }
    }
}
