//! Queries about PodSnapshots and StorageSnapshots.

pub mod lookup;
pub mod rollback;
mod stored;

pub use self::stored::Placement;
