//! Runs the real Kubernetes clients against a cluster, with the kubeconfig that `bossctl` exports.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use boss_base::{files, skip};

use crate::{binaries, bossctl_run::Bossctl, cluster::Cluster, terminal::TerminalSession};

const DIRECTORY: &str = "tools/clients/bin";

/// The clients, as the cluster's administrator.
pub struct Clients {
    /// kubectl.
    pub kubectl: Bossctl,
    /// Helm 3.
    pub helm3: Bossctl,
    /// Helm 4.
    pub helm4: Bossctl,
    /// Python, with the package `kubernetes`.
    pub python: Bossctl,
    home: PathBuf,
}

impl Clients {
    /// Whether the clients are installed. If not, the test is reported as skipped.
    #[must_use]
    pub fn are_installed() -> bool {
        let are_installed = binaries::has_tool(&format!("{DIRECTORY}/kubectl"));
        if !are_installed {
            skip::missing("the Kubernetes clients are not installed: run `make deps`");
        }
        are_installed
    }

    /// The path of `kubectl`, `helm3`, `helm4`, `k9s` or `python`.
    #[must_use]
    pub fn path(name: &str) -> PathBuf {
        binaries::find_tool(&format!("{DIRECTORY}/{name}"))
    }

    /// Sets up the clients for a cluster.
    pub async fn for_cluster(cluster: &Cluster) -> Self {
        let home = cluster.dir().join("kubernetes-clients");
        fs::create_dir_all(home.join("k9s")).expect("the run's directory is writable");
        let kubeconfig = Bossctl::of(cluster).succeed(&["context", "export", "--kubeconfig"]).await;
        // Stop k9s from checking online for its latest release.
        for (name, text) in
            [("kubeconfig", &*kubeconfig), ("k9s/config.yaml", "k9s: {skipLatestRevCheck: true}")]
        {
            files::write_atomic(&home.join(name), text.as_bytes(), files::PRIVATE)
                .expect("the run's directory is writable");
        }
        let [kubectl, helm3, helm4, python] = ["kubectl", "helm3", "helm4", "python"]
            .map(|name| Bossctl::of(cluster).with_program(Self::path(name), variables(&home)));
        Self { kubectl, helm3, helm4, python, home }
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.home.join("kubeconfig")
    }

    /// Runs kubectl with the words of a line, which must succeed, and returns its output.
    pub async fn kubectl(&self, line: &str) -> String {
        self.kubectl.succeed(&line.split(' ').collect::<Vec<_>>()).await
    }

    /// Starts a client in a terminal that is its controlling terminal.
    #[must_use]
    pub fn in_terminal(&self, cluster: &Cluster, name: &str, args: &[&str]) -> TerminalSession {
        let mut command = Command::new("setsid");
        command.args(["--wait", "--ctty"]).arg(Self::path(name)).args(args);
        TerminalSession::start_command(
            cluster,
            command.env("HOME", &self.home).envs(variables(&self.home)),
        )
    }
}

/// The environment that isolates the clients from the configuration and proxy of the user who runs
/// the tests.
fn variables(home: &Path) -> Vec<(&'static str, PathBuf)> {
    let homes = ["XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"];
    let unset = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
    let mut variables = vec![("KUBECONFIG", home.join("kubeconfig"))];
    variables.extend(homes.map(|name| (name, home.to_owned())));
    variables.extend(unset.map(|name| (name, PathBuf::new())));
    variables
}
