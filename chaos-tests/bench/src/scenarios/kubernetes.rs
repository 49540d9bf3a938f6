//! Compares Boss with a real Kubernetes, one server each, driven alternately by the same REST
//! client.

mod api;
mod workloads;

use std::{fmt, io, time::Duration};

use boss_chaos_tests::{cluster::Spec, kube, net};

use super::Environment;

/// One measurement of both systems, as the median of its runs.
struct Row {
    label: &'static str,
    boss: f64,
    kubernetes: f64,
}

/// The report of the Kubernetes comparison.
pub struct KubernetesReport {
    environment: Environment,
    rows: Vec<Row>,
}

impl Row {
    /// Takes `runs` samples of each side alternately. Side 0 is Boss.
    async fn alternating(
        label: &'static str,
        runs: usize,
        mut sample: impl AsyncFnMut(usize, usize) -> io::Result<f64>,
    ) -> io::Result<Self> {
        let mut samples = [Vec::new(), Vec::new()];
        for run in 0..runs {
            for (side, samples) in samples.iter_mut().enumerate() {
                let value = tokio::time::timeout(RUN_TIMEOUT, sample(side, run)).await;
                let value = value.map_err(io::Error::from).flatten();
                samples.push(value.map_err(|error| io::Error::other(format!("{label}: {error}")))?);
            }
        }
        Ok(Self::new(label, samples.map(median)))
    }

    fn new(label: &'static str, [boss, kubernetes]: [f64; 2]) -> Self {
        Self { label, boss, kubernetes }
    }
}

/// The timeout of one run.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or_default()
}

fn millis(elapsed: Duration) -> f64 {
    elapsed.as_secs_f64() * 1_000.0
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Runs the whole comparison in a network namespace of its own. Blocks.
pub fn measure_kubernetes(runs: usize) -> Result<KubernetesReport, String> {
    if let Some(reason) = net::unsupported_reason() {
        return Err(reason);
    }
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let environment = Environment::capture(spec);
    let mut rows = Vec::new();
    let result = net::in_new_namespaces(async || {
        kube::prepare_network()?;
        rows.push(api::measure_first_write(runs).await?);
        rows.extend(api::measure_requests(runs).await?);
        rows.push(workloads::measure_replica_binding(runs).await?);
        rows.extend(workloads::measure_with_real_node(spec, runs).await?);
        Ok(())
    });
    let report = KubernetesReport { environment, rows };
    match result.flatten() {
        Ok(()) => Ok(report),
        Err(error) => Err(format!("{report}\n{error}")),
    }
}

impl fmt::Display for KubernetesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{}\n\n| median | Boss | Kubernetes | ratio |\n|---|---|---|---|",
            self.environment
        )?;
        for Row { label, boss, kubernetes } in &self.rows {
            let ratio = boss.max(*kubernetes) / boss.min(*kubernetes);
            writeln!(f, "| {label} | {boss:.1} | {kubernetes:.1} | {ratio:.1} |")?;
        }
        Ok(())
    }
}
