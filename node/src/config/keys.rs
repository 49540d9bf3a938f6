//! Documents every key of node.toml. docs/reference/configuration.md is generated from this list.

/// Each key with its section, in the order of the page.
pub const KEYS: &[(&str, &str)] = &[
    ("name", "name of the node; must match its certificate"),
    ("servers", "API addresses of the servers; one is enough, all are better"),
    ("state_dir", "state directory for sandboxes, images and logs"),
    ("labels", "labels of its Node object, for selectors"),
    (
        "stop_sandboxes_on_exit",
        "whether a clean stop of the agent also stops its sandboxes; default `false`",
    ),
    (
        "reserved_memory_mib",
        "memory that is reserved for the system, the agent and a server, and that pods cannot use; default 256 plus 5% of the memory, at most 4096 or a quarter of it",
    ),
    (
        "cpu_overcommit",
        "factor by which the CPU requests of pods may exceed the node's cores, a whole number from 1 (default) to 1000",
    ),
    ("tls.certificate", "the node's certificate file"),
    ("tls.key", "its private key file, readable by its owner only"),
    ("tls.ca", "the cluster's CA certificates"),
    (
        "providers.detect",
        "whether providers that need no settings are enabled without a section of their own; default `true`",
    ),
    (
        "providers.concurrent_starts_max.NAME",
        "maximum number of sandboxes that this provider starts at the same time; further starts wait; default 0, no limit",
    ),
    (
        "providers.remote.servers",
        "API servers of the cluster that runs this node's pods of class `remote`, as `host:port`",
    ),
    ("providers.remote.ca", "the file with that cluster's CA certificate"),
    (
        "providers.process.concurrency_max",
        "maximum number of concurrent sandboxes; default 0, no limit",
    ),
    (
        "providers.process.tasks_max",
        "maximum number of processes and threads in one sandbox; default 8192, 0 means no limit",
    ),
    (
        "providers.process.ended_logs_mib",
        "total size of the logs of terminated pods, in MiB; the namespace with most loses its oldest first; default 1024, 0 means no limit",
    ),
    (
        "providers.process.user",
        "the user that process pods run as: a name, or user and group like `65534:65534`. If unset they run as the agent's user and can read its private key",
    ),
    (
        "providers.container.criu",
        "the CRIU program, for checkpoints; default: the one installed with Boss, or else `criu` in the `PATH`",
    ),
    (
        "providers.docker.socket",
        "the socket of Docker or podman; default `/var/run/docker.sock`. Without the section the provider is off",
    ),
    ("providers.wasm.program", "`boss-wasm`; default: the one beside `boss-node`"),
    ("providers.runsc.program", "gVisor's program; default `runsc` in the `PATH`"),
    ("providers.runsc.args", "additional flags, like `--platform=kvm`"),
    (
        "providers.oci.NAME.program",
        "an OCI runtime with the command line of runc; default NAME in the `PATH`",
    ),
    ("providers.oci.NAME.args", "flags that come before each of its commands"),
    ("devices.cdi_dirs", "directories of CDI files; default `/etc/cdi` and `/var/run/cdi`"),
    (
        "devices.gpu_kinds",
        "the CDI kinds that count as the resource `gpu`; default `nvidia.com/gpu` and `amd.com/gpu`",
    ),
    (
        "providers.microvm.accelerator",
        "`kvm`, `emulation`, or `auto` (default): KVM if a trial boot under it succeeds",
    ),
    (
        "providers.microvm.qemu",
        "QEMU 8.2 or later; default `qemu-system-x86_64` in the usual directories",
    ),
    (
        "providers.microvm.kernel",
        "a directory with `boot/vmlinuz-VERSION` and `lib/modules/VERSION`; default /var/lib/boss-kernel, else an installed cloud kernel",
    ),
    (
        "providers.microvm.kernel_image",
        "instead of `kernel`: an image with those files in one layer, as `NAME@sha256:HEX`",
    ),
    (
        "providers.microvm.cache_dir",
        "cache directory for the unpacked kernel and warm guests; default /var/cache/boss-vm",
    ),
    (
        "providers.microvm.memory_mib",
        "memory of a machine whose pod has no memory limit and requests no more; default 512",
    ),
    (
        "providers.microvm.disk_gib",
        "size of a machine's writable disk, which is sparse; default 16",
    ),
    (
        "providers.microvm.timeout_seconds",
        "how long a guest may take to boot or to answer; default 120",
    ),
    (
        "providers.microvm.warm_starts",
        "whether machines are restored from a saved guest instead of booting; default `true`",
    ),
    ("providers.vm", "the same keys, for the class `vm`"),
    (
        "images.credentials",
        "file with registry credentials, in the format of Docker's `config.json`",
    ),
    (
        "images.prune_above_percent",
        "disk usage above which unused images are removed, except imported ones; default 85",
    ),
    ("images.prune_to_percent", "disk usage at which pruning stops; default 80"),
    (
        "images.cache_mib",
        "size of pulled layers and lazily loaded content above which the least recently used are removed, in MiB; default 0, no limit",
    ),
    (
        "images.index_min_mib",
        "unpacked size from which an image is indexed at its first use, in MiB; by default, only prepared images are indexed",
    ),
    (
        "images.peer_port",
        "TCP port on which other nodes fetch image content; default 7403, or any free port if that is taken; 0 for any",
    ),
    (
        "images.serve_peers",
        "false opens no such port, and the servers relay the content; default true",
    ),
    ("images.lazy", "whether indexed images are loaded on demand; default true"),
    ("images.unpacked_bytes_max", "maximum unpacked size of one layer; default 64 GiB"),
    (
        "images.registries.NAME.plain_http",
        "`true` uses this registry without TLS, so images can be tampered with in transit",
    ),
    ("images.registries.NAME.ca", "the certificate of its CA, or its own self-signed certificate"),
    ("images.registries.NAME.mirrors", "mirror registries that are tried first"),
    ("network.nat", "whether containers can have networks of their own; default `true`"),
    (
        "network.addresses",
        "the pod CIDR, like `10.1.0.0/20`; default: a part of 10.208.0.0/12 that the cluster assigns",
    ),
    (
        "network.mtu",
        "MTU of pod interfaces, 1280 to 65535; default: that of the interface with the host's default route",
    ),
    (
        "network.node_ip",
        "the address at which other nodes reach this one; default: the address from which it reaches the servers",
    ),
    (
        "volumes.trash_retention",
        "how long the files of deleted claims stay in the trash, and those of pods that a restored cluster does not know on the node, like `12h` or `7d`; default `24h`",
    ),
    ("metrics.listen", "address for Prometheus metrics, without TLS; default none"),
    (
        "metrics.token_file",
        "file with the bearer token that scrapes must send; required unless the address is loopback",
    ),
    ("log.format", "`text` (default) or `json`"),
    (
        "tracing.endpoint",
        "the OTLP/HTTP URL of an OpenTelemetry collector, like `http://collector:4318`; without it, tracing is off",
    ),
    ("tracing.ca", "the CA file for an `https` endpoint; default: the system's CA bundle"),
    ("tracing.headers_file", "a file with headers for the collector, one `Name: value` per line"),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The source files that read the configuration.
    const READERS: &[&str] = &[
        include_str!("../config.rs"),
        include_str!("../../runtime/src/config.rs"),
        include_str!("../../runtime/src/config/devices.rs"),
        include_str!("../../runtime/src/config/external.rs"),
        include_str!("images.rs"),
        include_str!("../../services/src/metrics/config.rs"),
        include_str!("network.rs"),
        include_str!("../../runtime/src/config/providers.rs"),
        include_str!("../../runtime/src/config/remote.rs"),
        include_str!("../../runtime/src/config/vm.rs"),
        include_str!("volumes.rs"),
        include_str!("../../runtime/src/config/wasm.rs"),
    ];

    #[test]
    fn exactly_the_keys_that_are_read_are_documented() {
        let is_documented =
            |word: &str| KEYS.iter().any(|(key, _)| key.split('.').any(|part| part == word));
        let read = |word: &str| {
            READERS.iter().any(|reader| reader.contains(&format!("\"{word}\"")))
                || include_str!("../../../base/trace/src/config.rs")
                    .contains(&format!("\"{word}\""))
                || ["NAME", "certificate", "key", "ca", "log", "format", "tls"].contains(&word)
        };
        for (key, _) in KEYS {
            assert!(key.split('.').all(read), "{key} is documented but never read");
        }
        let calls =
            [".text(\"", ".texts(\"", ".number(\"", ".flag(\"", ".section(\"", " percent(\""];
        for call in calls {
            for rest in READERS.iter().flat_map(|reader| {
                reader.split("#[cfg(test)]").next().unwrap_or_default().split(call).skip(1)
            }) {
                let word = rest.split('"').next().unwrap_or_default();
                assert!(is_documented(word), "{word} is read but missing from KEYS");
            }
        }
    }
}
