//! The `[bucket]` section of server.toml.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::config::{Problems, Section, check_private};
use http::Uri;

use crate::credentials;

/// The location of the bucket, and what the servers store in it.
#[derive(Debug, Clone)]
pub struct Settings {
    pub(crate) endpoint: String,
    pub(crate) name: String,
    pub(crate) region: String,
    pub(crate) credentials: PathBuf,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) timeout: Duration,
    /// The interval between scheduled backups; `None` if they are disabled.
    pub backup_interval: Option<Duration>,
    /// The interval at which snapshots in the bucket are read back; `None` if they never are.
    pub verify_interval: Option<Duration>,
    /// The number of backups to keep.
    pub backups_kept: usize,
    /// Whether pod snapshots and built images without a location are stored in the bucket.
    pub pod_snapshots: bool,
}

impl Settings {
    /// Reads the section, if there is one. Its paths are relative to `dir`.
    pub fn read(root: &mut Section, dir: &Path, problems: &mut Problems) -> Option<Self> {
        if !root.has("bucket") {
            return None;
        }
        let mut section = root.section("bucket", problems);
        let endpoint = section.required_text("endpoint", problems);
        let name = section.required_text("name", problems);
        let region = section.text("region", problems).unwrap_or_else(|| "us-east-1".to_owned());
        let credentials = section.required_text("credentials", problems).map(|path| dir.join(path));
        let ca = section.text("ca", problems).map(|path| dir.join(path));
        let mut number = |key: &str, range: RangeInclusive<u64>, default: u64| {
            let value = section.number(key, problems).unwrap_or(default);
            if !range.contains(&value) {
                let problem = format!("must be {} to {}, not {value}", range.start(), range.end());
                problems.add(section.path(key), problem);
            }
            value
        };
        let timeout = number("timeout_seconds", 1..=3_600, 60);
        let backup_interval = number("backup_interval_seconds", 0..=30 * 86_400, 3_600);
        let verify_interval = number("verify_interval_seconds", 0..=365 * 86_400, 7 * 86_400);
        let backups_kept = number("backups_kept", 1..=1_000, 30);
        let pod_snapshots = section.flag("pod_snapshots", problems).unwrap_or_default();
        section.finish(problems);
        if endpoint.as_deref().is_some_and(|endpoint| !is_endpoint(endpoint)) {
            let problem = "must be a URL without a user or a path, such as https://s3.example.com";
            problems.add("bucket.endpoint", problem);
        }
        for (key, value) in [("bucket.name", name.as_ref()), ("bucket.region", Some(&region))] {
            if value.is_some_and(|value| !crate::repository::is_valid_name(value)) {
                problems.add(key, "may contain only letters, digits, '.', '-' and '_'");
            }
        }
        if let Some(path) = &credentials {
            check_private("bucket.credentials", path, problems);
            if let Err(problem) = credentials::load(path) {
                problems.add("bucket.credentials", problem);
            }
        }
        Some(Self {
            endpoint: endpoint?.trim_end_matches('/').to_owned(),
            name: name?,
            region,
            credentials: credentials?,
            ca,
            timeout: Duration::from_secs(timeout),
            backup_interval: (backup_interval > 0).then(|| Duration::from_secs(backup_interval)),
            verify_interval: (verify_interval > 0).then(|| Duration::from_secs(verify_interval)),
            backups_kept: usize::try_from(backups_kept).ok()?,
            pod_snapshots,
        })
    }

    /// Returns the bucket's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}/{}", self.endpoint, self.name)
    }
}

fn is_endpoint(text: &str) -> bool {
    text.parse::<Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.host().is_some_and(|host| !host.is_empty())
            && url.path() == "/"
            && !text.contains(['@', '?', '#'])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_invalid_key_is_named_and_a_password_in_the_url_is_not_repeated() {
        let text = "[bucket]\nendpoint = 'https://user:hunter2@s3.example.com'\nname = 'a/b'\n\
                    credentials = 'absent'\nbackups_kept = 0";
        let mut problems = Problems::default();
        let mut root = Section::root(text.parse::<toml::Table>().unwrap());
        Settings::read(&mut root, Path::new("/nonexistent"), &mut problems);
        let problems = problems.into_vec();
        let keys: Vec<_> = problems.iter().map(|problem| &*problem.at).collect();
        assert_eq!(
            keys,
            ["bucket.backups_kept", "bucket.endpoint", "bucket.name", "bucket.credentials"]
        );
        assert!(!format!("{problems:?}").contains("hunter2"));
    }
}
