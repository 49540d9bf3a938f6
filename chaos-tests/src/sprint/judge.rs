//! All judges of a sprint, each promise by its own. Pure.

use boss_verify::run::ENOUGH;

use super::{Bindings, Closing, Judged, Options, Work};
use crate::{
    checkers::{
        self, Verdict, anew,
        bindings::Bound,
        coverage::{self, Coverage},
        journals::Execution,
        judged::{self, Watched},
        retold,
    },
    history::{self, Call, Called, Event, FaultOutcome, What},
    nemesis::{
        Family, Step,
        run::{UNMET, title},
    },
    sample::Sample,
};

/// Answers before, during and after the faults; fewer say nothing.
pub(super) const ANSWERED_EACH: usize = 30;

/// What a sprint has seen.
#[derive(Debug, Clone)]
pub struct Seen {
    /// The history.
    pub events: Vec<Event>,
    /// What servers said of themselves.
    pub samples: Vec<Sample>,
    /// The faults that were planned.
    pub steps: Vec<Step>,
    /// What watches of registers told.
    pub watched: Watched,
    /// What a watch of pods told.
    pub bound: Bindings,
    /// What agents wrote down of sandboxes.
    pub executions: Vec<Execution>,
    /// At the end.
    pub closing: Closing,
}

impl Seen {
    /// How many operations were answered.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.events
            .iter()
            .filter(|event| matches!(event.what, What::Ok { .. } | What::Reply { .. }))
            .count()
    }
}

/// The judgement of everything.
#[must_use]
pub(super) fn all(options: &Options, seen: &Seen) -> Vec<Judged> {
    let mut judged = judged::of_clients(&seen.events, &seen.watched);
    let mut say = |promise, verdict| judged.push(Judged { promise, verdict });
    let whole = seen.watched.whole.first().and_then(|first| anew::complete(first).ok());
    say(
        "each server tells the whole history once more",
        retold::check(whole.as_deref(), &seen.closing.retold),
    );
    say("a term has one leader", checkers::terms::check(&seen.samples));
    say("what is committed is committed once", checkers::entries::check(&seen.closing.entries));
    let states = checkers::states::check(&seen.closing.states, options.servers);
    // Bits that are wrong in what was written last look like a torn write, and a vote may go with it. Elsewhere they may make
    // the store behind the registry panic, or leave a server with another state until it takes the others'.
    if options.families.contains(&Family::DiskFlip) {
        say("equal states at equal indexes", states);
    } else {
        say(
            "equal states at equal indexes",
            states.and(checkers::states::never_differed(&seen.samples)),
        );
        say(
            "a server never goes back to an earlier term",
            checkers::terms::never_back(&seen.samples),
        );
        say("nothing panics", checkers::panics::check(&seen.closing.panics));
    }
    if options.nodes > 0 {
        say("a pod is bound once", bound_once(&seen.events, &seen.bound));
        say("no pod is lost, doubled or left behind", checkers::pods::check(&seen.closing.pods));
        if options.work.contains(&Work::Pods) {
            say("a pod has one sandbox at a time", checkers::journals::check(&seen.executions));
        }
    }
    if options.work.contains(&Work::Backup) {
        let nothing = || Verdict::Unknown("nothing was restored".to_owned());
        let verdict = seen
            .closing
            .restored
            .as_ref()
            .map(|restored| checkers::restored::check(&seen.events, restored));
        say("a restored cluster has the state of its snapshot", verdict.unwrap_or_else(nothing));
    }
    if options.work.contains(&Work::Compaction) {
        let nothing =
            || Verdict::Unknown("nobody watched from around the last compaction".to_owned());
        say(
            "a watch is complete, or says that it is not",
            seen.closing.compacted.clone().unwrap_or_else(nothing),
        );
    }
    say("nothing grows", checkers::growth::check(&seen.samples));
    say("everything comes back", back(&seen.closing));
    say(ENOUGH, coverage(options, seen));
    judged.extend(seen.closing.containers.iter().cloned());
    judged
}

/// Unknown when the watch did not come as far as the pod that was created last: it told nothing, or stood still.
fn bound_once(events: &[Event], told: &[Bound]) -> Verdict {
    let calls = history::calls(events).unwrap_or_default();
    let runs = calls.iter().filter(|called| matches!(called.call, Call::Run { .. }));
    let created = runs.filter_map(Called::revision).max();
    let seen = told.iter().map(|bound| bound.revision).max();
    let verdict = checkers::bindings::check(told);
    if created <= seen {
        return verdict;
    }
    verdict.and(Verdict::Unknown(format!(
        "a pod was created at {created:?}, and the watch of pods came to {seen:?}"
    )))
}

fn coverage(options: &Options, seen: &Seen) -> Verdict {
    if options.families.is_empty() {
        return Verdict::Valid;
    }
    // What nobody came by was no fault: neither one that took hold, nor one that failed to.
    let met = |faults: usize| faults.saturating_sub(seen.closing.unmet);
    if met(seen.steps.len()) == 0 {
        return Verdict::Unknown("there was no fault that anybody came by".to_owned());
    }
    let counted = coverage::count(&seen.events);
    let wanted =
        coverage::Wanted { answered_each: options.answered_each(), faults: met(seen.steps.len()) };
    Coverage { faults: met(counted.faults), ..counted }.judge(wanted)
}

/// The kinds of the faults that took hold, one for each.
#[must_use]
pub(super) fn in_force(steps: &[Step], events: &[Event]) -> Vec<Family> {
    let is_told = |wanted: &str, was: FaultOutcome| {
        events.iter().any(|event| match &event.what {
            What::Fault { name, outcome, .. } => name == wanted && *outcome == was,
            _ => false,
        })
    };
    let took_hold = |(number, step): &(usize, &Step)| {
        let title = title(*number, &step.fault);
        is_told(&title, FaultOutcome::Installed)
            && !is_told(&format!("{title}: {UNMET}"), FaultOutcome::Healed)
    };
    steps.iter().enumerate().filter(took_hold).map(|(_, step)| Family::of(&step.fault)).collect()
}

fn back(closing: &Closing) -> Verdict {
    match &closing.problems[..] {
        [] => Verdict::Valid,
        problems => checkers::broken(problems.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::Reply,
        nemesis::{DiskFault, Fault, Target},
    };

    #[test]
    fn only_what_was_installed_and_met_by_somebody_took_hold() {
        let step = |fault| Step { at_ms: 0, until_ms: 1, fault };
        let flip = Fault::Disk(DiskFault::Flip(1), Target::One(1));
        let steps = [Fault::Kill(Target::All), flip.clone(), flip, Fault::Transfer].map(step);
        let names: Vec<String> =
            (0..).zip(&steps).map(|(number, step)| title(number, &step.fault)).collect();
        let fault = |name: &str, outcome| {
            let what = What::Fault { name: name.to_owned(), outcome, hosts: Vec::new() };
            Event { at_ns: 1, process: 0, what }
        };
        let events = [
            fault(&names[0], FaultOutcome::Installed),
            fault(&names[1], FaultOutcome::Installed),
            fault(&names[2], FaultOutcome::Installed),
            fault(&format!("{}: {UNMET}", names[1]), FaultOutcome::Healed),
            fault(&format!("{}: nobody leads", names[3]), FaultOutcome::Skipped),
        ];
        assert_eq!(in_force(&steps, &events), [Family::Kill, Family::DiskFlip]);
    }

    #[test]
    fn pods_are_known_to_be_bound_once_only_when_the_watch_has_told_of_the_last_of_them() {
        let event = |at_ns, what| Event { at_ns, process: 1, what };
        let events = [
            event(1, What::Call { call: Call::Run { name: "a".into() }, request: None }),
            event(2, What::Reply { reply: Reply::Done { revision: 7 } }),
        ];
        let bound = |node: &str, revision| Bound {
            uid: "u".into(),
            name: "a".into(),
            node: node.into(),
            revision,
        };
        assert!(bound_once(&[], &[]).is_valid(), "there was no pod");
        assert!(bound_once(&events, &[bound("n1", 7)]).is_valid());
        assert!(matches!(bound_once(&events, &[]), Verdict::Unknown(_)));
        assert!(matches!(bound_once(&events, &[bound("n1", 6)]), Verdict::Unknown(_)));
        assert!(matches!(
            bound_once(&events, &[bound("n1", 5), bound("n2", 6)]),
            Verdict::Invalid(_)
        ));
    }
}
