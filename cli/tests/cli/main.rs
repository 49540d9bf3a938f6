//! Tests that run `bossctl` without a cluster.
#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod command_line;
mod documented_commands;
mod lock_guard;
