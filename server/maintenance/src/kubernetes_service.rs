//! Maintains the Service `default/kubernetes` and its endpoints for clients that look them up.
//! Nodes route its address without them.

use std::{net::SocketAddrV4, time::Duration};

use boss_proto::{
    api_service::{ADDRESS, NAME, NAMESPACE, PORT, is_built_in},
    defaults,
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, Object, ObjectMeta, ResourceQuota, Service},
};
use boss_raft_state::{ApplyVersion, Event, View};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write};
use boss_server_registry::reads::is_api_address_taken;

const PORT_NAME: &str = "https";
/// How soon a change of the members or of the apply version is noticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains the Service, its Endpoints and its EndpointSlice.
pub(crate) struct KubernetesService {
    leader: Leader,
    changes: Changes,
}

impl KubernetesService {
    /// Creates the controller for one term.
    pub(crate) fn new(leader: Leader) -> Self {
        let changes = leader.changes(&[Kind::Namespace, Kind::Service]);
        Self { leader, changes }
    }
}

impl Controller for KubernetesService {
    const NAME: &'static str = "kubernetes-service";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if view.apply_version() >= ApplyVersion::WITH_ADMISSION_POLICIES && is_available(&view) {
            let addresses = self.leader.api_addresses();
            let servers: Vec<_> = addresses.iter().filter_map(|text| text.parse().ok()).collect();
            let writes: Vec<_> =
                objects(&servers).into_iter().filter_map(|object| repair(&view, object)).collect();
            // The next run repeats a write that has lost a race.
            self.leader.write(writes).await?;
        }
        Ok(NextRun::Within(RESYNC_INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next_matching(is_relevant).await;
    }
}

fn is_relevant(event: &Event) -> bool {
    event.record.kind() == Kind::Namespace || event.record.key.name == NAME
}

/// Whether the namespace exists, and no user's Service has the name or the address.
fn is_available(view: &View) -> bool {
    match view.get(&Key::new(Kind::Service, NAMESPACE, NAME)) {
        Some(stored) => Service::from_object(&stored.object).is_some_and(is_built_in),
        None => {
            view.get(&Key::cluster(Kind::Namespace, NAMESPACE)).is_some()
                && !is_api_address_taken(view)
        }
    }
}

fn repair(view: &View, mut object: Object) -> Option<Write> {
    defaults::fill(&mut object);
    object.fill_type_meta();
    let key = object.key()?;
    let Some(stored) = view.get(&key) else {
        object.metadata_mut()?.uid = Uid::random().to_string();
        // An upgrade must not take from a quota.
        return (!is_counted(view, key.kind)).then(|| Write::create(object));
    };
    object.metadata_mut()?.clone_from(stored.metadata());
    object.copy_status_from(&stored.object);
    (object != *stored.object).then(|| Write::update(stored, object))
}

fn is_counted(view: &View, kind: Kind) -> bool {
    let quotas = view.list(Kind::ResourceQuota, Some(NAMESPACE));
    let mut specs =
        quotas.filter_map(|record| ResourceQuota::from_object(&record.object)?.spec.as_ref());
    specs.any(|spec| spec.hard.contains_key(&format!("count/{}", kind.plural())))
}

/// A slice has one port, so only the servers with the first server's port are listed.
fn objects(servers: &[SocketAddrV4]) -> [Object; 3] {
    let target = servers.first().map_or(PORT, SocketAddrV4::port);
    let ips = servers
        .iter()
        .filter(|server| server.port() == target)
        .map(|server| server.ip().to_string());
    let port = v1::ServicePort {
        name: PORT_NAME.to_owned(),
        port: PORT.into(),
        target_port: target.to_string(),
        ..Default::default()
    };
    let service = Service {
        metadata: Some(metadata(&[("component", "apiserver"), ("provider", "kubernetes")])),
        spec: Some(v1::ServiceSpec {
            cluster_ip: ADDRESS.to_string(),
            ports: vec![port],
            ..Default::default()
        }),
        ..Default::default()
    };
    let ports = vec![v1::EndpointPort {
        name: Some(PORT_NAME.to_owned()),
        port: target.into(),
        ..Default::default()
    }];
    let subset = v1::EndpointSubset {
        addresses: ips.clone().map(|ip| v1::EndpointAddress { ip, ..Default::default() }).collect(),
        ports: ports.clone(),
        ..Default::default()
    };
    let endpoints = v1::Endpoints {
        metadata: Some(metadata(&[("endpointslice.kubernetes.io/skip-mirror", "true")])),
        subsets: if servers.is_empty() { Vec::new() } else { vec![subset] },
        ..Default::default()
    };
    let conditions = Some(v1::EndpointConditions { ready: Some(true), ..Default::default() });
    let endpoint = |ip| v1::SliceEndpoint { addresses: vec![ip], conditions, ..Default::default() };
    let slice = v1::EndpointSlice {
        metadata: Some(metadata(&[("kubernetes.io/service-name", NAME)])),
        address_type: "IPv4".to_owned(),
        endpoints: ips.map(endpoint).collect(),
        ports,
        ..Default::default()
    };
    [service.into(), endpoints.into(), slice.into()]
}

fn metadata(labels: &[(&str, &str)]) -> ObjectMeta {
    ObjectMeta {
        name: NAME.to_owned(),
        namespace: NAMESPACE.to_owned(),
        labels: labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect(),
        ..ObjectMeta::default()
    }
}
