//! Detects resource pressure on this machine, so that new pods are scheduled elsewhere.

use std::{collections::BTreeMap, fs, path::Path};

use boss_proto::{intent::Pressure, v1::Condition};
use boss_sandbox::cgroup::Layout;
use pbjson_types::Timestamp;

use crate::machine::meminfo_bytes;

/// The pressure threshold of a resource is its total divided by this, capped by the limits below.
const THRESHOLD_DIVISOR: u64 = 20;
const DISK_BYTES_THRESHOLD_MAX: u64 = 1 << 30;
const INODES_THRESHOLD_MAX: u64 = 20_000;
const MEMORY_BYTES_THRESHOLD_MAX: u64 = 100 << 20;
const PROCESS_IDS_THRESHOLD_MAX: u64 = 1_000;
const MARGIN_BYTES_MAX: u64 = 16 << 20;
const MARGIN_INODES_MAX: u64 = 2_048;

/// The current pressure conditions, each with its message.
pub type Pressures = BTreeMap<Pressure, String>;

/// The free and total amounts of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Availability {
    free: u64,
    total: u64,
    /// The free amount that is enough on any machine, however large.
    threshold_max: u64,
}

impl Availability {
    fn threshold(self) -> u64 {
        (self.total / THRESHOLD_DIVISOR).min(self.threshold_max)
    }

    /// Whether the resource is short. A shortage only ends at 1.5 times the threshold, so that the
    /// condition does not flap with each pod.
    fn is_short(self, was_short: bool) -> bool {
        let threshold = self.threshold();
        self.total > 0 && self.free < if was_short { threshold + threshold / 2 } else { threshold }
    }
}

/// Measures the current pressures, given the previous ones. The disk is that of `state_dir`.
/// Memory that swapping can free counts as free.
#[must_use]
pub fn measure(
    state_dir: &Path,
    cgroups: &Layout,
    swappable_bytes: u64,
    previous: &Pressures,
) -> Pressures {
    let mut pressures = Pressures::new();
    let mut check =
        |pressure: Pressure, available: Option<Availability>, describe: fn(u64) -> String| {
            if let Some(availability) = available.filter(|availability_entry| {
                availability_entry.is_short(previous.contains_key(&pressure))
            }) {
                pressures.entry(pressure).or_insert_with(|| describe(availability.free));
            }
        };
    if let Some((space, inodes)) = disk(state_dir) {
        check(Pressure::Disk, Some(space), |free| {
            format!("the disk of the node's state directory is full: {} MiB are left", free >> 20)
        });
        check(Pressure::Disk, Some(inodes), |free| {
            format!("the disk of the node's state directory has {free} inodes left")
        });
    }
    check(Pressure::Memory, memory(), |free| format!("{} MiB of memory are left", free >> 20));
    check(Pressure::Memory, allocatable_memory(cgroups, swappable_bytes), |free| {
        format!("{} MiB of the allocatable memory are left", free >> 20)
    });
    check(Pressure::ProcessIds, process_ids(), |free| format!("{free} process ids are left"));
    pressures
}

/// The resource that a disk under pressure lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskShortage {
    /// The disk lacks space.
    Bytes {
        /// Pressure begins when less than this is free.
        threshold: u64,
    },
    /// The disk lacks only inodes.
    Inodes,
}

/// The shortage of the disk of `state_dir`, by the same thresholds as the condition DiskPressure.
#[must_use]
pub(crate) fn disk_shortage(state_dir: &Path, was_short: bool) -> Option<DiskShortage> {
    let (space, inodes) = disk(state_dir)?;
    if space.is_short(was_short) {
        return Some(DiskShortage::Bytes { threshold: space.threshold() });
    }
    inodes.is_short(was_short).then_some(DiskShortage::Inodes)
}

/// The number of bytes that must stay free on the disk of `state_dir` to avoid pressure.
#[must_use]
pub fn disk_threshold(state_dir: &Path) -> u64 {
    disk(state_dir).map_or(0, |(space, _)| space.threshold())
}

/// The space that must be freed on the disk of `dir` before Boss may write `bytes`; at least 1 if
/// inodes are short. Boss stays a margin above the thresholds, because its writers check only at
/// intervals.
#[must_use]
pub fn lacking_bytes(dir: &Path, bytes: u64) -> u64 {
    let lacking = |current: Availability, margin_max: u64, taken: u64| {
        let floor = current.threshold() + (current.threshold() / 4).min(margin_max);
        floor.saturating_add(taken).saturating_sub(current.free)
    };
    disk(dir).map_or(0, |(space, inodes)| {
        lacking(space, MARGIN_BYTES_MAX, bytes).max(lacking(inodes, MARGIN_INODES_MAX, 0).min(1))
    })
}

/// The availability of space and of inodes.
fn disk(state_dir: &Path) -> Option<(Availability, Availability)> {
    let disk = rustix::fs::statvfs(state_dir).ok()?;
    let space = Availability {
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
        total: disk.f_blocks.saturating_mul(disk.f_frsize),
        threshold_max: DISK_BYTES_THRESHOLD_MAX,
    };
    Some((
        space,
        Availability {
            free: disk.f_favail,
            total: disk.f_files,
            threshold_max: INODES_THRESHOLD_MAX,
        },
    ))
}

/// The memory that the host can give out without swapping.
pub fn host_memory_available() -> Option<u64> {
    Some(memory()?.free)
}

fn memory() -> Option<Availability> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    Some(Availability {
        free: meminfo_bytes(&meminfo, "MemAvailable:")?,
        total: meminfo_bytes(&meminfo, "MemTotal:")?,
        threshold_max: MEMORY_BYTES_THRESHOLD_MAX,
    })
}

/// The memory available under the combined limit of all pods. Pods can reach that limit while the
/// host's reserved memory is still free.
fn allocatable_memory(cgroups: &Layout, swappable_bytes: u64) -> Option<Availability> {
    let total = cgroups.memory_max()?;
    let free = total.saturating_sub(cgroups.memory_used()?) + swappable_bytes;
    Some(Availability { free, total, threshold_max: MEMORY_BYTES_THRESHOLD_MAX })
}

fn process_ids() -> Option<Availability> {
    let number = |path: &str| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let total = number("/proc/sys/kernel/pid_max")?.min(number("/proc/sys/kernel/threads-max")?);
    let used = threads(&fs::read_to_string("/proc/loadavg").ok()?)?;
    Some(Availability {
        free: total.saturating_sub(used),
        total,
        threshold_max: PROCESS_IDS_THRESHOLD_MAX,
    })
}

/// Parses the machine's thread count from /proc/loadavg: `0.20 0.18 0.12 1/80 11206`.
fn threads(loadavg: &str) -> Option<u64> {
    loadavg.split_whitespace().nth(3)?.split_once('/')?.1.parse().ok()
}

/// Updates the pressure conditions of the Node object. A condition that was never true is not
/// added.
pub fn write_conditions(conditions: &mut Vec<Condition>, pressures: &Pressures, now_seconds: i64) {
    for pressure in Pressure::ALL {
        let existing = conditions.iter_mut().find(|existing| existing.r#type == pressure.as_str());
        let message = pressures.get(pressure);
        let status = if message.is_some() { "True" } else { "False" };
        let is_changed =
            existing.as_ref().map_or(message.is_some(), |existing| existing.status != status);
        if !is_changed {
            // The amount changes constantly, so the message keeps the one from when the pressure
            // began.
            continue;
        }
        let condition = Condition {
            r#type: pressure.to_string(),
            status: status.to_owned(),
            reason: if message.is_some() { "RunsShort" } else { "HasEnough" }.to_owned(),
            message: message.cloned().unwrap_or_default(),
            last_transition_time: Some(Timestamp { seconds: now_seconds, nanos: 0 }),
            ..Condition::default()
        };
        match existing {
            Some(existing) => *existing = condition,
            None => conditions.push(condition),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_is_a_fraction_on_small_machines_and_a_fixed_amount_on_large_ones() {
        let availability = |free, total| Availability { free, total, threshold_max: 1_000 };
        for (free, total, was_short, is_short) in [
            (4, 100, false, true),
            (5, 100, false, false),
            (6, 100, true, true),
            (7, 100, true, false),
            (999, 1_000_000, false, true),
            (1_000, 1_000_000, false, false),
            (1_499, 1_000_000, true, true),
            // Some file systems report no inode count.
            (0, 0, false, false),
        ] {
            let actual = availability(free, total).is_short(was_short);
            assert_eq!(actual, is_short, "{free} of {total}, short before: {was_short}");
        }
    }

    #[test]
    fn conditions_are_written_when_they_begin_and_when_they_end() {
        let short = Pressures::from([(Pressure::Disk, "7 MiB".to_owned())]);
        let mut conditions = vec![Condition { r#type: "Ready".into(), ..Condition::default() }];
        write_conditions(&mut conditions, &Pressures::new(), 1);
        assert_eq!(conditions.len(), 1, "a condition that was never true is not added");
        write_conditions(&mut conditions, &short, 2);
        let summary = |conditions: &[Condition]| {
            let condition = &conditions[1];
            let transition_time = condition.last_transition_time.as_ref().unwrap().seconds;
            (
                condition.r#type.clone(),
                condition.status.clone(),
                condition.message.clone(),
                transition_time,
            )
        };
        let active = ("DiskPressure".to_owned(), "True".to_owned(), "7 MiB".to_owned(), 2);
        assert_eq!(summary(&conditions), active);
        write_conditions(
            &mut conditions,
            &Pressures::from([(Pressure::Disk, "6 MiB".to_owned())]),
            3,
        );
        assert_eq!(summary(&conditions), active, "a new amount does not change the condition");
        write_conditions(&mut conditions, &Pressures::new(), 4);
        let cleared = ("DiskPressure".to_owned(), "False".to_owned(), String::new(), 4);
        assert_eq!(summary(&conditions), cleared);
    }

    #[test]
    fn the_thread_count_is_read_from_loadavg() {
        assert_eq!(threads("0.20 0.18 0.12 1/80 11206\n"), Some(80));
        assert!(memory().is_some() && process_ids().is_some());
    }
}
