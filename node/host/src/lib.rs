//! The machine that a node runs on: its capacity, its resource pressure, and the node's files on its
//! disk. All other crates of the node build on this one, so it must not know images, providers, or
//! the connection to the servers.

#![warn(missing_docs)]

pub mod disk;
pub mod fsync;
pub mod machine;
pub mod pod_network;
pub mod pressure;
pub mod state_dir;
pub mod volumes;
