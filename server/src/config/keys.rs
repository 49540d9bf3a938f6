//! Describes every key of `server.toml`. `docs/reference/configuration.md` is generated from this
//! table.

/// Each key, including its section, with its description, in the order of the reference page.
pub const KEYS: &[(&str, &str)] = &[
    ("id", "unique id of this server; never reuse the id of another server, even a removed one"),
    ("name", "human-readable name of this server"),
    ("cluster_id", "id of the cluster that this server belongs to"),
    ("data_dir", "data directory for the Raft log, snapshots and the registry"),
    ("listen.api", "address for clients and nodes"),
    ("listen.peer", "address for the other servers"),
    ("listen.http", "address for health and metrics, without TLS"),
    ("ingress.http", "address at which Ingresses are served without TLS; default: none"),
    ("ingress.https", "address at which Ingresses are served with TLS; default: none"),
    (
        "ingress.class_names",
        "the values of `ingressClassName` that are served, in addition to Ingresses without one; default `[\"boss\"]`",
    ),
    (
        "ingress.addresses",
        "IP addresses or DNS names for the status of Ingresses; default: the hosts of the servers. The leader's setting applies",
    ),
    (
        "ingress.connections_per_address",
        "maximum connections and concurrent requests per client address, 1 to 8192; default 1024",
    ),
    (
        "ingress.response_timeout_seconds",
        "how long a pod may take from the last byte of a request to the headers of its response; default 60",
    ),
    ("proxy.http", "address at which the sandbox proxy listens without TLS; default: none"),
    ("proxy.https", "address at which the sandbox proxy listens with TLS; default: none"),
    (
        "proxy.url",
        "public URL of the sandbox proxy, such as `https://sandboxes.example.com`; required with a listener",
    ),
    (
        "proxy.tls_secret",
        "`NAMESPACE/NAME` of the Secret with `tls.crt` and `tls.key`; required with `proxy.https`",
    ),
    (
        "proxy.wait_seconds",
        "how long a request waits for a pod that is not ready, 0 to 3600; default 30",
    ),
    ("proxy.connections_per_address", "same as `ingress.connections_per_address`"),
    ("proxy.response_timeout_seconds", "same as `ingress.response_timeout_seconds`"),
    (
        "compat.class",
        "sandbox class for the APIs of E2B, BoxRun and fast-sandbox: `container` (default), `microvm` or `vm`",
    ),
    ("compat.cpu_request", "CPU that each of their sandboxes reserves; default `10m`"),
    ("compat.memory_request", "memory that each of their sandboxes reserves; default `32Mi`"),
    ("compat.e2b_image", "image of E2B's default templates; default `python:3.12`"),
    ("compat.e2b_image_key", "metadata key with which an E2B request names its image, or `none`"),
    ("advertise.api", "API address advertised to clients, if it differs from `members`"),
    ("advertise.peer", "peer address advertised to other servers, if it differs from `members`"),
    ("tls.certificate", "the server's certificate file"),
    ("tls.key", "its private key file, readable by its owner only"),
    ("tls.ca", "the cluster's CA certificates"),
    ("tokens.keys", "files with the public keys that verify tokens"),
    ("tokens.issuer", "the https URL at which other services find this cluster's public keys"),
    ("auth.oidc.issuer", "issuer URL of the OIDC identity provider, as in its tokens"),
    ("auth.oidc.client_id", "this cluster's client ID at the identity provider"),
    ("auth.oidc.keys", "file with the identity provider's public keys"),
    ("auth.oidc.user_claim", "the claim with the user's name; default `sub`"),
    ("auth.oidc.groups_claim", "the claim with the user's groups; default: groups are ignored"),
    (
        "auth.oidc.prefix",
        "prefix for every user and group name, ending with a colon; default `oidc:`",
    ),
    ("auth.oidc.lifetime_seconds", "maximum lifetime of a login; default 43200, at most 2678400"),
    ("auth.oidc.scope", "scopes that the console's login requests; default `openid profile email`"),
    ("auth.oidc.ca", "CA file for the console's requests to the provider; default: the system's"),
    (
        "pki.ca_key",
        "the CA's private key, readable by its owner only, if this server signs certificates",
    ),
    ("pki.node_lifetime_seconds", "validity of node certificates; default 604800 (7 days)"),
    ("pki.server_lifetime_seconds", "validity of server certificates; default 2592000 (30 days)"),
    (
        "pki.user_lifetime_seconds",
        "maximum validity of renewed user certificates; default 7776000 (90 days), 0 disables renewal",
    ),
    ("sealing.keys", "file with the sealing keys that encrypt secrets at rest, newest first"),
    (
        "bucket.endpoint",
        "URL of the S3-compatible service, such as `https://s3.eu-west-1.amazonaws.com`",
    ),
    ("bucket.name", "name of the bucket, which must exist"),
    ("bucket.region", "region of the bucket; default `us-east-1`"),
    (
        "bucket.credentials",
        "file with `aws_access_key_id` and `aws_secret_access_key`, readable by its owner only",
    ),
    ("bucket.ca", "CA certificates of the service; default: the system's"),
    ("bucket.timeout_seconds", "timeout of each request to the bucket, 1 to 3600; default 60"),
    (
        "bucket.backup_interval_seconds",
        "interval between backups of the registry; default 3600, 0 for none",
    ),
    ("bucket.backups_kept", "number of backups to keep, 1 to 1000; default 30"),
    (
        "bucket.pod_snapshots",
        "whether built images, and pod snapshots without a `location`, are stored in the bucket too; default false",
    ),
    (
        "raft.profile",
        "election timing, which decides how fast a lost leader is replaced: `fast`, `standard` (default) or `slow-disk`",
    ),
    (
        "raft.reads",
        "`confirm` (default): a majority confirms the leader before it answers reads. `lease`: the leader answers while its lease is valid, which assumes that all clocks run at the same rate. Change it on one server at a time: reads are confirmed until every server has been set to `lease`. A server that was ever set to it does not vote for the longest election timeout after each start",
    ),
    (
        "raft.apply_version_max",
        "the highest apply version that this server accepts; pin it to keep a rollback to an older release possible",
    ),
    (
        "raft.snapshot_every_entries",
        "log entries after which a snapshot is taken, 1000 to 10000000; default 200000. One is also taken after half an hour, and after 64 MiB of log or the size of the registry, up to 256 MiB",
    ),
    (
        "raft.keep_entries",
        "log entries kept after a snapshot, at most 10000000; default 100000, limited to 32 MiB or half the snapshot's size. A server that is further behind gets a snapshot",
    ),
    (
        "storage.store",
        "`sled` (default): the registry is also written to `state` in the data directory, so that a start needs no replay. `none`: fewer writes, and a start replays the log. Can be changed at every start",
    ),
    ("disk.reserve_mib", "disk space reserved on the data directory's file system; default 128"),
    (
        "usage.interval_seconds",
        "how often the leader collects usage from the nodes, from 1 to 3600; default 60, and at least 60 ms for each node",
    ),
    (
        "pods.ended_max",
        "how many terminated pods the cluster keeps. Above that the oldest are deleted, except those that a job has not counted yet; default 12500, 0 means no limit. The leader's setting applies: use the same value on all servers",
    ),
    (
        "lifecycle.total_mib",
        "the size of the life cycle log, above which events are deleted before they are seven days old: 16 to 65536, default 1024",
    ),
    (
        "lifecycle.webhook_egress",
        "the destinations of life cycle webhooks, written like a pod's egress list; default `[\"internet\"]`. The leader's setting applies: use the same value on all servers",
    ),
    (
        "audit.level",
        "`metadata` (default): user, action and result; `request`: also the objects of writes; `none`",
    ),
    ("audit.reads", "`true` also records allowed reads"),
    ("audit.dir", "directory of the audit log; default `audit` in the data directory"),
    ("audit.file_mib", "size at which a file is rotated and compressed; default 16"),
    (
        "audit.total_mib",
        "total size of all files, as compressed; the oldest are deleted. Default 1024, or 16 x `file_mib` if that is more",
    ),
    ("audit.files", "maximum number of files; default 10000"),
    (
        "audit.when_full",
        "what happens when the disk is full, or so slow that 256 MiB are queued. `drop` (default): drop records and count them; `block`: refuse calls until records can be written",
    ),
    ("audit.redact", "kinds whose content is never recorded: `[\"ConfigMap\"]`"),
    ("log.format", "`text` (default) or `json`"),
    (
        "tracing.endpoint",
        "the OTLP/HTTP URL of an OpenTelemetry collector, like `http://collector:4318`; without it, tracing is off",
    ),
    ("tracing.ca", "the CA file for an `https` endpoint; default: the system's CA bundle"),
    ("tracing.headers_file", "a file with headers for the collector, one `Name: value` per line"),
    (
        "tracing.sampling_rate_per_million",
        "how many of a million requests without a `traceparent` start a trace; default 0",
    ),
    ("members", "all servers of the cluster, including this one, each as a table `[[members]]`"),
    ("members.id", "the member's id"),
    ("members.name", "the member's name"),
    ("members.peer", "its address for other servers"),
    ("members.api", "its address for clients"),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The source files that read the configuration.
    const READERS: [&str; 9] = [
        include_str!("../config.rs"),
        include_str!("audit.rs"),
        include_str!("compaction.rs"),
        include_str!("ingress.rs"),
        include_str!("lifecycle.rs"),
        include_str!("oidc.rs"),
        include_str!("proxy.rs"),
        include_str!("compat.rs"),
        include_str!("../../../base/bucket/src/settings.rs"),
    ];

    #[test]
    fn the_documented_keys_are_exactly_those_that_are_read() {
        let is_documented =
            |name: &str| KEYS.iter().any(|(key, _)| key.split('.').any(|part| part == name));
        let read = |name: &str| {
            READERS.iter().any(|reader| reader.contains(&format!("\"{name}\"")))
                || include_str!("../../../base/trace/src/config.rs")
                    .contains(&format!("\"{name}\""))
                || ["certificate", "key", "ca", "log", "format", "tls"].contains(&name)
        };
        for (key, _) in KEYS {
            assert!(key.split('.').all(read), "{key} is documented but never read");
        }
        let calls = [
            ".text(\"",
            ".texts(\"",
            ".number(\"",
            ".flag(\"",
            ".section(\"",
            ".sections(\"",
            ".address(\"",
            "required_text(\"",
            " read(\"",
            "&mut audit, \"",
        ];
        for call in calls {
            for rest in READERS.iter().flat_map(|reader| reader.split(call).skip(1)) {
                let name = rest.split('"').next().unwrap_or_default();
                assert!(is_documented(name), "{name} is read but missing from KEYS");
            }
        }
    }
}
