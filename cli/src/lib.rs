//! The commands of `bossctl` for objects, workloads and sandboxes, and the dispatch of all commands.
//! [`bossctl_args`] has the arguments, and [`bossctl_admin`] the commands that administer a cluster.

#![allow(
    unexpected_cfgs,
    reason = "fuzzers are built with cfg(fuzzing), which Cargo does not know"
)]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "some shared code serves only the commands that need Linux")
)]

pub mod commands;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
