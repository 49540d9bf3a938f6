//! Compares this build with the last release, to catch performance regressions.
//!
//! The harness finds the binaries through an environment variable, so each round is a child process
//! that runs [`sample`] on fresh clusters.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fmt, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use boss_chaos_tests::{binaries, measure::Latencies, proc::load_average};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

pub use crate::scenarios::sample;

/// A ratio above this is a regression.
const RATIO_MAX: f64 = 1.1;

/// The cost of one operation.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Cost {
    /// How long the caller waits.
    pub time: Duration,
    /// The CPU time of the whole machine.
    pub cpu: Duration,
}

/// The results of one round, by the name of the operation.
pub type Sample = Vec<(String, Cost)>;

/// The rounds of both builds.
#[derive(Default)]
pub struct Comparison {
    release: Vec<Sample>,
    current: Vec<Sample>,
}

/// Runs `rounds` rounds of each build. `release` is the directory with the release's binaries.
pub fn compare(release: &Path, rounds: usize) -> Result<Comparison, String> {
    let copy_failed = |error| format!("cannot copy the binaries: {error}");
    let release = copy_binaries(|program| Ok(release.join(program))).map_err(copy_failed)?;
    let current = copy_binaries(|program| Ok(binaries::find(program)?)).map_err(copy_failed)?;
    let mut comparison = Comparison::default();
    for round in 0..rounds {
        // The order alternates, so that a drift of the machine's speed affects both builds alike.
        for is_release in [round % 2 == 0, round % 2 != 0] {
            if is_release {
                comparison.release.push(run_round("the release", release.path())?);
            } else {
                comparison.current.push(run_round("this build", current.path())?);
            }
        }
    }
    Ok(comparison)
}

/// Copies a build to a new directory. A binary starts up to 1 ms slower if the page cache got it in
/// small pieces, which would look like a difference between the builds.
fn copy_binaries(
    find: impl Fn(&'static str) -> Result<PathBuf, Box<dyn Error>>,
) -> Result<TempDir, Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    for program in ["boss-server", "boss-node", "boss-guest", "bossctl"] {
        let source = find(program)?;
        fs::copy(&source, dir.path().join(program))
            .map_err(|error| format!("{}: {error}", source.display()))?;
    }
    Ok(dir)
}

fn run_round(build: &str, binaries: &Path) -> Result<Sample, String> {
    let run = || -> Result<Sample, Box<dyn Error>> {
        let results = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(env::current_exe()?);
        command.arg("sample").arg("--json").arg(results.path());
        command.env("BOSS_CHAOS_BINARIES", binaries);
        let output = command.output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into());
        }
        Ok(serde_json::from_slice(&fs::read(results.path())?)?)
    };
    run().map_err(|error| format!("a round of {build} failed: {error}"))
}

impl Comparison {
    /// Whether any operation takes over 10% more time or CPU time than in the release.
    #[must_use]
    pub fn has_regression(&self) -> bool {
        self.rows().any(|(_, release, current)| is_regression(release, current))
    }

    /// The median costs of each operation: in the release, and in this build.
    fn rows(&self) -> impl Iterator<Item = (&str, Cost, Cost)> {
        let release = medians(&self.release);
        let current = medians(&self.current);
        let names = self.current.first().into_iter().flatten().map(|(name, _)| name.as_str());
        names.filter_map(move |name| Some((name, *release.get(name)?, *current.get(name)?)))
    }
}

fn medians(rounds: &[Sample]) -> BTreeMap<&str, Cost> {
    let mut costs = BTreeMap::<&str, Vec<Cost>>::new();
    for (name, cost) in rounds.iter().flatten() {
        costs.entry(name).or_default().push(*cost);
    }
    let median = |costs: &[Cost]| Cost {
        time: Latencies::new(costs.iter().map(|cost| cost.time).collect()).percentile(50),
        cpu: Latencies::new(costs.iter().map(|cost| cost.cpu).collect()).percentile(50),
    };
    costs.into_iter().map(|(name, costs)| (name, median(&costs))).collect()
}

fn ratios(release: Cost, current: Cost) -> [f64; 2] {
    [current.time.div_duration_f64(release.time), current.cpu.div_duration_f64(release.cpu)]
}

fn is_regression(release: Cost, current: Cost) -> bool {
    ratios(release, current).iter().any(|ratio| *ratio > RATIO_MAX)
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounds = self.current.len();
        writeln!(f, "Medians of {rounds} rounds; load average {}\n", load_average())?;
        writeln!(f, "| Operation | Release | This build | Time ratio | CPU ratio |")?;
        writeln!(f, "|---|---|---|---|---|")?;
        for (name, release, current) in self.rows() {
            let [time, cpu] = ratios(release, current);
            let mark = if is_regression(release, current) { " (regression)" } else { "" };
            writeln!(
                f,
                "| {name}{mark} | {:.1?} | {:.1?} | {time:.2} | {cpu:.2} |",
                release.time, current.time
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(costs_ms: &[(u64, u64)]) -> Vec<Sample> {
        let cost = |(time, cpu): &(u64, u64)| Cost {
            time: Duration::from_millis(*time),
            cpu: Duration::from_millis(*cpu),
        };
        costs_ms.iter().map(|pair| vec![("run".to_owned(), cost(pair))]).collect()
    }

    #[test]
    fn a_median_over_ten_percent_above_the_release_is_a_regression() {
        let against_release =
            |current| Comparison { release: rounds(&[(100, 100); 3]), current: rounds(current) };
        assert!(!against_release(&[(109, 100), (500, 500), (90, 109)]).has_regression());
        assert!(against_release(&[(111, 100); 3]).has_regression());
        let more_cpu = against_release(&[(100, 120); 3]);
        assert!(more_cpu.has_regression());
        assert!(more_cpu.to_string().contains("(regression) | 100.0ms | 100.0ms | 1.00 | 1.20 |"));
    }
}
