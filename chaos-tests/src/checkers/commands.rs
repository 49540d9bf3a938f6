//! Checks that a command with an ID runs at most once, and that every reader gets its whole output.

use std::collections::BTreeSet;

use super::{Verdict, violation};

/// The guarantee that [`check_runs`] verifies.
pub const RUNS_ONCE: &str = "a command with an id runs at most once";
/// The guarantee that [`check_output`] verifies.
pub const NO_GAP: &str = "the output of a command has no gap";

/// The output that one client read from a command, from start to end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandOutput {
    /// The command's ID.
    pub id: String,
    /// The standard output that was read.
    pub stdout: String,
    /// The standard error that was read.
    pub stderr: String,
    /// The number of times that the reader reconnected.
    pub reconnects: usize,
}

/// Checks that no command ran twice. `runs` has a command's ID once for each run, as recorded by
/// the command itself.
#[must_use]
pub fn check_runs(outputs: &[CommandOutput], runs: &[String]) -> Verdict {
    let mut started = BTreeSet::new();
    if let Some(duplicate) = runs.iter().find(|id| !started.insert(*id)) {
        return violation(format!("command {duplicate} ran twice"));
    }
    if let Some(CommandOutput { id, .. }) =
        outputs.iter().find(|reading| !started.contains(&reading.id))
    {
        return violation(format!("command {id} was reported as finished, and never ran"));
    }
    if outputs.len() > started.len() {
        Verdict::Valid
    } else {
        Verdict::Unknown("no command was started a second time".to_owned())
    }
}

/// Checks that both streams of every output equal `expected`. The verdict is unknown unless a
/// reader lost its connection.
#[must_use]
pub fn check_output(outputs: &[CommandOutput], expected: &str) -> Verdict {
    for CommandOutput { id, stdout, stderr, .. } in outputs {
        for (stream, read) in [("output", stdout), ("error", stderr)] {
            if read != expected {
                let offset = read.bytes().zip(expected.bytes()).take_while(|(a, b)| a == b).count();
                return violation(format!(
                    "a reader of command {id} got {} of {} bytes of standard {stream}, wrong from byte {offset}",
                    read.len(),
                    expected.len()
                ));
            }
        }
    }
    if outputs.iter().any(|reading| reading.reconnects > 0) {
        Verdict::Valid
    } else {
        Verdict::Unknown("no reader lost its connection".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_output(stdout: &str, reconnects: usize) -> CommandOutput {
        CommandOutput { id: "a".into(), stdout: stdout.into(), stderr: "123".into(), reconnects }
    }

    #[test]
    fn a_second_run_and_any_difference_in_the_output_are_found() {
        let good = [command_output("123", 0), command_output("123", 1)];
        assert!(
            check_runs(&good, &["a".into()]).is_valid() && check_output(&good, "123").is_valid()
        );
        for runs in [&["a".to_owned(), "a".to_owned()][..], &[]] {
            assert!(matches!(check_runs(&good, runs), Verdict::Invalid(_)), "{runs:?}");
        }
        for read in ["13", "1223", "132", "12"] {
            assert!(
                matches!(check_output(&[command_output(read, 1)], "123"), Verdict::Invalid(_)),
                "{read}"
            );
        }
        assert!(matches!(check_runs(&good[..1], &["a".into()]), Verdict::Unknown(_)));
        assert!(matches!(check_output(&good[..1], "123"), Verdict::Unknown(_)));
    }
}
