# Rules for Prometheus, one for each alarm that metrics.md tells of, whose table is made from this file.
#
#   rule_files: [boss-alerts.yml]
#   scrape_configs:
#   - job_name: boss
#     scrape_interval: 15s
#     static_configs: [{targets: ["server-1:7402", "server-2:7402", "server-3:7402"]}]
#
# `summary` says what is wrong and `description` what to do. With `severity: critical` something does not work now.
groups:
- name: boss
  rules:
  - alert: BossServerDown
    expr: up{job="boss"} == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: a server is down
      description: the last line of its log says why
  - alert: BossNoLeader
    expr: max(boss_raft_has_leader) == 0
    for: 10s
    labels: {severity: critical}
    annotations:
      summary: no leader
      description: "nothing can be written: is a majority up, and connected?"
  - alert: BossLeaderChanges
    expr: increase(boss_raft_leader_changes_total[10m]) > 3
    labels: {severity: warning}
    annotations:
      summary: leaders change
      description: slow disk or network, which a slower profile allows
      manual: ../get-started/install.md#sizes
  - alert: BossServerOutOfTouch
    expr: boss_raft_has_leader == 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: one server is out of touch
      description: "it serves no reads: its network or certificates"
  - alert: BossLogDiskSlow
    expr: histogram_quantile(0.99, rate(boss_raft_log_sync_seconds_bucket[5m])) > 0.1
    labels: {severity: warning}
    annotations:
      summary: the log's disk is slow
      description: every write waits for it
  - alert: BossServerBehind
    expr: max(boss_raft_applied_index) - min(boss_raft_applied_index) > 10000
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: a server is behind
      description: it replays, or is too slow
  - alert: BossProposalsPileUp
    expr: boss_server_queue_in_flight{queue="writes"} > 700
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: proposals pile up
      description: "one caller waits from 768 on, all from 1,024: who writes?"
  - alert: BossProposalsLost
    expr: rate(boss_raft_proposals_failed_total{reason="timeout"}[5m]) > 0
    labels: {severity: critical}
    annotations:
      summary: proposals are lost
      description: the leader lost its majority
  - alert: BossCallersRefused
    expr: rate(boss_server_queue_refused_total[5m]) > 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: callers are refused
      description: overload; deletes among them mean that a runaway deletes
  - alert: BossCallersWait
    expr: histogram_quantile(0.99, rate(boss_server_queue_wait_seconds_bucket[5m])) > 0.5
    labels: {severity: warning}
    annotations:
      summary: callers wait
      description: the same, earlier
  - alert: BossConnectionsRefused
    expr: increase(boss_server_connections_refused_total[5m]) > 0
    labels: {severity: warning}
    annotations:
      summary: connections are refused
      description: a client opens one for each call (bound `source`), or too few servers
  - alert: BossAuditIncomplete
    expr: boss_server_audit_failing > 0 or increase(boss_server_audit_dropped_total[5m]) > 0
    labels: {severity: critical}
    annotations:
      summary: the audit has holes
      description: its disk is full or too slow
  - alert: BossApplyPanicked
    expr: increase(boss_raft_apply_panics_total[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: apply panicked
      description: "a bug of Boss: keep log and snapshot, report it"
  - alert: BossStoreFails
    expr: increase(boss_raft_store_failures_total[1h]) > 0
    labels: {severity: warning}
    annotations:
      summary: the store is given up
      description: the disk under `data/state`; the next start is slow
  - alert: BossStatesDiffer
    expr: boss_raft_states_differ == 1 or boss_raft_state_replaced == 1
    labels: {severity: critical}
    annotations:
      summary: states differ
      description: a server had not what the majority has, and takes theirs
      manual: troubleshooting.md#the-servers-states-differ
  - alert: BossStrangersCall
    expr: rate(boss_server_calls_unauthenticated_total[5m]) > 1
    labels: {severity: warning}
    annotations:
      summary: strangers call
      description: expired credentials, or an attack
  - alert: BossStrangePeers
    expr: increase(boss_raft_peer_calls_refused_total[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: strange peers
      description: a server of another cluster, or a removed one that still runs
  - alert: BossOldClusterRuns
    expr: increase(boss_server_calls_of_newer_incarnation_total[10m]) > 0
    labels: {severity: critical}
    annotations:
      summary: an old cluster still runs
      description: it was restored elsewhere, so stop this server for good
      manual: backup-and-restore.md#restore
  - alert: BossWatchesExpire
    expr: rate(boss_server_watches_expired_total[10m]) > 1
    labels: {severity: warning}
    annotations:
      summary: watches expire
      description: watchers are too slow, or away for longer than the history
  - alert: BossDiskFull
    expr: boss_raft_disk_full == 1
    labels: {severity: critical}
    annotations:
      summary: the disk is full
      description: no writes until there is room
      manual: troubleshooting.md#a-full-disk
  - alert: BossDiskFillsUp
    expr: boss_raft_disk_free_bytes < 2e9
    labels: {severity: warning}
    annotations:
      summary: the disk fills up
      description: make room before writes are refused
      manual: troubleshooting.md#a-full-disk
  - alert: BossClockOff
    expr: abs(boss_raft_clock_offset_seconds) > 0.5
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: a clock is off
      description: from 1 s on this server does not lead
  - alert: BossCertificateEnds
    expr: boss_server_certificate_expiry_timestamp_seconds - time() < 3 * 86400
    labels: {severity: warning}
    annotations:
      summary: a certificate ends
      description: "`bossctl certs status` says what keeps it from renewing"
  - alert: BossNodeCertificateEnds
    # 0 means that there is no node.
    expr: (boss_server_node_certificates_first_expiry_timestamp_seconds > 0) - time() < 86400
    labels: {severity: warning}
    annotations:
      summary: a node's certificate ends
      description: the node is away, or nobody signs
  - alert: BossAuthorityEnds
    expr: boss_server_authorities_first_expiry_timestamp_seconds - time() < 30 * 86400
    labels: {severity: warning}
    annotations:
      summary: an authority ends
      description: all certificates end with it
      manual: certificates.md#rotate-the-ca
  - alert: BossMemory
    expr: boss_server_resident_bytes > 0.8 * boss_server_memory_bytes
    labels: {severity: warning}
    annotations:
      summary: memory runs short
      description: objects, watches and connections tell which
  - alert: BossDescriptors
    expr: boss_server_open_files > 0.8 * boss_server_open_files_allowed
    labels: {severity: warning}
    annotations:
      summary: descriptors run short
      description: raise the limit, or find the client that leaves connections open
  - alert: BossPromiseBroken
    expr: increase(boss_verify_runs_total{verdict="invalid"}[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: a promise is broken
      description: "of `bossctl verify --canary`: report it"
