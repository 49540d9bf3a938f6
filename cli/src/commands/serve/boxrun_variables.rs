//! Reads the environment variables that configure BoxRun's server. Pure.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use crate::failure::Failure;

const PORT_DEFAULT: u16 = 9090;
/// The variables without effect, and what replaces each.
const IGNORED: [(&str, &str); 3] = [
    ("BOXRUN_DB", "the cluster stores the boxes"),
    ("BOXRUN_MAX_CPU", "set limits.cpu in a ResourceQuota"),
    ("BOXRUN_MAX_MEMORY_MB", "set limits.memory in a ResourceQuota"),
];

/// The environment, as a function that looks up a variable.
pub(super) struct BoxRunVariables<F>(pub(super) F);

impl<F: Fn(&str) -> Option<String>> BoxRunVariables<F> {
    pub(super) fn address(&self) -> Result<SocketAddr, Failure> {
        let invalid = |name: &str, reason: String| {
            Failure::bad_input(format!("cannot use {name}"), reason)
                .with_hint("unset it, or use --listen 127.0.0.1:PORT")
        };
        let ip = match self.get("BOXRUN_HOST").as_deref() {
            None | Some("localhost") => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Some(host) => {
                host.parse::<IpAddr>().ok().filter(IpAddr::is_loopback).ok_or_else(|| {
                    invalid("BOXRUN_HOST", format!("{host:?} is not a loopback address"))
                })?
            }
        };
        let port = match self.get("BOXRUN_PORT") {
            None => PORT_DEFAULT,
            Some(port) => port
                .parse::<u16>()
                .map_err(|_| invalid("BOXRUN_PORT", format!("{port:?} is not a port number")))?,
        };
        Ok(SocketAddr::new(ip, port))
    }

    pub(super) fn socket(&self) -> Option<PathBuf> {
        let in_state_dir =
            || Some(PathBuf::from(self.get("BOXRUN_STATE_DIR")?).join("boxrun.sock"));
        self.get("BOXRUN_SOCKET").map(PathBuf::from).or_else(in_state_dir)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let set = IGNORED.into_iter().filter(|(name, _)| self.get(name).is_some());
        set.map(|(name, advice)| format!("{name} has no effect: {advice}")).collect()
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
            let address = BoxRunVariables(lookup).address().ok().map(|address| address.to_string());
            assert_eq!(address.as_deref(), expected, "{host}:{port}");
        }
    }
}
