//! Compares the report of a sandbox with the model. Pure.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{
    fault::{Fault, Guarantee},
    model::{Answer, CLAIM, Contents, Files},
};

/// What `probe.py report` prints.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Report {
    pub(super) files: Files,
    pub(super) programs: BTreeMap<String, Answer>,
    tmpfs_bytes: u64,
    /// The memory of the container's cgroup, if the container can read it.
    charged_bytes: Option<u64>,
}

/// Checks a report against a sandbox's contents and all files that it must see.
pub(super) fn check(contents: &Contents, files: &Files, report: &Report) -> Result<(), Fault> {
    check_programs(contents, report)?;
    check_files(files, &report.files, |path| contents.is_partial && !path.starts_with(CLAIM))?;
    match report.charged_bytes.filter(|_| !contents.has_inherited_memory) {
        Some(charged) if charged < report.tmpfs_bytes => Err(Guarantee::UsageIsCounted.violated(
            "files in memory do not count toward their pod",
            format!("{} bytes in the tmpfs, {charged} in the cgroup", report.tmpfs_bytes),
        )),
        _ => Ok(()),
    }
}

/// Checks that exactly the expected files exist, apart from those for which `may_exist` holds.
pub(super) fn check_files(
    expected: &Files,
    actual: &Files,
    may_exist: impl Fn(&str) -> bool,
) -> Result<(), Fault> {
    let mut paths = expected.keys().chain(actual.keys().filter(|path| !may_exist(path)));
    let Some(path) = paths.find(|path| expected.get(*path) != actual.get(*path)) else {
        return Ok(());
    };
    let (expected, actual) = (expected.get(path), actual.get(path));
    let problem = match (expected, actual) {
        (_, None) => "is missing",
        (None, _) => "should not exist",
        _ => "has other content",
    };
    let directory = path.split('/').nth(1).unwrap_or_default();
    Err(Guarantee::NoSilentLoss.violated(
        format!("a file in /{directory} {problem}"),
        format!("{path} is {actual:?}, not {expected:?}"),
    ))
}

fn check_programs(contents: &Contents, report: &Report) -> Result<(), Fault> {
    let Some(expected) = &contents.programs else {
        let old = report.programs.iter().find(|(name, _)| *name != "counter");
        return old.map_or(Ok(()), |(name, _)| {
            Err(Guarantee::DoesWhatItSays.violated("a new container has old processes", name))
        });
    };
    for (name, last) in expected {
        let is_excused = name == "sqlite" && contents.was_warned_of_inodes;
        let lost = |problem: &str, detail| {
            Guarantee::NoSilentLoss.violated(format!("the program {name} {problem}"), detail)
        };
        let Some(answer) = report.programs.get(name) else {
            if is_excused {
                continue;
            }
            return Err(lost("has ended", format!("it was {last:?}")));
        };
        let change = format!("{last:?} became {answer:?}");
        if answer.token != last.token {
            return Err(Guarantee::NothingRunsTwice.violated("a program has started again", change));
        }
        if answer.count <= last.count {
            return Err(lost("has older memory", change));
        }
        let may_end_early = name == "sleeper" && contents.was_restored;
        if !answer.problem.is_empty() && !is_excused && !may_end_early {
            return Err(lost("fails its check", answer.problem.clone()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(paths: &[(&str, &str)]) -> Files {
        paths.iter().map(|(path, token)| ((*path).to_owned(), (*token).to_owned())).collect()
    }

    fn sqlite(token: &str, count: u64, problem: &str) -> BTreeMap<String, Answer> {
        let answer = Answer { token: token.to_owned(), count, problem: problem.to_owned() };
        [("sqlite".to_owned(), answer)].into()
    }

    fn summary(contents: &Contents, expected: &Files, report: &Report) -> String {
        check(contents, expected, report).err().map(|fault| fault.summary).unwrap_or_default()
    }

    #[test]
    fn missing_stale_and_revived_files_are_faults() {
        let expected = files(&[("/work/a", "new")]);
        for (actual, problem) in [
            (&[("/work/a", "new")][..], ""),
            (&[], "a file in /work is missing"),
            (&[("/work/a", "old")], "a file in /work has other content"),
            (&[("/work/a", "new"), ("/data/b", "old")], "a file in /data should not exist"),
        ] {
            let report = Report { files: files(actual), ..Report::default() };
            assert_eq!(summary(&Contents::default(), &expected, &report), problem);
        }
    }

    #[test]
    fn a_reported_loss_excuses_no_file_of_a_claim() {
        let contents = Contents { is_partial: true, ..Contents::default() };
        let report = |path| Report { files: files(&[(path, "old")]), ..Report::default() };
        assert_eq!(summary(&contents, &Files::new(), &report("/work/a")), "");
        assert_ne!(summary(&contents, &Files::new(), &report("/data/a")), "");
    }

    #[test]
    fn a_program_keeps_its_memory_and_passes_its_check_unless_its_owner_was_warned() {
        let contents = Contents { programs: Some(sqlite("a", 5, "")), ..Contents::default() };
        let warned = Contents { was_warned_of_inodes: true, ..contents.clone() };
        for (contents, programs, problem) in [
            (&contents, sqlite("a", 6, ""), ""),
            (&contents, sqlite("a", 4, ""), "the program sqlite has older memory"),
            (&contents, sqlite("b", 1, ""), "a program has started again"),
            (&contents, sqlite("a", 6, "no rows"), "the program sqlite fails its check"),
            (&contents, BTreeMap::new(), "the program sqlite has ended"),
            (&warned, sqlite("a", 6, "no rows"), ""),
        ] {
            let report = Report { programs, ..Report::default() };
            assert_eq!(summary(contents, &Files::new(), &report), problem);
        }
    }
}
