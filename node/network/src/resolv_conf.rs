//! The file resolv.conf: the host's, and those written for containers.

use std::{fmt::Write, fs, time::Duration};

/// The default of the C libraries.
const TIMEOUT_SECONDS_DEFAULT: u64 = 5;
const TIMEOUT_SECONDS_MAX: u64 = 30;

/// The contents of a resolv.conf. Several search lists are merged, since resolvers use only the
/// last one.
#[derive(Debug, Clone, Default)]
pub struct ResolvConf {
    /// The `nameserver` addresses.
    pub servers: Vec<String>,
    /// The search domains.
    pub domains: Vec<String>,
    /// The options, each as `name` or `name:value`.
    options: Vec<String>,
}

impl ResolvConf {
    /// Reads the host's file. It is not cached: a host that moves to another network rewrites it.
    pub fn from_host() -> Self {
        Self::parse_host_file(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
    }

    /// Parses the host's file. Omits the root domain, which systemd-resolved writes and older musl
    /// cannot handle.
    pub fn parse_host_file(text: &str) -> Self {
        let mut conf = Self::default();
        conf.add(text);
        let domains =
            conf.domains.iter().map(|domain| domain.trim_end_matches('.').to_ascii_lowercase());
        conf.domains = domains.filter(|domain| !domain.is_empty()).collect();
        conf
    }

    /// Merges the lines of a resolv.conf into this one.
    pub fn add(&mut self, text: &str) {
        for line in text.lines() {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = line.split_ascii_whitespace().map(str::to_owned);
            match words.next().as_deref() {
                Some("nameserver") => self.servers.extend(words.take(1)),
                Some("search" | "domain") => self.domains.extend(words),
                Some("options") => words.for_each(|option| self.set_option(option)),
                _ => {}
            }
        }
    }

    /// Sets an option, replacing any earlier value.
    pub fn set_option(&mut self, option: String) {
        let name = |option: &str| option.split(':').next().map(str::to_owned);
        self.options.retain(|other| name(other) != name(&option));
        self.options.push(option);
    }

    /// How long a resolver waits for a response before it retries.
    pub(super) fn timeout(&self) -> Duration {
        let configured =
            self.options.iter().find_map(|option| option.strip_prefix("timeout:")?.parse().ok());
        Duration::from_secs(
            configured.unwrap_or(TIMEOUT_SECONDS_DEFAULT).clamp(1, TIMEOUT_SECONDS_MAX),
        )
    }

    /// Renders the file.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for server in &self.servers {
            let _ = writeln!(text, "nameserver {server}");
        }
        for (word, list) in [("search", &self.domains), ("options", &self.options)] {
            if !list.is_empty() {
                let _ = writeln!(text, "{word} {}", list.join(" "));
            }
        }
        text
    }
}
