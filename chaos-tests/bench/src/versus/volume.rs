//! Benchmarks large data sets: memory and disk after many puts, and the time from restarting killed
//! servers to the first linearizable read.

use std::{fmt, path::PathBuf, time::Duration};

use boss_chaos_tests::wait;
use boss_proto::v1;
use bossctl_bench::Stop;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    etcd,
    load::{Boss, EtcdSide, Load, Measurement},
    report::{rounded, with_separators},
    usage,
};

const MIB: f64 = 1024.0 * 1024.0;
/// The timeout of a restart, which exceeds the replay of the largest measured log.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
const CLIENTS: usize = 256;

/// The measurements of one side at one data size.
#[derive(Debug, Clone)]
struct Line {
    side: &'static str,
    objects: u64,
    puts: u64,
    per_second: f64,
    /// The resident memory of each server, largest first.
    resident_bytes: Vec<u64>,
    /// The total disk usage of all servers.
    disk_bytes: u64,
    restart: Duration,
}

/// The report of the data volume benchmark.
#[derive(Debug, Clone, Default)]
pub struct VolumeReport(Vec<Line>);

/// Does `puts` puts over `objects` keys on each side, or only on Boss. Then measures memory and
/// disk, kills all servers, and waits for the first read. Repeats that for Boss at each object
/// count in `extra_sizes`.
///
/// # Errors
/// Fails if etcd is requested but not installed.
pub async fn measure_volume(
    puts: u64,
    objects: u64,
    value_bytes: usize,
    extra_sizes: &[u64],
    with_etcd: bool,
) -> Result<VolumeReport, String> {
    let load = Load::Put { clients: CLIENTS };
    let stop = Stop::Total(puts);
    let mut volume = VolumeReport::default();
    if with_etcd {
        etcd::check_installed()?;
        let mut side = EtcdSide::start(objects, value_bytes).await;
        let measurement = side.measure(load, stop).await;
        volume.0.push(etcd_line(&mut side, objects, puts, &measurement).await);
    }
    let mut boss = Boss::start(objects, value_bytes).await;
    let measurement = boss.measure(load, stop).await;
    volume.0.push(boss_line(&mut boss, objects, puts, &measurement).await);
    for objects in extra_sizes {
        boss.grow(*objects).await;
        let measurement = boss.measure(load, Stop::Total(puts / 10)).await;
        volume.0.push(boss_line(&mut boss, *objects, puts / 10, &measurement).await);
    }
    Ok(volume)
}

async fn etcd_line(
    side: &mut EtcdSide,
    objects: u64,
    puts: u64,
    measurement: &Measurement,
) -> Line {
    let resident_bytes = usage::resident_bytes(&side.etcd.pids());
    let disk_bytes = side.etcd.data().iter().map(|dir| usage::disk_bytes(dir)).sum();
    let key = String::from_utf8_lossy(&side.target.key(&side.target.keys.name(0))).into_owned();
    side.etcd.kill_all();
    let start = Instant::now();
    side.etcd.restart_until_read(&key).await;
    let restart = start.elapsed();
    side.etcd.start_all().await;
    let per_second = measurement.summary.throughput();
    Line { side: "etcd", objects, puts, per_second, resident_bytes, disk_bytes, restart }
}

async fn boss_line(boss: &mut Boss, objects: u64, puts: u64, measurement: &Measurement) -> Line {
    let resident_bytes = usage::resident_bytes(&boss.pids());
    let disk_bytes = data_dirs(boss).iter().map(|dir| usage::disk_bytes(dir)).sum();
    let restart = restart(boss).await;
    let per_second = measurement.summary.throughput();
    Line { side: "Boss", objects, puts, per_second, resident_bytes, disk_bytes, restart }
}

fn data_dirs(boss: &Boss) -> Vec<PathBuf> {
    let layout = boss.cluster.layout();
    layout.plan().servers.iter().map(|server| layout.server_directory(server)).collect()
}

async fn restart(boss: &mut Boss) -> Duration {
    let name = boss.target.keys.name(0);
    boss.cluster.kill_all_servers();
    let start = Instant::now();
    for id in boss.cluster.server_ids() {
        boss.cluster.start_server(id);
    }
    let reads = boss.cluster.server_ids().map(|id| {
        let api = boss.cluster.admin_at(id);
        let name = name.clone();
        let namespace = boss.target.namespace.to_string();
        Box::pin(async move {
            wait::until(format!("server {id} serves a read"), RESTART_TIMEOUT, async || {
                api.get::<v1::ConfigMap>(&namespace, &name)
                    .await
                    .map_err(|status| status.to_string())
            })
            .await
        })
    });
    let (first, ..) = futures_util::future::select_all(reads).await;
    first.unwrap_or_else(|error| panic!("{error}"));
    let restart = start.elapsed();
    for id in boss.cluster.server_ids() {
        boss.cluster.wait_for_server(id).await;
    }
    restart
}

impl VolumeReport {
    /// The report as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let line = |entry: &Line| {
            json!({
                "side": entry.side, "objects": entry.objects, "puts": entry.puts, "perSecond": entry.per_second,
                "residentBytes": entry.resident_bytes, "diskBytes": entry.disk_bytes,
                "restartSeconds": entry.restart.as_secs_f64(),
            })
        };
        self.0.iter().map(line).collect()
    }
}

/// Renders the Markdown table of docs/benchmarks.md.
impl fmt::Display for VolumeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| side | objects | puts | puts per second | resident MiB of each server | disk MiB of all | \
             kill -9 of all to the first read, s |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|")?;
        for line in &self.0 {
            let resident: Vec<String> =
                line.resident_bytes.iter().map(|bytes| rounded(*bytes as f64 / MIB)).collect();
            let side = line.side;
            let resident = resident.join(", ");
            let restart = line.restart.as_secs_f64();
            let [objects, puts] = [line.objects, line.puts].map(with_separators);
            let [rate, disk] = [line.per_second, line.disk_bytes as f64 / MIB].map(rounded);
            writeln!(
                f,
                "| {side} | {objects} | {puts} | {rate} | {resident} | {disk} | {restart:.2} |"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The formats must match, so that a run's output can be pasted into docs/benchmarks.md.
    #[test]
    fn the_benchmarks_page_has_the_table_that_a_run_prints() {
        let line = Line {
            side: "etcd",
            objects: 100_000,
            puts: 1_000_000,
            per_second: 3_046.6,
            resident_bytes: vec![411 << 20, 396 << 20],
            disk_bytes: 2_583 << 20,
            restart: Duration::from_millis(26_960),
        };
        let text = VolumeReport(vec![line]).to_string();
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            include_str!("../../../../docs/benchmarks.md").lines().any(|line| line == lines[0]),
            "{}",
            lines[0]
        );
        assert_eq!(lines[2], "| etcd | 100,000 | 1,000,000 | 3,047 | 411, 396 | 2,583 | 26.96 |");
    }
}
