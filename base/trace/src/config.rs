//! The `[tracing]` section of the configuration of servers and agents.

use std::{
    fs,
    path::{Path, PathBuf},
};

use boss_base::{
    config::{Problems, Section, check_private},
    text,
    tls::{Trust, system_ca_bundle},
};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

pub(crate) const MILLION: u64 = 1_000_000;
const TRACES_PATH: &str = "/v1/traces";

/// The settings for exporting spans.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub(crate) url: Uri,
    pub(crate) ca: Trust,
    pub(crate) headers: HeaderMap,
    pub(crate) sampling_rate_per_million: u64,
}

impl Config {
    /// Reads a server's section. Returns `None` if tracing is off, or if there is a problem.
    pub fn for_server(root: &mut Section, dir: &Path, problems: &mut Problems) -> Option<Self> {
        const RATE: &str = "sampling_rate_per_million";
        let mut section = root.has("tracing").then(|| root.section("tracing", problems))?;
        let sampling_rate_per_million = section.number(RATE, problems).unwrap_or(0);
        if sampling_rate_per_million > MILLION {
            problems.add(section.path(RATE), format!("must be from 0 to {MILLION}"));
        }
        Some(Self { sampling_rate_per_million, ..Self::read(section, dir, problems)? })
    }

    /// Reads an agent's section. It has no sampling rate, because agents only continue traces.
    pub fn for_agent(root: &mut Section, dir: &Path, problems: &mut Problems) -> Option<Self> {
        let section = root.has("tracing").then(|| root.section("tracing", problems))?;
        Self::read(section, dir, problems)
    }

    fn read(mut section: Section, dir: &Path, problems: &mut Problems) -> Option<Self> {
        let endpoint = section.required_text("endpoint", problems);
        let ca_file = section.text("ca", problems).map(|name| dir.join(name));
        let headers_file = section.text("headers_file", problems).map(|name| dir.join(name));
        section.finish(problems);
        let headers = match headers_file {
            Some(path) => read_headers(&path, problems),
            None => Some(HeaderMap::new()),
        };
        let Some(url) = parse_url(&endpoint?) else {
            let reason = "must be an OTLP/HTTP URL without credentials or a query, such as http://collector:4318";
            return problems.none("tracing.endpoint", reason);
        };
        let is_https = url.scheme_str() == Some("https");
        if !is_https && ca_file.is_some() {
            return problems.none("tracing.ca", "needs an endpoint that starts with https://");
        }
        let ca = if is_https { read_ca(ca_file, problems)? } else { Trust::default() };
        Some(Self { url, ca, headers: headers?, sampling_rate_per_million: 0 })
    }
}

fn parse_url(endpoint: &str) -> Option<Uri> {
    let base = endpoint.trim_end_matches('/').trim_end_matches(TRACES_PATH);
    let url: Uri = format!("{base}{TRACES_PATH}").parse().ok()?;
    let host = url.host()?;
    let is_valid = matches!(url.scheme_str(), Some("http" | "https"))
        && !host.is_empty()
        && (url.port_u16().is_some() || url.authority()?.as_str() == host)
        && !endpoint.contains(['@', '?', '#']);
    is_valid.then_some(url)
}

fn read_ca(file: Option<PathBuf>, problems: &mut Problems) -> Option<Trust> {
    const KEY: &str = "tracing.ca";
    let Some(path) = file.or_else(system_ca_bundle) else {
        return problems.none(KEY, "is missing, and this machine has no CA bundle");
    };
    let pem = read_file(KEY, &path, problems)?;
    match Trust::default().with_pem(&pem) {
        Ok(trust) => Some(trust),
        Err(_) => problems.none(KEY, format!("{} contains no PEM certificate", path.display())),
    }
}

fn read_headers(path: &Path, problems: &mut Problems) -> Option<HeaderMap> {
    const KEY: &str = "tracing.headers_file";
    check_private(KEY, path, problems);
    let contents = read_file(KEY, path, problems)?;
    let mut headers = HeaderMap::new();
    for (index, line) in String::from_utf8_lossy(&contents).lines().enumerate() {
        let added =
            parse_header(line).and_then(|(name, value)| headers.try_append(name, value).ok());
        if added.is_none() && !line.trim().is_empty() {
            // The line is not quoted, because it may hold a credential.
            return problems
                .none(KEY, format!("line {} must have the form `Name: value`", index + 1));
        }
    }
    Some(headers)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    let mut value = HeaderValue::from_bytes(value.trim().as_bytes()).ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}

fn read_file(key: &str, path: &Path, problems: &mut Problems) -> Option<Vec<u8>> {
    match fs::read(path) {
        Ok(bytes) => Some(text::normalize(bytes)),
        Err(error) => problems.none(key, format!("cannot read {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Returns the configuration and its problems. `headers` becomes the file of that name.
    fn read(toml: &str, headers: &str) -> (Option<Config>, String) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("headers");
        fs::write(&path, headers).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let mut problems = Problems::default();
        let mut root = Section::root(toml.parse().unwrap());
        let config = Config::for_server(&mut root, dir.path(), &mut problems);
        (config, problems.into_vec().iter().map(ToString::to_string).collect())
    }

    #[test]
    fn tracing_is_off_by_default() {
        assert_eq!(read("", ""), (None, String::new()));
    }

    #[test]
    fn the_path_for_traces_is_appended_once() {
        for endpoint in ["http://[::1]:4318", "http://[::1]:4318/", "http://[::1]:4318/v1/traces"] {
            assert_eq!(parse_url(endpoint).unwrap(), "http://[::1]:4318/v1/traces");
        }
    }

    #[test]
    fn a_problem_names_its_key_and_quotes_no_credential() {
        for (keys, key) in [
            ("", "endpoint"),
            ("endpoint = 'localhost:4318'", "endpoint"),
            ("endpoint = 'http://localhost:99999'", "endpoint"),
            ("endpoint = 'http://me:s3cret@localhost:4318'", "endpoint"),
            ("endpoint = 'http://localhost'\nca = 'headers'", "ca"),
            ("endpoint = 'https://localhost'\nca = 'headers'", "ca"),
            ("endpoint = 'http://localhost'\nheaders_file = 'headers'", "headers_file"),
            ("endpoint = 'http://localhost'\nsampling_rate_per_million = 1000001", "sampling"),
        ] {
            let (_, problems) = read(&format!("[tracing]\n{keys}"), "s3cret");
            assert!(problems.starts_with(&format!("tracing.{key}")), "{keys}: {problems}");
            assert!(!problems.contains("s3cret"), "{problems}");
        }
    }

    #[test]
    fn header_values_are_hidden_in_debug_output() {
        let toml = "[tracing]\nendpoint = 'http://localhost'\nheaders_file = 'headers'";
        let config = read(toml, "Api-Key: s3cret\n\n").0.unwrap();
        assert_eq!(config.headers["api-key"], "s3cret");
        assert!(!format!("{config:?}").contains("s3cret"));
    }
}
