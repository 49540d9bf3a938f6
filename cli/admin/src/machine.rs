//! The file layout and configuration of a machine that permanently runs a server, a node or both.

mod client;
#[cfg(target_os = "linux")]
pub(crate) mod services;
pub(crate) mod setup;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use boss_base::{pki, tls::PeerCertificate};
use bossctl_args::{MachineDirectory, Service};
use bossctl_runtime::{Exit, Failure};

/// The directories of a machine.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    /// The directory with `server.toml`, `node.toml` and `tls/`.
    pub(crate) config: PathBuf,
    /// The directory with the server's data and the node's state.
    pub(crate) data: PathBuf,
    /// Whether these are the standard directories, which the systemd units use.
    pub(crate) is_standard: bool,
}

impl Machine {
    /// Resolves the directories from the command line.
    pub(crate) fn from_args(directory: &MachineDirectory) -> Result<Self, Failure> {
        let Some(dir) = &directory.dir else {
            let config = "/etc/boss".into();
            let data = "/var/lib/boss".into();
            return Ok(Self { config, data, is_standard: true });
        };
        let dir = std::path::absolute(dir)
            .map_err(|error| Failure::bad_input("cannot use --dir", error))?;
        Ok(Self { config: dir.clone(), data: dir, is_standard: false })
    }

    /// Returns the command line of another command for the same machine, such as `cluster down`.
    #[must_use]
    pub(crate) fn command_line(&self, subcommand: &str) -> String {
        if self.is_standard {
            format!("sudo bossctl {subcommand}")
        } else {
            format!("bossctl {subcommand} --dir {}", self.config.display())
        }
    }

    /// The cluster directory, with the CA. Only the machine that created the cluster has it.
    #[must_use]
    pub(crate) fn cluster_directory(&self) -> PathBuf {
        self.config.join("cluster")
    }

    /// A service's configuration file.
    #[must_use]
    pub(crate) fn config_file(&self, service: Service) -> PathBuf {
        self.config.join(format!("{}.toml", service.short_name()))
    }

    /// The services that have a configuration file.
    #[must_use]
    pub(crate) fn services(&self) -> Vec<Service> {
        Service::ALL.into_iter().filter(|service| self.config_file(*service).exists()).collect()
    }

    /// Returns the value of a key such as `listen.api`. Also `None` if the file is missing or
    /// invalid, which the service itself reports.
    #[must_use]
    pub(crate) fn setting(&self, service: Service, key: &str) -> Option<toml::Value> {
        let table: toml::Table =
            fs::read_to_string(self.config_file(service)).ok()?.parse().ok()?;
        let root = toml::Value::Table(table);
        key.split('.').try_fold(&root, |value, part| value.get(part)).cloned()
    }

    /// Returns a string setting.
    #[must_use]
    pub(crate) fn string_setting(&self, service: Service, key: &str) -> Option<String> {
        self.setting(service, key)?.as_str().map(str::to_owned)
    }

    /// Returns a path setting, resolved relative to the configuration file.
    #[must_use]
    pub(crate) fn path(&self, service: Service, key: &str) -> Option<PathBuf> {
        self.string_setting(service, key).map(|path| self.config.join(path))
    }

    /// Returns the service's data directory, or the default if it is not configured yet.
    #[must_use]
    pub(crate) fn data_directory(&self, service: Service) -> PathBuf {
        self.path(service, data_key(service))
            .unwrap_or_else(|| self.data.join(service.short_name()))
    }

    /// A service's certificate.
    #[must_use]
    pub(crate) fn certificate(&self, service: Service) -> Option<PeerCertificate> {
        let pem = fs::read_to_string(self.path(service, "tls.certificate")?).ok()?;
        PeerCertificate::from_der(&pki::certificate_der(&pem).ok()?.into()).ok()
    }

    /// The cluster that the machine belongs to.
    #[must_use]
    pub(crate) fn cluster_id(&self) -> Option<String> {
        let certificates = Service::ALL.into_iter().filter_map(|service| self.certificate(service));
        certificates
            .flat_map(|certificate| certificate.uris)
            .find_map(|uri| Some(uri.strip_prefix("boss://")?.split_once('/')?.0.to_owned()))
    }
}

/// Returns the configuration key of the service's data directory.
fn data_key(service: Service) -> &'static str {
    match service {
        Service::Server => "data_dir",
        Service::Node => "state_dir",
    }
}

/// Whether this process is root.
#[must_use]
pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns a function that converts an I/O error on `path` into a failure.
pub(crate) fn io_failure(path: &Path) -> impl FnOnce(io::Error) -> Failure + '_ {
    |error| Failure::new(Exit::Failed, format!("cannot use {}", path.display()), error)
}
