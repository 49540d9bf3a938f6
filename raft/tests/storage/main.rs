//! Conformance suites for the log and the state machine.
#![expect(clippy::unwrap_used, reason = "a test fails at the first surprise")]

mod conformance;
mod openraft_suite;
