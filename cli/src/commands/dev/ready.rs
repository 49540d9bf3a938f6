//! Waits until a local cluster is ready: every server is ready, a linearizable read succeeds, the
//! apply version is raised, and every node is Ready and connected.

use std::{cell::RefCell, collections::BTreeSet, time::Duration};

use boss_base::proc_stat;
use boss_client::{
    Error, Query,
    watch::{EventKind, Item},
};
use boss_proto::{
    kind::Kind,
    v1::{self, object::Body},
};
use bossctl_bootstrap::dev::{self, Health, Local};
use bossctl_runtime::{Failure, Session, output, terminal};
use futures_util::future::join_all;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// The interval between health checks. Each one opens a new connection, so it must not be too
/// short.
const HEALTH_INTERVAL: Duration = Duration::from_millis(50);

/// Waits for at most `ready_timeout`. Fails early if a process exits.
pub(super) async fn wait(
    local: &mut Local,
    session: &Session,
    ready_timeout: Duration,
) -> Result<(), Failure> {
    let pending_reason = RefCell::new(String::from("the servers are not ready"));
    let addresses: Vec<String> = local.members().filter_map(|member| member.http.clone()).collect();
    let logs = local.members().map(dev::Member::log_path).collect();
    let cluster = local.cluster().clone();
    let become_ready = async {
        join_all(addresses.iter().map(|address| wait_for_server(address, &pending_reason))).await;
        dev::mark_initialized(&cluster)?;
        pending_reason.replace("linearizable reads fail".to_owned());
        let read = session.client.list(&Query::all(Kind::Namespace)).await;
        read.map_err(|error| Failure::from_client("the local cluster is not responding", &error))?;
        pending_reason.replace("the servers have not raised the apply version".to_owned());
        wait_for_apply_version(session).await;
        let nodes = cluster.plan().nodes.iter().map(|node| node.name.clone());
        wait_for_nodes(nodes.clone().collect(), session, &pending_reason).await?;
        for node in nodes {
            pending_reason.replace(format!("not connected: {node}"));
            wait_for_agent(session, &node).await;
        }
        Ok(())
    };
    let supervised = async {
        tokio::select! {
            crashed = local.wait_for_crash() => Err(crashed.into()),
            result = timeout(ready_timeout, become_ready) => result.unwrap_or_else(|_| {
                Err(dev::Error::NotReady { component: pending_reason.take(), seconds: ready_timeout.as_secs(), logs }.into())
            }),
        }
    };
    terminal::with_spinner("waiting until the cluster is ready", supervised).await
}

async fn wait_for_server(address: &str, pending_reason: &RefCell<String>) {
    let mut ticks = interval(HEALTH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match dev::ready(address).await {
            Health::Ready => return,
            Health::NotReady(reason) => {
                pending_reason.replace(format!("the server at {address} is not ready ({reason})"));
            }
            Health::Unreachable(reason) => {
                pending_reason
                    .replace(format!("the server at {address} is unreachable ({reason})"));
            }
        }
    }
}

/// Waits until the apply version is raised. Until then, a new cluster rejects the newer kinds.
async fn wait_for_apply_version(session: &Session) {
    let is_raised = |status: v1::ClusterStatusResponse| {
        let agreed = status.servers.iter().map(|server| server.apply_version_max).min();
        status.servers.iter().all(|server| Some(server.apply_version) >= agreed)
    };
    while !session.client.cluster_status().await.is_ok_and(is_raised) {
        sleep(HEALTH_INTERVAL).await;
    }
}

async fn wait_for_nodes(
    mut pending: BTreeSet<String>,
    session: &Session,
    pending_reason: &RefCell<String>,
) -> Result<(), Failure> {
    let mut watch = session.client.watch(Query::all(Kind::Node));
    while !pending.is_empty() {
        let names: Vec<&str> = pending.iter().map(String::as_str).collect();
        pending_reason.replace(format!("not Ready: {}", names.join(", ")));
        let item = watch
            .next()
            .await
            .map_err(|error| Failure::from_client("cannot watch the nodes", &error))?;
        let objects = match item {
            Item::Restarted { objects, .. } => objects,
            Item::Event { kind: EventKind::Added | EventKind::Modified, object, .. } => {
                vec![object]
            }
            _ => continue,
        };
        objects.iter().filter_map(ready_node).for_each(|name| {
            pending.remove(name);
        });
    }
    Ok(())
}

/// Waits until the agent responds to any call. After a restart, its Node is Ready before that.
async fn wait_for_agent(session: &Session, node: &str) {
    while let Err(Error::Unavailable(_) | Error::Timeout(_)) = session.client.images(node).await {
        sleep(HEALTH_INTERVAL).await;
    }
}

/// After a reboot, a Node stays Ready until the lease of its previous agent expires. A pod that is
/// bound to it meanwhile counts as lost with that agent.
fn ready_node(object: &v1::Object) -> Option<&str> {
    match &object.body {
        Some(Body::Node(node)) if output::node_is_ready(node) => {
            let info = node.status.as_ref()?.node_info.as_ref()?;
            (info.boot_id == proc_stat::boot_id()).then_some(object.metadata()?.name.as_str())
        }
        _ => None,
    }
}
