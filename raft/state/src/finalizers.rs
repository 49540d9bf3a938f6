//! The finalizers that Boss itself sets.

/// The object waits until its blocking dependents are deleted.
pub const FOREGROUND: &str = "boss.dev/foreground-deletion";
/// The object waits until its dependents no longer reference it.
pub const ORPHAN: &str = "boss.dev/orphan";
