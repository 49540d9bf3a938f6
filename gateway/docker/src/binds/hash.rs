//! Hashes the contents of a file while they are copied.

use std::io::{self, Read};

use ring::digest::{Context, SHA256};

/// Computes a truncated SHA-256. A forged collision would only hide the container's own change.
pub(super) struct Hasher(Context);

/// Hashes what is read through it.
pub(super) struct Reader<'h, R>(R, &'h mut Hasher);

impl Hasher {
    pub(super) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(super) fn reader<R>(&mut self, inner: R) -> Reader<'_, R> {
        Reader(inner, self)
    }

    pub(super) fn finish(self) -> u64 {
        u64::from_be_bytes(*self.0.finish().as_ref().first_chunk().expect("it has 32 bytes"))
    }
}

impl<R: Read> Read for Reader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.update(&buffer[..length]);
        Ok(length)
    }
}
