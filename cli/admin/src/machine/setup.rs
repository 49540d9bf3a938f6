//! Writes the files of a machine that creates a cluster or has joined one. A run that was interrupted can be repeated.

use std::{fs, io, path::Path};

use boss_base::files;
use bossctl_args::Service;
use bossctl_bootstrap::provision::{self, Cluster, Plan};
use bossctl_runtime::{Exit, Failure};
use toml::{Table, Value};

use super::{Machine, io_failure};

/// The cluster directory has this name until the machine's own files are complete.
const STAGING_DIR: &str = "cluster.new";
/// The `EnvironmentFile` of the server's unit.
const OPTIONS_FILE: &str = "options";
const INITIALIZE: &str = "# Removed once the cluster exists.\nBOSS_OPTIONS=--initialize\n";
/// Browsers and curl resolve every name below `localhost` to this machine.
const SANDBOX_DOMAIN: &str = "boss.localhost";
/// The offset of the sandbox proxy's port from the API port, as in `dev up`.
pub(crate) const PROXY_PORT_OFFSET: u16 = 5;

/// Whether the creation of a cluster was interrupted after its keys were generated.
#[must_use]
pub(crate) fn is_staged(machine: &Machine) -> bool {
    provision::exists(&machine.config.join(STAGING_DIR))
}

/// Generates the keys and certificates of a new cluster.
pub(crate) fn stage(machine: &Machine, plan: &Plan) -> Result<(), Failure> {
    for path in [machine.cluster_directory(), machine.config.join("tls")] {
        require_empty(&path)?;
    }
    for service in Service::ALL {
        require_empty(&machine.data_directory(service))?;
    }
    let staged = machine.config.join(STAGING_DIR);
    match fs::remove_dir_all(&staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_failure(&staged)(error)),
        _ => Ok(provision::create(&staged, plan).map(drop)?),
    }
}

/// Copies the files of the staged cluster's server and node to their places.
pub(crate) fn install_staged(machine: &Machine) -> Result<(), Failure> {
    let cluster = Cluster::open(&machine.config.join(STAGING_DIR))?;
    write(&machine.config.join(OPTIONS_FILE), INITIALIZE, files::PUBLIC)?;
    let plan = cluster.plan();
    let servers =
        plan.servers.iter().map(|server| (Service::Server, cluster.server_directory(server)));
    let nodes = plan.nodes.iter().map(|node| (Service::Node, cluster.node_directory(node)));
    let tls = machine.config.join("tls");
    files::create_private_directory(&tls).map_err(io_failure(&tls))?;
    for (service, source) in servers.chain(nodes) {
        for entry in fs::read_dir(source.join("tls")).map_err(io_failure(&source))? {
            let entry = entry.map_err(io_failure(&source))?;
            write(&tls.join(entry.file_name()), &read(&entry.path())?, files::PRIVATE)?;
        }
        let generated = source.join(format!("{}.toml", service.short_name()));
        configure(machine, service, &generated, |table| {
            if service == Service::Node {
                add_loopback_server(table);
            }
        })?;
    }
    let target = machine.cluster_directory();
    fs::rename(cluster.directory(), &target).map_err(io_failure(&target))?;
    files::sync_directory(&machine.config).map_err(io_failure(&machine.config))
}

/// Completes the configuration that was written during the join. If `ca_key_pem` is given, installs
/// the CA key so that the server can sign certificates.
pub(crate) fn install_joined(
    machine: &Machine,
    service: Service,
    ca_key_pem: Option<&str>,
) -> Result<(), Failure> {
    if let Some(pem) = ca_key_pem {
        write(&machine.config.join("tls/ca.key"), pem, files::PRIVATE)?;
    }
    configure(machine, service, &machine.config_file(service), |table| {
        if ca_key_pem.is_some() {
            table.insert("pki".to_owned(), section([("ca_key", "tls/ca.key".to_owned())]));
        }
    })
}

/// Whether the server has yet to form the cluster.
#[must_use]
pub(crate) fn is_initializing(machine: &Machine) -> bool {
    fs::read_to_string(machine.config.join(OPTIONS_FILE)).is_ok_and(|text| text == INITIALIZE)
}

/// Removes `--initialize`. Otherwise the server would form a second cluster with the same keys
/// after losing its disk.
pub(crate) fn set_initialized(machine: &Machine) -> Result<(), Failure> {
    if !is_initializing(machine) {
        return Ok(());
    }
    let path = machine.config.join(OPTIONS_FILE);
    fs::remove_file(&path).map_err(io_failure(&path))
}

/// Fails if the directory is not empty, because its files would belong to an earlier cluster.
pub(crate) fn require_empty(directory: &Path) -> Result<(), Failure> {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    if entries.all(|entry| entry.file_name() == provision::LOST_AND_FOUND) {
        return Ok(());
    }
    let reason = format!("{} has files of an earlier installation", directory.display());
    Err(Failure::new(Exit::Conflict, "cannot set up this machine", reason)
        .with_hint("restore the configuration that belongs to them, or move the directory away"))
}

/// Writes a service's configuration: the generated one, with the data outside `/etc` and a sandbox proxy on loopback.
fn configure(
    machine: &Machine,
    service: Service,
    generated: &Path,
    change: impl FnOnce(&mut Table),
) -> Result<(), Failure> {
    let parsed = read(generated)?.parse::<Table>().map_err(io::Error::other);
    let mut table = parsed.map_err(io_failure(generated))?;
    let data = machine.data.join(service.short_name()).display().to_string();
    table.insert(super::data_key(service).to_owned(), data.into());
    if let Some(api) = table.get("listen").and_then(|listen| port(listen.get("api")?)) {
        let port = api.saturating_add(PROXY_PORT_OFFSET);
        let url = format!("http://{SANDBOX_DOMAIN}:{port}");
        let proxy = section([("http", format!("127.0.0.1:{port}")), ("url", url)]);
        table.insert("proxy".to_owned(), proxy);
    }
    change(&mut table);
    write(&machine.config_file(service), &table.to_string(), files::PUBLIC)
}

/// Adds a loopback address, so that the node still finds the local server after the machine's
/// address changes.
fn add_loopback_server(node: &mut Table) {
    let Some(servers) = node.get_mut("servers").and_then(Value::as_array_mut) else { return };
    let Some(first) = servers.first() else { return };
    let is_loopback = first.as_str().is_some_and(provision::is_loopback);
    if let Some(port) = port(first).filter(|_| !is_loopback) {
        servers.push(format!("127.0.0.1:{port}").into());
    }
}

fn port(address: &Value) -> Option<u16> {
    address.as_str()?.rsplit_once(':')?.1.parse().ok()
}

fn section<const N: usize>(keys: [(&str, String); N]) -> Value {
    Value::Table(keys.into_iter().map(|(key, text)| (key.to_owned(), Value::from(text))).collect())
}

fn read(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path).map_err(io_failure(path))
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    files::write_atomic(path, text.as_bytes(), mode).map_err(io_failure(path))
}

#[cfg(test)]
mod tests {
    use bossctl_args::MachineDirectory;

    use super::*;

    fn machine(directory: &Path) -> Machine {
        Machine::from_args(&MachineDirectory { dir: Some(directory.to_owned()) }).unwrap()
    }

    fn plan() -> Plan {
        let mut plan = Plan::local(1, 1, 7400).unwrap();
        plan.servers[0].api = "10.0.0.1:7400".to_owned();
        plan
    }

    #[test]
    fn an_interrupted_setup_is_completed_by_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let machine = machine(directory.path());
        let plan = plan();
        fs::create_dir_all(directory.path().join("cluster.new/pki")).unwrap();
        assert!(!is_staged(&machine));
        stage(&machine, &plan).unwrap();
        fs::write(machine.config_file(Service::Server), "half").unwrap();
        assert!(is_staged(&machine));
        install_staged(&machine).unwrap();

        assert!(!is_staged(&machine) && provision::exists(&machine.cluster_directory()));
        assert_eq!(machine.cluster_id().as_deref(), Some(plan.cluster_id.as_str()));
        assert_eq!(machine.data_directory(Service::Server), directory.path().join("server"));
        assert_eq!(
            machine.string_setting(Service::Server, "proxy.http").unwrap(),
            "127.0.0.1:7405"
        );
        let servers = machine.setting(Service::Node, "servers").unwrap();
        assert_eq!(servers, Value::from(vec!["10.0.0.1:7400", "127.0.0.1:7400"]));
        assert!(is_initializing(&machine));
        set_initialized(&machine).unwrap();
        assert!(!is_initializing(&machine));
    }

    #[test]
    fn the_files_of_an_earlier_cluster_are_never_overwritten() {
        for name in ["cluster", "tls", "server", "node"] {
            let directory = tempfile::tempdir().unwrap();
            fs::create_dir_all(directory.path().join(name).join("old")).unwrap();
            let failure = stage(&machine(directory.path()), &plan()).unwrap_err();
            assert_eq!(failure.exit, Exit::Conflict, "{name}");
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "{name}");
        }
    }
}
