//! Docker's ids and names, and the object names that are derived from them.

use boss_base::clock::Clock;
use ring::digest::{SHA256, digest};

/// The length of an abbreviated id.
pub(crate) const SHORT_LENGTH: usize = 12;
/// The maximum length of a DNS label.
const LABEL_LENGTH_MAX: usize = 63;

/// Returns 64 random hexadecimal digits.
pub(crate) fn random(clock: &dyn Clock) -> String {
    [(); 4].map(|()| format!("{:016x}", clock.random_u64())).concat()
}

/// Returns the SHA-256 hash of the text, as 64 hexadecimal digits.
pub(crate) fn hash(text: &str) -> String {
    digest(&SHA256, text.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn short(id: &str) -> &str {
    id.get(..SHORT_LENGTH).unwrap_or(id)
}

/// Whether Docker accepts this name for a container or a volume.
pub(crate) fn is_valid_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// Maps a name to a DNS label: itself if it is one, or else a similar one that ends with a hash.
pub(crate) fn object_name(name: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let mut label: String = name.chars().take(LABEL_LENGTH_MAX).map(sanitize).collect();
    if !name.is_empty() && label.trim_matches('-') == name {
        return label;
    }
    label.truncate(LABEL_LENGTH_MAX - SHORT_LENGTH - 1);
    format!("{label}-{}", short(&hash(name))).trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_name_maps_to_a_dns_label_of_its_own(name in ".{0,80}") {
            let label = object_name(&name);
            prop_assert!(label.len() <= LABEL_LENGTH_MAX && is_valid_name(&label));
            prop_assert_eq!(&object_name(&label), &label);
            prop_assert_ne!(object_name(&format!("{name}_")), label);
        }
    }
}
