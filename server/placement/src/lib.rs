//! Runs the scheduler: its control loop, the controllers for moves and node groups, and the services
//! that explain its decisions.
//!
//! This is the only crate that depends on the scheduler. It must not depend on the other
//! controller crates.

#![warn(missing_docs)]

mod moves;
mod node_groups;
mod place_on_create;
mod scheduling;
mod service;

use boss_server_controller::{Controller, ControllerContext, Manager};

use self::{
    moves::{MemoryPressure, Moves},
    node_groups::NodeGroups,
    scheduling::Scheduling,
};
pub use self::{place_on_create::PlaceOnCreate, service::routes};

/// Starts the controllers of this crate, which share the scheduler state.
pub fn start(manager: &Manager, scheduler: &PlaceOnCreate) {
    spawn(manager, scheduler, Scheduling::new);
    spawn(manager, scheduler, Moves::new);
    spawn(manager, scheduler, MemoryPressure::new);
    spawn(manager, scheduler, NodeGroups::new);
}

fn spawn<C: Controller>(
    manager: &Manager,
    scheduler: &PlaceOnCreate,
    new: fn(ControllerContext, PlaceOnCreate) -> C,
) {
    let scheduler = scheduler.clone();
    manager.spawn(move |context| new(context, scheduler.clone()));
}
