//! Prefixes the names in the archive of `DIR/.` with `./`, as dockerd does. To rename the copy,
//! `docker cp` replaces the first dot in each name. Pure.

use std::io;

use bytes::{Bytes, BytesMut};
use tar::{EntryType, Header};

const BLOCK_BYTES: usize = 512;
const NAME_BYTES_MAX: u64 = 64 * 1024;

/// Rewrites a stream in the GNU format, which nodes produce.
#[derive(Default)]
pub(super) struct DotPrefix {
    input: BytesMut,
    /// The rest of the current entry's content, with its padding.
    content_bytes: u64,
    long_name: Option<Vec<u8>>,
    long_link: Option<Vec<u8>>,
}

impl DotPrefix {
    pub(super) fn push(&mut self, chunk: &[u8]) -> io::Result<Bytes> {
        self.input.extend_from_slice(chunk);
        let mut output = Vec::new();
        loop {
            let content = self.content_bytes.min(self.input.len() as u64);
            self.content_bytes -= content;
            output.extend_from_slice(&self.input.split_to(content as usize));
            if !self.next_header(&mut output)? {
                return Ok(output.into());
            }
        }
    }

    /// Returns false if more input is needed.
    fn next_header(&mut self, output: &mut Vec<u8>) -> io::Result<bool> {
        let Some(block) = self.input.get(..BLOCK_BYTES) else { return Ok(false) };
        if block == [0; BLOCK_BYTES] {
            // The end of the archive.
            self.content_bytes = u64::MAX;
            return Ok(true);
        }
        let header = Header::from_byte_slice(block).clone();
        let (kind, size) = (header.entry_type(), header.entry_size()?);
        let total = (size.div_ceil(BLOCK_BYTES as u64) + 1).saturating_mul(BLOCK_BYTES as u64);
        let slot = match kind {
            EntryType::GNULongName => &mut self.long_name,
            EntryType::GNULongLink => &mut self.long_link,
            _ => {
                self.write_names(&header, output);
                self.content_bytes = total;
                return Ok(true);
            }
        };
        if size > NAME_BYTES_MAX {
            return Err(io::Error::other("a name in the archive is too long"));
        }
        if self.input.len() < total as usize {
            return Ok(false);
        }
        let entry = self.input.split_to(total as usize);
        *slot = Some(entry[BLOCK_BYTES..].iter().copied().take_while(|byte| *byte != 0).collect());
        Ok(true)
    }

    /// Writes the long names that override those in the header.
    fn write_names(&mut self, header: &Header, output: &mut Vec<u8>) {
        let name = self.long_name.take().unwrap_or_else(|| header.path_bytes().into_owned());
        if name != b"." && name != b"./" {
            write_long(EntryType::GNULongName, "./", &name, output);
        }
        if let Some(link) = self.long_link.take().or(header.link_name_bytes().map(Vec::from)) {
            let prefix = if header.entry_type().is_hard_link() { "./" } else { "" };
            write_long(EntryType::GNULongLink, prefix, &link, output);
        }
    }
}

fn write_long(kind: EntryType, prefix: &str, name: &[u8], output: &mut Vec<u8>) {
    let name = name.strip_prefix(prefix.as_bytes()).unwrap_or(name);
    let mut text = [prefix.as_bytes(), name, b"\0"].concat();
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..13].copy_from_slice(b"././@LongLink");
    header.set_entry_type(kind);
    header.set_size(text.len() as u64);
    header.set_cksum();
    text.resize(text.len().next_multiple_of(BLOCK_BYTES), 0);
    output.extend_from_slice(header.as_bytes());
    output.extend(text);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_names_change_however_the_archive_is_split(
            files in prop::collection::vec(("[a-z]{1,200}", "[a-z]{0,600}"), 0..4),
            size in 1..2000usize,
        ) {
            let mut builder = tar::Builder::new(Vec::new());
            for (name, text) in &files {
                let mut header = Header::new_gnu();
                header.set_size(text.len() as u64);
                builder.append_data(&mut header, name, text.as_bytes()).unwrap();
            }
            let (input, mut prefix) = (builder.into_inner().unwrap(), DotPrefix::default());
            let output: Vec<u8> = input.chunks(size).flat_map(|c| prefix.push(c).unwrap()).collect();
            let (mut archive, mut read) = (tar::Archive::new(&output[..]), Vec::new());
            for entry in archive.entries().unwrap() {
                let entry = entry.unwrap();
                let name = entry.path_bytes().strip_prefix(b"./").unwrap().to_vec();
                read.push((String::from_utf8(name).unwrap(), io::read_to_string(entry).unwrap()));
            }
            prop_assert_eq!(read, files);
        }
    }
}
