//! Passes the name of a request's object from the method to the audit middleware, which does not
//! parse messages.

use std::sync::{Arc, OnceLock};

use boss_proto::limits::USER_NAME_LEN_MAX;

/// The maximum length of a recorded subject: the longest user name plus a token id. Object names
/// are far shorter, and oversized input must not fill the files.
const SUBJECT_BYTES_MAX: usize = USER_NAME_LEN_MAX + 64;

/// Truncates a subject to its recorded length.
pub fn truncate_subject(subject: String) -> String {
    truncate(subject, SUBJECT_BYTES_MAX)
}

/// Truncates the text to `bytes_max` and marks it with an ellipsis.
pub fn truncate(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push('…');
        text.shrink_to_fit();
    }
    text
}

/// A request extension that holds the subject of an audited request.
#[derive(Debug, Clone, Default)]
pub struct Subject(Arc<OnceLock<String>>);

impl Subject {
    /// Sets the subject, if the request is audited.
    pub fn set<T>(request: &tonic::Request<T>, describe: impl FnOnce(&T) -> String) {
        if let Some(Self(subject)) = request.extensions().get::<Self>() {
            let _ = subject.set(truncate_subject(describe(request.get_ref())));
        }
    }

    /// Returns the subject; empty if none was set.
    #[must_use]
    pub fn text(&self) -> &str {
        self.0.get().map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_respects_character_boundaries_and_frees_memory() {
        let name = "ö".repeat(1 << 20);
        let truncated = truncate(name, 5);
        assert_eq!((&*truncated, truncated.capacity() < 100), ("öö…", true));
        assert_eq!(truncate("öö".to_owned(), 4), "öö");
        assert_eq!(truncate_subject("a".repeat(1 << 20)).len(), SUBJECT_BYTES_MAX + "…".len());
    }
}
