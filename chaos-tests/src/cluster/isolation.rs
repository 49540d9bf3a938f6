//! Gives the machines of a cluster their own network namespaces, disks and clocks.

use std::fs;

use bossctl_bootstrap::provision::Server;

use super::{Cluster, Isolation, JoiningServer, Placement};
use crate::{
    clock::{self, WallClock},
    disk::Disk,
    net::{Host, NetNamespace, Network},
};

/// The API, peer and HTTP ports. They are the same on every host, because each has its own network
/// namespace.
const PORTS: [u16; 3] = [7400, 7401, 7402];

/// The number of spare hosts for servers that join later.
const SPARE_HOSTS: u64 = 3;

/// The id of a restored server. It is higher than that of any joining server, and has its own host.
pub(super) const RESTORED_SERVER_ID: u64 = Host::SERVER_ID_LIMIT - 1;

/// The addresses of a server on its own host.
pub(super) fn server(id: u64) -> Server {
    let [api, peer, http] = PORTS.map(|port| format!("{}:{port}", Host::server(id).address()));
    Server { api, peer, http, ..Server::local(id, PORTS) }
}

impl Cluster {
    /// Moves every machine to its own host. All must be down.
    pub async fn isolate_machines(&mut self, placement: Placement) {
        let Placement::Isolated(Isolation { clients, disk_bytes, skewed_clocks, relays }) =
            placement
        else {
            return;
        };
        let servers = (1..=self.servers.len() as u64 + SPARE_HOSTS)
            .chain([RESTORED_SERVER_ID])
            .map(Host::server);
        let relayed: Vec<Host> =
            if relays { self.server_ids().map(Host::server).collect() } else { Vec::new() };
        let hosts: Vec<Host> = servers
            .chain((0..self.nodes.len()).map(Host::node))
            .chain((0..clients).map(Host::client))
            .collect();
        let network = Network::create(self.dir(), &hosts, &relayed).await;
        let network =
            network.unwrap_or_else(|error| panic!("failed to create the network: {error}"));
        for (machine, id) in self.servers.iter_mut().zip(1..) {
            machine.move_to(network.namespace(Host::server(id)));
        }
        for (index, machine) in self.nodes.iter_mut().enumerate() {
            machine.move_to(network.namespace(Host::node(index)));
        }
        self.network = Some(network);
        if skewed_clocks {
            for machine in &mut self.servers {
                let clock = WallClock::create(self.run_dir.path(), machine.name());
                machine.set_clock(clock.unwrap_or_else(|error| {
                    panic!("failed to create the clock of {}: {error}", machine.name())
                }));
            }
        }
        if let Some(bytes) = disk_bytes {
            for id in self.server_ids() {
                let disk = self.mount_disk(id, bytes).await;
                self.disks.insert(id, disk);
            }
        }
    }

    /// The adjustable wall clock of a server, or `None` if it uses the real one.
    #[must_use]
    pub fn clock(&self, id: u64) -> Option<&WallClock> {
        let position = usize::try_from(id).ok()?.checked_sub(1)?;
        self.servers.get(position)?.clock()
    }

    /// Asserts that the server has loaded its clock library. Otherwise clock faults would silently
    /// have no effect.
    pub(super) fn assert_clock_library_loaded(&self, id: u64) {
        let (Some(_), Some(process)) = (self.clock(id), self.server(id)) else { return };
        assert!(
            clock::is_loaded_by(process.id().pid),
            "server {id} does not use its injected clock"
        );
    }

    async fn mount_disk(&self, id: u64, bytes: u64) -> Disk {
        let dir = self.data_dir(id);
        fs::create_dir_all(&dir).expect("failed to create the data directory");
        let disk = Disk::mount(self.dir(), &dir, bytes).await;
        disk.unwrap_or_else(|error| panic!("failed to mount the disk of server-{id}: {error}"))
    }

    /// The fault-injecting disk of a server, or `None` if it uses the machine's file system.
    #[must_use]
    pub fn disk(&self, id: u64) -> Option<&Disk> {
        self.disks.get(&id)
    }

    /// The cluster's virtual network, or `None` if all machines use loopback.
    #[must_use]
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// The data directory of a server.
    #[must_use]
    pub fn data_dir(&self, id: u64) -> std::path::PathBuf {
        self.layout.server_directory(self.addresses(id)).join("data")
    }

    pub(super) fn isolated_joiner(&self, name: &str) -> Option<JoiningServer> {
        self.network.as_ref()?;
        let server =
            Server { name: name.to_owned(), id: 0, ..server(self.servers.len() as u64 + 1) };
        Some(JoiningServer { server, dir: self.dir().join(name) })
    }

    /// The host that has a server's address.
    pub(super) fn namespace_of(&self, server: &Server) -> Option<NetNamespace> {
        let network = self.network.as_ref()?;
        let has_address = |host: &Host| server.api.starts_with(&format!("{}:", host.address()));
        network.namespace((1..Host::SERVER_ID_LIMIT).map(Host::server).find(has_address)?)
    }
}
