//! Starts containers on a Boss cluster and measures their start times.

use std::{collections::BTreeSet, time::Duration};

use boss_chaos_tests::{
    cluster::Cluster,
    manifests::{self, NAMESPACE},
    proc,
};
use boss_client::{
    Api, DeleteOptions, Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{kind::Kind, object::Resource, v1};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::between;

/// The timeout of each step, over ten times the expected duration.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// A client that creates pods and watches their progress.
pub(super) struct PodStarter {
    api: Api<v1::Pod>,
    watch: Watch,
}

/// The timings of one start.
pub(super) struct StartTimes {
    /// The time from sending the create until a watch shows the pod running.
    pub(super) observed: Duration,
    /// The time from the image being ready until the command runs, by the node's clock.
    pub(super) on_node: Duration,
    /// The part of that time spent on network setup.
    pub(super) network: Duration,
}

impl PodStarter {
    pub(super) async fn watch(cluster: &Cluster) -> Result<Self, String> {
        let client = cluster.client(1);
        let mut watch = client.watch(Query::all(Kind::Pod).in_namespace(NAMESPACE));
        // Skip the initial list.
        watch.next().await.map_err(|error| error.to_string())?;
        Ok(Self { api: client.api(NAMESPACE), watch })
    }

    /// Starts one container with the given network mode, then deletes it.
    pub(super) async fn start_one(
        &mut self,
        name: &str,
        network: &str,
    ) -> Result<StartTimes, String> {
        let start = Instant::now();
        let creating = self.api.create(sleeper(name, network));
        let (created, pod) = tokio::join!(creating, next_running(&mut self.watch));
        let observed = start.elapsed();
        created.map_err(|error| error.to_string())?;
        let status = pod?.status.unwrap_or_default();
        self.delete(&[name.to_owned()]).await?;
        let images_ready_at = status.images_ready_at.as_ref();
        let on_node = between(images_ready_at, status.runtime_ready_at.as_ref());
        Ok(StartTimes {
            observed,
            on_node,
            network: between(images_ready_at, status.network_ready_at.as_ref()),
        })
    }

    /// Starts the containers concurrently, and returns the time until all are running. They keep
    /// running.
    pub(super) async fn start_many(
        &mut self,
        names: &[String],
        network: &str,
    ) -> Result<Duration, String> {
        let start = Instant::now();
        let creating =
            try_join_all(names.iter().map(|name| self.api.create(sleeper(name, network))));
        let running = async {
            let mut running = BTreeSet::new();
            while running.len() < names.len() {
                let pod = next_running(&mut self.watch).await?;
                running.insert(pod.metadata.unwrap_or_default().name);
            }
            Ok(())
        };
        let creating = async { creating.await.map_err(|error| error.to_string()) };
        tokio::try_join!(creating, running)?;
        Ok(start.elapsed())
    }

    /// Deletes the pods and waits until all are removed.
    pub(super) async fn delete(&mut self, names: &[String]) -> Result<(), String> {
        let no_grace = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
        let deleting = try_join_all(names.iter().map(|name| self.api.delete(name, &no_grace)));
        deleting.await.map_err(|error| error.to_string())?;
        let mut remaining = names.len();
        while remaining > 0 {
            if let Item::Event { kind: EventKind::Deleted, .. } = next(&mut self.watch).await? {
                remaining -= 1;
            }
        }
        Ok(())
    }
}

/// The pids of the monitors and inits of a cluster's containers.
pub(super) fn helper_pids(cluster: &Cluster) -> Vec<i32> {
    let agent: Vec<i32> = cluster.node(0).iter().map(|agent| agent.id().pid).collect();
    let is_helper = |pid: &i32| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        matches!(name.trim_end(), "boss-monitor" | "boss-init")
    };
    proc::descendants(&agent).into_iter().map(|stat| stat.id.pid).filter(is_helper).collect()
}

/// A sleeping container with the image that [`shell_image::preload`] installs on nodes.
pub(super) fn sleeper(name: &str, network: &str) -> v1::Pod {
    let mut pod = manifests::pod(name, &["sleep", "3600"]);
    let spec = pod.spec.get_or_insert_default();
    "container".clone_into(&mut spec.sandbox_class);
    network.clone_into(&mut spec.network.get_or_insert_default().mode);
    for container in &mut spec.containers {
        shell_image::NAME.clone_into(&mut container.image);
        "IfNotPresent".clone_into(&mut container.image_pull_policy);
    }
    pod
}

async fn next_running(watch: &mut Watch) -> Result<v1::Pod, String> {
    loop {
        let Item::Event { object, .. } = next(watch).await? else { continue };
        let Ok(pod) = v1::Pod::try_from_object(object) else { continue };
        match pod.status.as_ref().map(|status| status.phase.as_str()) {
            Some("Running") => return Ok(pod),
            Some("Failed") => return Err(format!("a container failed: {:?}", pod.status)),
            _ => {}
        }
    }
}

async fn next(watch: &mut Watch) -> Result<Item, String> {
    let next = tokio::time::timeout(STEP_TIMEOUT, watch.next()).await;
    next.map_err(|_| "the watch timed out".to_owned())?.map_err(|error| error.to_string())
}
