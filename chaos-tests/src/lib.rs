//! Runs whole clusters of real processes on this machine, injects faults, and checks their
//! guarantees. This library is the harness; the tests are in `tests/`, one file per subject.

pub(crate) mod cgroups;
pub mod clock;
pub mod cluster;
pub mod commands;
pub mod credentials;
pub mod criu;
pub mod data_images;
pub mod disk;
pub mod docker;
pub mod echo_server;
pub mod net;
pub mod node_groups;

pub use boss_verify::api;
pub mod alerts;
pub mod audits;
pub mod bossctl_run;
pub mod bucket;
pub mod http;
pub mod identity_provider;
pub mod inspect;
pub mod kube;
pub mod machine;
pub mod manifests;
pub mod registry;
pub mod requirements;
pub mod rest;
pub mod serve;
pub mod terminal;
pub mod tokens;
pub mod workload;

pub mod bugs;
pub mod explore;
pub mod forks;
pub mod kubernetes_clients;
pub mod longevity;
pub mod moves;
pub mod nemesis;
pub mod report;
pub mod sample;
pub mod simulations;
pub mod snapshots;
pub mod sprint;
pub mod volume_snapshots;

pub mod checkers;
pub mod enforced_limits;
pub use boss_verify::history;

pub mod measure;
pub mod vms;

pub mod binaries;
pub mod pools;
pub mod ports;
pub mod proc;
pub mod process;
pub mod run_dir;
pub mod wait;
