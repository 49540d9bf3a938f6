//! Reads the entries of a tar stream as Go's `archive/tar` does, which is what images are tested with. The reader of the tar
//! crate splits PAX records at line breaks, does not know PAX sparse files, and refuses empty number fields and a missing
//! final padding.

use std::io::{self, Read};

use rustix::fs::Timespec;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{invalid, pax::Records, sparse::Holes, tree::Attributes};

const BLOCK_BYTES: u64 = 512;

/// The header fields of one entry.
pub(crate) struct Entry {
    pub(crate) kind: EntryType,
    pub(crate) name: Vec<u8>,
    pub(crate) link_name: Vec<u8>,
    pub(crate) attributes: Attributes,
    /// The device number; 0 for other entries.
    pub(crate) device: u64,
    /// The number of bytes in the archive, excluding the holes of a sparse file.
    pub(crate) size: u64,
    pub(crate) holes: Holes,
}

/// A tar reader. Reading from it yields the data of the current entry.
pub(crate) struct Archive<R> {
    source: R,
    data_left: u64,
    padding: u64,
}

/// Headers that describe the entry after them.
#[derive(Default)]
struct Extensions {
    pax: Records,
    name: Option<Vec<u8>>,
    link_name: Option<Vec<u8>>,
}

impl<R: Read> Archive<R> {
    pub(crate) fn new(source: R) -> Self {
        Self { source, data_left: 0, padding: 0 }
    }

    /// Skips to the next entry. Extension headers are held in memory, so the caller must limit the
    /// source meanwhile.
    pub(crate) fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let mut extensions = Extensions::default();
        while let Some(header) = self.next_header()? {
            let size = parse_numeric_field(&header.as_old().size)?;
            match header.entry_type() {
                EntryType::XHeader => extensions.pax = Records::parse(&self.read_data(size)?)?,
                EntryType::GNULongName => extensions.name = Some(self.read_name(size)?),
                EntryType::GNULongLink => extensions.link_name = Some(self.read_name(size)?),
                EntryType::XGlobalHeader => self.begin_data(size),
                _ => return self.entry(&header, size, extensions).map(Some),
            }
        }
        Ok(None)
    }

    fn next_header(&mut self) -> io::Result<Option<Header>> {
        io::copy(self, &mut io::sink())?;
        // Some tools end the archive right after the data of its last file. The digest of the layer shows a truncation.
        let padding = std::mem::take(&mut self.padding);
        io::copy(&mut self.source.by_ref().take(padding), &mut io::sink())?;
        let mut block = Vec::with_capacity(BLOCK_BYTES as usize);
        self.source.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)?;
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if block.len() as u64 != BLOCK_BYTES {
            return Err(invalid("the archive ends within a header"));
        }
        let header = Header::from_byte_slice(&block);
        if !has_valid_checksum(header) {
            return Err(invalid("the next header has a wrong checksum"));
        }
        Ok(Some(header.clone()))
    }

    fn entry(&mut self, header: &Header, size: u64, extensions: Extensions) -> io::Result<Entry> {
        let Extensions { pax, name, link_name } = extensions;
        let kind = header.entry_type();
        let has_data =
            matches!(kind, EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse);
        self.begin_data(if has_data { pax.number("size")?.unwrap_or(size) } else { 0 });
        let holes = match kind {
            EntryType::GNUSparse => self.gnu_holes(header)?,
            _ if has_data => self.pax_holes(&pax)?,
            _ => Holes::default(),
        };
        let name = pax.get("GNU.sparse.name").or(name.as_deref()).or(pax.get("path"));
        let link_name = link_name.as_deref().or(pax.get("linkpath"));
        let header_link_name = || header.link_name_bytes().unwrap_or_default().into_owned();
        Ok(Entry {
            kind,
            name: name.map_or_else(|| header.path_bytes().into_owned(), <[u8]>::to_vec),
            link_name: link_name.map_or_else(header_link_name, <[u8]>::to_vec),
            attributes: attributes(header, &pax)?,
            device: if matches!(kind, EntryType::Char | EntryType::Block) {
                device(header)?
            } else {
                0
            },
            size: self.data_left,
            holes,
        })
    }

    /// The old GNU format lists the data regions in the header and in blocks after it.
    fn gnu_holes(&mut self, header: &Header) -> io::Result<Holes> {
        let gnu = header.as_gnu().ok_or_else(|| invalid("the sparse file has no GNU header"))?;
        let mut map = Vec::new();
        let mut add = |regions: &[GnuSparseHeader]| -> io::Result<()> {
            for region in regions.iter().take_while(|region| region.offset[0] != 0) {
                map.extend([
                    parse_numeric_field::<u64>(&region.offset)?,
                    parse_numeric_field(&region.numbytes)?,
                ]);
            }
            Ok(())
        };
        add(&gnu.sparse)?;
        let mut is_extended = gnu.is_extended();
        while is_extended {
            let mut block = GnuExtSparseHeader::new();
            self.source.read_exact(block.as_mut_bytes())?;
            add(block.sparse())?;
            is_extended = block.is_extended();
        }
        Holes::from_sparse_map(&map, self.data_left, parse_numeric_field(&gnu.realsize)?)
    }

    /// Versions 0.0 and 0.1 of the PAX format list the data regions in records, version 1.0 before the data.
    fn pax_holes(&mut self, pax: &Records) -> io::Result<Holes> {
        let size = pax.number("GNU.sparse.size")?.or(pax.number("GNU.sparse.realsize")?);
        let Some(size) = size else { return Ok(Holes::default()) };
        let map = match pax.number("GNU.sparse.major")? {
            None | Some(0) => pax.sparse_map()?,
            Some(1) => self.read_sparse_map()?,
            Some(other) => {
                return Err(invalid(format!("unknown sparse format {other}")));
            }
        };
        Holes::from_sparse_map(&map, self.data_left, size)
    }

    /// Reads the map of version 1.0: lines with the number of regions, then each offset and length,
    /// padded to whole blocks.
    fn read_sparse_map(&mut self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        let mut line = Vec::new();
        let mut block = [0; BLOCK_BYTES as usize];
        loop {
            self.read_exact(&mut block)?;
            for byte in block {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                numbers.push(super::pax::parse_decimal(&std::mem::take(&mut line))?);
                if numbers[0].checked_mul(2) == Some(numbers.len() as u64 - 1) {
                    return Ok(numbers.split_off(1));
                }
            }
        }
    }

    fn begin_data(&mut self, size: u64) {
        self.data_left = size;
        self.padding = size.wrapping_neg() % BLOCK_BYTES;
    }

    fn read_data(&mut self, size: u64) -> io::Result<Vec<u8>> {
        self.begin_data(size);
        let mut data = Vec::new();
        self.read_to_end(&mut data)?;
        Ok(data)
    }

    fn read_name(&mut self, size: u64) -> io::Result<Vec<u8>> {
        Ok(self.read_data(size)?.into_iter().take_while(|byte| *byte != 0).collect())
    }
}

impl<R: Read> Read for Archive<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.data_left == 0 || buffer.is_empty() {
            return Ok(0);
        }
        let count = self.source.by_ref().take(self.data_left).read(buffer)?;
        if count == 0 {
            return Err(invalid("the archive ends within the entry"));
        }
        self.data_left -= count as u64;
        Ok(count)
    }
}

fn attributes(header: &Header, pax: &Records) -> io::Result<Attributes> {
    let header = header.as_old();
    let id = |key: &str, header_field: &[u8]| -> io::Result<u32> {
        let id = pax.number(key)?.map_or_else(|| parse_numeric_field(header_field), Ok)?;
        u32::try_from(id).map_err(|_| invalid("the owner ID is out of range"))
    };
    let modified = match pax.time("mtime")? {
        Some(time) => time,
        None => Timespec { tv_sec: parse_numeric_field(&header.mtime)?, tv_nsec: 0 },
    };
    Ok(Attributes {
        uid: id("uid", &header.uid)?,
        gid: id("gid", &header.gid)?,
        mode: parse_numeric_field::<u32>(&header.mode)? & 0o7777,
        modified,
        xattrs: pax.xattrs(),
    })
}

fn device(header: &Header) -> io::Result<u64> {
    let ustar = header.as_ustar().map(|ustar| (ustar.dev_major, ustar.dev_minor));
    let numbers = ustar.or(header.as_gnu().map(|gnu| (gnu.dev_major, gnu.dev_minor)));
    let (major, minor) = numbers.ok_or_else(|| invalid("the device has no device number"))?;
    Ok(rustix::fs::makedev(parse_numeric_field(&major)?, parse_numeric_field(&minor)?))
}

/// The checksum field itself counts as spaces. Old tools add up signed bytes.
fn has_valid_checksum(header: &Header) -> bool {
    let checksum_field = &header.as_old().cksum;
    let sum = |value: fn(u8) -> i64| {
        let sum_of = |bytes: &[u8]| bytes.iter().copied().map(value).sum::<i64>();
        sum_of(header.as_bytes()) - sum_of(checksum_field) + sum_of(&[b' '; 8])
    };
    parse_numeric_field::<i64>(checksum_field).is_ok_and(|checksum| {
        checksum == sum(i64::from) || checksum == sum(|byte| byte.cast_signed().into())
    })
}

/// Parses a numeric field of at most 12 bytes: octal, empty for 0, or, if the first bit is set,
/// base-256 in two's complement.
fn parse_numeric_field<T: TryFrom<i128>>(bytes: &[u8]) -> io::Result<T> {
    let number = match bytes {
        [first @ 0x80..=0xff, rest @ ..] => {
            let first = i128::from((first << 1).cast_signed() >> 1);
            Some(rest.iter().fold(first, |number, byte| (number << 8) | i128::from(*byte)))
        }
        _ => {
            let digits = bytes.split(|byte| matches!(byte, 0 | b' ')).find(|part| !part.is_empty());
            let digits = std::str::from_utf8(digits.unwrap_or(b"0")).ok();
            digits.and_then(|digits| u64::from_str_radix(digits, 8).ok()).map(i128::from)
        }
    };
    let number = number.and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| invalid("a numeric header field is malformed or out of range"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::builder::Layer;

    #[test]
    fn number_fields_are_octal_empty_or_base_256() {
        let read = |bytes: &[u8]| parse_numeric_field::<i64>(bytes).ok();
        assert_eq!(
            [read(b" 0644 \0"), read(b"\0\0"), read(b"  ")],
            [Some(0o644), Some(0), Some(0)]
        );
        assert_eq!([read(&[0x80, 1, 0]), read(&[0xff; 12])], [Some(256), Some(-1)]);
        assert_eq!([read(b"8"), read(b"-1"), read(&[0x81; 12])], [None; 3]);
    }

    proptest! {
        #[test]
        fn reading_a_corrupt_archive_terminates_without_a_panic(
            changes in prop::collection::vec((0..2048_usize, any::<u8>()), 1..6),
        ) {
            let records = [("GNU.sparse.major", &b"1"[..]), ("GNU.sparse.realsize", b"9"), ("mtime", b"-1.5")];
            let mut data = b"1\n4\n2\n".to_vec();
            data.resize(514, 0);
            let mut bytes = Layer::new().pax(&records).file("file", &data, 0o644).tar();
            changes.into_iter().for_each(|(offset, byte)| bytes[offset] = byte);
            // Fix the checksums so that the damage gets past the first check.
            for offset in [0, 1024] {
                let mut header = Header::from_byte_slice(&bytes[offset..offset + 512]).clone();
                header.set_cksum();
                bytes[offset..offset + 512].copy_from_slice(header.as_bytes());
            }
            let mut archive = Archive::new(&bytes[..]);
            let entries = std::iter::from_fn(|| archive.next_entry().ok().flatten());
            prop_assert!(entries.count() <= bytes.len() / 512);
        }
    }
}
