//! Runs each load against Boss and etcd in alternating rounds.

use std::time::Duration;

use boss_chaos_tests::proc::load_average;
use bossctl_bench::Stop;

use super::{
    etcd,
    load::{Boss, EtcdSide, Load, Measurement},
    report::{Report, Round, Row},
};
use crate::compare::Cost;

/// The number of objects in every load.
const KEYS: u64 = 10_000;
/// Each round begins with an unmeasured warm-up of `1 / WARM_UP_SHARE` of its duration, in which
/// connections open and caches fill.
const WARM_UP_SHARE: u32 = 5;

/// The parameters of the comparison.
#[derive(Debug, Clone)]
pub struct Options {
    /// The number of rounds of each load on each side.
    pub rounds: usize,
    /// The duration of each round.
    pub round_duration: Duration,
    /// The size of each value.
    pub value_bytes: usize,
    /// The loads to run.
    pub loads: Vec<Load>,
}

/// Compares the loads.
///
/// # Errors
/// Fails if etcd is not installed.
pub async fn compare(options: &Options) -> Result<Report, String> {
    etcd::check_installed()?;
    let boss = Boss::start(KEYS, options.value_bytes).await;
    let etcd = EtcdSide::start(KEYS, options.value_bytes).await;
    let mut report = Report::new(options.rounds, options.round_duration, options.value_bytes, KEYS);
    for load in options.loads.iter().copied() {
        let mut row = Row { load, boss: Vec::new(), etcd: Vec::new() };
        for round in 0..options.rounds {
            // Alternate the order too, because each run is affected by the one before it.
            if round % 2 == 0 {
                row.boss.push(boss_round(&boss, load, options.round_duration).await);
                row.etcd.push(etcd_round(&etcd, load, options.round_duration).await);
            } else {
                row.etcd.push(etcd_round(&etcd, load, options.round_duration).await);
                row.boss.push(boss_round(&boss, load, options.round_duration).await);
            }
        }
        report.rows.push(row);
    }
    Ok(report)
}

/// Measures the cost of one write to Boss at the given number of clients: the inverse of the rate,
/// and the servers' CPU time.
pub(crate) async fn write_cost(clients: usize) -> Cost {
    let boss = Boss::start(KEYS, 256).await;
    let round = boss_round(&boss, Load::Put { clients }, Duration::from_secs(4)).await;
    Cost {
        time: Duration::from_secs_f64(1.0 / round.per_second.max(1.0)),
        cpu: Duration::from_secs_f64(round.cpu_micros / 1_000_000.0),
    }
}

async fn boss_round(boss: &Boss, load: Load, round_duration: Duration) -> Round {
    boss.measure(load, Stop::After(round_duration / WARM_UP_SHARE)).await;
    Round::from_measurement(&boss.measure(load, Stop::After(round_duration)).await)
}

async fn etcd_round(etcd: &EtcdSide, load: Load, round_duration: Duration) -> Round {
    etcd.measure(load, Stop::After(round_duration / WARM_UP_SHARE)).await;
    Round::from_measurement(&etcd.measure(load, Stop::After(round_duration)).await)
}

impl Round {
    fn from_measurement(measurement: &Measurement) -> Self {
        let Measurement { summary, cpu } = measurement;
        let operations = summary.stats.latencies.total().max(1);
        Self {
            per_second: summary.throughput(),
            p50_ms: summary.latency_ms(0.5),
            p99_ms: summary.latency_ms(0.99),
            cpu_micros: cpu.as_secs_f64() * 1_000_000.0 / operations as f64,
            failed: summary.failed(),
            load_average: load_average(),
        }
    }
}
