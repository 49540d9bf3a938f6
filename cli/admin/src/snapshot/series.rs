//! Names the snapshots in a directory by their time, and prunes the oldest.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

const PREFIX: &str = "boss-";
const SUFFIX: &str = ".snapshot";
/// The number of digits in the date and the time of a timestamp such as 20261224T131500Z.
const DIGITS: [usize; 2] = [8, 6];

/// Returns the path for a snapshot taken at this time. Names sort chronologically.
pub(super) fn file(dir: &Path, rfc3339: &str) -> PathBuf {
    let seconds = rfc3339.split(['.', 'Z', '+']).next().unwrap_or_default();
    let time: String = seconds.chars().filter(|c| !matches!(c, '-' | ':')).collect();
    dir.join(format!("{PREFIX}{time}Z{SUFFIX}"))
}

/// Deletes all but the newest `count` snapshots and returns the deleted paths. Files with other
/// names are left alone.
pub(super) fn keep_newest(dir: &Path, count: usize) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| is_snapshot_name(name)).collect();
    names.sort();
    let deleted: Vec<PathBuf> =
        names.iter().rev().skip(count).rev().map(|name| dir.join(name)).collect();
    deleted.iter().try_for_each(fs::remove_file)?;
    Ok(deleted)
}

fn is_snapshot_name(name: &str) -> bool {
    let time = name.strip_prefix(PREFIX).and_then(|name| name.strip_suffix(SUFFIX));
    let Some((day, clock)) = time.and_then(|time| time.strip_suffix('Z')?.split_once('T')) else {
        return false;
    };
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    [day.len(), clock.len()] == DIGITS && are_digits(day) && are_digits(clock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_keeps_the_newest_snapshots_and_unrelated_files() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["09", "10", "11"].map(|second| {
            let path = file(dir.path(), &format!("2026-12-24T13:15:{second}Z"));
            fs::write(&path, "x").unwrap();
            path
        });
        assert!(names[1].ends_with("boss-20261224T131510Z.snapshot"), "{names:?}");
        let foreign =
            ["today.snapshot", "boss-latest.snapshot", "boss-20261224T131509Z.snapshot.gz"];
        foreign.iter().for_each(|name| fs::write(dir.path().join(name), "x").unwrap());
        assert_eq!(keep_newest(dir.path(), 2).unwrap(), names[..1]);
        assert_eq!(keep_newest(dir.path(), 2).unwrap(), Vec::<PathBuf>::new());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2 + foreign.len());
    }
}
