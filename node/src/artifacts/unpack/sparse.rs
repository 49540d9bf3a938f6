//! Expands a sparse file: puts zeros between the data regions that an archive stores.

use std::{
    collections::VecDeque,
    io::{self, Read},
    ops::Range,
};

use super::invalid;

/// The holes of a file, in ascending order; none for a file that is not sparse.
#[derive(Default)]
pub(super) struct Holes(VecDeque<Range<u64>>);

impl Holes {
    /// `map` has the offset and the length of each data region of a file of `size` bytes, of which `stored` are in the archive.
    pub(super) fn between(map: &[u64], stored: u64, size: u64) -> io::Result<Self> {
        let malformed = || invalid("its sparse map does not match its data");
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

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|hole| hole.end - hole.start).sum()
    }

    /// The whole file, given its data regions one after the other.
    pub(super) fn expand(self, data: impl Read) -> impl Read {
        Expanded { holes: self.0, data, position: 0 }
    }
}

struct Expanded<R> {
    holes: VecDeque<Range<u64>>,
    data: R,
    position: u64,
}

impl<R: Read> Read for Expanded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.holes.front() {
            None => self.data.read(buffer)?,
            Some(hole) if self.position < hole.start => {
                self.data.by_ref().take(hole.start - self.position).read(buffer)?
            }
            Some(hole) => io::repeat(0).take(hole.end - self.position).read(buffer)?,
        };
        self.position += count as u64;
        if self.holes.front().is_some_and(|hole| hole.end == self.position) {
            self.holes.pop_front();
        }
        Ok(count)
    }
}
