//! The node's integration tests. They are one executable because each further one would link the whole agent again.

#![expect(clippy::unwrap_used, reason = "a test may stop at what it does not expect")]

mod conformance;
mod container_sandboxes;
mod engine;
mod pod_networks;
mod process_sandboxes;
mod support;
