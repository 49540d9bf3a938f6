//! The name, kind, unit, labels and help text of every Boss metric.
//!
//! Code that updates a metric for every request, write or read should cache its handle, because the
//! lookup costs more than the update.

/// Declares a constant for each metric's name, and `ALL` with their definitions. A metric's doc
/// comment is its help text.
macro_rules! define {
    ($(
        $(#[doc = $help:literal])+
        $kind:ident $constant:ident: $unit:ident = $name:literal $(, by $($label:literal),+)?;
    )+) => {
        $(
            $(#[doc = $help])+
            pub const $constant: &str = $name;
        )+

        /// The definitions of all metrics in this module.
        pub const ALL: &[$crate::telemetry::Definition] = &[$(
            $crate::telemetry::Definition {
                name: $constant,
                kind: $crate::telemetry::Kind::$kind,
                unit: ::metrics::Unit::$unit,
                labels: &[$($($label),+)?],
                // Each line of a comment begins with a space.
                help: concat!($($help),+).trim_ascii_start(),
            }
        ),+];
    };
}

/// Metrics of consensus and the registry, exported by every server.
pub mod raft {
    define! {
        /// Duration of one fsync of the log.
        Histogram LOG_SYNC_SECONDS: Seconds = "boss_raft_log_sync_seconds";
        /// Records that shared one sync of the log.
        Histogram LOG_BATCH_RECORDS: Count = "boss_raft_log_batch_records";
        /// Bytes written to the log.
        Counter LOG_BYTES_WRITTEN: Bytes = "boss_raft_log_written_bytes_total";
        /// Entries read from disk because they were evicted from the cache.
        Counter LOG_ENTRIES_READ_FROM_DISK: Count = "boss_raft_log_entries_read_from_disk_total";
        /// Size of the log's files, preallocated space included.
        Gauge LOG_BYTES: Bytes = "boss_raft_log_bytes";
        /// Index up to which the log is purged: a server that is further behind needs a snapshot.
        Gauge LOG_PURGED_INDEX: Count = "boss_raft_log_purged_index";
        /// Pending proposals on the leader, including those whose callers have disconnected.
        Gauge PROPOSALS_IN_FLIGHT: Count = "boss_raft_proposals_in_flight";
        /// Proposals that were committed and applied, on the leader.
        Counter PROPOSALS_COMMITTED: Count = "boss_raft_proposals_committed_total";
        /// Proposals without an outcome, by reason: busy, disk_full, too_large, not_leader, timeout or stopping.
        Counter PROPOSALS_FAILED: Count = "boss_raft_proposals_failed_total", by "reason";
        /// Proposals rejected because too many are pending, or disks are full.
        Counter PROPOSALS_REFUSED: Count = "boss_raft_proposals_refused_total";
        /// Time from a proposal to its outcome, including the log write, replication and apply.
        Histogram PROPOSAL_SECONDS: Seconds = "boss_raft_proposal_seconds";
        /// Rounds that confirmed reads with a majority.
        Counter READ_ROUNDS: Count = "boss_raft_read_rounds_total";
        /// Reads that shared one confirmation round.
        Histogram READ_ROUND_READS: Count = "boss_raft_read_round_reads";
        /// Time of one confirmation round.
        Histogram READ_ROUND_SECONDS: Seconds = "boss_raft_read_round_seconds";
        /// Linearizable reads served.
        Counter READS: Count = "boss_raft_linearizable_reads_total";
        /// Times that a matching event woke a watcher.
        Counter WATCHERS_WOKEN: Count = "boss_raft_watchers_woken_total";
        /// The current term.
        Gauge TERM: Count = "boss_raft_term";
        /// 1 on the leader, 0 elsewhere.
        Gauge IS_LEADER: Count = "boss_raft_is_leader";
        /// 1 while this server has a leader, else 0.
        Gauge HAS_LEADER: Count = "boss_raft_has_leader";
        /// Leader elections seen by this server, including re-elections of the same leader.
        Counter LEADER_CHANGES: Count = "boss_raft_leader_changes_total";
        /// Index of the last applied entry.
        Gauge APPLIED_INDEX: Count = "boss_raft_applied_index";
        /// The apply version in effect; rises once every server supports the next one.
        Gauge APPLY_VERSION: Count = "boss_raft_apply_version";
        /// Operations applied, including rejected ones.
        Counter OPERATIONS_APPLIED: Count = "boss_raft_operations_applied_total";
        /// Time to apply one batch of entries to the registry in memory.
        Histogram APPLY_SECONDS: Seconds = "boss_raft_apply_seconds";
        /// Operations discarded because applying them panicked.
        Counter APPLY_PANICS: Count = "boss_raft_apply_panics_total";
        /// Comparisons of the servers' states by the leader, by verdict: agreed, odd, no-majority or unknown.
        Counter HASH_CHECKS: Count = "boss_raft_hash_checks_total", by "verdict";
        /// 1 on the leader while the servers' states differ, and on a server whose state differs from the majority's.
        Gauge STATES_DIFFER: Count = "boss_raft_states_differ";
        /// 1 if this process started with another server's state because its own differed.
        Gauge STATE_REPLACED: Count = "boss_raft_state_replaced";
        /// Batches written to the registry's backing store.
        Counter STORE_WRITES: Count = "boss_raft_store_writes_total";
        /// Index of the last entry in the registry's backing store.
        Gauge STORE_INDEX: Count = "boss_raft_store_index";
        /// Times that changes arrived faster than the backing store could write them.
        Counter STORE_OVERFLOWS: Count = "boss_raft_store_overflows_total";
        /// Rewrites of the registry's backing store.
        Counter STORE_REWRITES: Count = "boss_raft_store_rewrites_total", by "reason";
        /// Failed writes to the registry's backing store; they are retried.
        Counter STORE_FAILURES: Count = "boss_raft_store_failures_total";
        /// Batches of entries that are applied in memory but not yet written to the store.
        Gauge STORE_LAG_BATCHES: Count = "boss_raft_store_lag_batches";
        /// Size of the store's files.
        Gauge STORE_BYTES: Bytes = "boss_raft_store_bytes";
        /// Snapshots requested from the state machine.
        Counter SNAPSHOTS_TRIGGERED: Count = "boss_raft_snapshots_triggered_total";
        /// Time to build and sync one snapshot.
        Histogram SNAPSHOT_SECONDS: Seconds = "boss_raft_snapshot_seconds";
        /// Size of the last snapshot that this server built.
        Gauge SNAPSHOT_BYTES: Bytes = "boss_raft_snapshot_bytes";
        /// Snapshots from another server that replaced this server's state.
        Counter SNAPSHOTS_INSTALLED: Count = "boss_raft_snapshots_installed_total";
        /// Snapshot transfers from another server that were resumed after an interruption.
        Counter SNAPSHOTS_RESUMED: Count = "boss_raft_snapshots_resumed_total";
        /// Objects in the registry.
        Gauge OBJECTS: Count = "boss_raft_objects";
        /// The registry's revision, as applied on this server.
        Gauge REVISION: Count = "boss_raft_revision";
        /// Peer requests that were rejected.
        Counter PEER_CALLS_REFUSED: Count = "boss_raft_peer_calls_refused_total";
        /// Round trip of a heartbeat to another server.
        Histogram PEER_ROUND_TRIP_SECONDS: Seconds = "boss_raft_peer_round_trip_seconds", by "peer";
        /// Free bytes on the file system of the data directory or the log, whichever has less, excluding the reserve.
        Gauge DISK_FREE_BYTES: Bytes = "boss_raft_disk_free_bytes";
        /// 1 while free disk space is below the reserve and this server rejects writes, else 0.
        Gauge DISK_FULL: Count = "boss_raft_disk_full";
        /// Append requests from the leader that were refused because the disk is full.
        Counter APPENDS_REFUSED: Count = "boss_raft_appends_refused_total";
        /// Snapshots that were postponed for lack of disk space.
        Counter SNAPSHOTS_POSTPONED: Count = "boss_raft_snapshots_postponed_total";
        /// How far this server's wall clock is ahead of the voters' median; 0 if it is not known.
        Gauge CLOCK_OFFSET_SECONDS: Seconds = "boss_raft_clock_offset_seconds";
    }
}

/// Metrics of the API and the process, exported by every server.
pub mod server {
    define! {
        /// Writes forwarded to the leader.
        Counter WRITES_FORWARDED: Count = "boss_server_writes_forwarded_total";
        /// Writes that were admitted again because the objects that admission read had changed.
        Counter WRITES_READMITTED: Count = "boss_server_writes_readmitted_total";
        /// Requests by method and gRPC code.
        Counter CALLS: Count = "boss_server_calls_total", by "method", "code";
        /// Time from request to response, or to the start of a stream, by method and gRPC code.
        Histogram CALL_SECONDS: Seconds = "boss_server_call_seconds", by "method", "code";
        /// Requests that failed authentication.
        Counter CALLS_UNAUTHENTICATED: Count = "boss_server_calls_unauthenticated_total";
        /// Requests rejected because the client has seen a newer incarnation of the cluster: this
        /// server predates a restore.
        Counter CALLS_OF_NEWER_INCARNATION: Count = "boss_server_calls_of_newer_incarnation_total";
        /// Queued requests, by queue and priority level.
        Gauge QUEUE_DEPTH: Count = "boss_server_queue_depth", by "queue", "level";
        /// Requests being executed, by queue.
        Gauge QUEUE_IN_FLIGHT: Count = "boss_server_queue_in_flight", by "queue";
        /// Time that requests waited in a queue, by queue and priority level.
        Histogram QUEUE_WAIT_SECONDS: Seconds = "boss_server_queue_wait_seconds", by "queue", "level";
        /// Requests rejected because the queue was full, by queue and priority level.
        Counter QUEUE_REFUSED: Count = "boss_server_queue_refused_total", by "queue", "level";
        /// Open connections, by listener.
        Gauge CONNECTIONS_OPEN: Count = "boss_server_connections_open", by "listener";
        /// Connections refused at a connection limit, by listener and limit.
        Counter CONNECTIONS_REFUSED: Count = "boss_server_connections_refused_total", by "listener", "bound";
        /// Open watches.
        Gauge WATCHES_OPEN: Count = "boss_server_watches_open";
        /// Watches refused because there were too many, in total or for one subject.
        Counter WATCHES_REFUSED: Count = "boss_server_watches_refused_total";
        /// Watches that ended because their revision was compacted.
        Counter WATCHES_EXPIRED: Count = "boss_server_watches_expired_total";
        /// Events sent to watchers.
        Counter WATCH_EVENTS: Count = "boss_server_watch_events_total";
        /// Number of revisions that a watcher was behind when it read its next events.
        Histogram WATCH_LAG_REVISIONS: Count = "boss_server_watch_lag_revisions";
        /// Depth of a controller's work queue, on the leader.
        Gauge CONTROLLER_WAITING: Count = "boss_server_controller_waiting", by "controller";
        /// Age of the oldest item in a controller's work queue.
        Gauge CONTROLLER_LAG_SECONDS: Seconds = "boss_server_controller_lag_seconds", by "controller";
        /// CPU time used so far by a serial stage: apply, log, watch-fanout or a controller.
        Gauge STAGE_CPU_SECONDS: Seconds = "boss_server_stage_cpu_seconds", by "stage";
        /// Requests in the scheduler's queue, on the leader.
        Gauge POD_QUEUE_WAITING: Count = "boss_server_pod_queue_waiting", by "namespace";
        /// Time from entering the scheduler's queue to admission.
        Histogram POD_QUEUE_WAIT_SECONDS: Seconds = "boss_server_pod_queue_wait_seconds";
        /// Requests that left the queue without admission: QueueTimeout, ClientGone, Unschedulable or Deadlock.
        Counter POD_QUEUE_DROPPED: Count = "boss_server_pod_queue_dropped_total", by "reason";
        /// Pods hibernated for a namespace below its guaranteed share.
        Counter POD_QUEUE_RECLAIMED: Count = "boss_server_pod_queue_reclaimed_total";
        /// Nodes by state, on the leader: ready, not_ready or lost.
        Gauge NODES: Count = "boss_server_nodes", by "state";
        /// Lost nodes whose pods are not evicted yet because many nodes are lost, on the leader.
        Gauge NODES_AWAITING_EVICTION: Count = "boss_server_nodes_awaiting_eviction";
        /// Pods evicted from lost or tainted nodes.
        Counter PODS_EVICTED: Count = "boss_server_pods_evicted_total";
        /// Expiry time of this server's certificate, in seconds since the epoch.
        Gauge CERTIFICATE_EXPIRY: Seconds = "boss_server_certificate_expiry_timestamp_seconds", by "certificate";
        /// 1 while this server serves no clients because its certificate was revoked.
        Gauge CERTIFICATE_REVOKED: Count = "boss_server_certificate_revoked";
        /// The earliest expiry among the nodes' current certificates, in seconds since the epoch.
        Gauge NODE_CERTIFICATES_EXPIRY: Seconds = "boss_server_node_certificates_first_expiry_timestamp_seconds";
        /// The earliest expiry among the CAs that this server trusts, in seconds since the epoch.
        Gauge AUTHORITIES_EXPIRY: Seconds = "boss_server_authorities_first_expiry_timestamp_seconds";
        /// 1 while this server cannot use its bucket.
        Gauge BUCKET_FAILING: Count = "boss_server_bucket_failing";
        /// Time of the newest backup in the bucket, in seconds since the epoch, on the leader.
        Gauge BACKUP_TIMESTAMP: Seconds = "boss_server_last_backup_timestamp_seconds";
        /// Records written to the audit log.
        Counter AUDIT_RECORDS: Count = "boss_server_audit_records_total";
        /// Audit records dropped because the disk was full or slow.
        Counter AUDIT_DROPPED: Count = "boss_server_audit_dropped_total";
        /// Life cycle events that this server could not write. It fetches them from another server.
        Counter LIFECYCLE_DROPPED: Count = "boss_server_lifecycle_events_dropped_total";
        /// 1 while the audit log cannot be written.
        Gauge AUDIT_FAILING: Count = "boss_server_audit_failing";
        /// Resident memory of the process.
        Gauge RESIDENT_BYTES: Bytes = "boss_server_resident_bytes";
        /// Open file descriptors of the process, connections included.
        Gauge OPEN_FILES: Count = "boss_server_open_files";
        /// Memory available to the process: the machine's, or its cgroup limit if that is lower.
        Gauge MEMORY_BYTES: Bytes = "boss_server_memory_bytes";
        /// The process's limit on open file descriptors.
        Gauge OPEN_FILES_ALLOWED: Count = "boss_server_open_files_allowed";
        /// Running tasks of the process.
        Gauge TASKS: Count = "boss_server_tasks";
    }
}

/// Metrics of the agent, exported by nodes that set `metrics.listen`.
pub mod node {
    define! {
        /// Images that containers needed, by result: hit (all layers were on the node), miss or error.
        Counter IMAGE_REQUESTS: Count = "boss_node_image_requests_total", by "result";
        /// Uncompressed content of lazily loaded images that the node has fetched, by cause: read, prefetch or completion.
        Counter IMAGE_FETCHED_BYTES: Bytes = "boss_node_image_fetched_bytes_total", by "cause";
        /// Time for which a read waited for content of a lazily loaded image.
        Histogram IMAGE_MISS_SECONDS: Seconds = "boss_node_image_miss_seconds";
        /// Compressed bytes of indexed images that the node has read, by source: local, peer, relay or bucket.
        Counter IMAGE_CONTENT_BYTES: Bytes = "boss_node_image_content_bytes_total", by "source";
        /// Duration of each successful phase of a container's start: volumes, image, network, create and start.
        Histogram START_PHASE_SECONDS: Seconds = "boss_node_start_phase_seconds", by "class", "phase";
        /// Containers that the agent has started again, as counted by their `restartCount`.
        Counter CONTAINER_RESTARTS: Count = "boss_node_container_restarts_total";
        /// Failed operations of a provider: create, start, stop, suspend, resume, snapshot, hibernate, resize or remove.
        Counter PROVIDER_ERRORS: Count = "boss_node_provider_errors_total", by "provider", "operation";
        /// Running containers of all classes, as of the latest usage sample.
        Gauge SANDBOXES: Count = "boss_node_sandboxes";
        /// Time to sample the usage of the node and its pods.
        Histogram SAMPLING_SECONDS: Seconds = "boss_node_sampling_seconds";
        /// Memory that pods can still take, including what idle sandboxes can give up.
        Gauge MEMORY_AVAILABLE: Bytes = "boss_node_memory_available_bytes";
        /// Memory that the agent has reclaimed from idle and suspended sandboxes.
        Counter MEMORY_RECLAIMED: Bytes = "boss_node_memory_reclaimed_bytes_total";
        /// Container starts that were delayed because memory was short.
        Counter DELAYED_STARTS: Count = "boss_node_delayed_starts_total";
    }
}

/// Metrics of `bossctl verify --canary`.
pub mod verify {
    define! {
        /// Verifications, by verdict.
        Counter RUNS: Count = "boss_verify_runs_total", by "verdict";
        /// Client operations, by outcome.
        Counter OPERATIONS: Count = "boss_verify_operations_total", by "end";
        /// 1 while the last verification was valid, else 0.
        Gauge LAST_VALID: Count = "boss_verify_last_run_valid";
        /// End time of the last verification, in seconds since the epoch.
        Gauge LAST_END: Seconds = "boss_verify_last_run_end_timestamp_seconds";
        /// Latency of the last verification's operations, by kind and quantile.
        Gauge LATENCY_SECONDS: Seconds = "boss_verify_latency_seconds", by "operation", "quantile";
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{node, raft, server, verify};
    use crate::telemetry::Definition;

    const PAGE: &str = concat!(
        include_str!("../../docs/operate/metrics.md"),
        include_str!("../../docs/reference/metrics.md")
    );

    fn all() -> impl Iterator<Item = &'static Definition> {
        [raft::ALL, server::ALL, node::ALL, verify::ALL].into_iter().flatten()
    }

    #[test]
    fn metric_names_are_unique() {
        let names: BTreeSet<&str> = all().map(|metric| metric.name).collect();
        assert_eq!(names.len(), all().count());
    }

    #[test]
    fn metric_names_have_the_right_prefix_and_unit_suffix() {
        let groups = [
            ("boss_raft_", raft::ALL),
            ("boss_server_", server::ALL),
            ("boss_node_", node::ALL),
            ("boss_verify_", verify::ALL),
        ];
        for (prefix, group) in groups {
            let problems: Vec<String> =
                group.iter().filter_map(|metric| metric.problem(prefix)).collect();
            assert_eq!(problems, Vec::<String>::new());
        }
    }

    #[test]
    fn the_metrics_page_has_exactly_one_row_per_metric() {
        for metric in all() {
            let labels: Vec<String> =
                metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let name = metric.name;
            let kind = metric.kind.as_str();
            let labels = labels.join(", ");
            let row = format!("| `{name}` | {kind} | {labels} | {} |", metric.help);
            assert!(
                PAGE.lines().any(|line| line == row),
                "docs/reference/metrics.md needs this row:\n{row}"
            );
        }
        let rows = PAGE.lines().filter(|line| line.starts_with("| `boss_")).count();
        assert_eq!(
            rows,
            all().count(),
            "docs/reference/metrics.md has a duplicate row, or a row for an unknown metric"
        );
    }

    #[test]
    fn the_metrics_page_mentions_only_existing_metrics() {
        let names: BTreeSet<&str> = all().map(|metric| metric.name).collect();
        let words = PAGE.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
        let mentioned = words
            .filter(|word| word.starts_with("boss_"))
            .map(|word| word.trim_end_matches("_bucket"));
        assert_eq!(
            mentioned.filter(|name| !names.contains(name)).collect::<Vec<&str>>(),
            Vec::<&str>::new()
        );
    }
}
