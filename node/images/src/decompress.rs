//! Decompresses layers (plain, gzip or zstd), with a limit on their decompressed size.

use std::{
    cell::Cell,
    io::{self, BufReader, Chain, Cursor, Read},
    rc::Rc,
};

const GZIP: &[u8] = &[0x1f, 0x8b];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const BUFFER_BYTES: usize = 128 * 1024;

/// Returns a reader that decompresses if needed. The format is detected from the magic bytes, since
/// media types are often wrong.
pub(super) fn decompress<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (magic, source) = peek(source)?;
    let source = BufReader::with_capacity(BUFFER_BYTES, source);
    if magic.starts_with(GZIP) {
        // Parallel compressors write several gzip members, which form one stream.
        return Ok(Box::new(flate2::bufread::MultiGzDecoder::new(source)));
    }
    if magic.starts_with(ZSTD) {
        return Ok(Box::new(zstd::Decoder::with_buffer(source)?));
    }
    Ok(Box::new(source))
}

/// The peeked bytes, followed by the rest.
type Peeked<R> = Chain<Cursor<Vec<u8>>, R>;

fn peek<R: Read>(mut source: R) -> io::Result<(Vec<u8>, Peeked<R>)> {
    let mut magic = Vec::with_capacity(ZSTD.len());
    source.by_ref().take(ZSTD.len() as u64).read_to_end(&mut magic)?;
    Ok((magic.clone(), Cursor::new(magic).chain(source)))
}

/// The number of bytes that may still be read. Shared with the archive reader, which marks where
/// headers begin.
#[derive(Clone)]
pub(super) struct Budget {
    total: Rc<Cell<u64>>,
    header: Rc<Cell<Option<u64>>>,
    counts_holes: bool,
}

impl Budget {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { total: Rc::new(Cell::new(bytes_max)), header: Rc::default(), counts_holes: true }
    }

    /// Creates a budget that ignores holes, because a snapshot's sparse files may be of any length.
    pub(super) fn without_holes(bytes_max: u64) -> Self {
        Self { counts_holes: false, ..Self::new(bytes_max) }
    }

    /// Starts a header. It is held in memory, so it has a small limit of its own.
    pub(super) fn begin_header(&self, bytes_max: u64) {
        self.header.set(Some(bytes_max));
    }

    /// Ends the header; the data that follows goes to disk.
    pub(super) fn end_header(&self) {
        self.header.set(None);
    }

    /// Counts the holes of a sparse file, which some providers expand.
    pub(super) fn charge_holes(&self, bytes: u64) -> io::Result<()> {
        if self.counts_holes { self.take(bytes) } else { Ok(()) }
    }

    fn take(&self, bytes: u64) -> io::Result<()> {
        match self.total.get().checked_sub(bytes) {
            Some(remaining) => {
                self.total.set(remaining);
                Ok(())
            }
            None => Err(io::ErrorKind::FileTooLarge.into()),
        }
    }

    fn charge_read(&self, bytes: u64) -> io::Result<()> {
        if let Some(remaining) = self.header.get() {
            let remaining = remaining.checked_sub(bytes).ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, "the header of an entry is too long")
            })?;
            self.header.set(Some(remaining));
        }
        self.take(bytes)
    }
}

/// A reader that fails once its budget is used up.
pub(super) struct Bounded<R> {
    pub(super) source: R,
    pub(super) budget: Budget,
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.budget.charge_read(count as u64)?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn every_format_decompresses_to_the_same_bytes() {
        let plain = b"some bytes, some bytes, some bytes".to_vec();
        let multi_member = [gzip(&plain[..7]), gzip(&plain[7..])].concat();
        let zstd = zstd::encode_all(&plain[..], 3).unwrap();
        for compressed in [plain.clone(), gzip(&plain), multi_member, zstd] {
            let mut read = Vec::new();
            decompress(&compressed[..]).unwrap().read_to_end(&mut read).unwrap();
            assert_eq!(read, plain);
        }
        let mut read = Vec::new();
        assert_eq!(decompress(&b""[..]).unwrap().read_to_end(&mut read).unwrap(), 0);
    }

    #[test]
    fn decompression_stops_at_the_budget() {
        let bomb = gzip(&vec![0; 1024 * 1024]);
        let read = |bytes_max: u64| {
            let source = decompress(&bomb[..]).unwrap();
            let mut reader = Bounded { source, budget: Budget::new(bytes_max) };
            io::copy(&mut reader, &mut io::sink()).map_err(|error| error.kind())
        };
        assert_eq!(read(1024 * 1024), Ok(1024 * 1024));
        assert_eq!(read(1024 * 1024 - 1), Err(io::ErrorKind::FileTooLarge));
    }
}
