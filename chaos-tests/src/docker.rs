//! Runs the real Docker clients against `bossctl serve`.

use std::path::PathBuf;

use boss_base::skip;
use bossctl_bootstrap::dev::shell_image;

use crate::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    net, requirements,
    serve::Serve,
};

/// The image that every node has.
pub const IMAGE: &str = shell_image::NAME;

/// A cluster with pod networks, and `bossctl serve` as its administrator.
pub struct Docker {
    /// The docker CLI, with Compose.
    pub cli: Bossctl,
    /// Python, with docker-py and Testcontainers.
    pub python: Bossctl,
    /// The process that serves the Engine API.
    pub serve: Serve,
    /// The cluster.
    pub cluster: Cluster,
}

impl Docker {
    /// Runs a test with one server and one node, in a network namespace of its own. Without the
    /// clients, the test is reported as skipped.
    pub fn test(scenario: impl AsyncFnOnce(&mut Self) + Send) {
        Self::test_on(1, scenario);
    }

    /// Like [`Self::test`], with this many nodes.
    pub fn test_on(nodes: usize, scenario: impl AsyncFnOnce(&mut Self) + Send) {
        if Self::is_installed() && requirements::are_met(&[]) {
            let placement = Placement::Isolated(Isolation::default());
            let spec = Spec { servers: 1, nodes, placement, ..Spec::default() };
            let test = async || {
                let mut docker = Self::start(spec).await;
                scenario(&mut docker).await;
            };
            net::in_new_namespaces(test).expect("root can create a network namespace");
        }
    }

    /// Whether the clients are installed. Otherwise, reports the test as skipped.
    #[must_use]
    pub fn is_installed() -> bool {
        let is_installed = binaries::has_tool("tools/docker-clients/complete");
        if !is_installed {
            skip::missing("the Docker clients are not installed: run `make deps`");
        }
        is_installed
    }

    /// Starts a cluster of isolated machines. Call it within [`net::in_new_namespaces`].
    pub async fn start(spec: Spec) -> Self {
        let mut cluster = Cluster::prepare(spec);
        shell_image::preload(cluster.layout()).expect("the run's directory is writable");
        cluster.isolate_machines(spec.placement).await;
        Self::on(cluster.bring_up().await).await
    }

    /// Serves the Engine API of a running cluster, whose nodes have [`IMAGE`].
    pub async fn on(cluster: Cluster) -> Self {
        let serve = Serve::start(&cluster, &[]).await;
        let [cli, python] = ["bin/docker", "python/bin/python"]
            .map(|name| client(&cluster, &serve, Self::path(name)));
        cli.succeed(&["pull", IMAGE]).await;
        Self { cli, python, serve, cluster }
    }

    /// The path of a file of the tool `docker-clients`, such as `bin/docker`.
    #[must_use]
    pub fn path(name: &str) -> PathBuf {
        binaries::find_tool("tools/docker-clients/complete").with_file_name(name)
    }

    /// Runs the docker CLI with the words of a line, which must succeed. Returns the trimmed output.
    pub async fn run(&self, line: &str) -> String {
        self.cli.succeed(&line.split(' ').collect::<Vec<_>>()).await.trim().to_owned()
    }

    /// Like [`Self::run`], for a command that must fail. Returns its standard error.
    pub async fn fail(&self, line: &str) -> String {
        let output = self.cli.run(&line.split(' ').collect::<Vec<_>>()).await;
        assert_ne!(output.code, 0, "docker {line} succeeded: {}", output.stdout);
        output.stderr
    }
}

/// Sets up a program with the variables that `serve` has printed, and the docker CLI in its `PATH`.
#[must_use]
pub fn client(cluster: &Cluster, serve: &Serve, program: PathBuf) -> Bossctl {
    let printed = [
        "DOCKER_HOST",
        "DOCKER_BUILDKIT",
        "TESTCONTAINERS_RYUK_DISABLED",
        "TESTCONTAINERS_HOST_OVERRIDE",
        "TESTCONTAINERS_CONNECTION_MODE",
    ];
    let unset = [
        "HTTPS_PROXY",
        "https_proxy",
        "HTTP_PROXY",
        "http_proxy",
        "DOCKER_CONTEXT",
        "DOCKER_TLS_VERIFY",
        "DOCKER_CERT_PATH",
    ];
    let path = format!("{}:/usr/bin:/bin", Docker::path("bin").display());
    let mut variables = vec![("DOCKER_CONFIG", Docker::path("config")), ("PATH", path.into())];
    variables.extend(
        printed.map(|name| (name, PathBuf::from(serve.variables()[name].trim_matches('\'')))),
    );
    variables.extend(unset.map(|name| (name, PathBuf::new())));
    Bossctl::of(cluster).with_program(program, variables)
}
