//! The `[proxy]` section: listeners for HTTP traffic to sandboxes. There are none by default.

use std::time::Duration;

use boss_base::config::{Problems, Section};
use boss_proto::{key::Key, kind::Kind};
use boss_proxy::{Limits, Scheme, sandbox::Domain};

use super::ingress::{read_limits, read_listeners};
use crate::proxy::Settings;

const WAIT_SECONDS_DEFAULT: u64 = 30;
const WAIT_SECONDS_MAX: u64 = 3_600;
/// The idle timeout of backend connections. It is short because an open connection keeps a sandbox
/// from being suspended as idle.
const BACKEND_IDLE_MAX: Duration = Duration::from_secs(2);

/// Reads the section. Returns `None` if it has no listener.
pub(super) fn read(root: &mut Section, problems: &mut Problems) -> Option<Settings> {
    let mut section = root.section("proxy", problems);
    let listeners = read_listeners(&mut section, problems);
    let url = section.text("url", problems);
    let secret = section.text("tls_secret", problems);
    let wait = section.number("wait_seconds", problems).unwrap_or(WAIT_SECONDS_DEFAULT);
    let limits =
        Limits { backend_idle_timeout: BACKEND_IDLE_MAX, ..read_limits(&mut section, problems) };
    section.finish(problems);
    if listeners.is_empty() {
        return None;
    }
    if wait > WAIT_SECONDS_MAX {
        problems.add("proxy.wait_seconds", format!("must be 0 to {WAIT_SECONDS_MAX}, not {wait}"));
    }
    let tls_secret = secret.as_deref().and_then(|secret| secret.split_once('/'));
    let tls_secret = tls_secret.map(|(namespace, name)| Key::new(Kind::Secret, namespace, name));
    if tls_secret.is_none() && listeners.iter().any(|(_, scheme)| *scheme == Scheme::Https) {
        problems.add("proxy.tls_secret", "must name the certificate's Secret as NAMESPACE/NAME");
    }
    match Domain::from_url(&url.unwrap_or_default()) {
        Ok(domain) => Some(Settings {
            listeners,
            domain,
            tls_secret,
            wait: Duration::from_secs(wait),
            limits,
        }),
        Err(problem) => problems.none("proxy.url", problem.to_string()),
    }
}
