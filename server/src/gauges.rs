//! Gauges that must be sampled: sizes, expiry times, and counts of open resources. They are sampled
//! only when the metrics are scraped.

mod limits;

use boss_base::{
    metric_definitions::server as metric,
    open_files, pki,
    tls::{Identity, Slots},
};
use boss_raft::Handle;
use boss_server_membership::Members;

/// The sources of the sampled gauges. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gauges {
    raft: Handle,
    identity: Identity,
    listeners: [(&'static str, Slots); 2],
}

impl Gauges {
    /// Creates the gauges of a server with these listeners.
    #[must_use]
    pub(crate) fn new(
        raft: Handle,
        identity: Identity,
        listeners: [(&'static str, Slots); 2],
    ) -> Self {
        Self { raft, identity, listeners }
    }

    /// Samples and sets all gauges.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    pub(crate) fn report(&self) {
        self.raft.report_gauges();
        for (listener, slots) in &self.listeners {
            let listener = *listener;
            let counts = slots.counts();
            metrics::gauge!(metric::CONNECTIONS_OPEN, "listener" => listener)
                .set(counts.open as f64);
            let set_refused = |limit: &'static str, count: u64| {
                metrics::counter!(metric::CONNECTIONS_REFUSED, "listener" => listener, "bound" => limit)
                    .absolute(count);
            };
            set_refused("all", counts.refused_total);
            set_refused("source", counts.refused_per_source);
        }
        if let Some(certificate) = self.identity.certificate() {
            metrics::gauge!(metric::CERTIFICATE_EXPIRY, "certificate" => "server")
                .set(certificate.not_after as f64);
        }
        if let Some(expiry) = Members::earliest_node_certificate_expiry(&self.raft.view()) {
            metrics::gauge!(metric::NODE_CERTIFICATES_EXPIRY).set(expiry as f64);
        }
        if let Some(expiry) = earliest_expiry(&self.identity.ca_pem()) {
            metrics::gauge!(metric::AUTHORITIES_EXPIRY).set(expiry as f64);
        }
        if let Some(bytes) = resident_bytes() {
            metrics::gauge!(metric::RESIDENT_BYTES).set(bytes as f64);
        }
        if let Some(bytes) = limits::memory_bytes() {
            metrics::gauge!(metric::MEMORY_BYTES).set(bytes as f64);
        }
        if let Ok(files) = std::fs::read_dir("/proc/self/fd") {
            metrics::gauge!(metric::OPEN_FILES).set(files.count() as f64);
        }
        if let Some(files) = open_files::current_limit() {
            metrics::gauge!(metric::OPEN_FILES_ALLOWED).set(files as f64);
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            metrics::gauge!(metric::TASKS).set(runtime.metrics().num_alive_tasks() as f64);
        }
    }
}

/// Returns the earliest expiry in a CA bundle. Certificates issued by that CA must be replaced by
/// then.
fn earliest_expiry(authorities_pem: &str) -> Option<i64> {
    let authorities = pki::read_bundle(authorities_pem).ok()?;
    authorities.iter().map(|authority| authority.not_after).min()
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_ca_expiry_is_reported() {
        let generate = |name: &str| pki::CertificateAuthority::generate(name).unwrap();
        let old = generate("old");
        let new = generate("new");
        let both = format!("{}{}", old.cert_pem(), new.cert_pem());
        let expiries = [&old, &new].map(|authority| authority.certificate().unwrap().not_after);
        assert_eq!(earliest_expiry(&both), expiries.into_iter().min());
        assert!(earliest_expiry(old.cert_pem()).is_some() && earliest_expiry("").is_none());
    }

    #[test]
    fn this_process_uses_memory() {
        assert!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
