//! What the commands of `bossctl` run on, like kubectl's `cli-runtime`: a [`Session`] with the
//! cluster, the objects that a command line names, formatted output, and exit codes.
//!
//! This crate knows the [`Global`] options, but no command and none of its arguments.

#![warn(missing_docs)]

pub mod bulk;
pub mod certificate;
pub mod deletion;
pub mod discovery;
mod failure;
mod global;
pub mod manifests;
pub mod output;
pub mod pod_selector;
mod session;
pub mod target;
pub mod terminal;

pub use self::{
    failure::{EXIT_CODES, Exit, Failure, NOT_RUN, chain},
    global::{GLOBAL_OPTIONS, Global},
    session::{
        FIELD_MANAGER, NAMESPACE_DEFAULT, SelectedContext, ServerRefreshGuard, Session,
        contexts_path, holder_identity, note_interruption, reject_blank_namespace,
    },
};
