//! Published ports. This process listens on TCP ports and forwards them, so they answer on the
//! client's machine wherever the container runs. UDP ports are host ports of a node on this machine.

mod listener;
mod parse;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::{SocketAddr, UdpSocket},
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_client::PatchOptions;
use boss_proto::{intent::NetworkMode, v1};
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
    /// See [`fingerprint`].
    fingerprint: String,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Published>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Validates the published ports of a new container, and adds its UDP ports to the pod.
pub(crate) async fn configure(engine: &Engine, container: &mut Container) -> Result<()> {
    let requests = requests(container, UDP)?;
    if requests.is_empty() {
        return Ok(());
    }
    let alternatives =
        "run the client in a container of the same network, or use a NodePort Service";
    local_node::require(engine, &mut container.pod, "publishing a UDP port", alternatives).await?;
    for request in requests {
        let address = match request.candidates()[..] {
            [address] if address.port() != 0 => Ok(address),
            ref candidates => UdpSocket::bind(candidates).and_then(|socket| socket.local_addr()),
        };
        let address = address.map_err(|error| request.bind_error(&error))?;
        if let Some(main) = container.pod.spec.get_or_insert_default().containers.first_mut() {
            main.ports.push(v1::ContainerPort {
                container_port: request.port.0.into(),
                host_port: address.port().into(),
                host_ip: address.ip().to_string(),
                protocol: "UDP".to_owned(),
                ..Default::default()
            });
        }
    }
    Ok(())
}

/// Listens on the TCP ports of a container that is about to start, and records their addresses.
pub(crate) async fn publish(engine: &Engine, container: &Container) -> Result<()> {
    let requests = requests(container, TCP)?;
    if requests.is_empty() {
        return Ok(());
    }
    let bindings = listen(engine, container, &requests)?;
    let record = Record { fingerprint: fingerprint(container, &bindings), bindings };
    let patch = json!({"metadata": {"annotations": {ANNOTATION: json!(record).to_string()}}});
    let mut options = PatchOptions::default();
    options.write.field_manager = FIELD_MANAGER.to_owned();
    let key = engine.client.api::<v1::Pod>(&engine.namespace).key(container.pod_name());
    let patched = Box::pin(engine.client.patch(&key, &patch, &options)).await;
    patched.inspect_err(|_| release(engine, container))?;
    Ok(())
}

fn listen(
    engine: &Engine,
    container: &Container,
    requests: &[Request],
) -> Result<Vec<(u16, SocketAddr)>> {
    let open = |request: &Request| {
        Listener::open(engine, container, request.port.0, &request.candidates())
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
            listener.port == request.port.0 && request.candidates().iter().any(is_bound)
        };
        earlier.iter().position(serves).map_or_else(|| open(request), |at| Ok(earlier.remove(at)))
    };
    let listeners: Vec<_> = requests.iter().map(reuse_or_open).collect::<Result<_>>()?;
    let bindings = listeners.iter().map(|listener| (listener.port, listener.address)).collect();
    let attempt = attempt(container).saturating_add(u32::from(!container.status().is_running()));
    published.insert(container.id.clone(), Published { listeners, attempt });
    Ok(bindings)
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
    if record.fingerprint != fingerprint(container, &record.bindings) {
        return;
    }
    let open = |(port, address): &(u16, SocketAddr)| {
        let opened = Listener::open(engine, container, *port, &[*address]);
        let name = &container.name;
        opened
            .inspect_err(|error| tracing::warn!(%error, %address, %name, "cannot publish a port"))
            .ok()
    };
    engine.ports.lock().entry(container.id.clone()).or_insert_with(|| Published {
        listeners: record.bindings.iter().filter_map(open).collect(),
        attempt: attempt(container),
    });
}

/// Ties a record to this machine and user, so that the containers of other users in the namespace
/// open no ports here.
fn fingerprint(container: &Container, bindings: &[(u16, SocketAddr)]) -> String {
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
    for (number, address) in recorded(container).into_iter().flat_map(|record| record.bindings) {
        ports.entry((number, TCP)).or_default().push(address);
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
    network.is_some_and(|network| network.mode == NetworkMode::Nat.as_str())
}

fn recorded(container: &Container) -> Option<Record> {
    annotations::read(container.pod.metadata.as_ref(), ANNOTATION)
}

fn attempt(container: &Container) -> u32 {
    container.pod.status.as_ref().map_or(0, |status| status.attempt)
}
