//! Infrastructure shared by all Boss processes: time, tasks, TLS, certificates and tokens,
//! telemetry, and crash-safe files. Apart from the metric definitions, nothing here is specific to
//! Boss's domain.

#![allow(
    unexpected_cfgs,
    reason = "fuzzers are built with cfg(fuzzing), which Cargo does not know"
)]

pub mod apparmor;
pub mod archive;
pub mod backoff;
pub mod bugs;
pub mod clock;
pub mod config;
pub mod constant_time;
pub mod failpoints;
pub mod files;
pub mod firewall;
pub mod fuzz;
pub mod http_client;
pub mod journal;
pub mod jwt;
pub mod kernel_limits;
pub mod metric_definitions;
pub mod net;
pub mod open_files;
pub mod pki;
pub mod proc_stat;
#[cfg(target_os = "linux")]
pub mod process_tree;
pub mod public_key;
pub mod retry;
pub mod sealing;
pub mod shares;
pub mod signals;
pub mod skip;
pub mod stage_cpu;
#[cfg(target_os = "linux")]
pub mod swap;
pub mod tasks;
pub mod telemetry;
pub mod text;
pub mod tls;
pub mod version;
