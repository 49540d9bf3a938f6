//! Determines why clients would reject the certificates of an Ingress. Messages reveal nothing from
//! a Secret except the validity period.

use std::time::{Duration, UNIX_EPOCH};

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{IngressSpec, IngressTls},
};
use boss_proxy::{BadCertificate, Certificate};
use boss_raft_state::View;
use boss_server_access::sealing::Sealer;
use boss_server_registry::tls_secrets::Certificates;

/// The delay before retrying a Secret that cannot be decrypted.
const DECRYPT_RETRY_SECONDS: i64 = 5;

/// A problem with one entry of `spec.tls`.
pub(crate) struct Problem {
    /// The reason of the condition and of the event.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// Checks the certificates of Ingresses at a fixed point in time.
pub(crate) struct TlsCheck<'a> {
    pub(crate) view: &'a View,
    pub(crate) sealer: &'a Sealer,
    pub(crate) certificates: &'a Certificates,
    /// The current time, in Unix seconds.
    pub(crate) now: i64,
    /// The earliest time at which a result can change without a write, such as an expiry.
    pub(crate) next_change: Option<i64>,
}

impl TlsCheck<'_> {
    /// Returns the problem of the first entry that has one.
    pub(crate) fn first_problem(&mut self, namespace: &str, spec: &IngressSpec) -> Option<Problem> {
        spec.tls.iter().enumerate().find_map(|(index, tls)| {
            let (reason, problem) = self.check(namespace, spec, tls).err()?;
            Some(Problem { reason, message: format!("spec.tls[{index}]: {problem}") })
        })
    }

    fn check(
        &mut self,
        namespace: &str,
        spec: &IngressSpec,
        tls: &IngressTls,
    ) -> Result<(), (&'static str, String)> {
        let name = &tls.secret_name;
        let certificate = self.certificate(namespace, name)?;
        let (not_before, not_after) = certificate.validity().into_inner();
        if self.now > not_after {
            let problem =
                format!("the certificate in Secret {name} expired at {}", format_time(not_after));
            return Err(("CertificateExpired", format!("{problem}; renew it")));
        }
        if self.now < not_before {
            self.recheck_at(not_before);
            let start = format_time(not_before);
            let problem = format!("the certificate in Secret {name} is not valid before {start}");
            return Err(("CertificateNotYetValid", problem));
        }
        self.recheck_at(not_after.saturating_add(1));
        match hosts(spec, tls).into_iter().find(|host| !certificate.covers(host)) {
            Some(host) => Err((
                "HostMismatch",
                format!(
                    "the certificate in Secret {name} is not valid for {host}; issue one with that \
                     subject alternative name"
                ),
            )),
            None => Ok(()),
        }
    }

    fn certificate(
        &mut self,
        namespace: &str,
        name: &str,
    ) -> Result<Certificate, (&'static str, String)> {
        if name.is_empty() {
            let problem = "secretName is empty, and there is no default certificate; name a Secret";
            return Err(("SecretNotFound", problem.to_owned()));
        }
        let Some(secret) = self.view.get(&Key::new(Kind::Secret, namespace, name)) else {
            let problem =
                format!("Secret {name} does not exist; create it in namespace {namespace}");
            return Err(("SecretNotFound", problem));
        };
        let Some(parsed) = self.certificates.parse(secret, self.sealer) else {
            self.recheck_at(self.now + DECRYPT_RETRY_SECONDS);
            return Err(("SecretUnreadable", format!("the server cannot decrypt Secret {name}")));
        };
        parsed.map_err(|error| {
            let is_mismatch = matches!(error, BadCertificate::KeyMismatch);
            let reason = if is_mismatch { "KeyMismatch" } else { "InvalidCertificate" };
            (reason, format!("in Secret {name}, {error}; correct tls.crt and tls.key"))
        })
    }

    fn recheck_at(&mut self, time: i64) {
        self.next_change = Some(self.next_change.map_or(time, |earliest| earliest.min(time)));
    }
}

/// Returns the hosts of an entry. An entry without hosts covers the rules that no other entry
/// matches.
fn hosts<'a>(spec: &'a IngressSpec, tls: &'a IngressTls) -> Vec<&'a str> {
    if !tls.hosts.is_empty() {
        return tls.hosts.iter().map(String::as_str).collect();
    }
    let is_listed = |host: &str| {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        let mut listed = spec.tls.iter().flat_map(|tls| &tls.hosts);
        listed.any(|name| name == host || (parent.is_some() && name.strip_prefix("*.") == parent))
    };
    let hosts = spec.rules.iter().map(|rule| rule.host.as_str());
    hosts.filter(|host| !host.is_empty() && !is_listed(host)).collect()
}

fn format_time(unix_seconds: i64) -> String {
    // The formatter fails after the year 9999, which a time with a UTC offset can exceed.
    const MAX_UNIX_SECONDS: i64 = 253_402_300_799;
    let since_epoch = Duration::from_secs(unix_seconds.clamp(0, MAX_UNIX_SECONDS).unsigned_abs());
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string()
}
