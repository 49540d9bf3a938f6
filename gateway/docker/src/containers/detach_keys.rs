//! Recognizes the key sequence that detaches a client from a terminal. Pure.

use bytes::Bytes;

use crate::error::{Error, Result};

#[derive(Clone)]
pub(super) struct DetachKeys {
    /// Empty without a terminal, where the input is data.
    keys: Vec<u8>,
    /// The input that is held back, because it may be the start of the sequence.
    held: Vec<u8>,
}

impl DetachKeys {
    /// Parses a list such as `ctrl-a,d`. An empty text selects Docker's default.
    pub(super) fn parse(text: &str, has_terminal: bool) -> Result<Self> {
        let text = if text.is_empty() { "ctrl-p,ctrl-q" } else { text };
        let key = |key: &str| match (key.as_bytes(), key.strip_prefix("ctrl-").map(str::as_bytes)) {
            (&[byte], _) => Ok(byte),
            (_, Some(&[byte @ (b'@'..=b'_' | b'a'..=b'z')])) => Ok(byte & 0x1f),
            _ => Err(Error::invalid(format!("invalid detach key {key:?}: use X or ctrl-X"))),
        };
        let keys = text.split(',').map(key).collect::<Result<_>>()?;
        Ok(Self { keys: if has_terminal { keys } else { Vec::new() }, held: Vec::new() })
    }

    /// Returns the input for the process, and whether the sequence followed it.
    pub(super) fn scan(&mut self, input: Bytes) -> (Bytes, bool) {
        if self.keys.is_empty() {
            return (input, false);
        }
        let mut passed = Vec::new();
        for byte in input {
            self.held.push(byte);
            while !self.keys.starts_with(&self.held) {
                passed.push(self.held.remove(0));
            }
            if self.held == self.keys {
                return (passed.into(), true);
            }
        }
        (passed.into(), false)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn all_input_before_the_sequence_passes_however_it_is_split(
            text in "[ac]{0,20}", size in 1..8usize
        ) {
            let mut keys = DetachKeys::parse("a,b", true).unwrap();
            let (mut passed, mut is_detached) = (Vec::new(), false);
            for chunk in format!("{text}ab").as_bytes().chunks(size) {
                prop_assert!(!is_detached);
                let scanned = keys.scan(Bytes::copy_from_slice(chunk));
                passed.extend(scanned.0);
                is_detached = scanned.1;
            }
            prop_assert!(is_detached);
            prop_assert_eq!(passed, text.into_bytes());
        }
    }
}
