//! Every key of server.toml and what it means, for people: docs/reference/configuration.md is made from it. Reads nothing.

/// Each key with its section, in the order of the page.
pub const KEYS: &[(&str, &str)] = &[
    ("id", "number of this server; never that of another one, also not of one that is gone"),
    ("name", "what people call it"),
    ("cluster_id", "which cluster it belongs to"),
    ("data_dir", "where the log, the snapshots and the registry are"),
    ("listen.api", "address for clients and nodes"),
    ("listen.peer", "address for the other servers"),
    ("listen.http", "address for health and metrics, without TLS"),
    ("ingress.http", "address at which Ingresses are served without TLS; default: none"),
    ("ingress.https", "address at which Ingresses are served with TLS; default: none"),
    (
        "ingress.class_names",
        "the values of `ingressClassName` that are served, beside Ingresses without one; default `[\"boss\"]`",
    ),
    (
        "ingress.addresses",
        "IP addresses or DNS names for the status of Ingresses; default: the hosts of the servers. The leader's count",
    ),
    (
        "ingress.connections_per_address",
        "connections from one client address, and requests at once, 1 to 8192; default 1024",
    ),
    (
        "ingress.response_timeout_seconds",
        "how long a pod may take from the last byte of a request to the headers of its response; default 60",
    ),
    ("proxy.http", "address at which the sandbox proxy listens without TLS; default: none"),
    ("proxy.https", "address at which the sandbox proxy listens with TLS; default: none"),
    (
        "proxy.url",
        "the sandbox proxy as clients reach it, such as `https://sandboxes.example.com`; required with a listener",
    ),
    (
        "proxy.tls_secret",
        "`NAMESPACE/NAME` of the Secret with `tls.crt` and `tls.key`; required with `proxy.https`",
    ),
    (
        "proxy.wait_seconds",
        "how long a request waits for a pod that is not ready, 0 to 3600; default 30",
    ),
    ("proxy.connections_per_address", "as `ingress.connections_per_address`"),
    ("proxy.response_timeout_seconds", "as `ingress.response_timeout_seconds`"),
    (
        "compat.class",
        "sandbox class for the APIs of E2B, BoxRun and fast-sandbox: `container` (default), `microvm` or `vm`",
    ),
    ("compat.e2b_image", "image of E2B's default templates; default `python:3.12`"),
    ("advertise.api", "what clients are told, if it differs from `members`"),
    ("advertise.peer", "what other servers are told, if it differs from `members`"),
    ("tls.certificate", "its certificate"),
    ("tls.key", "the key of it, for its owner only"),
    ("tls.ca", "the cluster's authorities"),
    ("tokens.keys", "files with public keys of those who sign tokens"),
    ("tokens.issuer", "the https address under which others find this cluster's public keys"),
    ("auth.oidc.issuer", "the provider of identities, as its tokens name it"),
    ("auth.oidc.client_id", "what the provider calls this cluster"),
    ("auth.oidc.keys", "the file with the provider's public keys"),
    ("auth.oidc.user_claim", "the claim with the user's name; default `sub`"),
    ("auth.oidc.groups_claim", "the claim with the user's groups; default: none count"),
    ("auth.oidc.prefix", "before every name and group, ends with a colon; default `oidc:`"),
    ("auth.oidc.lifetime_seconds", "the longest life of a login; default 43200, at most 2678400"),
    (
        "pki.ca_key",
        "the authority's key, for its owner only, if this server is to sign certificates",
    ),
    (
        "pki.node_lifetime_seconds",
        "how long certificates of nodes are good; default 604800 (7 days)",
    ),
    (
        "pki.server_lifetime_seconds",
        "how long certificates of servers are good; default 2592000 (30 days)",
    ),
    (
        "pki.user_lifetime_seconds",
        "how long renewed certificates of people are good, at most; default 7776000 (90 days), 0: none is renewed",
    ),
    ("sealing.keys", "the file with the keys that seal secrets, the newest first"),
    (
        "raft.profile",
        "how fast a lost leader is replaced: `fast`, `standard` (default) or `slow-disk`",
    ),
    (
        "raft.reads",
        "`confirm` (default): a majority confirms the leader before it answers reads. `lease`: the leader answers while its \
         lease runs, which trusts that all clocks run at one rate. Change it on one server after the other: reads are \
         confirmed until every server has had `lease`. A server that ever had it votes for nobody for the longest election \
         timeout after each start",
    ),
    (
        "raft.apply_version_max",
        "the newest rules that this server agrees to apply writes by, to keep the way back to an older build open",
    ),
    (
        "raft.snapshot_every_entries",
        "entries of the log after which a snapshot is taken, 1000 to 10000000; default 200000. Half an hour is enough, too, \
         and 64 MiB, or as much as the last snapshot takes, up to 256 MiB",
    ),
    (
        "raft.keep_entries",
        "entries that stay behind a snapshot, at most 10000000; default 100000, and 32 MiB at most, or half of what the \
         snapshot takes. A server that was away for longer gets a snapshot",
    ),
    (
        "storage.store",
        "`sled` (default): the registry is also written to `state` in the data folder, so that a start needs no replay. \
         `none`: less is written, and a start applies the log again. Can be changed at every start",
    ),
    ("disk.reserve_mib", "room that is kept on the data folder's file system; default 128"),
    (
        "pods.ended_max",
        "pods that have ended and may stay, in the whole cluster: above that the oldest are deleted, but for those that a job \
         has not counted yet; default 12500, 0 means no bound. The leader's counts: give all servers the same",
    ),
    (
        "audit.level",
        "`metadata` (default): who did what, and what came of it; `request`: with the objects that writes bring; `none`",
    ),
    ("audit.reads", "`true` keeps reads that were allowed, too"),
    ("audit.dir", "where its files are; default `audit` in the data folder"),
    (
        "audit.file_mib",
        "how large a file becomes before the next is begun and it is packed; default 16",
    ),
    (
        "audit.total_mib",
        "what all files may take, packed as they are; the oldest go. Default 1024, or 16 x `file_mib` if that is more",
    ),
    ("audit.files", "how many there may be; default 10000"),
    (
        "audit.when_full",
        "when the disk is full, or so slow that 256 MiB wait for it. `drop` (default): go on and count what is lost; \
         `block`: refuse calls until records can be written",
    ),
    ("audit.redact", "kinds whose content is never kept: `[\"ConfigMap\"]`"),
    ("log.format", "`text` (default) or `json`"),
    ("members", "every server of the cluster, this one too, each as a table `[[members]]`"),
    ("members.id", "its id"),
    ("members.name", "its name"),
    ("members.peer", "where the other servers reach it"),
    ("members.api", "where clients reach it"),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// What reads the file.
    const READERS: [&str; 7] = [
        include_str!("../config.rs"),
        include_str!("audit.rs"),
        include_str!("compaction.rs"),
        include_str!("ingress.rs"),
        include_str!("oidc.rs"),
        include_str!("proxy.rs"),
        include_str!("compat.rs"),
    ];

    #[test]
    fn every_key_that_is_read_is_explained_and_no_other_one() {
        let explained =
            |word: &str| KEYS.iter().any(|(key, _)| key.split('.').any(|part| part == word));
        let read = |word: &str| {
            READERS.iter().any(|reader| reader.contains(&format!("\"{word}\"")))
                || ["certificate", "key", "ca", "log", "format", "tls"].contains(&word)
        };
        for (key, _) in KEYS {
            assert!(key.split('.').all(read), "{key} is explained, and nothing reads it");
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
                let word = rest.split('"').next().unwrap_or_default();
                assert!(explained(word), "{word} is read, and KEYS does not explain it");
            }
        }
    }
}
