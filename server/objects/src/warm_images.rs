//! The annotation with which a namespace has its most used images pulled in advance.

/// The Namespace annotation with the number of images to pre-pull.
pub const ANNOTATION: &str = "boss.dev/warm-images";
/// The limit for [`ANNOTATION`].
pub const COUNT_MAX: usize = 16;

/// Parses a value of [`ANNOTATION`].
pub fn parse_count(text: &str) -> Option<usize> {
    text.parse::<usize>().ok().filter(|count| *count <= COUNT_MAX)
}
