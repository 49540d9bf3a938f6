//! The controller framework. A [`Controller`] runs only on the leader, and gets all that it may use
//! in a [`ControllerContext`]: it uses the registry directly, not the API. Each crate of controllers
//! exports one function, which starts them with a [`Manager`].
//!
//! It must not depend on the controllers, the scheduler, the API services or the gateways.

#![warn(missing_docs)]

mod admission;
pub mod backpressure;
pub mod conditions;
mod deletions;
pub mod disruption;
mod driver;
pub mod events;
mod failures;
mod manager;
pub mod node_changes;
pub mod round_robin;
pub mod successors;
mod timers;

pub use boss_server_registry::leader::{Changes, Error, Leader, Write, was_written};

pub use self::{
    admission::Admission,
    deletions::Deletions,
    driver::{Controller, NextRun},
    failures::Failures,
    manager::{ControllerContext, Manager, ManagerDeps},
    timers::Timers,
};
