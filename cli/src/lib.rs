//! The Boss command line, as a library so that tests and the system test harness share its code.
//! `provision` creates a cluster directory, `dev` runs a cluster on this machine, and `commands`
//! implements the subcommands.

#![allow(
    unexpected_cfgs,
    reason = "fuzzers are built with cfg(fuzzing), which Cargo does not know"
)]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "some shared code serves only the commands that need Linux")
)]

pub mod args;
pub mod bench;
pub mod certificate;
pub mod commands;
pub mod context;
pub mod dev;
mod discovery;
pub mod failure;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod machine;
pub mod output;
pub mod provision;
pub mod session;
pub mod terminal;

pub use boss_gateway::login;
