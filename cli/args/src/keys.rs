//! Detects the key sequence that detaches from a running program, in Docker's syntax:
//! `ctrl-p,ctrl-q`. Pure.

use std::str::FromStr;

/// A detach key sequence, and the length of the prefix that has just been typed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetachKeys {
    sequence: Vec<u8>,
    matched: usize,
}

impl DetachKeys {
    /// An empty sequence, which disables detaching.
    pub fn none() -> Self {
        Self { sequence: Vec::new(), matched: 0 }
    }

    /// Returns the input to forward, and whether the sequence is complete. A prefix of the sequence
    /// is held back until the next key rules out a match.
    pub fn scan(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        // Piped files also pass through here, so avoid scanning them byte by byte.
        if self.sequence.is_empty() {
            return (input.to_vec(), false);
        }
        let mut forwarded = Vec::with_capacity(input.len());
        for &byte in input {
            if self.sequence.get(self.matched) != Some(&byte) {
                forwarded.extend_from_slice(&self.sequence[..self.matched]);
                self.matched = 0;
            }
            if self.sequence.get(self.matched) == Some(&byte) {
                self.matched += 1;
            } else {
                forwarded.push(byte);
            }
            if self.matched > 0 && self.matched == self.sequence.len() {
                self.matched = 0;
                return (forwarded, true);
            }
        }
        (forwarded, false)
    }
}

impl FromStr for DetachKeys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let keys = text.split(',').filter(|_| !text.is_empty());
        Ok(Self { sequence: keys.map(parse_key).collect::<Result<_, _>>()?, matched: 0 })
    }
}

fn parse_key(text: &str) -> Result<u8, String> {
    match (text.strip_prefix("ctrl-").map(str::as_bytes), text.as_bytes()) {
        (Some([key @ (b'a'..=b'z' | b'@' | b'['..=b'_')]), _) => Ok(key & 0x1f),
        (None, [key]) if key.is_ascii_graphic() => Ok(*key),
        _ => Err(format!("{text:?} is not a valid key: use ctrl-p,ctrl-q or single characters")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_detaches_and_all_other_input_is_forwarded() {
        for (keys, typed, expected, has_detached) in [
            ("ctrl-p,ctrl-q", &["ab", "\u{10}", "\u{11}c"][..], "ab", true),
            ("ctrl-p,ctrl-q", &["\u{10}x", "\u{10}\u{10}\u{11}"], "\u{10}x\u{10}", true),
            ("ctrl-p,ctrl-q", &["\u{10}", "\u{3}"], "\u{10}\u{3}", false),
            ("ctrl-@", &["a\0"], "a", true),
            ("q", &["aq"], "a", true),
            ("", &["\u{10}\u{11}"], "\u{10}\u{11}", false),
        ] {
            let mut keys: DetachKeys = keys.parse().unwrap();
            let mut found = Vec::new();
            let mut detached = false;
            for part in typed {
                let (bytes, has_detached) = keys.scan(part.as_bytes());
                found.extend(bytes);
                detached |= has_detached;
            }
            assert_eq!((&*found, detached), (expected.as_bytes(), has_detached), "{typed:?}");
        }
    }

    #[test]
    fn invalid_keys_are_rejected() {
        for text in ["ctrl-", "ctrl-pp", "ctrl-P", "strg-q", "a,,b", "ä"] {
            assert!(text.parse::<DetachKeys>().is_err(), "{text}");
        }
    }
}
