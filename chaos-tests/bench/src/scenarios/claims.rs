//! Benchmarks claims from a warm pool while it refills: the latency of single claims compared with
//! a plain write, and the maximum rate.

use std::{fmt, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::{NAMESPACE, metadata},
    pools::{pool, wait_for},
};
use boss_client::{Client, Sandbox, sandbox::ClaimOptions};
use boss_proto::{pools::BATCH_MAX, v1};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::{Environment, Latencies};

const POOL: &str = "warm";
/// The pool size for single claims, in real process pods.
const POOL_SIZE: u32 = 20;
/// The pause between single claims, in which the node starts the replacement.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of simulated nodes for the rate measurement. Two cores cannot start a thousand real
/// sandboxes a second, and a claim involves no node.
const SIMULATED_NODES: usize = 20;
const CALLERS: usize = 32;

/// The report of the claim benchmark.
pub struct ClaimsReport {
    environment: Environment,
    /// The latencies of claims and of config map writes, at the leader and at a follower.
    single: Vec<(&'static str, Latencies, Latencies)>,
    concurrent_claims: u32,
    concurrent_elapsed: Duration,
    batch_elapsed: Duration,
    /// The number of claims that found the pool empty, which distort the results.
    cold_claims: usize,
}

/// Measures `runs` single claims through the leader and a follower, then `concurrent_claims` concurrent claims,
/// then one batch of 1,000.
pub async fn measure_claims(
    spec: Spec,
    runs: usize,
    concurrent_claims: u32,
) -> Result<ClaimsReport, String> {
    let mut report = ClaimsReport {
        environment: Environment::capture(spec),
        single: Vec::new(),
        concurrent_claims,
        concurrent_elapsed: Duration::ZERO,
        batch_elapsed: Duration::ZERO,
        cold_claims: 0,
    };
    report.measure_latency(spec, runs).await?;
    report.measure_throughput(Spec { nodes: SIMULATED_NODES, ..spec }).await?;
    Ok(report)
}

impl ClaimsReport {
    async fn measure_latency(&mut self, spec: Spec, runs: usize) -> Result<(), String> {
        let cluster = Cluster::start(spec).await;
        cluster.admin().create(pool(POOL, POOL_SIZE)).await.map_err(|error| error.to_string())?;
        wait_for(&cluster, POOL, POOL_SIZE, 0).await;
        let leader = cluster.leader().await;
        let follower = cluster.server_ids().find(|id| *id != leader).map(|id| ("follower", id));
        for (role, id) in [("leader", leader)].into_iter().chain(follower) {
            let client = cluster.client_at(id).await;
            let mut claims = Vec::new();
            let mut writes = Vec::new();
            for run in 0..runs {
                let metadata = Some(metadata(&format!("{role}-{run}")));
                let map = v1::ConfigMap { metadata, ..Default::default() };
                let start = Instant::now();
                client.create(map.into()).await.map_err(|error| error.to_string())?;
                writes.push(start.elapsed());
                sleep(PAUSE).await;
                let start = Instant::now();
                let (sandbox, is_warm) = claim(&client).await?;
                claims.push(start.elapsed());
                self.cold_claims += usize::from(!is_warm);
                sandbox.delete(Some(0)).await.map_err(|error| error.to_string())?;
                sleep(PAUSE).await;
            }
            self.single.push((role, Latencies::new(claims), Latencies::new(writes)));
        }
        Ok(())
    }

    async fn measure_throughput(&mut self, spec: Spec) -> Result<(), String> {
        let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
        let buffer = self.concurrent_claims.max(BATCH_MAX);
        cluster.admin().create(pool(POOL, buffer)).await.map_err(|error| error.to_string())?;
        wait_for(&cluster, POOL, buffer, 0).await;
        let client = cluster.client_at(cluster.leader().await).await;
        let start = Instant::now();
        let calls = stream::iter(0..self.concurrent_claims)
            .map(|_| claim(&client))
            .buffer_unordered(CALLERS);
        let claimed: Vec<_> = calls.try_collect().await?;
        self.concurrent_elapsed = start.elapsed();
        self.cold_claims += claimed.iter().filter(|(_, is_warm)| !is_warm).count();

        wait_for(&cluster, POOL, buffer, self.concurrent_claims).await;
        let options = ClaimOptions::default();
        let start = Instant::now();
        let batch = Sandbox::claim_many(&client, NAMESPACE, POOL, BATCH_MAX, &options).await;
        self.batch_elapsed = start.elapsed();
        let batch = batch.map_err(|error| error.to_string())?;
        self.cold_claims += batch.claimed.iter().filter(|claimed| !claimed.is_warm).count();
        batch.shortfall.map_or(Ok(()), Err)
    }
}

async fn claim(client: &Client) -> Result<(Sandbox, bool), String> {
    let claimed = Sandbox::claim(client, NAMESPACE, POOL, &ClaimOptions::default()).await;
    claimed.map(|claimed| (claimed.sandbox, claimed.is_warm)).map_err(|error| error.to_string())
}

impl fmt::Display for ClaimsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "claims from a warm pool\n{}", self.environment)?;
        for (role, claims, writes) in &self.single {
            writeln!(f, "claim through the {role:<8}      {claims}")?;
            writeln!(f, "config map through the {role:<8} {writes}")?;
        }
        let rate = f64::from(self.concurrent_claims) / self.concurrent_elapsed.as_secs_f64();
        let concurrent_claims = self.concurrent_claims;
        writeln!(
            f,
            "{concurrent_claims} claims by {CALLERS} callers, {SIMULATED_NODES} simulated nodes: {rate:.0} per second"
        )?;
        writeln!(
            f,
            "one call for {BATCH_MAX}: {:.1} ms",
            self.batch_elapsed.as_secs_f64() * 1_000.0
        )?;
        write!(f, "claims that found the pool empty: {}", self.cold_claims)
    }
}
