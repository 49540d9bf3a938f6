//! Samples the resource usage of the node and its pods, keeps an hour of it, and exports it for
//! Prometheus. Decision 0162 explains the design.

mod cadvisor;
mod config;
pub(super) mod disk;
mod history;
pub(super) mod interfaces;
mod listener;
pub(super) mod machine;
pub(super) mod rates;
mod recorder;
mod sample;
mod sampler;
mod starts;

use std::{io, sync::Arc};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::{
    ids::{NodeName, Uid},
    quantity::Amounts,
};
use futures_util::future::BoxFuture;

pub(crate) use self::recorder::UsageRecorder;
pub use self::{
    config::{Metrics, read_config},
    starts::{PhaseTimer, count_image_request, count_restart},
};
use super::sandbox_index::SandboxIndex;

/// Returns the name of the host end of a pod's link.
pub type LinkNames = Arc<dyn Fn(&Uid) -> Option<String> + Send + Sync>;

/// Starts sampling, and the listener if it is configured. Fails if its address cannot be bound.
pub fn start<'a>(
    config: Option<&'a Metrics>,
    node: &'a NodeName,
    index: &'a SandboxIndex,
    link_names: LinkNames,
    capacity: Amounts,
    clock: &'a Arc<dyn Clock>,
    tasks: &'a Tasks,
) -> BoxFuture<'a, io::Result<()>> {
    Box::pin(async move {
        index.usage.set_link_names(link_names);
        if let Some(config) = config {
            let node = cadvisor::Node { name: node.to_string(), capacity };
            listener::start(config, node, index.usage.clone(), tasks).await?;
        }
        let sampler = sampler::Sampler { index: index.clone(), clock: Arc::clone(clock) };
        // Separate tasks, so that a slow guest or a large directory tree delays no other samples.
        spawn(tasks, "host usage", sampler.clone().run_host());
        spawn(tasks, "guest usage", sampler.run_guests());
        spawn(tasks, "disk usage", disk::run(index.clone()));
        Ok(())
    })
}

fn spawn(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let token = tasks.token();
    let work = Box::pin(work);
    tasks.spawn(name, OnExit::Log, async move {
        token.run_until_cancelled_owned(work).await;
    });
}
