//! The snapshot file format: a magic number, a checksummed header, compressed and checksummed
//! chunks of rows, and a trailer with the row count. Everything is verified before it is used.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Write},
    path::Path,
};

use boss_proto::ids::ClusterId;
use boss_raft_state::{
    Limits, Registry, State,
    rows::{self, BadRows, CHANGELOG_SINCE, Loader, Row, changelog},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use zstd::bulk::Compressor;

use super::BadSnapshot;
use crate::{
    failpoints::failpoint,
    storage::{
        ROW_BYTES_MAX,
        meta::{AppliedPosition, Meta},
    },
};

/// The first bytes of each file. The digit is the version of the container format.
const MAGIC: &[u8; 8] = b"BOSSNAP1";
/// A header holds identifiers and members, no objects.
const HEADER_BYTES_MAX: usize = 1024 * 1024;
/// The uncompressed size at which a chunk is written.
const CHUNK_BYTES: usize = 256 * 1024;
/// The maximum chunk size. The last row may overshoot the target, and compression may expand the
/// data.
const CHUNK_BYTES_MAX: usize = 2 * CHUNK_BYTES + ROW_BYTES_MAX;
/// The bytes written between two syncs. Syncing hundreds of megabytes at once would stall the log's
/// syncs for a second or more, on all servers at the same time, because they take snapshots at the
/// same entries.
const SYNC_INTERVAL_BYTES: usize = 8 * 1024 * 1024;
/// The zstd level. Levels above 0 also entropy-code the literals, which shrinks the file by a tenth
/// (a quarter for values of random letters) but takes twice the time.
const COMPRESSION_LEVEL: i32 = -1;

/// Writes a snapshot. The caller must sync it.
pub(crate) fn write(
    file: &File,
    cluster_id: &ClusterId,
    position: &AppliedPosition,
    registry: &Registry,
) -> io::Result<()> {
    let meta = Meta::new(cluster_id, position, registry);
    if meta.format >= CHANGELOG_SINCE {
        write_rows(file, &meta, changelog::rows_from_end(registry))
    } else {
        write_rows(file, &meta, rows::rows(registry))
    }
}

pub(super) fn write_rows(
    file: &File,
    meta: &Meta,
    rows: impl Iterator<Item = Row>,
) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    out.write_all(MAGIC)?;
    write_block(&mut out, &meta.encode_to_vec(), 0)?;
    failpoint!("snapshot.headed");
    let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
    let mut chunk = BytesMut::with_capacity(2 * CHUNK_BYTES);
    let mut count = 0_u64;
    let mut unsynced = 0;
    for row in rows {
        put_row(&mut chunk, &row);
        count += 1;
        if chunk.len() >= CHUNK_BYTES {
            unsynced += write_chunk(&mut out, &mut chunk, &mut compressor)?;
        }
        if unsynced >= SYNC_INTERVAL_BYTES {
            out.flush()?;
            file.sync_data()?;
            unsynced = 0;
        }
    }
    if !chunk.is_empty() {
        write_chunk(&mut out, &mut chunk, &mut compressor)?;
    }
    // An empty chunk with the number of rows ends the file.
    write_block(&mut out, &count.to_le_bytes(), 0)?;
    out.flush()?;
    failpoint!("snapshot.written");
    Ok(())
}

/// Writes a block: its length, its uncompressed length (0 if it is not compressed), its checksum
/// and its bytes.
fn write_block(out: &mut impl Write, bytes: &[u8], unpacked: usize) -> io::Result<()> {
    let length =
        |length: usize| u32::try_from(length).map_err(|_| io::Error::other("a block is too long"));
    out.write_all(&length(bytes.len())?.to_le_bytes())?;
    out.write_all(&length(unpacked)?.to_le_bytes())?;
    out.write_all(&crc32fast::hash(bytes).to_le_bytes())?;
    out.write_all(bytes)
}

/// Compresses and writes a chunk, and returns its compressed size.
fn write_chunk(
    out: &mut impl Write,
    chunk: &mut BytesMut,
    compressor: &mut Compressor<'_>,
) -> io::Result<usize> {
    let packed = compressor.compress(chunk)?;
    write_block(out, &packed, chunk.len())?;
    chunk.clear();
    Ok(packed.len())
}

/// Encodes a row. An empty value is a tombstone, because no stored value is empty.
fn put_row(chunk: &mut BytesMut, row: &Row) {
    let value = row.value.as_deref().unwrap_or_default();
    for part in [&row.key[..], value] {
        chunk.put_u32_le(
            u32::try_from(part.len()).expect("keys and values are bounded far below 4 GiB"),
        );
        chunk.put_slice(part);
    }
}

/// Reads only the metadata at the start of a snapshot.
pub(crate) fn read_meta(path: &Path, cluster_id: &ClusterId) -> Result<Meta, BadSnapshot> {
    let mut input = BufReader::new(File::open(path)?);
    Ok(Meta::read(&read_header(&mut input)?, cluster_id)?)
}

/// Reads a whole snapshot of any cluster.
pub(crate) fn read_any(path: &Path) -> Result<(Meta, State, AppliedPosition), BadSnapshot> {
    read_any_from(&mut BufReader::new(File::open(path)?))
}

pub(super) fn read_any_from(
    input: &mut impl Read,
) -> Result<(Meta, State, AppliedPosition), BadSnapshot> {
    let meta = Meta::read_any(&read_header(input)?)?;
    let (state, position) = read_body(input, &meta, Limits::default())?;
    Ok((meta, state, position))
}

/// Builds a file around arbitrary metadata and rows.
#[cfg(any(test, fuzzing))]
pub(super) fn build_file(header: &[u8], rows: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = MAGIC.to_vec();
    write_block(&mut out, header, 0)?;
    write_chunk(&mut out, &mut BytesMut::from(rows), &mut Compressor::new(COMPRESSION_LEVEL)?)?;
    Ok(out)
}

/// Reads a whole snapshot, verifying every checksum and the state hash.
pub(crate) fn read(
    path: &Path,
    cluster_id: &ClusterId,
    limits: Limits,
) -> Result<(State, AppliedPosition), BadSnapshot> {
    let mut input = BufReader::new(File::open(path)?);
    let meta = Meta::read(&read_header(&mut input)?, cluster_id)?;
    read_body(&mut input, &meta, limits)
}

fn read_body(
    input: &mut impl Read,
    meta: &Meta,
    limits: Limits,
) -> Result<(State, AppliedPosition), BadSnapshot> {
    let header = meta.header()?;
    let position = meta.position()?;
    let state = if meta.format >= CHANGELOG_SINCE {
        let mut reader = changelog::Reader::new(header, limits)?;
        for_each_row(input, |key, value| {
            reader.row(key, Some(value).filter(|value| !value.is_empty()))
        })?;
        reader.finish()?
    } else {
        let mut loader = Loader::new(header, limits)?;
        for_each_row(input, |key, value| loader.row(key, value))?;
        loader.finish()?
    };
    Ok((state, position))
}

/// Decompresses each chunk and passes it to `visit`, which returns its number of rows.
fn for_each_chunk(
    input: &mut impl Read,
    mut visit: impl FnMut(Bytes) -> Result<u64, BadSnapshot>,
) -> Result<(), BadSnapshot> {
    let mut count = 0;
    loop {
        let block = read_block(input, CHUNK_BYTES_MAX)?;
        if block.unpacked == 0 {
            return check_end(input, &block.bytes, count);
        }
        let chunk = zstd::bulk::decompress(&block.bytes, block.unpacked)
            .map_err(|error| damaged(&error.to_string()))?;
        count += visit(chunk.into())?;
    }
}

fn read_header(input: &mut impl Read) -> Result<Vec<u8>, BadSnapshot> {
    let mut magic = [0; MAGIC.len()];
    read_exact(input, &mut magic)?;
    if magic != *MAGIC {
        return Err(damaged("the magic number is wrong"));
    }
    Ok(read_block(input, HEADER_BYTES_MAX)?.bytes)
}

struct Block {
    unpacked: usize,
    bytes: Vec<u8>,
}

fn read_block(input: &mut impl Read, bytes_max: usize) -> Result<Block, BadSnapshot> {
    let mut head = [0; 12];
    read_exact(input, &mut head)?;
    let mut head = &head[..];
    let length = head.get_u32_le() as usize;
    let unpacked = head.get_u32_le() as usize;
    let checksum = head.get_u32_le();
    if length > bytes_max || unpacked > CHUNK_BYTES_MAX {
        return Err(damaged("a block is too long"));
    }
    let mut bytes = vec![0; length];
    read_exact(input, &mut bytes)?;
    if crc32fast::hash(&bytes) != checksum {
        return Err(damaged("a checksum does not match"));
    }
    Ok(Block { unpacked, bytes })
}

fn for_each_row(
    input: &mut impl Read,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), BadRows>,
) -> Result<(), BadSnapshot> {
    for_each_chunk(input, |mut chunk| {
        let mut count = 0;
        while chunk.has_remaining() {
            let key = take_part(&mut chunk)?;
            let value = take_part(&mut chunk)?;
            visit(&key, &value)?;
            count += 1;
        }
        Ok(count)
    })
}

fn take_part(chunk: &mut Bytes) -> Result<Bytes, BadSnapshot> {
    let length = chunk.try_get_u32_le().map_err(|_| damaged("a row is truncated"))? as usize;
    if length > chunk.remaining() {
        Err(damaged("a row is truncated"))
    } else {
        Ok(chunk.split_to(length))
    }
}

fn check_end(input: &mut impl Read, count: &[u8], rows_read: u64) -> Result<(), BadSnapshot> {
    if count != rows_read.to_le_bytes() {
        return Err(damaged("rows are missing"));
    }
    match input.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(damaged("there is data after the trailer")),
    }
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), BadSnapshot> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("the file is truncated"),
        _ => BadSnapshot::Io(error),
    })
}

fn damaged(problem: &str) -> BadSnapshot {
    BadSnapshot::Damaged(problem.to_owned())
}
