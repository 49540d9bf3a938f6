//! Checkers for the behaviour of whole clusters, in addition to the history checkers in
//! [`boss_verify::checkers`]. Pure: the same observations always give the same verdict.

pub use boss_verify::checkers::*;

pub mod bindings;
pub mod claims;
pub mod commands;
pub mod entries;
pub mod forks;
pub mod growth;
pub mod jobs;
pub mod journals;
pub mod leaks;
pub mod moves;
pub mod panics;
pub mod pods;
pub mod replays;
pub mod replicas;
pub mod restored;
pub mod services;
pub mod snapshots;
pub mod stateful_sets;
pub mod states;
pub mod terms;
pub mod trend;
