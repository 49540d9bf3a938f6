//! Length-prefixed JSON frames between the agent, the launcher and monitors on one host. The
//! framing has no version; the messages handle compatibility themselves.

use std::io;

use boss_proto::limits::SANDBOX_VALUES_BYTES_MAX;
use serde::{Serialize, de::DeserializeOwned};

/// The maximum size of a frame. Most messages are a few hundred bytes. The largest carries a
/// command with its variables.
pub const FRAME_BYTES_MAX: usize = 1600 * 1024;
/// The limit of monitors up to 0.4.0. It has room for a sandbox's start-time variables, which JSON
/// escaping can make six times as large.
pub const LEGACY_FRAME_BYTES_MAX: usize = 64 * 1024 + 8 * SANDBOX_VALUES_BYTES_MAX;

const PREFIX_BYTES: usize = 4;

/// Encodes one message as a frame.
pub fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; PREFIX_BYTES];
    serde_json::to_writer(&mut frame, message)?;
    let length = frame.len() - PREFIX_BYTES;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a frame of {length} bytes is too long"),
        ));
    }
    let prefix = u32::try_from(length).expect("bounded by FRAME_BYTES_MAX").to_le_bytes();
    frame[..PREFIX_BYTES].copy_from_slice(&prefix);
    Ok(frame)
}

/// Decodes messages from a byte stream.
#[derive(Debug, Default)]
pub struct Decoder {
    pending: Vec<u8>,
}

impl Decoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the next message if it is complete. An error means that the peer uses a different
    /// protocol, so the caller must close the connection.
    pub fn decode<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let Some(prefix) = self.pending.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*prefix) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of {length} bytes is too long"),
            ));
        }
        let Some(body) = self.pending.get(PREFIX_BYTES..PREFIX_BYTES + length) else {
            return Ok(None);
        };
        let message = serde_json::from_slice(body)?;
        self.pending.drain(..PREFIX_BYTES + length);
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_any_split() {
        let bytes = [encode(&"one").unwrap(), encode(&"two").unwrap()].concat();
        for split in 0..bytes.len() {
            let mut decoder = Decoder::default();
            let mut decoded: Vec<String> = Vec::new();
            for part in [&bytes[..split], &bytes[split..]] {
                decoder.push(part);
                while let Some(message) = decoder.decode().unwrap() {
                    decoded.push(message);
                }
            }
            assert_eq!(decoded, ["one", "two"], "split at {split}");
        }
    }

    #[test]
    fn an_oversized_frame_fails_to_encode_and_decode() {
        let long = "x".repeat(FRAME_BYTES_MAX);
        assert!(encode(&long).is_err());
        let mut decoder = Decoder::default();
        decoder.push(&u32::MAX.to_le_bytes());
        assert!(decoder.decode::<String>().is_err());
    }

    #[test]
    fn invalid_json_is_an_error() {
        let mut decoder = Decoder::default();
        decoder.push(&3u32.to_le_bytes());
        decoder.push(b"{{{");
        assert!(decoder.decode::<String>().is_err());
    }
}
