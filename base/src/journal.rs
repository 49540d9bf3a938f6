//! Append-only, hash-chained files of JSON lines. The chain reveals gaps, edited lines and
//! truncation.
//!
//! Each line is a JSON object that begins with `{"seq":N,"prev":"HASH"`, where HASH is the SHA-256
//! of the previous line without its newline. A file is named after the sequence number of its first
//! line. A rotated file is compressed, and the original is deleted once the compressed copy is
//! durable. The oldest files are deleted when a limit is exceeded. The first line of each file also
//! has `"oldest":N`, the oldest line retained at that time, which distinguishes rotation from
//! unauthorized deletion.

mod compression;
mod lines;
mod names;
mod reader;
mod verify;

use std::{
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use self::{
    compression::Compression,
    lines::{Lines, ReadOutcome},
};
pub use self::{
    names::paths,
    reader::Reader,
    verify::{Problem, Verification, Verifier, verify},
};
use crate::files;

/// The `prev` hash of the first line.
pub const NO_HASH: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// The space reserved for a line's chain fields. The first line of a file may need slightly more.
const PREFIX_BYTES: usize = 128;
/// The name of the file that stores the chain's id.
const CHAIN_FILE: &str = "chain";

/// The sequence number and hash of a journal's last line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The sequence number, or 0 if the journal is empty.
    pub sequence: u64,
    /// The line's hash, in hex.
    pub hash: String,
}

impl Default for Head {
    fn default() -> Self {
        Self { sequence: 0, hash: NO_HASH.to_owned() }
    }
}

/// The size limits of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The uncompressed size at which a file is rotated.
    pub file_bytes: u64,
    /// The number of files above which the oldest are deleted.
    pub files_max: usize,
    /// The total size on disk above which the oldest files are deleted. The newest two are always
    /// kept.
    pub total_bytes: u64,
}

/// A journal that is open for writing.
#[derive(Debug)]
pub struct Journal {
    directory: PathBuf,
    limits: Limits,
    chain: String,
    head: Head,
    file: Option<OpenFile>,
    /// The last line at the time the journal was opened.
    last_line_at_open: Option<String>,
    compression: Option<Compression>,
    /// Whether there may be rotated files that are not compressed yet.
    may_compress: bool,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    bytes: u64,
}

impl Journal {
    /// Opens the journal in a directory, or starts one with the id `chain`. Truncates an incomplete
    /// last line.
    pub fn open(directory: &Path, chain: &str, limits: Limits) -> io::Result<Self> {
        files::create_private_directory(directory)?;
        names::remove_temporaries(directory)?;
        let mut journal = Self {
            directory: directory.to_owned(),
            limits,
            chain: load_or_create_chain_id(directory, chain)?,
            head: Head::default(),
            file: None,
            last_line_at_open: None,
            compression: None,
            may_compress: true,
        };
        journal.resume()?;
        Ok(journal)
    }

    /// The id that distinguishes this journal from others.
    #[must_use]
    pub fn chain(&self) -> &str {
        &self.chain
    }

    /// The last line.
    #[must_use]
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The last line at the time the journal was opened, so that the caller can resume after it.
    #[must_use]
    pub fn last_line_at_open(&self) -> Option<&str> {
        self.last_line_at_open.as_deref()
    }

    /// Appends JSON objects as lines and fsyncs them. On failure, none of them is appended.
    pub fn append(&mut self, objects: impl Iterator<Item: AsRef<[u8]>> + Clone) -> io::Result<()> {
        let bytes: usize = objects.clone().map(|object| PREFIX_BYTES + object.as_ref().len()).sum();
        if bytes == 0 {
            return Ok(());
        }
        let begins_file = self.rotate_if_needed()?.bytes == 0;
        let mut oldest = if begins_file {
            names::first_sequences(&self.directory)?.first().copied()
        } else {
            None
        };
        let mut head = self.head.clone();
        let mut text = Vec::with_capacity(bytes);
        for object in objects {
            let start = text.len();
            push_line(&mut text, &head, oldest.take(), object.as_ref());
            head = Head { sequence: head.sequence + 1, hash: hash(&text[start..]) };
            text.push(b'\n');
        }
        let open = self.open_file()?;
        let written = open.file.write_all(&text).and_then(|()| open.file.sync_data());
        if let Err(error) = written {
            // Remove the partial write, so that it does not precede the next line.
            open.file.set_len(open.bytes)?;
            open.file.seek(SeekFrom::End(0))?;
            return Err(error);
        }
        open.bytes += text.len() as u64;
        self.head = head;
        Ok(())
    }

    /// Compresses about `bytes_max` bytes of the rotated files. Returns `false` if nothing is left
    /// to compress. A failure loses no data, and the next call starts that file again.
    pub fn compress(&mut self, bytes_max: u64) -> io::Result<bool> {
        if self.compression.is_none() {
            self.compression = self.begin_compression()?;
        }
        let Some(compression) = self.compression.take() else { return Ok(false) };
        self.compression = compression.step(bytes_max)?;
        Ok(true)
    }

    fn begin_compression(&mut self) -> io::Result<Option<Compression>> {
        if !self.may_compress {
            return Ok(None);
        }
        let oldest = names::rotated_uncompressed(&self.directory)?.first().copied();
        self.may_compress = oldest.is_some();
        oldest.map(|first| Compression::begin(&self.directory, first)).transpose()
    }

    /// Continues from the end of the newest file.
    fn resume(&mut self) -> io::Result<()> {
        let numbers = names::first_sequences(&self.directory)?;
        let Some((&newest, older)) = numbers.split_last() else { return Ok(()) };
        let mut last = match File::options()
            .read(true)
            .append(true)
            .open(names::plain(&self.directory, newest))
        {
            Ok(file) => {
                let (bytes, last) = lines::last_complete_line(&file)?;
                file.set_len(bytes)?;
                self.file = Some(OpenFile { file, bytes });
                last
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                last_line(&self.directory, newest)?
            }
            Err(error) => return Err(error),
        };
        let is_empty = last.is_none();
        if is_empty && let Some(&previous) = older.last() {
            last = last_line(&self.directory, previous)?;
        }
        let Some(last) = last else {
            self.head.sequence = newest.saturating_sub(1);
            return Ok(());
        };
        let sequence = match verify::parse_chain_fields(&last) {
            // The newest file is empty, and its name is the sequence number of its first line.
            _ if is_empty => newest.saturating_sub(1),
            Some(fields) => fields.sequence,
            // The last line is corrupt, so derive its sequence number from the line count.
            // Verifying the hash chain still reveals the corruption.
            None => newest.saturating_add(count_lines(&self.directory, newest)?).saturating_sub(1),
        };
        self.head = Head { sequence, hash: hash(&last) };
        self.last_line_at_open = String::from_utf8(last).ok();
        Ok(())
    }

    fn rotate_if_needed(&mut self) -> io::Result<&mut OpenFile> {
        if self.file.as_ref().is_none_or(|open| open.bytes >= self.limits.file_bytes) {
            self.file = Some(self.begin_file()?);
            self.may_compress = true;
            self.delete_old_files()?;
        }
        self.open_file()
    }

    fn open_file(&mut self) -> io::Result<&mut OpenFile> {
        self.file.as_mut().ok_or_else(|| io::Error::other("no file is open"))
    }

    fn begin_file(&self) -> io::Result<OpenFile> {
        use std::os::unix::fs::OpenOptionsExt;
        let path = names::plain(&self.directory, self.head.sequence + 1);
        let file =
            File::options().create(true).append(true).read(true).mode(files::PRIVATE).open(path)?;
        files::sync_directory(&self.directory)?;
        let bytes = file.metadata()?.len();
        Ok(OpenFile { file, bytes })
    }

    fn delete_old_files(&mut self) -> io::Result<()> {
        let sizes = names::sizes(&self.directory)?;
        let mut count = sizes.len();
        let mut bytes = sizes.iter().map(|(_, bytes)| bytes).sum::<u64>();
        for (first, size) in sizes {
            let exceeds_limits = count > self.limits.files_max.max(1)
                || (count > RETAINED_FILES_MIN && bytes > self.limits.total_bytes);
            if !exceeds_limits {
                break;
            }
            if self.compression.as_ref().is_some_and(|compression| compression.is_for(first)) {
                self.compression = None;
            }
            names::remove(&self.directory, first)?;
            (count, bytes) = (count - 1, bytes - size);
        }
        Ok(())
    }
}

/// The current file and its predecessor are always kept, so that the latest lines are not deleted
/// merely because they are not compressed yet.
const RETAINED_FILES_MIN: usize = 2;

/// Returns the stored chain id, or stores `chain` if there are no lines. Lines written after all
/// files were deleted must form a new chain.
fn load_or_create_chain_id(directory: &Path, chain: &str) -> io::Result<String> {
    let path = directory.join(CHAIN_FILE);
    match fs::read_to_string(&path) {
        Ok(name) if !names::first_sequences(directory)?.is_empty() => Ok(name.trim().to_owned()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(_) | Err(_) => {
            files::write_atomic(&path, chain.as_bytes(), files::PRIVATE)?;
            Ok(chain.to_owned())
        }
    }
}

/// The last complete line of a plain or compressed file.
fn last_line(directory: &Path, first: u64) -> io::Result<Option<Vec<u8>>> {
    let mut lines = Lines::open(directory, first)?;
    let mut line = Vec::new();
    let mut last = None;
    while lines.next(&mut line)? == ReadOutcome::Complete {
        last = Some(std::mem::take(&mut line));
    }
    Ok(last)
}

fn count_lines(directory: &Path, first: u64) -> io::Result<u64> {
    let mut lines = Lines::open(directory, first)?;
    let mut line = Vec::new();
    while lines.next(&mut line)? == ReadOutcome::Complete {}
    Ok(lines.count())
}

fn push_line(text: &mut Vec<u8>, head: &Head, oldest: Option<u64>, object: &[u8]) {
    let rest = object.trim_ascii().strip_prefix(b"{").unwrap_or(b"}");
    let comma = if rest.trim_ascii_start().starts_with(b"}") { "" } else { "," };
    let oldest = oldest.map_or_else(String::new, |oldest| format!("\"oldest\":{oldest},"));
    // Writing to a `Vec` cannot fail.
    let _ =
        write!(text, "{{\"seq\":{},{oldest}\"prev\":\"{}\"{comma}", head.sequence + 1, head.hash);
    text.extend_from_slice(rest);
}

/// SHA-256 in hex.
#[must_use]
pub fn hash(line: &[u8]) -> String {
    base16ct::lower::encode_string(&Sha256::digest(line))
}

#[cfg(test)]
mod tests;
