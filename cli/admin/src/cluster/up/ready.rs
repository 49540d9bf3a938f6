//! Starts a machine's services, and waits until they are ready.

use std::time::Duration;

use boss_client::Client;
use boss_proto::v1;
use bossctl_args::Service;
use bossctl_bootstrap::dev::{self, Health};
use bossctl_runtime::{Exit, Failure, output, terminal};
use tokio::time::{Instant, sleep};

use crate::machine::{Machine, services::Services, setup};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a service unless it is running, and waits until it is ready.
pub(super) async fn start(
    service: Service,
    machine: &Machine,
    services: &Services<'_>,
    timeout: Duration,
) -> Result<(), Failure> {
    // Load the credentials before the agent starts, because it replaces its first certificate
    // immediately.
    let client = if service == Service::Node { machine.node_client() } else { None };
    let name = machine.string_setting(service, "name").unwrap_or_default();
    // The Node object stays Ready for a while after its agent has stopped, so wait until the new
    // agent has changed the node's registration claim.
    let previous_claim = match &client {
        Some(client) if !services.is_running(service) => {
            client.api::<v1::Node>("").get(&name).await.ok().and_then(|node| claim(&node))
        }
        _ => None,
    };
    services.start(service)?;
    match service {
        Service::Server => {
            let address = machine.string_setting(service, "listen.http").unwrap_or_default();
            poll_until_ready(service, services, timeout, || server_ready(&address)).await?;
            setup::set_initialized(machine)
        }
        Service::Node => {
            poll_until_ready(service, services, timeout, || {
                node_ready(client.as_ref(), &name, previous_claim)
            })
            .await
        }
    }
}

/// Waits until a server that has joined is a voter. Only a machine that is also a node has
/// credentials for the query.
pub(super) async fn wait_until_voter(
    machine: &Machine,
    services: &Services<'_>,
    timeout: Duration,
) -> Result<(), Failure> {
    let name = machine.string_setting(Service::Server, "name");
    let (Some(name), Some(client)) = (name, machine.node_client()) else { return Ok(()) };
    poll_until_ready(Service::Server, services, timeout, || is_voter(&client, &name)).await
}

async fn poll_until_ready<F: Future<Output = Result<(), String>>>(
    service: Service,
    services: &Services<'_>,
    timeout: Duration,
    check: impl Fn() -> F,
) -> Result<(), Failure> {
    let program = service.binary_name();
    let started = Instant::now();
    let polling = async {
        loop {
            let result = check().await;
            let (exit, reason) = match result {
                _ if !services.is_running(service) => {
                    (Exit::Failed, "the process has exited".to_owned())
                }
                Ok(()) => return Ok(()),
                Err(reason) if started.elapsed() >= timeout => {
                    (Exit::Unavailable, output::clean(&reason))
                }
                Err(_) => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            };
            let reason = format!("{reason}; its log ends with:{}", services.last_lines(service));
            let hint = format!("{}, and bossctl doctor", services.log_command(service));
            return Err(
                Failure::new(exit, format!("{program} is not ready"), reason).with_hint(hint)
            );
        }
    };
    terminal::with_spinner(&format!("waiting for {program}"), polling).await
}

async fn server_ready(address: &str) -> Result<(), String> {
    match dev::ready(address).await {
        Health::Ready => Ok(()),
        Health::NotReady(reason) | Health::Unreachable(reason) => Err(reason),
    }
}

async fn node_ready(
    client: Option<&Client>,
    name: &str,
    previous_claim: Option<u64>,
) -> Result<(), String> {
    let client = client.ok_or("its configuration or certificate is invalid")?;
    let node = client.api::<v1::Node>("").get(name).await.map_err(|error| error.to_string())?;
    if previous_claim.is_some() && claim(&node) == previous_claim {
        return Err(format!("the agent has not registered node {name}"));
    }
    if output::node_is_ready(&node) { Ok(()) } else { Err(format!("node {name} is not Ready")) }
}

fn claim(node: &v1::Node) -> Option<u64> {
    Some(node.status.as_ref()?.node_info.as_ref()?.claim)
}

async fn is_voter(client: &Client, name: &str) -> Result<(), String> {
    let response = client.members().await.map_err(|error| error.to_string())?;
    if response.members.iter().any(|member| member.name == name && member.voter) {
        Ok(())
    } else {
        Err(format!("server {name} is not a voter yet"))
    }
}
