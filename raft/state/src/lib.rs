//! The replicated registry as a pure state machine: it takes commands and returns outcomes, changes
//! and events. No I/O and no clock: every decision depends only on the state and the command.

pub mod annotations;
pub mod apply;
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
pub(crate) mod testing;
mod version;

pub(crate) use apply::apply_next;
pub use apply::{Applied, apply, preview};
pub use decide::qos::class_of as qos_class_of;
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
