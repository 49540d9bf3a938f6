//! The `[audit]` section of the configuration.

use std::path::{Path, PathBuf};

use boss_base::{
    config::{Problems, Section},
    journal::Limits,
};
use boss_proto::kind::Kind;
use boss_server_access::audit::{Level, Settings, WhenFull};

/// The default file size. It is small because only full files are compressed.
const FILE_MIB_DEFAULT: u64 = 16;
const FILE_MIB_MAX: u64 = 4 << 10;
const FILES_MAX: u64 = 10_000;
/// The default total size of all files on disk, compressed or not.
const TOTAL_MIB_DEFAULT: u64 = 1 << 10;
const TOTAL_MIB_MAX: u64 = 1 << 30;
/// The total must hold both uncompressed files: the current one and the previous one.
const FILES_IN_TOTAL_MIN: u64 = 2;
/// If only the file size is set, the default total holds at least this many files.
const FILES_IN_TOTAL_DEFAULT: u64 = 16;

/// Reads the section. By default, the metadata of writes and rejections is recorded in the data
/// directory, and records are dropped if the disk is full.
pub(super) fn read(
    root: &mut Section,
    config_dir: &Path,
    data_dir: Option<&PathBuf>,
    problems: &mut Problems,
) -> Settings {
    let mut audit = root.section("audit", problems);
    let read_text =
        |audit: &mut Section, key: &str, problems: &mut Problems| audit.text(key, problems);
    let level = read_text(&mut audit, "level", problems);
    let when_full = read_text(&mut audit, "when_full", problems);
    let directory = read_text(&mut audit, "dir", problems).map(|text| config_dir.join(text));
    let reads = audit.flag("reads", problems).unwrap_or(false);
    let redact = audit.texts("redact", problems);
    let file_mib =
        number_in_range(&mut audit, "file_mib", FILE_MIB_DEFAULT, FILE_MIB_MAX, problems);
    let files_max = number_in_range(&mut audit, "files", FILES_MAX, FILES_MAX, problems);
    let total_default = TOTAL_MIB_DEFAULT.max(FILES_IN_TOTAL_DEFAULT * file_mib);
    let total_mib =
        number_in_range(&mut audit, "total_mib", total_default, TOTAL_MIB_MAX, problems);
    if total_mib < FILES_IN_TOTAL_MIN * file_mib {
        problems.add(
            "audit.total_mib",
            format!(
                "must be at least {FILES_IN_TOTAL_MIN} x audit.file_mib, {}",
                FILES_IN_TOTAL_MIN * file_mib
            ),
        );
    }
    let limits = Limits {
        file_bytes: file_mib << 20,
        files_max: usize::try_from(files_max).unwrap_or(usize::MAX),
        total_bytes: total_mib << 20,
    };
    audit.finish(problems);
    let default_dir = || data_dir.cloned().unwrap_or_default().join("audit");
    Settings {
        level: parse::<Level>("audit.level", level, problems),
        reads,
        directory: directory.unwrap_or_else(default_dir),
        limits,
        when_full: parse::<WhenFull>("audit.when_full", when_full, problems),
        redact: kinds(redact, problems),
    }
}

fn parse<T: std::str::FromStr<Err = String> + Default>(
    key: &str,
    text: Option<String>,
    problems: &mut Problems,
) -> T {
    text.map(|text| text.parse())
        .transpose()
        .unwrap_or_else(|problem: String| {
            problems.add(key, problem);
            None
        })
        .unwrap_or_default()
}

fn number_in_range(
    section: &mut Section,
    key: &str,
    default: u64,
    max: u64,
    problems: &mut Problems,
) -> u64 {
    match section.number(key, problems) {
        None => default,
        Some(number) if (1..=max).contains(&number) => number,
        Some(other) => {
            problems.add(format!("audit.{key}"), format!("must be 1 to {max}, not {other}"));
            default
        }
    }
}

fn kinds(names: Vec<String>, problems: &mut Problems) -> Vec<Kind> {
    let mut kinds = Vec::new();
    for name in names {
        match name.parse::<Kind>() {
            Ok(kind) => kinds.push(kind),
            Err(error) => problems.add("audit.redact", error.to_string()),
        }
    }
    kinds
}
