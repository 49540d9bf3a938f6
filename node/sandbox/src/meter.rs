//! Meters the CPU time and memory of a sandbox for usage accounting. The monitor does this, because
//! it sees the sandbox's whole life, also while no agent runs. Nothing is taken from a guest.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    cgroup::{self, Cgroup},
    files::{self, Plan},
};

/// The file in the sandbox's directory that holds its latest [`Reading`].
pub const FILE: &str = "usage.json";
/// The file is padded to one sector and overwritten in place, which also works on a full disk.
const FILE_BYTES: usize = 512;
/// The interval is half the sandbox's age, within these limits, so that short-lived sandboxes get
/// several samples and long-lived ones cost little.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// A sandbox that uses at most this share of a core is idle. Few programs use no CPU time at all,
/// because most have timers.
const IDLE_CPU_PERCENT: u32 = 1;
/// A monitor wakes less often for a sandbox that was idle between its last two samples.
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The file in which a shim leaves the sandbox's final CPU time, in microseconds.
const FINAL_CPU_FILE: &str = "final-cpu.json";

/// Saves the CPU time for the meter, if an external runtime is about to remove the cgroups.
pub fn save_final_cpu(dir: &Path, groups: &[Cgroup]) {
    if let Some(usage) = cgroup::usage(groups) {
        // Without the file, the meter keeps its previous sample.
        let _ = files::write_without_sync(dir, FINAL_CPU_FILE, &usage.cpu_time.as_micros());
    }
}

/// What a sandbox has consumed since its start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The pod's namespace; empty for a provider's trial sandbox.
    pub namespace: String,
    /// The start time, as Unix time in microseconds.
    pub started_at_us: u64,
    /// The time of the latest sample, as Unix time in microseconds.
    pub sampled_at_us: u64,
    /// The CPU time.
    pub cpu_micros: u64,
    /// The working set, integrated over time.
    pub memory_kib_seconds: u64,
    /// The kernel's peak of the memory usage, or else the largest sample.
    #[serde(default)]
    pub peak_memory_bytes: u64,
    /// The highest CPU usage between two samples.
    #[serde(default)]
    pub peak_cpu_millicores: u64,
}

/// The meter of the calling monitor's sandbox. Its `Duration`s are readings of the boot clock.
pub(crate) struct Meter {
    dir: PathBuf,
    cgroups: Vec<Cgroup>,
    has_shim: bool,
    is_idle: bool,
    started: Duration,
    sampled: Duration,
    memory_bytes: Option<u64>,
    reading: Reading,
}

impl Meter {
    /// Performs no I/O, so that it does not delay the start.
    pub(crate) fn new(dir: &Path, plan: &Plan, started_at_us: u64, now: Duration) -> Self {
        let namespace = plan.spec.namespace.clone();
        Self {
            dir: dir.to_owned(),
            cgroups: plan.cgroups.clone(),
            has_shim: plan.shim.is_some(),
            is_idle: false,
            started: now,
            sampled: now,
            memory_bytes: None,
            reading: Reading { namespace, started_at_us, ..Reading::default() },
        }
    }

    /// Returns when the monitor must wake for the next sample.
    pub(crate) fn deadline(&self) -> Duration {
        self.due_at(if self.is_idle { IDLE_INTERVAL_MAX } else { INTERVAL_MAX })
    }

    fn due_at(&self, interval_max: Duration) -> Duration {
        let age = self.sampled.saturating_sub(self.started);
        self.sampled + (age / 2).clamp(INTERVAL_MIN, interval_max)
    }

    /// Takes a sample if one is due. An event such as an exec ends the longer idle interval.
    pub(crate) fn poll(&mut self, now: Duration, unix_micros: u64) {
        if now >= self.due_at(INTERVAL_MAX) {
            self.memory_bytes = None;
            self.sample(now, unix_micros);
        }
    }

    /// Takes the last sample. The processes have freed their memory by now, so the previous working
    /// set counts for the last interval.
    pub(crate) fn finish(&mut self, now: Duration, unix_micros: u64) {
        if self.has_shim
            && let Ok(Some(cpu_micros)) = files::read::<u64>(&self.dir, FINAL_CPU_FILE)
        {
            self.reading.cpu_micros = self.reading.cpu_micros.max(cpu_micros);
        }
        self.sample(now, unix_micros);
    }

    fn sample(&mut self, now: Duration, unix_micros: u64) {
        let Some(usage) = self.measure() else {
            self.sampled = now;
            return;
        };
        let memory_bytes = *self.memory_bytes.get_or_insert(usage.memory_bytes);
        let elapsed = now.saturating_sub(self.sampled);
        let byte_micros = u128::from(memory_bytes) * elapsed.as_micros();
        let kib_seconds = u64::try_from(byte_micros / 1024 / 1_000_000).unwrap_or(0);
        let cpu_micros = u64::try_from(usage.cpu_time.as_micros()).unwrap_or(0);
        let reading = &mut self.reading;
        reading.memory_kib_seconds = reading.memory_kib_seconds.saturating_add(kib_seconds);
        let cpu_used = Duration::from_micros(cpu_micros.saturating_sub(reading.cpu_micros));
        self.is_idle = cpu_used <= elapsed * IDLE_CPU_PERCENT / 100;
        let peak_bytes = cgroup::peak_memory_bytes(&self.cgroups).unwrap_or(usage.memory_bytes);
        reading.peak_memory_bytes = reading.peak_memory_bytes.max(peak_bytes);
        // The last interval can be too short for the resolution of the CPU time.
        let millicores = cpu_used.as_micros() / elapsed.max(INTERVAL_MIN).as_millis();
        reading.peak_cpu_millicores = reading.peak_cpu_millicores.max(millicores as u64);
        // An external runtime may already have removed the cgroups.
        reading.cpu_micros = reading.cpu_micros.max(cpu_micros);
        reading.sampled_at_us = unix_micros;
        self.sampled = now;
        // Readings are cumulative, so the next write makes up for a failed one.
        let _ = self.write();
    }

    fn measure(&mut self) -> Option<cgroup::Usage> {
        // The shim of an external runtime adds the cgroups to the plan once they exist.
        if self.cgroups.is_empty()
            && self.has_shim
            && let Ok(Some(plan)) = files::read::<Plan>(&self.dir, files::PLAN)
        {
            self.cgroups = plan.cgroups;
        }
        cgroup::usage(&self.cgroups).or_else(|| cgroup::descendants_usage(std::process::id()))
    }

    fn write(&self) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&self.reading)?;
        bytes.resize(bytes.len().max(FILE_BYTES), b' ');
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        options.open(self.dir.join(FILE))?.write_all(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_nearly_idle_sandbox_is_sampled_less_often_and_loses_no_cpu_time() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        fs::write(dir.join("memory.current"), "1024").unwrap();
        fs::write(dir.join("memory.stat"), "inactive_file 0").unwrap();
        let group =
            Cgroup { dir: dir.to_owned(), join: "cgroup.procs".into(), ..Cgroup::default() };
        let mut meter = Meter {
            dir: dir.to_owned(),
            cgroups: vec![group],
            has_shim: false,
            is_idle: false,
            started: Duration::ZERO,
            sampled: Duration::from_secs(600),
            memory_bytes: None,
            reading: Reading::default(),
        };
        for (cpu_micros, interval) in [(5_000_u64, IDLE_INTERVAL_MAX), (900_000, INTERVAL_MAX)] {
            fs::write(dir.join("cpu.stat"), format!("usage_usec {cpu_micros}")).unwrap();
            let now = meter.deadline();
            meter.poll(now, 0);
            assert_eq!((meter.reading.cpu_micros, meter.deadline()), (cpu_micros, now + interval));
        }
        assert_eq!(meter.reading.memory_kib_seconds, 75);
    }
}
