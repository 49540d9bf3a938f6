//! Computes and verifies content digests.

use std::io::{self, Read};

use boss_proto::image::Digest;
use ring::digest::{Algorithm, Context, SHA256, SHA512};

use super::Error;

/// The SHA-256 of these bytes.
#[must_use]
pub fn compute(bytes: &[u8]) -> Digest {
    from_hash("sha256", ring::digest::digest(&SHA256, bytes).as_ref())
}

/// The file name for a digest, which is valid on any file system.
pub(super) fn file_name(digest: &Digest) -> String {
    digest.as_str().replace(':', "-")
}

/// Parses a digest from its file name.
pub(super) fn from_file_name(name: &str) -> Option<Digest> {
    name.replacen('-', ":", 1).parse().ok()
}

pub(super) fn from_hash(algorithm: &str, hash: &[u8]) -> Digest {
    let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{algorithm}:{hex}").parse().expect("a hex-encoded hash is a valid digest")
}

fn hash_algorithm(digest: &Digest) -> &'static Algorithm {
    if digest.algorithm() == "sha512" { &SHA512 } else { &SHA256 }
}

/// Verifies that `bytes` have the expected digest.
pub(super) fn check(subject: &str, expected: &Digest, bytes: &[u8]) -> Result<(), Error> {
    let hash = ring::digest::digest(hash_algorithm(expected), bytes);
    let actual = from_hash(expected.algorithm(), hash.as_ref());
    if actual == *expected {
        return Ok(());
    }
    Err(Error::DigestMismatch {
        component: subject.to_owned(),
        expected: expected.clone(),
        found: actual,
    })
}

/// A reader that hashes the bytes that pass through it.
pub(super) struct Hashing<R> {
    source: R,
    context: Context,
}

impl<R: Read> Hashing<R> {
    /// Hashes with the algorithm of the expected digest.
    pub(super) fn new(source: R, expected: &Digest) -> Self {
        Self { source, context: Context::new(hash_algorithm(expected)) }
    }

    /// Hashes with SHA-256, for bytes whose digest is not known yet.
    pub(super) fn sha256(source: R) -> Self {
        Self { source, context: Context::new(&SHA256) }
    }

    /// The digest of the bytes read so far by a reader from [`Self::sha256`].
    pub(super) fn into_sha256(self) -> Digest {
        from_hash("sha256", self.context.finish().as_ref())
    }

    /// Reads the remaining bytes, and returns their count.
    pub(super) fn drain(&mut self) -> io::Result<u64> {
        let mut buffer = vec![0; 64 * 1024];
        let mut bytes = 0;
        loop {
            match self.read(&mut buffer)? {
                0 => return Ok(bytes),
                count => bytes += count as u64,
            }
        }
    }

    /// Reads the remaining bytes, and returns the digest of the whole input.
    pub(super) fn finish(mut self, expected: &Digest) -> io::Result<Digest> {
        self.drain()?;
        Ok(from_hash(expected.algorithm(), self.context.finish().as_ref()))
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.context.update(&buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_round_trips_through_its_file_name() {
        assert_eq!(from_file_name(&file_name(&compute(b""))), Some(compute(b"")));
        assert_eq!(from_file_name("new"), None);
    }

    #[test]
    fn the_digest_includes_unread_bytes() {
        let expected = compute(b"0123456789");
        let mut reader = Hashing::new(&b"0123456789"[..], &expected);
        reader.read_exact(&mut [0; 3]).unwrap();
        assert_eq!(reader.finish(&expected).unwrap(), expected);
    }
}
