//! The controllers that store sandboxes and restore them: snapshots and their replication, image
//! builds, expiry and resets, and the recovery after a restore or a lost node.
//!
//! It must not depend on the scheduler or the other controller crates.

#![warn(missing_docs)]

mod builds;
mod claim_snapshots;
mod lifetimes;
mod recovery;
mod snapshots;

use boss_server_controller::Manager;

use self::{
    builds::Builds, claim_snapshots::ClaimSnapshots, lifetimes::Lifetimes, recovery::Recovery,
    snapshots::Snapshots,
};

/// Starts the controllers of this crate.
pub fn start(manager: &Manager) {
    manager.spawn(Lifetimes::new);
    manager.spawn(Snapshots::new);
    manager.spawn(ClaimSnapshots::new);
    manager.spawn(Recovery::new);
    manager.spawn(Builds::new);
}
