//! The node agent: watches the pods bound to one machine, runs them as sandboxes, and reports their
//! status.

// Proving that the futures of image builds are `Send` exceeds the default limit.
#![recursion_limit = "256"]

pub mod config;
mod cpu;
pub mod identity;
pub mod state_dir;

pub mod agent;

mod accounting;
pub mod artifacts;
pub mod devices;
pub mod disk;
pub mod network;
mod records;
pub mod volumes;

pub mod runtime;

pub mod simulate;

mod fsync;
pub mod host;
pub mod pressure;

mod redirect;
