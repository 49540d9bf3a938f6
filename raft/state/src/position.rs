//! The position of an entry in the log.

/// The term and index of a log entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}
