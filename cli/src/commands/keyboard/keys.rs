//! The keys with which one leaves a program that goes on, as docker has them: `ctrl-p,ctrl-q`. Pure.

use std::str::FromStr;

/// A sequence, and how much of it was typed just now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetachKeys {
    sequence: Vec<u8>,
    typed: usize,
}

impl DetachKeys {
    /// Nobody can leave by keys.
    pub(in crate::commands) fn none() -> Self {
        Self { sequence: Vec::new(), typed: 0 }
    }

    /// What of the input is for the program, and whether the sequence is complete. The beginning of one is held back until it is
    /// clear that it is none.
    pub(in crate::commands) fn look(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        // Files that are piped come this way, too: they are not looked at byte by byte.
        if self.sequence.is_empty() {
            return (input.to_vec(), false);
        }
        let mut passed = Vec::with_capacity(input.len());
        for &key in input {
            if self.sequence.get(self.typed) != Some(&key) {
                passed.extend_from_slice(&self.sequence[..self.typed]);
                self.typed = 0;
            }
            if self.sequence.get(self.typed) == Some(&key) {
                self.typed += 1;
            } else {
                passed.push(key);
            }
            if self.typed > 0 && self.typed == self.sequence.len() {
                self.typed = 0;
                return (passed, true);
            }
        }
        (passed, false)
    }
}

impl FromStr for DetachKeys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let keys = text.split(',').filter(|_| !text.is_empty());
        Ok(Self { sequence: keys.map(key).collect::<Result<_, _>>()?, typed: 0 })
    }
}

fn key(text: &str) -> Result<u8, String> {
    match (text.strip_prefix("ctrl-").map(str::as_bytes), text.as_bytes()) {
        (Some([key @ (b'a'..=b'z' | b'@' | b'['..=b'_')]), _) => Ok(key & 0x1f),
        (None, [key]) if key.is_ascii_graphic() => Ok(*key),
        _ => Err(format!("{text:?} is no key: write ctrl-p,ctrl-q or single characters")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_leaves_and_everything_else_arrives() {
        for (keys, typed, passed, has_left) in [
            ("ctrl-p,ctrl-q", &["ab", "\u{10}", "\u{11}c"][..], "ab", true),
            ("ctrl-p,ctrl-q", &["\u{10}x", "\u{10}\u{10}\u{11}"], "\u{10}x\u{10}", true),
            ("ctrl-p,ctrl-q", &["\u{10}", "\u{3}"], "\u{10}\u{3}", false),
            ("ctrl-@", &["a\0"], "a", true),
            ("q", &["aq"], "a", true),
            ("", &["\u{10}\u{11}"], "\u{10}\u{11}", false),
        ] {
            let mut keys: DetachKeys = keys.parse().unwrap();
            let mut found = Vec::new();
            let mut left = false;
            for part in typed {
                let (bytes, has_left) = keys.look(part.as_bytes());
                found.extend(bytes);
                left |= has_left;
            }
            assert_eq!((&*found, left), (passed.as_bytes(), has_left), "{typed:?}");
        }
    }

    #[test]
    fn what_is_no_key_is_refused() {
        for text in ["ctrl-", "ctrl-pp", "ctrl-P", "strg-q", "a,,b", "ä"] {
            assert!(text.parse::<DetachKeys>().is_err(), "{text}");
        }
    }
}
