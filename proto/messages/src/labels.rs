//! Validates the syntax of names, label keys and label values.

use crate::limits::{DNS_NAME_LEN_MAX, LABEL_VALUE_LEN_MAX, NAME_LEN_MAX};

/// The label that every namespace implicitly has, with its name as the value.
pub const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// The reason that a string is not a valid name, label key or label value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadText {
    /// The string is empty.
    #[error("is empty")]
    Empty,
    /// The string is too long.
    #[error("has {len} characters, at most {max} are allowed")]
    TooLong {
        /// The actual length.
        len: usize,
        /// The maximum length.
        max: usize,
    },
    /// A character is not allowed at its position.
    #[error("has {character:?} as character {position}: {allowed}")]
    BadCharacter {
        /// The character.
        character: char,
        /// The position, counted from 1.
        position: usize,
        /// A description of the allowed characters.
        allowed: &'static str,
    },
}

/// Checks the name of an object: a DNS label (lower case letters, digits, hyphens inside).
pub fn check_name(text: &str) -> Result<(), BadText> {
    let allowed = "names are lower case letters and digits, with hyphens between them";
    check(
        text,
        0,
        NAME_LEN_MAX,
        allowed,
        |c| c.is_ascii_lowercase() || c.is_ascii_digit(),
        |c| c == '-',
    )
}

/// Checks a DNS name, which consists of labels separated by dots. Some kinds allow such names.
pub fn check_dns_name(text: &str) -> Result<(), BadText> {
    let len = text.chars().count();
    if len > DNS_NAME_LEN_MAX {
        return Err(BadText::TooLong { len, max: DNS_NAME_LEN_MAX });
    }
    let allowed = "names are lower case letters and digits, with hyphens or dots between them";
    let mut offset = 0;
    for part in text.split('.') {
        check(
            part,
            offset,
            DNS_NAME_LEN_MAX,
            allowed,
            |c| c.is_ascii_lowercase() || c.is_ascii_digit(),
            |c| c == '-',
        )?;
        offset += part.chars().count() + 1;
    }
    Ok(())
}

/// Checks a name that is only ever used as a segment of a URL path, such as `system:node`.
pub fn check_path_segment(text: &str) -> Result<(), BadText> {
    let allowed = "names are letters and digits, with - _ . : @ + between them";
    check(
        text,
        0,
        DNS_NAME_LEN_MAX,
        allowed,
        |c| c.is_ascii_alphanumeric(),
        |c| "-_.:@+".contains(c),
    )
}

/// Checks the key of a label or annotation: `name` or `prefix.example/name`.
pub fn check_key(text: &str) -> Result<(), BadText> {
    let (prefix, name) = match text.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, text),
    };
    let offset = match prefix {
        Some(prefix) => {
            check_prefix(prefix)?;
            prefix.chars().count() + 1
        }
        None => 0,
    };
    let allowed = "label keys are letters and digits, with - _ . between them, after an optional DNS name and a slash";
    check(
        name,
        offset,
        NAME_LEN_MAX,
        allowed,
        |c| c.is_ascii_alphanumeric(),
        |c| matches!(c, '-' | '_' | '.'),
    )
}

/// Checks the value of a label; it may be empty.
pub fn check_value(text: &str) -> Result<(), BadText> {
    if text.is_empty() {
        return Ok(());
    }
    let allowed = "label values are letters and digits, with - _ . between them";
    check(
        text,
        0,
        LABEL_VALUE_LEN_MAX,
        allowed,
        |c| c.is_ascii_alphanumeric(),
        |c| matches!(c, '-' | '_' | '.'),
    )
}

fn check_prefix(prefix: &str) -> Result<(), BadText> {
    let len = prefix.chars().count();
    if len > DNS_NAME_LEN_MAX {
        return Err(BadText::TooLong { len, max: DNS_NAME_LEN_MAX });
    }
    let allowed = "the part before the slash is a DNS name in lower case";
    let mut offset = 0;
    for label in prefix.split('.') {
        check(
            label,
            offset,
            NAME_LEN_MAX,
            allowed,
            |c| c.is_ascii_lowercase() || c.is_ascii_digit(),
            |c| c == '-',
        )?;
        offset += label.chars().count() + 1;
    }
    Ok(())
}

/// Checks the length, and that every character satisfies `is_plain_char` or `is_separator`.
/// Separators are not allowed at either end. Reported positions count from `offset`.
fn check(
    text: &str,
    offset: usize,
    max: usize,
    allowed: &'static str,
    is_plain_char: fn(char) -> bool,
    is_separator: fn(char) -> bool,
) -> Result<(), BadText> {
    let len = text.chars().count();
    if len == 0 {
        return Err(BadText::Empty);
    }
    if len > max {
        return Err(BadText::TooLong { len, max });
    }
    let invalid = text.chars().enumerate().find(|&(index, c)| {
        !(is_plain_char(c) || is_separator(c) && index != 0 && index + 1 != len)
    });
    match invalid {
        Some((index, character)) => {
            Err(BadText::BadCharacter { character, position: offset + index + 1, allowed })
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_labels() {
        for valid in ["a", "web-1", "0", &"a".repeat(63)] {
            assert_eq!(check_name(valid), Ok(()), "{valid}");
        }
        assert_eq!(check_name(""), Err(BadText::Empty));
        assert_eq!(check_name(&"a".repeat(64)), Err(BadText::TooLong { len: 64, max: 63 }));
        for (invalid, position) in [
            ("Web", 1),
            ("-a", 1),
            ("a-", 2),
            ("a_b", 2),
            ("a.b", 2),
            ("a/b", 2),
            ("grün", 3),
            ("a\n", 2),
        ] {
            let result = check_name(invalid);
            assert!(
                matches!(result, Err(BadText::BadCharacter { position: actual_position, .. }) if actual_position == position),
                "{invalid}: {result:?}"
            );
        }
    }

    #[test]
    fn dns_names_have_dots_and_are_longer() {
        for valid in ["a", "web-1.example", "0.a", &"a".repeat(253)] {
            assert_eq!(check_dns_name(valid), Ok(()), "{valid}");
        }
        let long = check_dns_name(&"a".repeat(254));
        assert_eq!(long, Err(BadText::TooLong { len: 254, max: 253 }));
        for invalid in ["", ".", "a..b", "a.", ".a", "a.-b", "A.b", "a/b", "a_b"] {
            assert!(check_dns_name(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn label_keys_may_have_a_dns_prefix() {
        for valid in ["app", "App_1.x", "boss.dev/app", "topology.boss.dev/region", "a/b"] {
            assert_eq!(check_key(valid), Ok(()), "{valid}");
        }
        for (invalid, position) in
            [("boss.dev/-x", 10), ("Boss.dev/x", 1), ("a/b/c", 4), ("a b", 2)]
        {
            let result = check_key(invalid);
            assert!(
                matches!(result, Err(BadText::BadCharacter { position: actual_position, .. }) if actual_position == position),
                "{invalid}: {result:?}"
            );
        }
        for invalid in ["", "/x", "x/", "a..b/x"] {
            assert_eq!(check_key(invalid), Err(BadText::Empty), "{invalid}");
        }
        assert_eq!(
            check_key(&format!("{}/x", "a".repeat(254))),
            Err(BadText::TooLong { len: 254, max: 253 })
        );
    }

    #[test]
    fn label_values_may_be_empty_and_have_at_most_63_characters() {
        for valid in ["", "x", "V1.2_3-x", &"a".repeat(63)] {
            assert_eq!(check_value(valid), Ok(()), "{valid}");
        }
        for invalid in ["a b", "-x", "x,", &*"a".repeat(64)] {
            assert!(check_value(invalid).is_err(), "{invalid}");
        }
    }
}
