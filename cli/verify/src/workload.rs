//! The workloads: clients that record their requests and responses for the checkers.

pub mod horizon;
pub mod members;
pub mod pairs;
pub mod permissions;
pub mod quota;
pub mod register;
pub mod retry;
pub mod tokens;
pub mod watchers;

mod stop;

pub use self::stop::Stop;
