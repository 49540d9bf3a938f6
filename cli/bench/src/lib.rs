//! A load generator and its statistics. The driver is independent of the protocol, so that other
//! tools can run the same load against other systems.
//!
//! It knows nothing of the command line: `bossctl bench` and `boss-bench` choose the load and print
//! the results.

#![warn(missing_docs)]

mod boss;
mod fan_out;
mod histogram;
mod keys;
mod load;
mod plan;
mod summary;

pub use self::{
    boss::{
        Caller, Connections, Feed, Get, List, Mixed, Put, StreamPut, Target, Txn, fill, fill_from,
    },
    fan_out::{EventFeed, fan_out},
    histogram::Histogram,
    keys::{KeySpace, Random, random_value},
    load::{OperationError, Pace, Worker, drive},
    plan::{InvalidPlan, Plan, Stop},
    summary::{Summary, WorkerStats},
};
