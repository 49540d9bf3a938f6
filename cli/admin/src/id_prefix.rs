//! Resolves an abbreviated id to the only known id that starts with it.

/// The shortest accepted prefix. Revocation cannot be undone, and a shorter prefix may be a typo.
const PREFIX_LEN_MIN: usize = 3;

/// The reason why a prefix does not identify one id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum PrefixError {
    /// No id has this prefix.
    #[error("no id has this prefix")]
    Unknown,
    /// One id matches, but the prefix is too short to rule out an accident.
    #[error("the prefix is too short: give more characters")]
    Short,
    /// Several ids match.
    #[error("{0} ids have this prefix: give more characters")]
    Ambiguous(usize),
}

/// Returns the known id that equals `id` or is the only one to start with it.
pub(super) fn find<'k>(id: &str, ids: &[&'k str]) -> Result<&'k str, PrefixError> {
    if let Some(exact) = ids.iter().copied().find(|known| *known == id) {
        return Ok(exact);
    }
    let matching: Vec<&'k str> =
        ids.iter().copied().filter(|known| known.starts_with(id)).collect();
    match &matching[..] {
        [] => Err(PrefixError::Unknown),
        [_] if id.len() < PREFIX_LEN_MIN => Err(PrefixError::Short),
        [id_match] => Ok(*id_match),
        several => Err(PrefixError::Ambiguous(several.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_must_match_exactly_one_id() {
        let known = ["4f0a", "4f0a77", "4f1b", "77"];
        assert_eq!(find("4f0a", &known), Ok("4f0a"));
        assert_eq!(find("4f1", &known), Ok("4f1b"));
        assert_eq!(find("4f", &known), Err(PrefixError::Ambiguous(3)));
        assert_eq!(find("7", &known), Err(PrefixError::Short));
        assert_eq!(find("f0", &known), Err(PrefixError::Unknown));
    }
}
