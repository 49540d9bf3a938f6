//! The operations that a run chooses from. To add some, write a file with `OPERATIONS`, and list it
//! below. An operation runs commands, and changes the model as the manual says; the checks follow.

use futures_util::future::LocalBoxFuture;

use super::{fault::Fault, model::Model, step::Step, world::World};

/// An operation on one sandbox with the weight 2, from its name, its condition and an async function.
macro_rules! operation {
    ($name:expr, $applies:expr, $run:path) => {
        super::Operation {
            name: $name,
            weight: 2,
            is_essential: false,
            scope: super::Scope::Sandbox,
            applies: $applies,
            run: |world, step| Box::pin($run(world, step)),
        }
    };
}

mod audit;
mod backups;
mod binds;
mod builds;
mod create;
mod delete;
mod disasters;
mod files;
mod forks;
mod hibernation;
mod image_sources;
mod images;
mod kills;
mod limits;
pub(super) mod logins;
mod machines;
mod memory;
mod moves;
mod networks;
mod pools;
mod programs;
mod queues;
pub(super) mod resizes;
pub(super) mod reverse;
mod run_states;
mod scaling;
mod schedules;
mod snapshots;
mod usage;
mod volumes;

/// The name of the operation that needs nodes with microVMs.
pub(super) const CREATE_MICROVM: &str = "create-microvm";
/// The name of the operation with which the runs as tenants begin.
pub(super) const LOG_IN: &str = "log-in";

/// All operations.
pub(super) fn all() -> impl Iterator<Item = &'static Operation> {
    [
        audit::OPERATIONS,
        backups::OPERATIONS,
        binds::OPERATIONS,
        builds::OPERATIONS,
        create::OPERATIONS,
        delete::OPERATIONS,
        disasters::OPERATIONS,
        files::OPERATIONS,
        forks::OPERATIONS,
        hibernation::OPERATIONS,
        image_sources::OPERATIONS,
        images::OPERATIONS,
        kills::OPERATIONS,
        limits::OPERATIONS,
        logins::OPERATIONS,
        machines::OPERATIONS,
        memory::OPERATIONS,
        moves::OPERATIONS,
        networks::OPERATIONS,
        pools::OPERATIONS,
        programs::OPERATIONS,
        queues::OPERATIONS,
        resizes::OPERATIONS,
        reverse::OPERATIONS,
        run_states::OPERATIONS,
        scaling::OPERATIONS,
        schedules::OPERATIONS,
        snapshots::OPERATIONS,
        usage::OPERATIONS,
        volumes::OPERATIONS,
    ]
    .into_iter()
    .flatten()
}

/// What the function of an operation returns.
type Done = Result<(), Fault>;

/// Something that a user or an operator does, or that happens to a machine.
pub(super) struct Operation {
    pub(super) name: &'static str,
    /// Its relative frequency among the operations that apply.
    pub(super) weight: usize,
    /// Whether every seed has it.
    pub(super) is_essential: bool,
    pub(super) scope: Scope,
    /// Whether it makes sense for this slot now.
    pub(super) applies: fn(&Model, usize) -> bool,
    pub(super) run: for<'a> fn(&'a mut World, Step) -> LocalBoxFuture<'a, Done>,
}

/// The sandboxes that an operation can affect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Sandbox,
    Cluster,
}

impl Operation {
    const fn weight(self, weight: usize) -> Self {
        Self { weight, ..self }
    }

    const fn essential(self) -> Self {
        Self { is_essential: true, ..self }
    }

    /// Makes it an operation on the cluster, with the weight 1.
    const fn on_cluster(self) -> Self {
        Self { scope: Scope::Cluster, weight: 1, ..self }
    }
}

/// Finds an operation by its name.
pub(super) fn find(name: &str) -> Result<&'static Operation, String> {
    all().find(|operation| operation.name == name).ok_or_else(|| {
        let names: Vec<_> = all().map(|operation| operation.name).collect();
        format!("unknown operation {name:?}; known operations: {}", names.join(", "))
    })
}
