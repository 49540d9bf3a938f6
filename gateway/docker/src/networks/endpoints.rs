//! A container's network endpoints, and the pod's `spec.network` that follows from them.

use std::collections::BTreeMap;

use boss_client::{Error as ApiError, WriteOptions};
use boss_proto::{kubernetes, network_groups, object::Resource, v1};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    dns,
    network::{BRIDGE, DRIVER_OPTION_PREFIX, HOST, NONE, Network, USE_NAMES},
    shared,
};
use crate::{
    annotations,
    container::Container,
    engine::{Engine, FIELD_MANAGER},
    error::{Error, Result},
    filters::Labels,
    ids, request,
};

const ANNOTATION: &str = "boss.dev/docker-endpoints";
/// The container label with the pod's egress list, separated by commas.
const EGRESS_LABEL: &str = "boss.dev/egress";
/// How often an update is tried, because status reports also write the pod.
const ATTEMPTS_MAX: usize = 16;

/// Endpoints by the name of their network.
pub(super) type Endpoints = BTreeMap<String, Endpoint>;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Endpoint {
    #[serde(rename = "NetworkID")]
    network_id: String,
    internal: bool,
    aliases: Option<Vec<String>>,
    links: Option<Vec<String>>,
    driver_opts: Option<Labels>,
    #[serde(rename = "IPAMConfig")]
    ipam_config: Value,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    endpoints: Endpoints,
    /// The pod's egress list, kept here while the container has only internal networks.
    suspended_egress: Option<Vec<String>>,
}

impl Endpoint {
    pub(super) fn parse(network: &Network, config: &Value) -> Result<Self> {
        for name in ["MacAddress", "IPAMConfig.IPv6Address", "IPAMConfig.LinkLocalIPs"] {
            if request::is_set(name.split('.').fold(config, |value, key| &value[key])) {
                return Err(Error::unsupported(name, USE_NAMES));
            }
        }
        if network.is_predefined()
            && ["Aliases", "Links"].into_iter().any(|name| request::is_set(&config[name]))
        {
            return Err(names_need_network());
        }
        let endpoint = request::parse::<Option<Self>>(config)?.unwrap_or_default();
        if let Some(address) = endpoint.static_address()
            && (network.is_predefined() || network_groups::static_address(address).is_none())
        {
            let next_step = "use a private address in a user-defined network";
            return Err(Error::unsupported(
                format!("IPAMConfig.IPv4Address {address:?}"),
                next_step,
            ));
        }
        for key in endpoint.driver_opts.iter().flat_map(Labels::keys) {
            if key.starts_with(DRIVER_OPTION_PREFIX) {
                return Err(Error::unsupported(format!("DriverOpts[{key:?}]"), "remove it"));
            }
        }
        Ok(Self { network_id: network.id.clone(), internal: network.internal, ..endpoint })
    }

    fn static_address(&self) -> Option<&str> {
        self.ipam_config["IPv4Address"].as_str().filter(|address| !address.is_empty())
    }

    /// Returns the names by which the other containers of the network resolve this one.
    fn dns_names(&self, container: &Container) -> Vec<String> {
        let hostname = container.config["Hostname"].as_str().unwrap_or_default();
        let mut names = self.aliases.clone().unwrap_or_default();
        names.extend(
            [container.name.as_str(), ids::short(&container.id), hostname].map(str::to_owned),
        );
        // Docker accepts names that no query can contain, and Compose generates such names.
        names.retain(|name| network_groups::is_valid_alias(name));
        names.sort();
        names.dedup();
        names
    }

    fn group(&self, network: &str, container: &Container) -> v1::NetworkGroup {
        if network == BRIDGE {
            return group_named(network_groups::DEFAULT);
        }
        let links = self.links.iter().flatten().filter_map(|link| {
            let (target, name) = link.trim_start_matches('/').split_once(':')?;
            Some((name.rsplit('/').next()?.to_owned(), target.to_owned()))
        });
        let mut aliases = self.dns_names(container);
        // A reverse lookup returns the first alias.
        let mut qualified: Vec<_> =
            aliases.iter().map(|name| format!("{name}.{network}")).collect();
        qualified.sort_by_key(|name| *name != format!("{}.{network}", container.name));
        qualified.retain(|name| network_groups::is_valid_alias(name) && !aliases.contains(name));
        aliases.extend(self.static_address().map(str::to_owned));
        qualified.truncate(network_groups::ALIASES_MAX.saturating_sub(aliases.len()));
        aliases.splice(..0, qualified);
        v1::NetworkGroup { name: ids::object_name(network), aliases, links: links.collect() }
    }
}

impl Record {
    fn of(container: &Container) -> Self {
        annotations::read(container.pod.metadata.as_ref(), ANNOTATION).unwrap_or_default()
    }

    /// Stores the record in the pod, and updates the pod's network groups and egress list.
    fn apply(mut self, container: &mut Container) -> Result<()> {
        let groups = self.groups(container);
        let network = container.pod.spec.get_or_insert_default().network.get_or_insert_default();
        let is_exclusive = |name: &String| name == HOST || name == NONE;
        if !is_exclusive(&network.mode) && !self.endpoints.keys().any(is_exclusive) {
            network.groups = groups;
            self.update_egress(&mut network.egress);
        } else if !self.endpoints.keys().eq([&network.mode]) {
            return Err(Error::invalid(
                "the networks host and none cannot be combined with others, connected or disconnected: \
                 create the container again",
            ));
        }
        annotations::write(container.pod.metadata.get_or_insert_default(), ANNOTATION, &self);
        Ok(())
    }

    fn groups(&self, container: &Container) -> Vec<v1::NetworkGroup> {
        if self.endpoints.is_empty() {
            // A pod without groups would accept all connections.
            vec![group_named(ids::short(&container.id))]
        } else if self.endpoints.keys().all(|name| name == BRIDGE) {
            Vec::new()
        } else {
            self.endpoints.iter().map(|(name, endpoint)| endpoint.group(name, container)).collect()
        }
    }

    fn update_egress(&mut self, egress: &mut Vec<String>) {
        if let Some(suspended) = self.suspended_egress.take() {
            *egress = suspended;
        }
        if self.endpoints.values().all(|endpoint| endpoint.internal) {
            let excludes_cluster =
                self.endpoints.is_empty() || egress.iter().any(|entry| entry == "no-cluster");
            let entry = if excludes_cluster { "no-cluster" } else { "none" };
            self.suspended_egress = Some(std::mem::replace(egress, vec![entry.to_owned()]));
        }
    }
}

/// Sets the network and the DNS settings of a new container's pod.
pub(crate) async fn configure(engine: &Engine, container: &mut Container) -> Result<()> {
    if request::is_set(&container.config["MacAddress"]) {
        return Err(Error::unsupported("MacAddress", USE_NAMES));
    }
    let egress = container.config["Labels"][EGRESS_LABEL].as_str();
    let egress: Option<Vec<_>> =
        egress.map(|list| list.split(',').map(|entry| entry.trim().to_owned()).collect());
    if let Some(owner) = shared::reference(container).map(str::to_owned) {
        shared::configure(engine, container, &owner).await?;
        // Admission refuses a list that differs from the owner's.
        let network = container.pod.spec.get_or_insert_default().network.get_or_insert_default();
        network.egress = egress.unwrap_or_default();
        return Ok(());
    }
    // A 404 would make the client pull the image.
    let endpoints = requested_endpoints(engine, &container.config)
        .await
        .map_err(|error| if error.is_not_found() { Error::invalid(error) } else { error })?;
    let mut network = match [HOST, NONE].into_iter().find(|name| endpoints.contains_key(*name)) {
        Some(mode) => v1::Network { mode: mode.to_owned(), ..Default::default() },
        None => kubernetes::open_network(),
    };
    if let Some(egress) = egress {
        network.egress = egress;
    }
    container.pod.spec.get_or_insert_default().network = Some(network);
    Record { endpoints, suspended_egress: None }.apply(container)?;
    dns::configure(engine, container).await
}

async fn requested_endpoints(engine: &Engine, config: &Value) -> Result<Endpoints> {
    let mode = config["HostConfig"]["NetworkMode"].as_str().unwrap_or_default();
    let primary =
        Network::find(engine, if config["NetworkDisabled"] == true { NONE } else { mode }).await?;
    let listed = config["NetworkingConfig"]["EndpointsConfig"].as_object().cloned();
    let mut endpoints = Endpoints::new();
    for (reference, settings) in listed.unwrap_or_default() {
        if reference == mode {
            endpoints.insert(primary.name.clone(), Endpoint::parse(&primary, &settings)?);
        } else {
            let network = Network::find(engine, &reference).await?;
            endpoints.insert(network.name.clone(), Endpoint::parse(&network, &settings)?);
        }
    }
    let links = &config["HostConfig"]["Links"];
    if endpoints.is_empty() || primary.name != BRIDGE || mode == BRIDGE || request::is_set(links) {
        let linked = Endpoint::parse(&primary, &json!({"Links": links}))?;
        let endpoint = endpoints.entry(primary.name).or_insert_with(|| linked.clone());
        endpoint.links = endpoint.links.take().or(linked.links);
    }
    Ok(endpoints)
}

/// Changes a container's endpoints. Returns the container once its node enforces the change.
pub(super) async fn update(
    engine: &Engine,
    reference: &str,
    change: impl Fn(&mut Endpoints) -> Result<()>,
) -> Result<Container> {
    let options = WriteOptions { field_manager: FIELD_MANAGER.to_owned(), dry_run: false };
    for _ in 0..ATTEMPTS_MAX {
        let mut container = Container::find(engine, reference).await?;
        if shared::reference(&container).is_some() {
            return Err(Error::invalid(
                "container sharing network namespace with another container or host cannot be connected to any other network",
            ));
        }
        let mut record = Record::of(&container);
        change(&mut record.endpoints)?;
        record.apply(&mut container)?;
        dns::check_name_servers(&container.pod)?;
        if container.status().is_running() {
            require_free_addresses(engine, &container).await?;
        }
        let pod = (*container.pod).clone().into_object();
        match engine.client.update_with(pod, &options).await {
            Err(ApiError::Conflict { .. }) => continue,
            Err(error) => return Err(error.into()),
            Ok(_) => {}
        }
        if container.status().is_running() {
            container.sandbox(engine).update_network(Default::default()).await?;
        }
        return Ok(container);
    }
    Err(Error::conflict(format!("container {reference} keeps changing: try again")))
}

/// Refuses a static address that another running container has in the same network.
pub(crate) async fn require_free_addresses(engine: &Engine, container: &Container) -> Result<()> {
    for (network, endpoint) in Record::of(container).endpoints {
        let Some(address) = endpoint.static_address() else { continue };
        let has_address = |other: &Container| {
            other.id != container.id
                && other.status().is_running()
                && Record::of(other).endpoints.get(&network).and_then(Endpoint::static_address)
                    == Some(address)
        };
        if let Some(Container { name, .. }) =
            Container::list(engine).await?.into_iter().find(has_address)
        {
            return Err(Error::conflict(format!(
                "Address already in use: container {name} has {address}"
            )));
        }
    }
    Ok(())
}

/// Updates the aliases of a container that has been renamed.
pub(crate) async fn renamed(engine: &Engine, container: &Container) -> Result<()> {
    if !network_groups::of(&container.pod).is_empty() {
        update(engine, &container.id, |_| Ok(())).await?;
    }
    Ok(())
}

/// Whether a container has an endpoint in the network with this name, id or short id.
pub(crate) fn is_attached(container: &Container, network: &str) -> bool {
    Record::of(container).endpoints.iter().any(|(name, Endpoint { network_id, .. })| {
        name == network || network_id == network || ids::short(network_id) == network
    })
}

/// Returns the IP address of a running container that has one of its own.
pub(super) fn address(container: &Container) -> Option<&str> {
    let mode = &container.pod.spec.as_ref()?.network.as_ref()?.mode;
    let address = container.pod.status.as_ref()?.pod_ip.as_str();
    (mode != HOST && container.status().is_running() && !address.is_empty()).then_some(address)
}

/// Returns a container's `NetworkSettings`, without `Ports`.
pub(crate) fn settings(container: &Container) -> Value {
    let address = address(container);
    let mut settings = json!({
        "IPAddress": address.unwrap_or_default(), "IPPrefixLen": address.map_or(0, |_| 32),
        "EndpointID": address.map_or("", |_| container.id.as_str()), "Gateway": "", "MacAddress": "",
        "IPv6Gateway": "", "GlobalIPv6Address": "", "GlobalIPv6PrefixLen": 0,
    });
    let mut networks = Map::new();
    for (name, endpoint) in Record::of(container).endpoints {
        let has_names = ![BRIDGE, HOST, NONE].contains(&name.as_str());
        let mut description = settings.clone();
        description["DNSNames"] = json!(has_names.then(|| endpoint.dns_names(container)));
        description["NetworkID"] = json!(endpoint.network_id);
        description["Aliases"] = json!(endpoint.aliases);
        description["Links"] = json!(endpoint.links);
        description["DriverOpts"] = json!(endpoint.driver_opts);
        if let Some(address) = address.and(endpoint.static_address()) {
            description["IPAddress"] = json!(address);
        }
        description["IPAMConfig"] = endpoint.ipam_config;
        networks.insert(name, description);
    }
    settings["Networks"] = networks.into();
    settings
}

fn group_named(name: &str) -> v1::NetworkGroup {
    v1::NetworkGroup { name: name.to_owned(), ..Default::default() }
}

fn names_need_network() -> Error {
    Error::invalid(
        "Aliases and Links are supported only in user-defined networks: create one with `docker network create`",
    )
}
