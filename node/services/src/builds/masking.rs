//! Masks the values of build secrets in a step's output.

use std::io;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};

/// Shorter lines of a secret, such as a brace, would mask unrelated output.
const MASKED_BYTES_MIN: usize = 4;
const MASK: &[u8] = b"****";

/// Replaces each line of each secret. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Masker(Option<AhoCorasick>);

impl Masker {
    pub(super) fn new(secrets: &[Vec<u8>]) -> io::Result<Self> {
        if secrets.is_empty() {
            return Ok(Self(None));
        }
        let lines = secrets.iter().flat_map(|secret| secret.split(|byte| *byte == b'\n'));
        let lines = lines.map(<[u8]>::trim_ascii).filter(|line| line.len() >= MASKED_BYTES_MIN);
        let mut builder = AhoCorasick::builder();
        // A DFA would need hundreds of bytes for each byte of a secret.
        builder
            .match_kind(MatchKind::LeftmostLongest)
            .kind(Some(AhoCorasickKind::NoncontiguousNFA));
        Ok(Self(Some(builder.build(lines).map_err(|error| io::Error::other(error.to_string()))?)))
    }

    pub(crate) fn apply(&self, line: &mut Vec<u8>) {
        let Some(secrets) = &self.0 else { return };
        secrets.replace_all_with_bytes(&std::mem::take(line), line, |_, _, masked| {
            masked.extend_from_slice(MASK);
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_secret_is_masked_unless_it_is_very_short() {
        let secrets = [b"{\r\n  token\r\n}\r\n".to_vec(), b"token-longer".to_vec()];
        let mut line = b"{a=tokentoken-longer}".to_vec();
        Masker::new(&secrets).unwrap().apply(&mut line);
        assert_eq!(line, b"{a=********}");
    }
}
