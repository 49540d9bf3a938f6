//! The node's egress proxy, which adds credentials to HTTPS requests and connects to upstream
//! proxies. It is a process that outlives the agent, and reads one file for each pod.
//!
//! Connections reach it by TPROXY, which keeps their destination, so the pod's egress list and
//! NetworkPolicies filter them as usual. The proxy then connects to that same destination.

mod body;
pub mod ca;
pub mod config;
mod connection;
mod dial;
mod forward;
mod inject;
pub mod process;
pub(super) mod rules;
mod slots;
mod tunnel;

use std::{collections::BTreeSet, fs, io, net::Ipv4Addr, path::Path, time::Duration};

use boss_base::files;
use boss_proto::{features::Feature, ids::Uid, prefix::SERVICES};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use self::config::{Config, DIRECTORY, Restrictions};
pub(crate) use self::rules::Intercept;
use super::{
    Networks, Policy, host, is_local_address,
    manager::{Assignment, NetworkManager, State},
    netlink::{self, Netlink},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Networks {
    /// Removes the proxy's features from a provider's if the kernel lacks TPROXY. One pod that
    /// needed it would make the kernel reject the rules of all pods.
    pub fn remove_unsupported_proxy_features(&self, features: &mut Vec<String>) {
        if !self.0.lock().has_tproxy {
            let unsupported = [Feature::Credentials.as_str(), Feature::UpstreamProxy.as_str()];
            features.retain(|name| !unsupported.contains(&name.as_str()));
        }
    }

    /// Starts the proxy unless it is running.
    pub async fn start_proxy(&self) -> io::Result<()> {
        let Some(range) = self.pod_cidr() else { return Ok(()) };
        if process::is_running(range.gateway()) {
            return Ok(());
        }
        self.run_blocking(NetworkManager::ensure_proxy).await
    }

    /// Restores the proxy and its routing while pods need them. Never resolves.
    pub async fn supervise_proxy(&self) {
        let uses_proxy =
            |assignment: &Assignment| assignment.request.policy.intercept != Intercept::None;
        loop {
            let is_needed = self.0.lock().assignments.values().any(uses_proxy);
            if is_needed && let Err(error) = self.run_blocking(NetworkManager::ensure_proxy).await {
                tracing::warn!(%error, "cannot run the egress proxy");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Writes the proxy's file for a pod, if the pod has a network. The next request uses it.
    pub fn configure_proxy(&self, uid: &Uid, mut config: Config) -> io::Result<()> {
        // The lock keeps the address from going to another pod meanwhile.
        let state = self.0.lock();
        let Some(address) = address_of(&state, uid) else { return Ok(()) };
        if let Some(upstream) = &mut config.upstream {
            upstream.restrictions = restrictions(&state, uid, upstream.restrictions.policy.clone());
        }
        let path = config::path(&self.0.dir, address);
        let bytes = serde_json::to_vec(&config)?;
        if fs::read(&path).is_ok_and(|current| current == bytes) {
            return Ok(());
        }
        let dir = self.0.dir.join(DIRECTORY);
        create_in_memory(&dir)?;
        let temporary = dir.join(format!("{address}-new"));
        fs::write(&temporary, bytes).and_then(|()| fs::rename(&temporary, path))
    }
}

impl NetworkManager {
    /// Creates whatever is missing of the routing and the process.
    fn ensure_proxy(&self) -> io::Result<()> {
        let Some(range) = self.lock().setup.as_ref().map(|setup| setup.range) else {
            return Ok(());
        };
        let gateway = range.gateway();
        let link = host::index_of(&self.name(), &host::namespace_socket()?)?;
        let socket = Netlink::new()?;
        let mut changes: Vec<_> =
            range.prefixes().map(|prefix| netlink::skip_table(prefix, rules::MARK)).collect();
        for (address, _) in gateway.host_prefixes(is_local_address(gateway.v6.into())) {
            changes.extend(netlink::deliver_locally(link, address, rules::MARK, rules::MASK));
        }
        for change in changes {
            match socket.apply([change]) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                result => result?,
            }
        }
        process::ensure_running(gateway, &self.settings.binary, &self.dir)
    }

    /// Unmounts the proxy's directory, if it is a mount.
    pub(super) fn unmount_proxy_files(&self) {
        let _ = unmount(self.dir.join(DIRECTORY), UnmountFlags::DETACH);
    }

    /// Removes the proxy's files for addresses that no pod has. Call it before one is reused.
    pub(super) fn remove_unused_proxy_files(&self) {
        let Ok(entries) = fs::read_dir(self.dir.join(DIRECTORY)) else { return };
        let entries: Vec<_> = entries.flatten().collect();
        let state = self.lock();
        let used: BTreeSet<Ipv4Addr> =
            state.assignments.keys().filter_map(|uid| address_of(&state, uid)).collect();
        for entry in entries {
            let name = entry.file_name();
            let address = name.to_str().and_then(|name| name.split('-').next()?.parse().ok());
            if address.is_some_and(|address: Ipv4Addr| !used.contains(&address)) {
                // A concurrent call may have removed it.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

/// Creates a directory whose files never reach a disk, even if /run is on one.
fn create_in_memory(dir: &Path) -> io::Result<()> {
    files::create_private_directory(dir)?;
    if !boss_node_host::disk::is_tmpfs(dir) {
        mount("tmpfs", dir, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=700")?;
    }
    Ok(())
}

fn address_of(state: &State, uid: &Uid) -> Option<Ipv4Addr> {
    Some(state.setup.as_ref()?.range.pod(state.assignments.get(uid)?.number).v4)
}

fn restrictions(state: &State, uid: &Uid, policy: Policy) -> Restrictions {
    let own = state.setup.iter().flat_map(|setup| setup.range.prefixes());
    let rules = state.network_policies.rules_of(uid.as_str());
    Restrictions {
        policy,
        cluster: state.others.prefixes().chain(own).chain([SERVICES]).collect(),
        servers: state.servers.api.union(&state.servers.peers).copied().collect(),
        network_policy: rules.and_then(|rules| rules.egress.clone()),
    }
}
