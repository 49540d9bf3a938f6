//! Checks that this machine's services are usable: other machines can reach its server, and its
//! node is Ready and can run containers.

use std::{
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use boss_proto::v1;
use bossctl_args::Service;
use bossctl_runtime::output;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use super::{Check, Finding};
use crate::machine::{Machine, services::Services};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn check(machine: &Machine) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(advertised) = machine.string_setting(Service::Server, "advertise.api") {
        findings.push(check_address(&advertised).await);
    }
    if let (Some(name), Some(client)) =
        (machine.string_setting(Service::Node, "name"), machine.node_client())
    {
        let services = Services::detect(machine);
        let log = services.log_command(Service::Node);
        if services.is_running(Service::Node) {
            findings.push(match client.api::<v1::Node>("").get(&name).await {
                Ok(found) => check_node(&name, &found, &log),
                Err(error) => Check("node").error(
                    format!("node {name} cannot use the cluster: {error}"),
                    format!("check `servers` in node.toml, and read {log}"),
                ),
            });
        }
    }
    findings
}

/// Checks the advertised address. A non-local address is accepted if a server responds on it, as
/// with a cloud's public address.
async fn check_address(advertised: &str) -> Finding {
    let check = Check("address");
    let resolved = timeout(CONNECT_TIMEOUT, lookup_host(advertised)).await;
    let addresses: Vec<SocketAddr> = resolved.into_iter().flatten().flatten().collect();
    let is_local = addresses.iter().any(|address| UdpSocket::bind((address.ip(), 0)).is_ok());
    if is_local
        || matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(&*addresses)).await, Ok(Ok(_)))
    {
        return check.ok(format!("the server advertises {advertised}"));
    }
    check.warning(
        format!(
            "the server advertises {advertised}, which is not an address of this machine and does \
             not respond: nodes may be unable to join or connect"
        ),
        "give the machine that address again, or change [advertise] and [[members]] in server.toml \
         (see \"Change server addresses\" in the manual)",
    )
}

fn check_node(name: &str, node: &v1::Node, log: &str) -> Finding {
    let check = Check("node");
    if !output::node_is_ready(node) {
        return check.error(format!("node {name} is not Ready"), format!("read {log}"));
    }
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    let mut providers = capabilities.flat_map(|capabilities| &capabilities.providers);
    let fix = format!("remove the cause; {log} has details");
    match providers.find(|provider| provider.name == "container") {
        Some(v1::Provider { healthy: false, reason, .. }) => {
            check.warning(format!("node {name} cannot run containers: {reason}"), fix)
        }
        Some(v1::Provider { reason, .. }) if !reason.is_empty() => {
            check.warning(format!("node {name} runs containers, but has {reason}"), fix)
        }
        _ => check.ok(format!("{name} is Ready")),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Status, *};

    #[test]
    fn a_node_that_is_ready_but_cannot_run_containers_is_a_warning() {
        let status = |ready: &str, healthy, reason: &str| {
            let condition = v1::Condition {
                r#type: "Ready".into(),
                status: ready.into(),
                ..Default::default()
            };
            let provider = v1::Provider {
                name: "container".into(),
                healthy,
                reason: reason.into(),
                ..Default::default()
            };
            let status = v1::NodeStatus {
                conditions: vec![condition],
                runtime_capabilities: Some(v1::RuntimeCapabilities { providers: vec![provider] }),
                ..Default::default()
            };
            check_node("a", &v1::Node { status: Some(status), ..Default::default() }, "log").status
        };
        assert_eq!(status("True", true, ""), Status::Ok);
        assert_eq!(status("True", true, "no network mode nat"), Status::Warning);
        assert_eq!(status("True", false, "no overlayfs"), Status::Warning);
        assert_eq!(status("Unknown", true, ""), Status::Error);
    }
}
