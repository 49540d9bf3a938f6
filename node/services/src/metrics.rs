//! Samples the resource usage of the node and its pods, keeps an hour of it, and exports it for
//! Prometheus. Decision 0162 explains the design.

mod cadvisor;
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

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::quantity::Amounts;

pub(crate) use self::{
    recorder::UsageRecorder,
    starts::{PhaseTimer, count_image_request, count_restart},
};
use super::{Startup, sandbox_index::SandboxIndex};
use crate::network::Networks;

/// Starts sampling, and the listener if it is configured. Fails if its address cannot be bound.
pub(super) async fn start(
    startup: &Startup,
    index: &SandboxIndex,
    networks: &Networks,
    capacity: Amounts,
    tasks: &Tasks,
) -> io::Result<()> {
    index.usage.set_networks(networks.clone());
    if let Some(config) = &startup.config.metrics {
        let node = cadvisor::Node { name: startup.config.name.to_string(), capacity };
        listener::start(config, node, index.usage.clone(), tasks).await?;
    }
    let sampler = sampler::Sampler { index: index.clone(), clock: Arc::clone(&startup.clock) };
    // Separate tasks, so that a slow guest or a large directory tree delays no other samples.
    spawn(tasks, "host usage", sampler.clone().run_host());
    spawn(tasks, "guest usage", sampler.run_guests());
    spawn(tasks, "disk usage", disk::run(index.clone()));
    Ok(())
}

fn spawn(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let token = tasks.token();
    let work = Box::pin(work);
    tasks.spawn(name, OnExit::Log, async move {
        token.run_until_cancelled_owned(work).await;
    });
}
