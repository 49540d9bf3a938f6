//! `--network container:NAME`: the container's pod joins the network of another pod, its owner.

use std::time::Duration;

use boss_proto::{shared_network, v1};
use serde_json::{Value, json};

use super::network::{HOST, NONE};
use crate::{
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
    ids,
    request::is_set,
};

const PREFIX: &str = "container:";
/// How long to wait for an owner that has just been created to get a node.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(10);
/// The options of `HostConfig` that only the owner can have, with Docker's words for them.
const OWNER_OPTIONS: [(&str, &str); 5] = [
    ("PortBindings", "port publishing"),
    ("PublishAllPorts", "port publishing"),
    ("Links", "links"),
    ("Dns", "dns"),
    ("ExtraHosts", "custom host-to-IP mapping"),
];

/// Returns the name or id of the container whose network this one uses.
pub(super) fn reference(container: &Container) -> Option<&str> {
    container.config["HostConfig"]["NetworkMode"].as_str()?.strip_prefix(PREFIX)
}

/// Gives a new container the network, the host name and the DNS settings of its owner.
pub(super) async fn configure(
    engine: &Engine,
    container: &mut Container,
    owner: &str,
) -> Result<()> {
    check_options(container)?;
    let owner = find(engine, owner).await?;
    let source = owner.pod.spec.clone().unwrap_or_default();
    let mode = source.network.as_ref().map_or(NONE, |network| &network.mode);
    if mode == NONE {
        let next_step = "give that container a network that was created with --internal";
        return Err(Error::unsupported("joining a container with --network none", next_step));
    }
    if source.node_name.is_empty() {
        let sandbox = owner.sandbox(engine);
        let is_bound =
            |pod: &v1::Pod| pod.spec.as_ref().filter(|spec| !spec.node_name.is_empty()).map(drop);
        // Admission explains an owner that still has no node.
        let bound = Box::pin(sandbox.watch_until(&owner.pod, is_bound));
        let _ = tokio::time::timeout(SCHEDULING_TIMEOUT, bound).await;
    }
    let spec = container.pod.spec.get_or_insert_default();
    let network = spec.network.insert(v1::Network { mode: mode.to_owned(), ..Default::default() });
    if mode == HOST {
        let node = owner.sandbox(engine).pod().await?.spec.unwrap_or_default().node_name;
        spec.node_selector.insert(crate::local_node::HOSTNAME_LABEL.to_owned(), node);
    } else {
        let direct =
            v1::NetworkOwner { name: owner.pod_name().to_owned(), uid: uid(&owner).to_owned() };
        network.owner = Some(shared_network::owner(&source).cloned().unwrap_or(direct));
    }
    spec.hostname = source.hostname;
    spec.host_aliases = source.host_aliases;
    spec.dns_policy = source.dns_policy;
    spec.dns_config = source.dns_config;
    container.config["Hostname"] = json!(spec.hostname);
    container.config["HostConfig"]["NetworkMode"] = json!(format!("{PREFIX}{}", owner.id));
    Ok(())
}

fn check_options(container: &Container) -> Result<()> {
    let config = &container.config;
    let is_present =
        |value: &Value| value.as_object().map_or_else(|| is_set(value), |map| !map.is_empty());
    let endpoints = config["NetworkingConfig"]["EndpointsConfig"].as_object();
    let mut networks = endpoints.into_iter().flat_map(|endpoints| endpoints.keys());
    let conflict = OWNER_OPTIONS
        .map(|(name, words)| (is_present(&config["HostConfig"][name]), words))
        .into_iter()
        .chain([
            (config["Hostname"] != ids::short(&container.id), "hostname"),
            (networks.any(|name| !name.starts_with(PREFIX) && name != "default"), "other networks"),
        ])
        .find(|(is_used, _)| *is_used);
    conflict.map_or(Ok(()), |(_, option)| {
        Err(Error::invalid(format!(
            "conflicting options: {option} and the container type network mode: set the option on the other container"
        )))
    })
}

/// Refuses to start a container whose owner is not running. Its pod would wait for the owner.
pub(crate) async fn require_owner(engine: &Engine, container: &Container) -> Result<()> {
    let Some(reference) = reference(container) else { return Ok(()) };
    let mut owner = find(engine, reference).await?;
    let wanted = container.pod.spec.as_ref().and_then(shared_network::owner);
    if let Some(wanted) = wanted.filter(|wanted| wanted.uid != uid(&owner)) {
        let root =
            Container::list(engine).await?.into_iter().find(|other| uid(other) == wanted.uid);
        owner = root.ok_or_else(|| {
            Error::conflict(format!(
                "cannot join the network of pod {}, which was moved or removed: create this container again",
                wanted.name
            ))
        })?;
    }
    // A hibernated pod has no network.
    if boss_proto::hibernation::is_requested(&owner.pod) {
        owner.sandbox(engine).resume().await?;
    }
    match owner.status() {
        Status::Running | Status::Paused | Status::Restarting => Ok(()),
        status => Err(Error::conflict(format!(
            "cannot join network namespace of a non running container: container {} is {}",
            owner.name,
            status.as_str()
        ))),
    }
}

async fn find(engine: &Engine, reference: &str) -> Result<Container> {
    // A 404 would make the client pull the image.
    Container::find(engine, reference).await.map_err(|error| {
        if error.is_not_found() {
            Error::invalid(format!("joining network namespace of container: {error}"))
        } else {
            error
        }
    })
}

fn uid(container: &Container) -> &str {
    container.pod.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}
