//! Providers and sandboxes for tests.

pub(crate) mod container_node;
pub(crate) mod harness;
pub(crate) mod process_node;
pub(crate) mod sandboxes;
