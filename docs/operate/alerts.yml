# Prometheus alerting rules. The table of alerts in metrics.md is generated from this file.
#
#   rule_files: [boss-alerts.yml]
#   scrape_configs:
#   - job_name: boss
#     scrape_interval: 15s
#     static_configs: [{targets: ["server-1:7402", "server-2:7402", "server-3:7402"]}]
#
# `summary` says what is wrong and `description` what to do. `severity: critical` means that something is failing now.
groups:
- name: boss
  rules:
  - alert: BossServerDown
    expr: up{job="boss"} == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: a server is down
      description: check the last line of its log
  - alert: BossNoLeader
    expr: max(boss_raft_has_leader) == 0
    for: 10s
    labels: {severity: critical}
    annotations:
      summary: the cluster has no leader
      description: writes fail; check that a majority of servers is up and connected
  - alert: BossLeaderChanges
    expr: increase(boss_raft_leader_changes_total[10m]) > 3
    labels: {severity: warning}
    annotations:
      summary: frequent leader changes
      description: the disk or network is slow; use a slower election profile
      manual: ../get-started/install.md#sizes
  - alert: BossServerOutOfTouch
    expr: boss_raft_has_leader == 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: a server cannot reach the leader
      description: it serves no reads; check its network and certificates
  - alert: BossLogDiskSlow
    expr: histogram_quantile(0.99, rate(boss_raft_log_sync_seconds_bucket[5m])) > 0.1
    labels: {severity: warning}
    annotations:
      summary: slow fsync on the Raft log
      description: every write waits for it; check the disk
  - alert: BossServerBehind
    expr: max(boss_raft_applied_index) - min(boss_raft_applied_index) > 10000
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: a server is lagging
      description: it is replaying the log, or is too slow
  - alert: BossProposalsPileUp
    expr: boss_server_queue_in_flight{queue="writes"} > 700
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: many writes in flight
      description: writes queue from 768 of one caller, or 1,024 in total; find the busiest writer
  - alert: BossProposalsLost
    expr: rate(boss_raft_proposals_failed_total{reason="timeout"}[5m]) > 0
    labels: {severity: critical}
    annotations:
      summary: proposals time out
      description: the leader has lost its quorum
  - alert: BossCallersRefused
    expr: rate(boss_server_queue_refused_total[5m]) > 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: requests are rejected
      description: the server is overloaded; rejected deletes point to a runaway client
  - alert: BossCallersWait
    expr: histogram_quantile(0.99, rate(boss_server_queue_wait_seconds_bucket[5m])) > 0.5
    labels: {severity: warning}
    annotations:
      summary: requests are queued
      description: an early sign of overload
  - alert: BossConnectionsRefused
    expr: increase(boss_server_connections_refused_total[5m]) > 0
    labels: {severity: warning}
    annotations:
      summary: connections are refused
      description: a client opens one for each call (bound `source`), or there are too few servers
  - alert: BossAuditIncomplete
    expr: boss_server_audit_failing > 0 or increase(boss_server_audit_dropped_total[5m]) > 0
    labels: {severity: critical}
    annotations:
      summary: audit records are being lost
      description: the audit log's disk is full or too slow
  - alert: BossApplyPanicked
    expr: increase(boss_raft_apply_panics_total[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: apply panicked
      description: this is a bug in Boss; keep the log and snapshot, and report it
  - alert: BossStoreFails
    expr: increase(boss_raft_store_failures_total[1h]) > 0
    labels: {severity: warning}
    annotations:
      summary: the state store cannot be written
      description: check the disk under `data/state`; the next start will be slow
  - alert: BossStatesDiffer
    expr: boss_raft_states_differ == 1 or boss_raft_state_replaced == 1
    labels: {severity: critical}
    annotations:
      summary: server states have diverged
      description: a server whose state differs from the majority's replaces it with theirs
      manual: troubleshooting.md#the-servers-states-differ
  - alert: BossStrangersCall
    expr: rate(boss_server_calls_unauthenticated_total[5m]) > 1
    labels: {severity: warning}
    annotations:
      summary: authentication failures
      description: expired credentials, or an attack
  - alert: BossStrangePeers
    expr: increase(boss_raft_peer_calls_refused_total[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: peer calls are refused
      description: a server of another cluster is calling, or a removed one is still running
  - alert: BossOldClusterRuns
    expr: increase(boss_server_calls_of_newer_incarnation_total[10m]) > 0
    labels: {severity: critical}
    annotations:
      summary: a server from before a restore is running
      description: the cluster was restored elsewhere; shut this server down permanently
      manual: backup-and-restore.md#restore
  - alert: BossWatchesExpire
    expr: rate(boss_server_watches_expired_total[10m]) > 1
    labels: {severity: warning}
    annotations:
      summary: watches expire
      description: watchers are too slow, or disconnected for longer than the history reaches
  - alert: BossDiskFull
    expr: boss_raft_disk_full == 1
    labels: {severity: critical}
    annotations:
      summary: the disk is full
      description: the server accepts no writes until you free space
      manual: troubleshooting.md#a-full-disk
  - alert: BossDiskFillsUp
    expr: boss_raft_disk_free_bytes < 2e9
    labels: {severity: warning}
    annotations:
      summary: the disk is almost full
      description: free space before writes are refused
      manual: troubleshooting.md#a-full-disk
  - alert: BossClockOff
    expr: abs(boss_raft_clock_offset_seconds) > 0.5
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: clock skew
      description: fix time synchronization; from 1 s of skew this server does not lead
  - alert: BossCertificateEnds
    expr: boss_server_certificate_expiry_timestamp_seconds - time() < 3 * 86400
    labels: {severity: warning}
    annotations:
      summary: a server certificate expires soon
      description: run `bossctl certs status` to see why it is not renewed
  - alert: BossNodeCertificateEnds
    # 0 means that there is no node.
    expr: (boss_server_node_certificates_first_expiry_timestamp_seconds > 0) - time() < 86400
    labels: {severity: warning}
    annotations:
      summary: a node certificate expires soon
      description: the node is offline, or no server has the CA key
  - alert: BossAuthorityEnds
    expr: boss_server_authorities_first_expiry_timestamp_seconds - time() < 30 * 86400
    labels: {severity: warning}
    annotations:
      summary: a CA expires soon
      description: all its certificates expire with it; rotate the CA
      manual: certificates.md#rotate-the-ca
  - alert: BossMemory
    expr: boss_server_resident_bytes > 0.8 * boss_server_memory_bytes
    labels: {severity: warning}
    annotations:
      summary: memory usage is high
      description: compare the metrics for objects, watches and connections
  - alert: BossDescriptors
    expr: boss_server_open_files > 0.8 * boss_server_open_files_allowed
    labels: {severity: warning}
    annotations:
      summary: file descriptors are running out
      description: raise the limit, or find the client that leaves connections open
  - alert: BossPromiseBroken
    expr: increase(boss_verify_runs_total{verdict="invalid"}[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: a consistency check failed
      description: the canary (`bossctl verify --canary`) found an invalid history; report it
