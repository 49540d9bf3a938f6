//! The sysctls that pods may set: those that affect a pod's own namespaces only. Pure.

/// Kubernetes' safe sysctls, in dot notation.
pub const SAFE: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Further sysctls of a pod's network namespace, which are common in Compose files. The node
/// filters packets outside that namespace, so none of them weakens a rule. They need apply version 15.
pub const ADDITIONAL: &[&str] = &[
    "net.core.somaxconn",
    "net.ipv4.conf.all.forwarding",
    "net.ipv4.conf.all.rp_filter",
    "net.ipv4.conf.all.src_valid_mark",
    "net.ipv4.ip_forward",
    "net.ipv4.tcp_max_syn_backlog",
    "net.ipv4.tcp_mtu_probing",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_retries2",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syn_retries",
    "net.ipv4.tcp_synack_retries",
    "net.ipv4.tcp_tw_reuse",
    "net.ipv6.conf.all.disable_ipv6",
    "net.ipv6.conf.all.forwarding",
    "net.ipv6.conf.default.disable_ipv6",
    "net.ipv6.conf.lo.disable_ipv6",
];

/// Finds the entry of [`SAFE`] or [`ADDITIONAL`] for `name`, which may use dots or slashes as separators.
#[must_use]
pub fn safe(name: &str) -> Option<&'static str> {
    SAFE.into_iter()
        .chain(ADDITIONAL.iter().copied())
        .find(|safe| *safe == name || safe.replace('.', "/") == name)
}

/// Whether an entry of [`SAFE`] belongs to the network namespace. With host networking, setting it
/// would affect the node.
#[must_use]
pub fn is_network_sysctl(name: &str) -> bool {
    name.starts_with("net.")
}
