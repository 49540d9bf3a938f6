//! Checks the providers of the sandbox classes: from the agents' reports or, without a cluster,
//! from the binaries on this machine.

use std::{fs, path::Path};

use boss_proto::{
    features::Feature,
    sandbox_classes::UnavailableCause,
    v1::{Node, SandboxClassStatus},
};
use bossctl_args::Service;
use bossctl_bootstrap::dev;

use super::{Check, Finding, Status};
use crate::machine::Machine;

/// The prefix of the names of these checks.
pub(super) const PREFIX: &str = "class/";
/// The classes that every node is expected to run.
const BUILT_IN: [&str; 2] = ["process", "container"];
/// The maximum number of nodes that are named for one problem.
const NODES_LISTED_MAX: usize = 3;
const VM_PROGRAMS: &[&str] = &["boss-guest", "qemu-system-x86_64", "mkfs.erofs", "mke2fs"];
/// The directory into which `boss-vm-setup` unpacks the guest kernel.
const GUEST_KERNEL: &str = "/var/lib/boss-kernel/boot";

/// Returns the instructions for setting up a provider on a node.
fn fix(provider: &str) -> String {
    let step = match provider {
        "process" => "read the agent's log",
        "container" => "run sudo bossctl doctor machine, and the agent as root",
        "wasm" => "put boss-wasm beside boss-node",
        "microvm" | "vm" => "run sudo boss-vm-setup (x86-64 only)",
        "runsc" => "install gVisor's runsc",
        "docker" => "start Docker or podman, and add [providers.docker] to node.toml",
        "remote" => "add [providers.remote] to node.toml",
        _ => "install its program, and check its section in node.toml",
    };
    format!("on the node, {step}; then restart boss-node")
}

pub(super) fn check_in_cluster(class: &SandboxClassStatus, nodes_total: u32) -> Finding {
    let SandboxClassStatus { provider, nodes_available, .. } = class;
    let name = if *provider == class.class || provider.is_empty() {
        format!("{PREFIX}{}", class.class)
    } else {
        format!("{PREFIX}{}/{provider}", class.class)
    };
    let check = Check(&name);
    let available = format!("on {nodes_available} of {nodes_total} nodes");
    let is_expected = BUILT_IN.contains(&provider.as_str());
    if *nodes_available > 0 && (class.unavailable.is_empty() || !is_expected) {
        return check.ok(format!("{available}, with isolation {}", class.isolation));
    }
    let reasons = class.unavailable.iter().map(|group| {
        let listed: Vec<&str> =
            group.nodes.iter().take(NODES_LISTED_MAX).map(String::as_str).collect();
        let ellipsis = if group.count as usize > listed.len() { ", ..." } else { "" };
        if listed.is_empty() {
            group.reason.clone()
        } else {
            format!("{}{ellipsis}: {}", listed.join(", "), group.reason)
        }
    });
    let message = std::iter::once(available).chain(reasons).collect::<Vec<_>>().join("; ");
    // A built-in class that is unavailable on only some nodes is not an outage: those nodes may be
    // cordoned on purpose.
    let status = match (is_expected, *nodes_available) {
        (true, 0) => Status::Error,
        (true, _) => Status::Warning,
        (false, _) => Status::Skipped,
    };
    let is_unhealthy = class.unavailable.iter().any(|group| match group.cause.as_str() {
        // Servers up to 0.5.0 send only the message.
        "" => group.reason.contains("provider"),
        cause => cause == UnavailableCause::Provider.as_str(),
    });
    let fix = if is_expected && !is_unhealthy {
        "bossctl get nodes shows which are not Ready or are cordoned".to_owned()
    } else {
        fix(provider)
    };
    check.finding(status, message, fix)
}

/// Checks which nodes can save the memory of containers.
pub(super) fn check_checkpoints(nodes: &[Node]) -> Vec<Finding> {
    let check = Check("checkpoints");
    let can_hibernate = |node: &&Node| {
        let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
        let mut providers = capabilities.flat_map(|capabilities| &capabilities.providers);
        providers.any(|provider| {
            provider.name == "container" && Feature::Hibernate.is_offered_by(provider)
        })
    };
    let available = nodes.iter().filter(can_hibernate).count();
    let message = format!("containers can hibernate on {available} of {} nodes", nodes.len());
    let fix = "on the other nodes, run the agent as root, and search its log for CRIU, which the packages \
        include; see docs/sandboxes/checkpoints.md";
    match nodes.len() {
        0 => Vec::new(),
        all if all == available => vec![check.ok(message)],
        _ => vec![check.skipped(message, fix)],
    }
}

/// Checks the optional providers that agents detect. The requirements of containers are part of the
/// host checks.
pub(super) fn check_on_machine(machine: &Machine) -> Vec<Finding> {
    if machine.services() == [Service::Server] {
        return Vec::new();
    }
    let providers: [(&str, &str, &[&str]); 4] = [
        ("container/runsc", "runsc", &["boss-guest", "runsc"]),
        ("wasm", "wasm", &["boss-wasm"]),
        ("microvm", "microvm", VM_PROGRAMS),
        ("vm", "vm", VM_PROGRAMS),
    ];
    let finding = |(class, provider, programs): (&str, &str, &[&str])| {
        let name = format!("{PREFIX}{class}");
        let check = Check(&name);
        // A configured provider may use binaries other than the defaults checked below.
        if machine.setting(Service::Node, &format!("providers.{provider}")).is_some() {
            return check
                .skipped("configured in node.toml", "bossctl doctor cluster shows its health");
        }
        let mut missing = programs.to_vec();
        missing.retain(|program| dev::find_program(program).is_none());
        if programs == VM_PROGRAMS && !has_guest_kernel() {
            missing.push("a guest kernel");
        }
        if missing.is_empty() {
            check.ok("its programs are installed")
        } else {
            check.skipped(format!("missing {}", missing.join(", ")), fix(provider))
        }
    };
    providers.into_iter().map(finding).collect()
}

fn has_guest_kernel() -> bool {
    let mut installed = fs::read_dir("/boot").into_iter().flatten().flatten();
    Path::new(GUEST_KERNEL).exists()
        || installed.any(|entry| entry.file_name().to_string_lossy().contains("-cloud-"))
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::UnavailableNodes;

    use super::*;

    #[test]
    fn only_a_missing_built_in_class_is_a_problem() {
        let finding = |provider: &str, nodes_available| {
            let reason = "provider not healthy: test reason".to_owned();
            let class = SandboxClassStatus {
                class: "container".into(),
                provider: provider.into(),
                nodes_available,
                unavailable: vec![UnavailableNodes {
                    reason,
                    count: 1,
                    nodes: vec!["n1".into()],
                    ..Default::default()
                }],
                ..Default::default()
            };
            check_in_cluster(&class, nodes_available + 1)
        };
        let status = |(provider, count)| finding(provider, count).status;
        let cases = [("container", 0), ("container", 1), ("runsc", 0), ("runsc", 1)];
        assert_eq!(
            cases.map(status),
            [Status::Error, Status::Warning, Status::Skipped, Status::Ok]
        );
        let runsc = finding("runsc", 0);
        assert_eq!(runsc.check, "class/container/runsc");
        assert_eq!(runsc.message, "on 0 of 1 nodes; n1: provider not healthy: test reason");
    }

    #[test]
    fn the_message_of_unavailable_nodes_selects_the_fix_only_without_a_cause() {
        let suggests_nodes = |cause: &str, message: &str| {
            let group = UnavailableNodes {
                cause: cause.into(),
                reason: message.into(),
                ..Default::default()
            };
            let class = SandboxClassStatus {
                provider: "container".into(),
                unavailable: vec![group],
                ..Default::default()
            };
            check_in_cluster(&class, 1).fix != Some(fix("container"))
        };
        assert!(!suggests_nodes("Provider", "reworded"));
        assert!(suggests_nodes("Node", "the cloud provider has stopped it"));
        assert!(!suggests_nodes("", "provider not enabled"));
        assert!(suggests_nodes("", "node cordoned"));
    }
}
