//! Tests of a server's data directory after its process was killed at any point, and after its
//! files were damaged. They use the real log, state, store and snapshots, assembled as at startup,
//! but no Raft core.

mod corruption;
mod crash;
mod harness;
mod processes;
mod starts;
