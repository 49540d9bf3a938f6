//! Reads the environment variables that configure BoxRun's server. Pure.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

const ADDRESS_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9090);
/// The variables without effect, and what replaces each.
const IGNORED: [(&str, &str); 3] = [
    ("BOXRUN_DB", "the cluster stores the boxes"),
    ("BOXRUN_MAX_CPU", "set limits.cpu in a ResourceQuota"),
    ("BOXRUN_MAX_MEMORY_MB", "set limits.memory in a ResourceQuota"),
];

/// The environment, as a function that looks up a variable.
pub(super) struct BoxRunVariables<F>(pub(super) F);

impl<F: Fn(&str) -> Option<String>> BoxRunVariables<F> {
    /// Returns the default address if the variables are unusable. They also configure BoxRun's
    /// clients, so they may name another machine.
    pub(super) fn address(&self) -> SocketAddr {
        self.configured_address().unwrap_or(ADDRESS_DEFAULT)
    }

    fn configured_address(&self) -> Option<SocketAddr> {
        let ip = match self.get("BOXRUN_HOST").as_deref() {
            None | Some("localhost") => ADDRESS_DEFAULT.ip(),
            Some(host) => host.parse().ok().filter(IpAddr::is_loopback)?,
        };
        let port = match self.get("BOXRUN_PORT") {
            None => ADDRESS_DEFAULT.port(),
            Some(port) => port.parse().ok()?,
        };
        Some(SocketAddr::new(ip, port))
    }

    pub(super) fn socket(&self) -> Option<PathBuf> {
        let in_state_dir =
            || Some(PathBuf::from(self.get("BOXRUN_STATE_DIR")?).join("boxrun.sock"));
        self.get("BOXRUN_SOCKET").map(PathBuf::from).or_else(in_state_dir)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let set = IGNORED.into_iter().filter(|(name, _)| self.get(name).is_some());
        let unusable = self
            .configured_address()
            .is_none()
            .then_some(("BOXRUN_HOST:BOXRUN_PORT", "use a loopback address and a port number"));
        set.chain(unusable)
            .map(|(name, advice)| format!("{name} has no effect: {advice}"))
            .collect()
    }

    fn get(&self, name: &str) -> Option<String> {
        (self.0)(name).filter(|value| !value.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_select_only_a_valid_loopback_address() {
        for (host, port, expected) in [
            ("", "", Some("127.0.0.1:9090")),
            ("localhost", "81", Some("127.0.0.1:81")),
            ("::1", "", Some("[::1]:9090")),
            ("0.0.0.0", "", None),
            ("example.net", "", None),
            ("", "65536", None),
        ] {
            let lookup =
                |name: &str| Some(String::from(if name == "BOXRUN_HOST" { host } else { port }));
            let variables = BoxRunVariables(lookup);
            assert_eq!(variables.address().to_string(), expected.unwrap_or("127.0.0.1:9090"));
            let warns = variables.warnings().concat().contains("BOXRUN_HOST");
            assert_eq!(warns, expected.is_none(), "{host}:{port}");
        }
    }
}
