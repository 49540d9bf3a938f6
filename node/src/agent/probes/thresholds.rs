//! What the answers to a probe mean together: one that differs may be a slip, only several in a row count. Pure.

use super::checks::Probe;

/// What a probe has found out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// For this reason, the last time.
    Failed(String),
}

/// Counts the answers to one probe.
#[derive(Debug)]
pub(super) struct Judge {
    successes: u32,
    failures: u32,
    /// What the latest answer alone would mean.
    latest: Option<Verdict>,
    in_a_row: u32,
    /// What was said last.
    has_passed: Option<bool>,
}

impl Judge {
    /// For a probe that has not been asked yet.
    pub(super) fn new(probe: &Probe) -> Self {
        let Probe { successes, failures, .. } = *probe;
        Self { successes, failures, latest: None, in_a_row: 0, has_passed: None }
    }

    /// Takes an answer, and says what is new after it.
    pub(super) fn hear(&mut self, answer: Verdict) -> Option<Verdict> {
        let passes = answer == Verdict::Passed;
        let is_same =
            self.latest.as_ref().is_some_and(|latest| (*latest == Verdict::Passed) == passes);
        self.in_a_row = if is_same { self.in_a_row.saturating_add(1) } else { 1 };
        self.latest = Some(answer.clone());
        let needed = if passes { self.successes } else { self.failures };
        if self.in_a_row < needed || self.has_passed == Some(passes) {
            return None;
        }
        self.has_passed = Some(passes);
        Some(answer)
    }

    /// The latest verdict, if there has been one.
    pub(super) fn has_passed(&self) -> Option<bool> {
        self.has_passed
    }

    /// Why the latest answer was none, if the one before was one.
    pub(super) fn first_failure(&self) -> Option<&str> {
        let Some(Verdict::Failed(why)) = &self.latest else { return None };
        (self.in_a_row == 1).then_some(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` and `-` are answers; what is said after each is the same sign, or a dot.
    #[track_caller]
    fn check(successes: u32, failures: u32, answers: &str, expected: &str) {
        let mut judge = Judge { successes, failures, latest: None, in_a_row: 0, has_passed: None };
        let said = answers.chars().map(|answer| {
            let answer =
                if answer == '+' { Verdict::Passed } else { Verdict::Failed("no".to_owned()) };
            match judge.hear(answer) {
                Some(Verdict::Passed) => '+',
                Some(Verdict::Failed(_)) => '-',
                None => '.',
            }
        });
        assert_eq!(said.collect::<String>(), expected, "{answers}");
    }

    #[test]
    fn only_so_many_answers_in_a_row_count() {
        check(1, 3, "+++", "+..");
        check(1, 3, "+--+---", "+.....-");
        check(2, 1, "++-+-++", ".+-...+");
        check(1, 3, "-----", "..-..");
    }

    #[test]
    fn each_first_failure_is_told_once() {
        let mut judge =
            Judge { successes: 1, failures: 2, latest: None, in_a_row: 0, has_passed: None };
        let mut first = |answer: Result<(), &str>| {
            judge.hear(
                answer.map_or_else(|why| Verdict::Failed(why.to_owned()), |()| Verdict::Passed),
            );
            judge.first_failure().map(str::to_owned)
        };
        let answers = [Err("a"), Err("b"), Ok(()), Err("c")].map(&mut first);
        assert_eq!(answers, [Some("a".to_owned()), None, None, Some("c".to_owned())]);
    }
}
