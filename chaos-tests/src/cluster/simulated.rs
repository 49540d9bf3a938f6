//! Simulated nodes for a test cluster. They share one process and run no real pods.

use std::{fs::OpenOptions, path::Path, process::Command};

use boss_kubernetes::columns::node::node_is_ready;
use boss_proto::v1;

use super::{Cluster, Spec};
use crate::{binaries, machine::without_boss_variables, process::Process, wait};

impl Cluster {
    /// Starts a cluster whose nodes are all simulated, and waits until they are ready.
    pub async fn start_with_simulated_nodes(spec: Spec) -> (Self, Process) {
        let cluster = Self::start(Spec { nodes: 0, ..spec }).await;
        let count = spec.nodes.to_string();
        let token = cluster.node_token(&["--name-prefix", "many-", "--uses", &count]).await;
        let token = token.to_str().expect("the path is UTF-8");
        let options = ["--name-prefix", "many-", "--token-file", token];
        let dir = cluster.dir().join("simulated");
        let nodes = cluster.simulate_nodes(spec.nodes, &dir, &options);
        cluster.wait_for_ready_nodes(spec.nodes).await;
        (cluster, nodes)
    }

    /// Starts `boss-node simulate` for `count` nodes, with their directories in `dir`. The process
    /// is killed on drop.
    #[must_use]
    pub fn simulate_nodes(&self, count: usize, dir: &Path, args: &[&str]) -> Process {
        let program = binaries::find("boss-node").unwrap_or_else(|error| panic!("{error}"));
        let log = self.run_dir.log("simulated-nodes");
        let output = OpenOptions::new().create(true).append(true).open(&log);
        let output = output.expect("the log can be opened");
        let mut command = Command::new(program);
        command.args(["simulate", "--nodes", &count.to_string(), "--dir"]).arg(dir).args(args);
        // One thread costs less CPU, which the servers on this machine need.
        without_boss_variables(&mut command).env("TOKIO_WORKER_THREADS", "1");
        command.stdin(std::process::Stdio::null());
        command
            .stdout(output.try_clone().expect("failed to duplicate the file descriptor"))
            .stderr(output);
        let process = Process::spawn(&mut command);
        process.unwrap_or_else(|error| panic!("failed to start the simulated nodes: {error}"))
    }

    /// Waits until exactly `count` nodes are Ready.
    pub async fn wait_for_ready_nodes(&self, count: usize) {
        let api = self.admin();
        self.wait(format!("{count} nodes are Ready"), async || {
            let listed = api.list::<v1::Node>("").await;
            let (nodes, _) = listed.map_err(|status| status.to_string())?;
            let ready = nodes.iter().filter(|node| node_is_ready(node)).count();
            wait::holds(ready == count, format!("{ready} of {} are Ready", nodes.len()))
        })
        .await;
    }
}
