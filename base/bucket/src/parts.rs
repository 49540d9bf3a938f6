//! Stores a stream as a series of objects, each compressed and encrypted. Unlike a multipart
//! upload, every request is small, and an interrupted upload leaves nothing that a listing hides.
//!
//! A part is the format number, a random nonce, and the AES-256-GCM ciphertext of a zstd frame. Its
//! key is derived from its name, so parts cannot be swapped.

use std::fmt::Write;

use boss_base::sealing;
use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
};

use crate::{Bucket, Error, Repository, repository::join};

/// The most plaintext in one part.
pub const PART_BYTES: usize = 4 << 20;
const FORMAT: u8 = 1;
const COMPRESSION_LEVEL: i32 = 1;
/// The number of parts of one stream that are in flight.
const CONCURRENT_PARTS: usize = 3;

/// Reads and writes the streams of one directory with one key.
#[derive(Clone)]
pub struct Parts {
    bucket: Bucket,
    directory: String,
    key: hmac::Key,
}

impl Repository {
    /// Returns the streams that are encrypted with the namespace's data key.
    #[must_use]
    pub fn parts(&self, data_key: &[u8; 32]) -> Parts {
        Parts::new(self.bucket.clone(), self.objects.clone(), data_key)
    }
}

impl Parts {
    pub(crate) fn new(bucket: Bucket, directory: String, key: &[u8]) -> Self {
        Self { bucket, directory, key: hmac::Key::new(hmac::HMAC_SHA256, key) }
    }

    /// Returns a name prefix for content with this digest, which does not reveal the digest.
    #[must_use]
    pub fn prefix(&self, digest: &str) -> String {
        let tag = hmac::sign(&self.key, format!("boss blob name {digest}").as_bytes());
        format!("{}-", hex(&tag.as_ref()[..16]))
    }

    /// Stores each chunk, of at most [`PART_BYTES`], as a part. Returns the parts' names, which
    /// start with `prefix` and are new.
    pub async fn write(
        &self,
        prefix: &str,
        chunks: BoxStream<'_, Result<Vec<u8>, Error>>,
    ) -> Result<Vec<String>, Error> {
        let unique = hex(&random::<12>()?);
        let uploads = chunks.enumerate().map(|(index, chunk)| {
            let name = format!("{prefix}{unique}.{index}");
            async move {
                let chunk = chunk?;
                let cipher = cipher(&self.key, &name);
                let part = run_blocking(move || seal(&cipher, &chunk)).await??;
                self.bucket.put(&join(&self.directory, &name)?, part.into()).await?;
                Ok::<_, Error>(name)
            }
        });
        uploads.buffered(CONCURRENT_PARTS).try_collect().await
    }

    /// Streams the plaintext of these parts.
    pub fn read(&self, names: Vec<String>) -> BoxStream<'static, Result<Bytes, Error>> {
        let parts = self.clone();
        let downloads = stream::iter(names).map(move |name| parts.clone().read_one(name));
        downloads.buffered(CONCURRENT_PARTS).boxed()
    }

    async fn read_one(self, name: String) -> Result<Bytes, Error> {
        let path = join(&self.directory, &name)?;
        let part = self.bucket.get(&path, None).await?;
        let cipher = cipher(&self.key, &name);
        let plaintext = run_blocking(move || open(&cipher, &part)).await?;
        plaintext.map(Bytes::from).ok_or_else(|| self.bucket.corrupt(&path))
    }
}

fn cipher(key: &hmac::Key, name: &str) -> LessSafeKey {
    let derived = hmac::sign(key, format!("boss blob part {name}").as_bytes());
    let key = UnboundKey::new(&AES_256_GCM, derived.as_ref());
    LessSafeKey::new(key.expect("SHA-256 has the length of an AES-256 key"))
}

fn seal(cipher: &LessSafeKey, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
    let failed = || Error::Other("cannot compress and encrypt a part".to_owned());
    let nonce = random::<NONCE_LEN>()?;
    let mut body = zstd::bulk::compress(plaintext, COMPRESSION_LEVEL).map_err(|_| failed())?;
    cipher
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body)
        .map_err(|_| failed())?;
    Ok([&[FORMAT][..], &nonce, &body].concat())
}

fn open(cipher: &LessSafeKey, part: &[u8]) -> Option<Vec<u8>> {
    let (nonce, body) = part.strip_prefix(&[FORMAT])?.split_first_chunk::<NONCE_LEN>()?;
    let mut body = body.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    zstd::bulk::decompress(cipher.open_in_place(nonce, Aad::empty(), &mut body).ok()?, PART_BYTES)
        .ok()
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    boss_base::tasks::spawn_blocking(work).await.map_err(|error| Error::Other(error.to_string()))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    sealing::random().map_err(|error| Error::Other(error.to_string()))
}

/// Returns the bytes as lowercase hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_opens_only_unchanged_under_its_own_name_and_key() {
        let [key, other_key] =
            [[1; 32], [2; 32]].map(|key| hmac::Key::new(hmac::HMAC_SHA256, &key));
        let part = seal(&cipher(&key, "a.0"), b"content").unwrap();
        assert_eq!(open(&cipher(&key, "a.0"), &part).unwrap(), b"content");
        assert_eq!(open(&cipher(&key, "a.1"), &part), None);
        assert_eq!(open(&cipher(&other_key, "a.0"), &part), None);
        for index in 0..part.len() {
            let mut changed = part.clone();
            changed[index] ^= 1;
            assert_eq!(open(&cipher(&key, "a.0"), &changed), None);
            assert_eq!(open(&cipher(&key, "a.0"), &part[..index]), None);
        }
    }
}
