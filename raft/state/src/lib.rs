//! The replicated registry as a pure state machine: it takes commands and returns outcomes, changes
//! and events. No I/O and no clock: every decision depends only on the state and the command.
//! Admission and the scheduler share its RBAC, quota and feasibility rules. It must not depend on
//! openraft, sled, an async runtime or the network.

#![warn(missing_docs)]

// The fixtures use the same paths here as in `boss-raft`.
#[cfg(test)]
extern crate self as boss_raft_state;

pub mod annotations;
pub mod apply;
mod bugs;
pub mod catalog;
mod claims;
mod clock_hand;
pub mod credentials;
mod decide;
pub mod digest;
pub mod disruption;
pub mod feasible;
pub mod finalizers;
pub mod historical;
pub mod history;
mod indexes;
mod limits;
#[cfg(test)]
mod model;
mod nodes;
mod objects;
pub mod outcome;
pub mod owners;
mod params;
pub mod pools;
mod position;
mod queue;
pub mod quota;
pub mod rbac;
pub mod record;
pub mod registry;
pub mod requests;
pub mod rows;
mod select;
mod services;
pub mod summary;
#[cfg(test)]
#[path = "../tests/fixtures/cluster.rs"]
mod testing;
mod version;
pub mod watch;

pub use apply::{Applied, apply, apply_next, preview};
pub use decide::{key_of, qos::class_of as qos_class_of};
pub use digest::Digest;
pub use historical::HistoricalReadError;
pub use history::{Event, EventId, EventKind, Expired, History, HistoryPage, WatchFilter};
pub use limits::Limits;
pub use outcome::{Outcome, Rejection, TxnOpResult};
pub use position::Position;
pub use record::Record;
pub use registry::{Change, Registry, State, View};
pub use select::Candidates;
pub use summary::PodSummary;
pub use version::ApplyVersion;
