//! The holes of a sparse file, between the data regions that an archive stores.

use std::{collections::VecDeque, io, ops::Range};

use super::invalid;

/// The holes of a file, in ascending order; none for a file that is not sparse.
#[derive(Default)]
pub(crate) struct Holes(VecDeque<Range<u64>>);

impl Holes {
    /// Computes the holes. `map` holds the offset and length of each data region of a file of
    /// `size` bytes, of which `stored` are in the archive.
    pub(super) fn from_sparse_map(map: &[u64], stored: u64, size: u64) -> io::Result<Self> {
        let malformed = || invalid("the sparse map does not match the data");
        let mut holes = VecDeque::new();
        let mut end = 0;
        for region in map.chunks(2) {
            let &[offset, length] = region else { return Err(malformed()) };
            if offset < end {
                return Err(malformed());
            }
            holes.push_back(end..offset);
            end = offset.checked_add(length).filter(|end| *end <= size).ok_or_else(malformed)?;
        }
        holes.push_back(end..size);
        holes.retain(|hole| !hole.is_empty());
        let holes = Self(holes);
        if size - holes.bytes() == stored { Ok(holes) } else { Err(malformed()) }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().map(|hole| hole.end - hole.start).sum()
    }

    /// The data regions of a file of `size` bytes, in ascending order.
    pub(crate) fn regions(&self, size: u64) -> impl Iterator<Item = Range<u64>> {
        let starts = [0].into_iter().chain(self.0.iter().map(|hole| hole.end));
        let ends = self.0.iter().map(|hole| hole.start).chain([size]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|region| !region.is_empty())
    }
}
