//! Reads a regular file for an archive. A sparse file is read without its holes, in version 1.0 of
//! GNU's PAX format, which Docker and containerd unpack too.

use std::{
    collections::VecDeque,
    fs::{File, Metadata},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
};

use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};

use super::padding;

/// Keeps the sparse map below 1 MiB, the limit of Go's `archive/tar`.
const REGIONS_MAX: usize = 16_384;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// The data of a file's entry.
pub struct Contents {
    file: File,
    /// The regions that remain to be read.
    regions: VecDeque<Range<u64>>,
}

impl Contents {
    pub(super) fn new(file: File, metadata: &Metadata) -> io::Result<Self> {
        let length = metadata.len();
        let may_have_holes = metadata.blocks().saturating_mul(STAT_BLOCK_BYTES) < length;
        let mut regions = VecDeque::new();
        if may_have_holes {
            regions.extend(data_regions(&file, length)?);
        } else if length > 0 {
            regions.push_back(0..length);
        }
        Ok(Self { file, regions })
    }

    /// The number of bytes that are still to be read.
    pub fn remaining(&self) -> u64 {
        self.regions.iter().map(|region| region.end - region.start).sum()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.regions.is_empty()
    }

    /// The blocks that precede the data of a sparse file. GNU tar takes the file's length from a
    /// last, empty region.
    pub(super) fn sparse_map(&self, length: u64) -> Vec<u8> {
        let mut map = format!("{}\n", self.regions.len() + 1).into_bytes();
        for region in self.regions.iter().chain([&(length..length)]) {
            map.extend(format!("{}\n{}\n", region.start, region.end - region.start).bytes());
        }
        map.resize(map.len() + padding(map.len() as u64), 0);
        map
    }
}

impl Read for Contents {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(region) = self.regions.front_mut() else { return Ok(0) };
        let remaining_len = usize::try_from(region.end - region.start).unwrap_or(usize::MAX);
        let read_len = buffer.len().min(remaining_len);
        let count = self.file.read_at(&mut buffer[..read_len], region.start)?;
        region.start += count as u64;
        if region.is_empty() {
            self.regions.pop_front();
        }
        Ok(count)
    }
}

/// If there are too many regions, the smallest holes are treated as data.
fn data_regions(file: &File, length: u64) -> io::Result<Vec<Range<u64>>> {
    let mut regions: Vec<Range<u64>> = Vec::new();
    let mut hole_bytes_min = 1;
    let mut position = 0;
    while position < length {
        let start = match seek(file, SeekFrom::Data(position)) {
            Err(Errno::NXIO) => break,
            start => start?,
        };
        position = seek(file, SeekFrom::Hole(start))?.min(length);
        if start < position {
            regions.push(start..position);
        }
        while regions.len() > REGIONS_MAX {
            hole_bytes_min *= 2;
            regions.dedup_by(|next, previous| {
                let is_merged = next.start - previous.end < hole_bytes_min;
                if is_merged {
                    previous.end = next.end;
                }
                is_merged
            });
        }
    }
    Ok(regions)
}
