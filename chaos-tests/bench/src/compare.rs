//! Compares this build with the last release, to catch performance regressions.
//!
//! The harness finds the binaries through an environment variable, so each round is a child process
//! that runs [`sample`] on fresh clusters.

use std::{
    env,
    error::Error,
    fmt, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use boss_chaos_tests::{binaries, proc::load_average};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

pub use crate::scenarios::sample;

/// A ratio above this is a regression.
const RATIO_MAX: f64 = 1.1;
/// Among twenty ratios of a few rounds, noise alone often puts one above the limit. So a regression
/// is measured again, in up to this many series of rounds, all of which count.
const SERIES_MAX: usize = 3;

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

/// Runs `rounds` rounds of each build, and more to confirm a regression. `release` is the directory
/// with the release's binaries.
pub fn compare(release: &Path, rounds: usize) -> Result<Comparison, String> {
    let copy_failed = |error| format!("cannot copy the binaries: {error}");
    let release = copy_binaries(|program| Ok(release.join(program))).map_err(copy_failed)?;
    let current = copy_binaries(|program| Ok(binaries::find(program)?)).map_err(copy_failed)?;
    let mut comparison = Comparison::default();
    while comparison.is_incomplete(rounds) {
        let round = comparison.current.len();
        // The order alternates, so that a drift of the machine's speed affects both builds alike.
        for is_release in [round.is_multiple_of(2), !round.is_multiple_of(2)] {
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
        self.rows().any(|row| row.is_regression())
    }

    /// Whether to run another round, if a series has `rounds` of them.
    fn is_incomplete(&self, rounds: usize) -> bool {
        let done = self.current.len();
        done == 0
            || !done.is_multiple_of(rounds)
            || (done < rounds * SERIES_MAX && self.has_regression())
    }

    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.current.first().into_iter().flatten().filter_map(|(name, _)| self.row(name))
    }

    fn row<'a>(&self, name: &'a str) -> Option<Row<'a>> {
        let cost = |sample: &Sample| sample.iter().find(|row| row.0 == name).map(|row| row.1);
        let pairs = self.release.iter().zip(&self.current);
        let pairs = pairs.map(|(release, current)| cost(release).zip(cost(current)));
        let pairs: Vec<(Cost, Cost)> = pairs.collect::<Option<_>>()?;
        let median = |value: fn(Cost, Cost) -> f64| {
            let mut values: Vec<f64> = pairs.iter().map(|pair| value(pair.0, pair.1)).collect();
            values.sort_by(f64::total_cmp);
            values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
        };
        Some(Row {
            name,
            release: Duration::from_secs_f64(median(|release, _| release.time.as_secs_f64())),
            current: Duration::from_secs_f64(median(|_, current| current.time.as_secs_f64())),
            time_ratio: median(|release, current| current.time.div_duration_f64(release.time)),
            cpu_ratio: median(|release, current| current.cpu.div_duration_f64(release.cpu)),
        })
    }
}

/// The medians of one operation. Ratios are taken within each round, because the speed of a shared
/// machine changes between rounds by more than the limit.
struct Row<'a> {
    name: &'a str,
    release: Duration,
    current: Duration,
    time_ratio: f64,
    cpu_ratio: f64,
}

impl Row<'_> {
    fn is_regression(&self) -> bool {
        self.time_ratio > RATIO_MAX || self.cpu_ratio > RATIO_MAX
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounds = self.current.len();
        writeln!(f, "Medians of {rounds} rounds; load average {}\n", load_average())?;
        writeln!(f, "| Operation | Release | This build | Time ratio | CPU ratio |")?;
        writeln!(f, "|---|---|---|---|---|")?;
        for row in self.rows() {
            let mark = if row.is_regression() { " (regression)" } else { "" };
            let Row { name, release, current, time_ratio, cpu_ratio } = row;
            writeln!(
                f,
                "| {name}{mark} | {release:.1?} | {current:.1?} | {time_ratio:.2} | {cpu_ratio:.2} |"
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

    #[test]
    fn a_machine_that_slows_down_within_a_round_shows_no_regression() {
        let release = rounds(&[(100, 100), (100, 100), (150, 150)]);
        let current = rounds(&[(100, 100), (150, 150), (150, 150)]);
        assert!(!Comparison { release, current }.has_regression());
    }

    #[test]
    fn a_regression_is_measured_in_three_series_and_its_absence_in_one() {
        for (cost, expected) in [(100, 5), (120, 15)] {
            let after = |count| Comparison {
                release: rounds(&vec![(100, 100); count]),
                current: rounds(&vec![(cost, cost); count]),
            };
            assert_eq!((0..20).find(|count| !after(*count).is_incomplete(5)), Some(expected));
        }
    }
}
