//! Reads the `metrics` section of node.toml.

use std::{fs, net::SocketAddr, path::Path};

use boss_base::{
    config::{Problems, Section, check_private},
    constant_time,
};

const TOKEN_BYTES_MIN: usize = 16;
const TOKEN_KEY: &str = "metrics.token_file";

/// The settings of the Prometheus endpoint.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// The listen address.
    pub(crate) listen: SocketAddr,
    /// The SHA-256 hash of the bearer token that scrapes must send.
    pub(crate) token_hash: Option<Vec<u8>>,
}

/// Reads the section `[metrics]`. Returns `None` if the endpoint is disabled.
pub fn read_config(
    root: &mut Section,
    base_dir: &Path,
    problems: &mut Problems,
) -> Option<Metrics> {
    let mut section = root.section("metrics", problems);
    let listen = section.text("listen", problems);
    let token_file = section.text("token_file", problems);
    section.finish(problems);
    let Ok(listen) = listen?.parse::<SocketAddr>() else {
        return problems.none("metrics.listen", "must be an address such as 127.0.0.1:7406");
    };
    let token_hash = match token_file {
        Some(file) => Some(read_token_hash(&base_dir.join(file), problems)?),
        None if listen.ip().is_loopback() => None,
        None => {
            let reason = "is missing: the metrics name the pods of all namespaces, so set it or listen on loopback";
            return problems.none(TOKEN_KEY, reason);
        }
    };
    Some(Metrics { listen, token_hash })
}

fn read_token_hash(file: &Path, problems: &mut Problems) -> Option<Vec<u8>> {
    check_private(TOKEN_KEY, file, problems);
    let reason = match fs::read_to_string(file) {
        Ok(token) if token.trim().len() >= TOKEN_BYTES_MIN => {
            return Some(constant_time::sha256(token.trim().as_bytes()));
        }
        Ok(_) => format!("the token is too short: use at least {TOKEN_BYTES_MIN} characters"),
        Err(error) => format!("cannot read {}: {error}", file.display()),
    };
    problems.none(TOKEN_KEY, reason)
}

#[cfg(test)]
mod tests {
    use boss_base::files::{PRIVATE, write_atomic};

    use super::*;

    #[test]
    fn an_address_other_than_loopback_needs_a_valid_token() {
        let dir = tempfile::tempdir().unwrap();
        write_atomic(&dir.path().join("short"), b"123456789012345\n", PRIVATE).unwrap();
        write_atomic(&dir.path().join("valid"), b"1234567890123456\n", PRIVATE).unwrap();
        for (settings, expected) in [
            ("listen = '127.0.0.1:7406'", ""),
            ("listen = '0.0.0.0:7406', token_file = 'valid'", ""),
            ("listen = '7406'", "must be an address"),
            ("listen = '0.0.0.0:7406'", "is missing"),
            ("listen = '0.0.0.0:7406', token_file = 'short'", "too short"),
            ("listen = '0.0.0.0:7406', token_file = 'absent'", "cannot read"),
        ] {
            let mut root = Section::root(format!("metrics = {{ {settings} }}").parse().unwrap());
            let mut problems = Problems::default();
            let metrics = read_config(&mut root, dir.path(), &mut problems);
            let found: String = problems.into_vec().iter().map(ToString::to_string).collect();
            assert!(found.contains(expected), "{settings}: {found}");
            assert_eq!(metrics.is_some(), expected.is_empty(), "{settings}");
        }
    }
}
