//! Reads the limits that the kernel enforces on a pod's default container, on cgroup v1 or v2.

use std::fs;

use boss_proto::{containers::default_status, v1};

/// The memory limit in bytes; `None` unless the container runs with one.
#[must_use]
pub fn memory_limit(pod: &v1::Pod) -> Option<u64> {
    read(pod, "memory", "limit_in_bytes").filter(|bytes| *bytes < 1 << 62)
}

/// The CPU limit in millicores; `None` unless the container runs with one.
#[must_use]
pub fn cpu_limit(pod: &v1::Pod) -> Option<u64> {
    read(pod, "cpu", "cfs_quota_us").map(|quota| quota / 100)
}

fn read(pod: &v1::Pod, controller: &str, v1_setting: &str) -> Option<u64> {
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", default_status(pod)?.pid)).ok()?;
    groups.lines().find_map(|line| {
        let (hierarchy, path) = line.split_once(':')?.1.split_once(':')?;
        let setting = if hierarchy.is_empty() { "max" } else { v1_setting };
        let file = format!("/sys/fs/cgroup/{hierarchy}{path}/{controller}.{setting}");
        fs::read_to_string(file).ok()?.split_whitespace().next()?.parse().ok()
    })
}
