//! Looks for a deliberate bug with sprints whose clients and judges know nothing of it: seed after seed. Judges nothing.

use std::{io, path::Path};

use super::Known;
use crate::{
    checkers::{Verdict, judged::Judged},
    nemesis::Family,
    sprint::{self, Options, Outcome},
};

/// Runs at most so many sprints with the bug. Gives the one that shows it, with the promise that it broke; with a control
/// only if the same sprint keeps that promise without the bug. `tell` hears of each.
pub fn hunt(
    known: &Known,
    (sprints, has_control): (u64, bool),
    reports: &Path,
    tell: &dyn Fn(&Outcome),
) -> io::Result<Option<(Options, Judged)>> {
    for seed in 1..=sprints {
        let outcome = sprint::run(&options(known, seed), reports, false)?;
        tell(&outcome);
        let Some(judged) = shown(known, outcome.judged) else { continue };
        if has_control {
            let without = Options { bug: None, ..outcome.options.clone() };
            // Elsewhere, or the report of what was found would go.
            let control = sprint::run(&without, &reports.join("without"), false)?;
            tell(&control);
            if !is_kept(judged.promise, &control.judged) {
                continue;
            }
        }
        return Ok(Some((outcome.options, judged)));
    }
    Ok(None)
}

/// The promise that shows the bug: if there is one, a promise that it is to break.
fn shown(known: &Known, judged: Vec<Judged>) -> Option<Judged> {
    let is_broken = |judged: &Judged| matches!(judged.verdict, Verdict::Invalid(_));
    let mut broken: Vec<Judged> = judged
        .into_iter()
        .filter(|judged| is_broken(judged) && known.may_break(judged.promise))
        .collect();
    let expected = broken.iter().position(|judged| known.is_shown_by(judged));
    (!broken.is_empty()).then(|| broken.swap_remove(expected.unwrap_or_default()))
}

fn is_kept(promise: &str, judged: &[Judged]) -> bool {
    judged.iter().any(|judged| judged.promise == promise && judged.verdict.is_valid())
}

/// Those of the seed, with as many servers as the bug needs, whose disks are ours. Kinds of faults that it needs take the
/// place of others: more than usual would hide each other.
fn options(known: &Known, seed: u64) -> Options {
    let drawn = Options::of_seed(seed);
    let mut families = known.faults.to_vec();
    // Servers lie on disks of ours only where these may be broken.
    if !families.iter().any(|family| family.breaks_disks()) {
        families.push(Family::DiskLoss);
    }
    for family in &drawn.families {
        if families.len() < drawn.families.len() && !families.contains(family) {
            families.push(*family);
        }
    }
    Options {
        servers: drawn.servers.max(known.size.0),
        nodes: drawn.nodes.max(known.size.1),
        families,
        bug: Some(known.bugged()),
        ..drawn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        bugs::{ALL, named},
        checkers::broken,
    };

    #[test]
    fn each_sprint_has_the_bug_the_servers_and_faults_that_it_needs_and_disks_of_ours() {
        for known in &ALL {
            for seed in 1..20 {
                let options = options(known, seed);
                assert_eq!(options.bug.map(|bug| bug.name), Some(known.name));
                assert!(
                    options.servers >= known.size.0 && options.nodes >= known.size.1,
                    "{options:?}"
                );
                assert!(options.families.iter().any(|family| family.breaks_disks()), "{options:?}");
                assert!(
                    known.faults.iter().all(|family| options.families.contains(family)),
                    "{options:?}"
                );
                assert_eq!(
                    options.families.len(),
                    Options::of_seed(seed).families.len(),
                    "{options:?}"
                );
            }
        }
    }

    #[test]
    fn a_bug_is_shown_by_what_it_is_to_break_before_anything_else_and_never_by_a_run_that_failed() {
        let stale = named("stale-rights").expect("it is there");
        let bad = |promise| Judged { promise, verdict: broken("no") };
        let expected = stale.promises[0];
        let other = "registers are linearizable";
        let promise = |judged| shown(stale, judged).map(|judged| judged.promise);
        assert_eq!(promise(vec![bad(other), bad(expected)]), Some(expected));
        assert_eq!(promise(vec![bad("everything comes back"), bad(other)]), Some(other));
        let doubtful =
            Judged { promise: expected, verdict: Verdict::Unknown("too little".to_owned()) };
        assert_eq!(
            promise(vec![bad("everything comes back"), bad("nothing grows"), doubtful.clone()]),
            None
        );
        assert!(!is_kept(expected, &[doubtful]) && !is_kept(expected, &[bad(expected)]));
        assert!(is_kept(expected, &[Judged { promise: expected, verdict: Verdict::Valid }]));
    }
}
