//! Bootstraps a cluster, for `bossctl` and for the system tests. [`provision`] creates the cluster's
//! certificates and configuration, [`dev`] runs its processes on this machine, and [`context`] stores
//! how clients reach it.
//!
//! This crate knows nothing of the command line, prints nothing, and does not call the API.

#![warn(missing_docs)]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "some shared code serves only the commands that need Linux")
)]

pub mod context;
pub mod dev;
pub mod provision;
