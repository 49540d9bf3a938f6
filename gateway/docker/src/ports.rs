//! Published ports. This process listens on them and forwards them, so they answer on the client's
//! machine wherever the container runs. Where possible, a UDP port is a host port instead.

mod listener;
mod parse;
mod udp;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::{SocketAddr, UdpSocket},
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_client::PatchOptions;
use boss_proto::{containers::default_container, intent::NetworkMode, v1};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::{
    listener::Listener,
    parse::{Port, Request, TCP, UDP},
};
use crate::{
    annotations,
    container::Container,
    engine::{Engine, FIELD_MANAGER},
    error::Result,
    ids, local_node,
};

const ANNOTATION: &str = "boss.dev/docker-ports";

/// The listeners of this process, by container id.
#[derive(Default)]
pub(crate) struct Shared(Mutex<BTreeMap<String, Published>>);

struct Published {
    listeners: Vec<Listener>,
    /// The first run that they serve. The watch may still report the end of an earlier one.
    attempt: u32,
}

/// The chosen addresses, from which the next process restores the listeners.
#[derive(Serialize, Deserialize)]
struct Record {
    bindings: Vec<(u16, SocketAddr)>,
    #[serde(default)]
    udp_bindings: Vec<(u16, SocketAddr)>,
    /// See [`fingerprint`].
    fingerprint: String,
}

impl Record {
    fn ports(&self) -> impl Iterator<Item = (Port, SocketAddr)> {
        let lists = [(TCP, &self.bindings), (UDP, &self.udp_bindings)];
        lists.into_iter().flat_map(|(protocol, bindings)| {
            bindings.iter().map(move |(number, address)| ((*number, protocol), *address))
        })
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Published>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Validates the published ports of a new container, and makes its UDP ports host ports if this
/// machine is a node and policy allows them.
pub(crate) async fn configure(engine: &Engine, container: &mut Container) -> Result<()> {
    let requests = requests(container, UDP)?;
    if requests.is_empty() {
        return Ok(());
    }
    let mut candidate = container.pod.clone();
    match local_node::require(engine, &mut candidate, "a hostPort", "").await {
        Err(error) if error.status == http::StatusCode::BAD_REQUEST => return Ok(()),
        found => drop(found?),
    }
    for request in requests {
        let address = match request.candidates()[..] {
            [address] if address.port() != 0 => Ok(address),
            ref candidates => UdpSocket::bind(candidates).and_then(|socket| socket.local_addr()),
        };
        let address = address.map_err(|error| request.bind_error(&error))?;
        if let Some(main) = candidate.spec.get_or_insert_default().containers.first_mut() {
            main.ports.push(v1::ContainerPort {
                container_port: request.port.0.into(),
                host_port: address.port().into(),
                host_ip: address.ip().to_string(),
                protocol: "UDP".to_owned(),
                ..Default::default()
            });
        }
    }
    if !local_node::is_denied(engine, &container.pod, &candidate, "hostPort").await {
        container.pod = candidate;
    }
    Ok(())
}

/// Listens on the ports of a container that is about to start, and records their addresses.
pub(crate) async fn publish(engine: &Engine, container: &Container) -> Result<()> {
    let has_host_ports = default_container(&container.pod)
        .is_some_and(|main| main.ports.iter().any(|port| port.host_port != 0));
    let udp = if has_host_ports { Vec::new() } else { requests(container, UDP)? };
    let mut requests = requests(container, TCP)?;
    requests.extend(udp);
    if requests.is_empty() {
        return Ok(());
    }
    let mut record = listen(engine, container, &requests)?;
    record.fingerprint = fingerprint(container, &record);
    let patch = json!({"metadata": {"annotations": {ANNOTATION: json!(record).to_string()}}});
    let mut options = PatchOptions::default();
    options.write.field_manager = FIELD_MANAGER.to_owned();
    let key = engine.client.api::<v1::Pod>(&engine.namespace).key(container.pod_name());
    let patched = engine.client.patch(&key, &patch, &options).await;
    patched.inspect_err(|_| release(engine, container))?;
    Ok(())
}

fn listen(engine: &Engine, container: &Container, requests: &[Request]) -> Result<Record> {
    let open = |request: &Request| {
        Listener::open(engine, container, request.port, &request.candidates())
            .map_err(|error| request.bind_error(&error))
    };
    let mut published = engine.ports.lock();
    // Some of the earlier ports may have been taken when this process started.
    let mut earlier = published.remove(&container.id).map_or_else(Vec::new, |old| old.listeners);
    let reuse_or_open = |request: &Request| {
        let serves = |listener: &Listener| {
            let is_bound = |address: &SocketAddr| {
                address.ip() == listener.address.ip()
                    && [0, listener.address.port()].contains(&address.port())
            };
            listener.port == request.port && request.candidates().iter().any(is_bound)
        };
        earlier.iter().position(serves).map_or_else(|| open(request), |at| Ok(earlier.remove(at)))
    };
    let listeners: Vec<_> = requests.iter().map(reuse_or_open).collect::<Result<_>>()?;
    let [bindings, udp_bindings] = [TCP, UDP].map(|protocol| {
        let matching = listeners.iter().filter(|listener| listener.port.1 == protocol);
        matching.map(|listener| (listener.port.0, listener.address)).collect()
    });
    let attempt = attempt(container).saturating_add(u32::from(!container.status().is_running()));
    published.insert(container.id.clone(), Published { listeners, attempt });
    Ok(Record { bindings, udp_bindings, fingerprint: String::new() })
}

pub(crate) fn release(engine: &Engine, container: &Container) {
    engine.ports.lock().remove(&container.id);
}

/// Releases the ports of a container that the watch reports as exited.
pub(crate) fn release_after_exit(engine: &Engine, container: &Container) {
    if let Entry::Occupied(published) = engine.ports.lock().entry(container.id.clone())
        && published.get().attempt <= attempt(container)
    {
        published.remove();
    }
}

/// Listens again on the ports that this user has published on this machine for a running container.
pub(crate) fn restore(engine: &Engine, container: &Container) {
    let Some(record) = recorded(container) else { return };
    if record.fingerprint != fingerprint(container, &record) {
        return;
    }
    let open = |(port, address): (Port, SocketAddr)| {
        let opened = Listener::open(engine, container, port, &[address]);
        let name = &container.name;
        opened
            .inspect_err(|error| tracing::warn!(%error, %address, %name, "cannot publish a port"))
            .ok()
    };
    engine.ports.lock().entry(container.id.clone()).or_insert_with(|| Published {
        listeners: record.ports().filter_map(open).collect(),
        attempt: attempt(container),
    });
}

/// Ties a record to this machine and user, so that the containers of other users in the namespace
/// open no ports here.
fn fingerprint(container: &Container, record: &Record) -> String {
    // Without UDP ports, the result must stay that of 0.4.0.
    let bindings = if record.udp_bindings.is_empty() {
        json!(record.bindings)
    } else {
        json!(Vec::from_iter(record.ports()))
    };
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let user = rustix::process::getuid().as_raw();
    ids::hash(&json!([container.id, bindings, machine, local_node::hostname(), user]).to_string())
}

/// Returns a container's `NetworkSettings.Ports`.
pub(crate) fn bindings(container: &Container) -> Value {
    let binding = |address: &SocketAddr| json!({"HostIp": address.ip(), "HostPort": address.port().to_string()});
    let entries = addresses(container).into_iter().map(|((number, protocol), addresses)| {
        let bindings = if addresses.is_empty() {
            Value::Null
        } else {
            addresses.iter().map(binding).collect()
        };
        (format!("{number}/{protocol}"), bindings)
    });
    Value::Object(entries.collect())
}

/// Returns the `Ports` of a container in a list.
pub(crate) fn summary(container: &Container) -> Value {
    let mut rows = Vec::new();
    for ((number, protocol), addresses) in addresses(container) {
        if addresses.is_empty() {
            rows.push(json!({"PrivatePort": number, "Type": protocol}));
        }
        rows.extend(addresses.iter().map(|host| {
            json!({"PrivatePort": number, "Type": protocol, "IP": host.ip(), "PublicPort": host.port()})
        }));
    }
    rows.into()
}

/// Returns the ports of a running container, each with the addresses on which it is published.
fn addresses(container: &Container) -> BTreeMap<Port, Vec<SocketAddr>> {
    let mut ports = BTreeMap::<Port, Vec<SocketAddr>>::new();
    if !container.status().is_running() || !has_own_network(container) {
        return ports;
    }
    ports.extend(parse::exposed(&container.config).into_iter().map(|port| (port, Vec::new())));
    for (port, address) in recorded(container).iter().flat_map(Record::ports) {
        ports.entry(port).or_default().push(address);
    }
    let host_port = |port: &v1::ContainerPort| {
        let address = SocketAddr::new(port.host_ip.parse().ok()?, port.host_port.try_into().ok()?);
        Some((u16::try_from(port.container_port).ok()?, address))
    };
    let containers = container.pod.spec.iter().flat_map(|spec| &spec.containers);
    for (number, address) in containers.flat_map(|main| &main.ports).filter_map(host_port) {
        ports.entry((number, UDP)).or_default().push(address);
    }
    ports
}

/// Returns the ports to publish. As in Docker, the networks `host` and `none` have none.
fn requests(container: &Container, protocol: &str) -> Result<Vec<Request>> {
    let mut requests = parse::requests(&container.config)?;
    requests.retain(|request| request.port.1 == protocol && has_own_network(container));
    Ok(requests)
}

fn has_own_network(container: &Container) -> bool {
    let network = container.pod.spec.as_ref().and_then(|spec| spec.network.as_ref());
    network
        .is_some_and(|network| network.mode == NetworkMode::Nat.as_str() && network.owner.is_none())
}

fn recorded(container: &Container) -> Option<Record> {
    annotations::read(container.pod.metadata.as_ref(), ANNOTATION)
}

fn attempt(container: &Container) -> u32 {
    container.pod.status.as_ref().map_or(0, |status| status.attempt)
}
