//! The simulator processes, and the phase in which their nodes join.

use std::{collections::HashSet, net::Ipv4Addr, path::PathBuf, time::Duration};

use boss_base::metric_definitions::server::WATCHES_OPEN;
use boss_chaos_tests::{cluster::Cluster, manifests::name_of, process::Process};
use boss_client::{Query, watch::Item};
use boss_kubernetes::columns::node::node_is_ready;
use boss_proto::{kind::Kind, limits::CONNECTIONS_PER_SOURCE_MAX, object::Resource, v1::Node};
use tokio::time::{Instant, timeout};

use super::{Run, STALL_TIMEOUT, Usage, share};

/// The source address of the first simulator. The others use the following addresses.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// A `boss-node simulate` process.
pub(super) struct Simulator {
    nodes: usize,
    dir: PathBuf,
    args: Vec<String>,
    process: Process,
}

impl Simulator {
    fn start(cluster: &Cluster, nodes: usize, dir: PathBuf, args: Vec<String>) -> Self {
        let words: Vec<&str> = args.iter().map(String::as_str).collect();
        let process = cluster.simulate_nodes(nodes, &dir, &words);
        Self { nodes, dir, args, process }
    }

    /// Kills the process and starts the same nodes again.
    pub(super) fn restart(&mut self, cluster: &Cluster) {
        self.process.kill_now();
        *self = Self::start(cluster, self.nodes, self.dir.clone(), self.args.clone());
    }

    pub(super) fn pid(&self) -> i32 {
        self.process.id().pid
    }
}

impl Run<'_> {
    /// Adds nodes, and measures the time from starting their simulators with only a token until all
    /// nodes are Ready.
    pub(super) async fn join(&mut self, new_nodes: u32) -> Result<(), String> {
        let count = new_nodes.div_ceil(self.load.nodes_per_simulator);
        let before = Usage::sample(self);
        for nodes in (0..count).map(|index| share(new_nodes, count, index)) {
            let index = self.simulators.len() as u32;
            let prefix = format!("sim{index}-");
            let uses = nodes.to_string();
            let token = self.cluster.node_token(&["--name-prefix", &prefix, "--uses", &uses]).await;
            let mut args = vec![
                format!("--name-prefix={prefix}"),
                format!("--token-file={}", token.display()),
            ];
            if self.load.nodes as usize >= CONNECTIONS_PER_SOURCE_MAX {
                let source = Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + index);
                args.push(format!("--source-address={source}"));
            }
            let dir = self.cluster.dir().join(format!("simulator-{index}"));
            self.simulators.push(Simulator::start(&self.cluster, nodes as usize, dir, args));
        }
        self.log_pids();
        self.wait_for_nodes_ready(before.at).await?;
        let after = Usage::sample(self);
        let elapsed = (after.at - before.at).as_secs_f64();
        self.log(format!("join: {new_nodes} nodes Ready after {elapsed:.1} s"));
        self.log(format!("  {}", after.cpu_since(&before)));
        let kib_per_node = after.growth_since(&before, new_nodes);
        self.log(format!("  {}; {kib_per_node:.0?} KiB per node", after.memory()));
        self.log(format!("  open watches {:.0?}", self.metric(WATCHES_OPEN).await));
        Ok(())
    }

    /// Waits until all nodes are Ready. Uses one watch, which costs only a few events per node.
    async fn wait_for_nodes_ready(&self, start: Instant) -> Result<(), String> {
        let expected: usize = self.simulators.iter().map(|simulator| simulator.nodes).sum();
        let mut watch = self.admin.watch(Query::all(Kind::Node));
        let mut ready = HashSet::new();
        let mut last_progress = start;
        let mut last_report = start;
        while ready.len() < expected {
            if self.simulators.iter().any(|simulator| !simulator.process.is_running()) {
                let log = self.cluster.log_of("simulated-nodes");
                let last = log.lines().last().unwrap_or_default();
                return Err(format!("a simulator has exited: {last}"));
            }
            if last_progress.elapsed() > STALL_TIMEOUT {
                return Err(format!("only {} of {expected} nodes became Ready", ready.len()));
            }
            if last_report.elapsed() > Duration::from_secs(20) {
                last_report = Instant::now();
                self.log(format!("  {} Ready after {:.0?}", ready.len(), start.elapsed()));
            }
            let Ok(item) = timeout(Duration::from_secs(5), watch.next()).await else { continue };
            let objects = match item.map_err(|error| error.to_string())? {
                Item::Restarted { objects, .. } => objects,
                Item::Event { object, .. } => vec![object],
                Item::Bookmark(_) | Item::Interrupted(_) => continue,
            };
            for node in objects.into_iter().filter_map(|object| Node::try_from_object(object).ok())
            {
                let name = name_of(node.metadata.as_ref());
                if !node_is_ready(&node) {
                    ready.remove(name);
                } else if ready.insert(name.to_owned()) {
                    last_progress = Instant::now();
                }
            }
        }
        Ok(())
    }
}
