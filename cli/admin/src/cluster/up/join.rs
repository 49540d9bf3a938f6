//! Adds the server or node that a join token admits to this machine, unless the machine already has
//! one.

use std::{collections::BTreeMap, fs, path::Path};

use boss_base::pki::CertificateAuthority;
use boss_proto::v1::JoinTokenContents;
use bossctl_args::{ClusterUp, Service};
use bossctl_bootstrap::provision;
use bossctl_runtime::{Exit, Failure, Global, chain, output, terminal};

use super::identity;
use crate::{
    cluster,
    joining::ACTION,
    machine::{Machine, services, setup},
    node,
};

pub(super) async fn run(
    args: &ClusterUp,
    token: &JoinTokenContents,
    machine: &Machine,
    global: &Global,
) -> Result<(), Failure> {
    if let Some(current_cluster) =
        machine.cluster_id().filter(|current_cluster| *current_cluster != token.cluster_id)
    {
        let token_cluster = output::clean(&token.cluster_id);
        let reason = format!(
            "this machine belongs to cluster {current_cluster}, and the token is for {token_cluster}"
        );
        return Err(Failure::new(Exit::Conflict, ACTION, reason).with_hint(format!(
            "{}, then move its configuration and data away",
            machine.command_line("cluster down")
        )));
    }
    let service = if token.for_nodes { Service::Node } else { Service::Server };
    if machine.services().contains(&service) {
        let role = service.short_name();
        terminal::note(&format!("this machine is already a {role}; the token was not used"));
        return Ok(());
    }
    // Run every possible check before the token is consumed.
    services::binary_path(service)?;
    setup::require_empty(&machine.data_directory(service))?;
    match service {
        Service::Node => join_as_node(args, token, machine, global).await,
        Service::Server => join_as_server(args, token, machine, global).await,
    }
}

async fn join_as_node(
    args: &ClusterUp,
    token: &JoinTokenContents,
    machine: &Machine,
    global: &Global,
) -> Result<(), Failure> {
    let is_for_server = args.sealing_keys.is_some()
        || args.ca_key.is_some()
        || args.advertise_address.is_some()
        || args.port.is_some();
    if is_for_server {
        let reason = "the token is for a node, and --sealing-keys, --ca-key, --advertise-address and --port are for servers";
        return Err(Failure::bad_input(ACTION, reason)
            .with_hint("omit them, or use a token from bossctl token create --control-plane"));
    }
    let name = if args.name.is_none() && !token.node_name.is_empty() {
        token.node_name.clone()
    } else {
        identity::name(args, machine)?
    };
    node::enroll(name, token, &machine.config, &BTreeMap::new(), global).await?;
    setup::install_joined(machine, Service::Node, None)
}

async fn join_as_server(
    args: &ClusterUp,
    token: &JoinTokenContents,
    machine: &Machine,
    global: &Global,
) -> Result<(), Failure> {
    let Some(sealing_keys) = args.sealing_keys.as_deref() else {
        let reason =
            "a server needs the cluster's encryption keys, which are never sent over the network";
        return Err(Failure::bad_input(ACTION, reason)
            .with_hint("copy /etc/boss/tls/sealing.keys from a server, and pass --sealing-keys"));
    };
    let ca_key = args.ca_key.as_deref().map(|path| read_ca_key(path, token)).transpose()?;
    let peer = token.servers.first().map(String::as_str);
    let server = identity::server(args, &identity::name(args, machine)?, peer)?;
    if provision::is_loopback(&server.api) && !peer.is_some_and(provision::is_loopback) {
        let reason = format!("the other servers cannot reach this one at {}", server.api);
        return Err(Failure::bad_input(ACTION, reason).with_hint("pass --advertise-address"));
    }
    cluster::join::enroll(server, token, &machine.config, Some(sealing_keys), global).await?;
    setup::install_joined(machine, Service::Server, ca_key.as_deref())
}

fn read_ca_key(path: &Path, token: &JoinTokenContents) -> Result<String, Failure> {
    let invalid = |reason: String| {
        Failure::bad_input(ACTION, format!("--ca-key {}: {reason}", path.display()))
            .with_hint("copy /etc/boss/tls/ca.key from a server of this cluster")
    };
    let pem = fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    CertificateAuthority::load(&provision::ca_bundle_pem(token), &pem)
        .map_err(|error| invalid(chain(&error)))?;
    Ok(pem)
}
