//! The resource usage and the processes of a container.

use std::time::Duration;

use axum::{extract::State, response::Response};
use boss_client::sandbox::ProcessInfo;
use boss_proto::{lifetime, v1};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::{
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
    request::Params,
    response::{self, rfc3339},
    system,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Lets the node answer at once if it has a sample that is at most this old.
const WINDOW_SECONDS: u32 = 5;

struct Sampler {
    engine: Engine,
    container: Container,
    cpus: u64,
    memory_limit: u64,
}

pub(super) async fn stats(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let (cpus, memory) = system::largest_node(&engine).await?;
    let memory_limit = container.config["HostConfig"]["Memory"].as_u64().unwrap_or(memory);
    let sampler = Sampler { engine, container, cpus, memory_limit };
    let first = sampler.sample().await?;
    if params.get("stream").is_some() && !params.flag("stream") {
        return Ok(response::ok(&first));
    }
    let later = stream::unfold(sampler, |sampler| async move {
        tokio::time::sleep(INTERVAL).await;
        let sample = sampler.sample().await.ok()?;
        Some((sample, sampler))
    });
    Ok(response::json_lines(stream::iter([first]).chain(later)))
}

impl Sampler {
    async fn usage(&self) -> Result<Option<v1::PodUsage>> {
        let pod = self.container.sandbox(&self.engine).pod().await?;
        if !Status::of(&pod).is_running() {
            return Ok(None);
        }
        let request = v1::UsageRequest {
            node_name: pod.spec.unwrap_or_default().node_name,
            namespace: self.engine.namespace.clone(),
            window_seconds_max: WINDOW_SECONDS,
            pod_uid: pod.metadata.unwrap_or_default().uid,
            current_only: true,
            ..v1::UsageRequest::default()
        };
        Ok(self.engine.client.usage(request).await?.pods.pop())
    }

    /// Clients compute the CPU load from two readings: here, the ends of the node's window.
    async fn sample(&self) -> Result<Value> {
        let pod = self.usage().await?.unwrap_or_default();
        let usage = pod.usage.unwrap_or_default();
        let totals = pod.totals.unwrap_or_default();
        let total_micros: u64 = pod.containers.iter().map(|one| one.cpu_total_micros).sum();
        let window_ms = u64::from(pod.window_millis);
        let window_micros = u64::from(usage.cpu_millis) * window_ms;
        let clock = &self.engine.clock;
        let cpu = |micros: u64, ago_ms: u64| {
            let uptime = clock.monotonic().saturating_sub(Duration::from_millis(ago_ms));
            json!({
                "cpu_usage": { "total_usage": micros.saturating_mul(1_000) },
                "system_cpu_usage": (uptime.as_nanos() as u64).wrapping_mul(self.cpus),
                "online_cpus": self.cpus,
                "throttling_data": {
                    "periods": totals.cpu_periods,
                    "throttled_periods": totals.cpu_throttled_periods,
                    "throttled_time": totals.cpu_throttled_micros.saturating_mul(1_000),
                },
            })
        };
        let time = |ago_ms: u64| rfc3339(Some(&lifetime::timestamp(clock.unix_millis() - ago_ms)));
        Ok(json!({
            "id": self.container.id,
            "name": format!("/{}", self.container.name),
            "read": time(0),
            "preread": time(window_ms),
            "cpu_stats": cpu(total_micros, 0),
            "precpu_stats": cpu(total_micros.saturating_sub(window_micros), window_ms),
            "memory_stats": { "usage": usage.memory_bytes, "limit": self.memory_limit, "stats": {} },
            "blkio_stats": block_io(&totals),
            "networks": networks(&totals),
            // Nodes do not count processes.
            "pids_stats": {},
        }))
    }
}

/// Nodes report the sum of all disks, so there is no device number.
fn block_io(totals: &v1::UsageTotals) -> Value {
    let entries = [("read", totals.disk_read_bytes), ("write", totals.disk_write_bytes)]
        .map(|(op, value)| json!({ "major": 0, "minor": 0, "op": op, "value": value }));
    json!({ "io_service_bytes_recursive": entries })
}

fn networks(totals: &v1::UsageTotals) -> Value {
    let Some((receive, transmit)) = totals.network_receive.zip(totals.network_transmit) else {
        return json!({});
    };
    json!({ "eth0": {
        "rx_bytes": receive.bytes,
        "rx_packets": receive.packets,
        "rx_errors": receive.errors,
        "rx_dropped": receive.dropped_packets,
        "tx_bytes": transmit.bytes,
        "tx_packets": transmit.packets,
        "tx_errors": transmit.errors,
        "tx_dropped": transmit.dropped_packets,
    }})
}

pub(super) async fn top(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    container.require_running()?;
    if params.get("ps_args").is_some_and(|args| !["-ef", "aux"].contains(&args)) {
        return Err(Error::unsupported("ps_args", "omit them, or run ps with docker exec"));
    }
    let processes = container.sandbox(&engine).top().await?;
    Ok(response::ok(&json!({
        "Titles": ["UID", "PID", "PPID", "STAT", "RSS", "TIME", "CMD"],
        "Processes": processes.iter().map(row).collect::<Vec<_>>(),
    })))
}

fn row(process: &ProcessInfo) -> [String; 7] {
    let seconds = process.cpu_time.as_secs();
    [
        process.uid.to_string(),
        process.pid.to_string(),
        process.parent_pid.to_string(),
        process.state.to_string(),
        (process.resident_bytes / 1_024).to_string(),
        format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60),
        // The docker CLI prints this to the terminal as it is.
        process.command.replace(char::is_control, "?"),
    ]
}
