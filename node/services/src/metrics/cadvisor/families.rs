//! The cAdvisor metrics that nodes export.

use boss_sandbox::cgroup::{CPU_PERIOD_US, cpu_shares, quota_us};

use super::Target;

/// One metric. It is a counter if its name ends in `_total`, and otherwise a gauge.
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) labels: LabelSet,
    /// Returns `None` if the metric does not apply to the target.
    pub(super) value: fn(&Target) -> Option<f64>,
}

/// The labels of a metric.
pub(super) enum LabelSet {
    /// Those of the container.
    Container,
    /// Those of the container, and `cpu`.
    Cpu,
    /// Those of the container, and `device`.
    Disk,
    /// Those of the pod, and `interface`.
    Network,
}

pub(super) static FAMILIES: &[Family] = &[
    Family {
        name: "container_cpu_usage_seconds_total",
        help: "CPU time used.",
        labels: LabelSet::Cpu,
        value: |target| Some(target.usage.cpu_time.as_secs_f64()),
    },
    Family {
        name: "container_cpu_cfs_periods_total",
        help: "CFS periods in which it was runnable.",
        labels: LabelSet::Container,
        value: |target| target.if_cpu_limited(target.usage.totals.cpu_periods),
    },
    Family {
        name: "container_cpu_cfs_throttled_periods_total",
        help: "CFS periods in which it reached its CPU limit.",
        labels: LabelSet::Container,
        value: |target| target.if_cpu_limited(target.usage.totals.cpu_throttled_periods),
    },
    Family {
        name: "container_cpu_cfs_throttled_seconds_total",
        help: "Time spent waiting at the CPU limit.",
        labels: LabelSet::Container,
        value: |target| {
            Some(target.if_cpu_limited(target.usage.totals.cpu_throttled_micros)? / 1e6)
        },
    },
    Family {
        name: "container_memory_working_set_bytes",
        help: "Memory without the inactive file cache.",
        labels: LabelSet::Container,
        value: |target| Some(target.usage.memory_bytes as f64),
    },
    Family {
        name: "container_memory_usage_bytes",
        help: "Memory with all file cache.",
        labels: LabelSet::Container,
        value: |target| Some(target.usage.memory.total_bytes as f64),
    },
    Family {
        name: "container_memory_rss",
        help: "Anonymous memory, in bytes.",
        labels: LabelSet::Container,
        value: |target| Some(target.usage.memory.rss_bytes as f64),
    },
    Family {
        name: "container_memory_cache",
        help: "File cache, in bytes.",
        labels: LabelSet::Container,
        value: |target| Some(target.usage.memory.cache_bytes as f64),
    },
    Family {
        name: "container_fs_reads_bytes_total",
        help: "Bytes read from disks.",
        labels: LabelSet::Disk,
        value: |target| Some(target.usage.totals.disk_read_bytes as f64),
    },
    Family {
        name: "container_fs_writes_bytes_total",
        help: "Bytes written to disks.",
        labels: LabelSet::Disk,
        value: |target| Some(target.usage.totals.disk_write_bytes as f64),
    },
    Family {
        name: "container_fs_reads_total",
        help: "Disk read operations.",
        labels: LabelSet::Disk,
        value: |target| Some(target.usage.disk_reads? as f64),
    },
    Family {
        name: "container_fs_writes_total",
        help: "Disk write operations.",
        labels: LabelSet::Disk,
        value: |target| Some(target.usage.disk_writes? as f64),
    },
    Family {
        name: "container_network_receive_bytes_total",
        help: "Incoming bytes.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_receive?.bytes as f64),
    },
    Family {
        name: "container_network_receive_packets_total",
        help: "Incoming packets.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_receive?.packets as f64),
    },
    Family {
        name: "container_network_receive_errors_total",
        help: "Incoming packets with errors.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_receive?.errors as f64),
    },
    Family {
        name: "container_network_receive_packets_dropped_total",
        help: "Incoming packets that were dropped.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_receive?.dropped_packets as f64),
    },
    Family {
        name: "container_network_transmit_bytes_total",
        help: "Outgoing bytes.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_transmit?.bytes as f64),
    },
    Family {
        name: "container_network_transmit_packets_total",
        help: "Outgoing packets.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_transmit?.packets as f64),
    },
    Family {
        name: "container_network_transmit_errors_total",
        help: "Outgoing packets with errors.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_transmit?.errors as f64),
    },
    Family {
        name: "container_network_transmit_packets_dropped_total",
        help: "Outgoing packets that were dropped.",
        labels: LabelSet::Network,
        value: |target| Some(target.usage.totals.network_transmit?.dropped_packets as f64),
    },
    Family {
        name: "container_spec_cpu_period",
        help: "The CFS period, in microseconds.",
        labels: LabelSet::Container,
        value: |target| target.limits().map(|_| CPU_PERIOD_US as f64),
    },
    Family {
        name: "container_spec_cpu_quota",
        help: "The CPU limit, in microseconds per period.",
        labels: LabelSet::Container,
        value: |target| Some(quota_us(target.limits()?.cpu_millis_max?) as f64),
    },
    Family {
        name: "container_spec_cpu_shares",
        help: "The CPU request, at 1024 per core.",
        labels: LabelSet::Container,
        value: |target| Some(cpu_shares(target.limits()?) as f64),
    },
    Family {
        name: "container_spec_memory_limit_bytes",
        help: "The memory limit, or 0.",
        labels: LabelSet::Container,
        value: |target| Some(target.limits()?.memory_bytes_max.unwrap_or(0) as f64),
    },
    Family {
        name: "container_start_time_seconds",
        help: "The Unix time of the start.",
        labels: LabelSet::Container,
        value: |target| Some((target.info.as_ref()?.started_at_us / 1_000_000) as f64),
    },
    Family {
        name: "container_last_seen",
        help: "The Unix time of the latest sample.",
        labels: LabelSet::Container,
        value: |target| Some((target.unix_millis / 1_000) as f64),
    },
];
