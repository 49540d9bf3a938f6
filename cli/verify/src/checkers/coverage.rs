//! Checks that a run exercised the cluster enough to be meaningful: enough operations and writes
//! completed before, during and after its faults, every fault took effect, and unaffected servers
//! kept serving. Otherwise even a valid history proves nothing.
//!
//! Availability during a fault is required only while a majority of the servers is unaffected, as
//! recorded by [`FaultOutcome::Spared`], and for longer than any election: on a busy host,
//! replacing a killed leader can take as long as the fault. It is never required after a fault that
//! leaves a server slow, partitioned in one direction, with a wrong clock or out of space, because
//! that server may remain the leader. The nemesis records no unaffected majority from then on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::Verdict;
use crate::history::{DISK_FULL_PREFIX, Event, EventData, FaultOutcome, Process};

/// If the target requires at least this many responses per phase, each phase must also include an
/// acknowledged write, since clients write as often as they read.
const RESPONSES_REQUIRING_A_WRITE: usize = 10;
/// How long an unaffected majority may take to accept writes again on two busy cores. It covers an
/// election and the clients' three-second timeout for an unresponsive server.
const OUTAGE_MAX: Duration = Duration::from_secs(10);
/// With fewer write attempts than this, a gap is due to the clients' low rate and is not an outage.
const ATTEMPTS_MIN: usize = 10;

/// The minimum coverage that a run must reach.
#[derive(Debug, Clone, Copy)]
pub struct CoverageTarget {
    /// The completed operations required before, during and after the faults. Unless this is very
    /// small, each phase must include a successful write.
    pub responses_per_phase: usize,
    /// The number of faults that must take effect.
    pub faults: usize,
}

/// The coverage that a run reached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Responses before the first fault.
    pub before: usize,
    /// Responses while a fault was active.
    pub during: usize,
    /// Responses between one fault and the next.
    pub between: usize,
    /// Responses after the last fault was healed.
    pub after: usize,
    /// Acknowledged writes in each of these four phases, excluding writes that overlapped the start
    /// or end of a fault.
    pub written: [usize; 4],
    /// The longest time in which clients attempted writes and none was acknowledged, although a
    /// majority of the servers was unaffected.
    pub longest_outage: Duration,
    /// Operations of unknown outcome.
    pub unknown: usize,
    /// Operations that definitely had no effect.
    pub failed: usize,
    /// The failed operations that were writes rejected because the servers' disks were full.
    pub out_of_space: usize,
    /// Faults that took effect.
    pub faults: usize,
    /// Faults that were skipped or whose effect is unclear.
    pub unconfirmed_faults: usize,
    /// The first unconfirmed fault, with the reason.
    pub first_unconfirmed_fault: Option<String>,
}

/// Computes the coverage of a history.
#[must_use]
pub fn count(events: &[Event]) -> Coverage {
    let is_fault = |event: &&Event| matches!(&event.what, EventData::Fault { outcome, .. } if *outcome != FaultOutcome::Spared);
    let mut counter =
        Counter { faults: events.iter().filter(is_fault).count(), ..Counter::default() };
    events.iter().for_each(|event| counter.record(event));
    counter.coverage
}

/// The state of a scan through a history.
#[derive(Default)]
struct Counter<'a> {
    /// The total number of fault events. `faults_seen` counts those scanned so far.
    faults: usize,
    faults_seen: usize,
    /// The faults that have started and are not healed yet.
    active: BTreeSet<&'a str>,
    /// The value of `faults_seen` when each client sent its latest request.
    requested_at: BTreeMap<Process, usize>,
    /// While a majority is unaffected: the time in nanoseconds since which no write was
    /// acknowledged, and the number of attempts since.
    write_gap: Option<(u64, usize)>,
    coverage: Coverage,
}

impl<'a> Counter<'a> {
    fn record(&mut self, event: &'a Event) {
        match &event.what {
            EventData::Invoke { .. } | EventData::Call { .. } => {
                self.requested_at.insert(event.process, self.faults_seen);
                if let Some((_, attempts)) = &mut self.write_gap {
                    *attempts += usize::from(event.what.starts_write());
                }
            }
            EventData::Ok { .. } | EventData::Reply { .. } => self.record_response(event),
            EventData::Info { .. } => self.coverage.unknown += 1,
            EventData::Fail { why } => {
                self.coverage.failed += 1;
                self.coverage.out_of_space += usize::from(why.starts_with(DISK_FULL_PREFIX));
            }
            EventData::Fault { name, outcome, hosts } => {
                self.record_fault(event.at_ns, name, *outcome, hosts)
            }
        }
    }

    fn record_response(&mut self, event: &Event) {
        let is_write = event.what.is_acknowledged_write();
        // A write that was already in flight when a fault started does not prove that writes work
        // during it.
        let is_within_phase = self.requested_at.get(&event.process) == Some(&self.faults_seen);
        let (responses, written) = self.current_phase();
        *responses += 1;
        *written += usize::from(is_write && is_within_phase);
        if is_write {
            self.record_outage(event.at_ns);
            self.write_gap = self.write_gap.map(|_| (event.at_ns, 0));
        }
    }

    /// Returns the response and write counters of the current phase.
    fn current_phase(&mut self) -> (&mut usize, &mut usize) {
        let [before, during, between, after] = &mut self.coverage.written;
        match self.faults_seen {
            0 => (&mut self.coverage.before, before),
            faults_seen if faults_seen == self.faults => (&mut self.coverage.after, after),
            _ if self.active.is_empty() => (&mut self.coverage.between, between),
            _ => (&mut self.coverage.during, during),
        }
    }

    fn record_fault(&mut self, at_ns: u64, name: &'a str, outcome: FaultOutcome, hosts: &[String]) {
        self.faults_seen += usize::from(outcome != FaultOutcome::Spared);
        match outcome {
            FaultOutcome::Begun => drop(self.active.insert(name)),
            FaultOutcome::Installed => {
                self.active.insert(name);
                self.coverage.faults += 1;
            }
            FaultOutcome::Healed => drop(self.active.remove(name)),
            FaultOutcome::Skipped | FaultOutcome::Unclear => {
                self.coverage.unconfirmed_faults += 1;
                self.coverage.first_unconfirmed_fault.get_or_insert_with(|| name.to_owned());
            }
            FaultOutcome::Spared => {
                self.record_outage(at_ns);
                self.write_gap = (!hosts.is_empty()).then_some((at_ns, 0));
            }
        }
    }

    fn record_outage(&mut self, at_ns: u64) {
        if let Some((since_ns, attempts)) = self.write_gap
            && attempts >= ATTEMPTS_MIN
        {
            let outage = Duration::from_nanos(at_ns.saturating_sub(since_ns));
            self.coverage.longest_outage = self.coverage.longest_outage.max(outage);
        }
    }
}

impl Coverage {
    /// Returns the total number of responses.
    #[must_use]
    pub fn total_responses(&self) -> usize {
        self.before + self.during + self.between + self.after
    }

    /// Like [`Coverage::check`], for a run without faults: only the total over all phases counts.
    #[must_use]
    pub fn check_without_faults(&self, target: CoverageTarget) -> Verdict {
        let required = 3 * target.responses_per_phase;
        let has_writes =
            required < RESPONSES_REQUIRING_A_WRITE || self.written.iter().any(|writes| *writes > 0);
        if self.total_responses() >= required
            && has_writes
            && self.faults + self.unconfirmed_faults == 0
        {
            return Verdict::Valid;
        }
        self.insufficient_verdict(target)
    }

    /// Returns an unknown verdict unless the run reached the target. Responses between faults count
    /// towards the `during` phase, because the cluster may have been unavailable during every
    /// fault.
    #[must_use]
    pub fn check(&self, target: CoverageTarget) -> Verdict {
        if self.longest_outage >= OUTAGE_MAX {
            let seconds = self.longest_outage.as_secs_f32();
            return Verdict::Unknown(format!(
                "no write succeeded for {seconds:.1} s, although a majority of the servers was unaffected"
            ));
        }
        let phases = [self.before, self.during + self.between, self.after];
        let enough = phases.iter().all(|responses| *responses >= target.responses_per_phase);
        let has_writes = target.responses_per_phase < RESPONSES_REQUIRING_A_WRITE
            || self.has_writes_in_each_phase();
        if enough && has_writes && self.faults >= target.faults && self.unconfirmed_faults == 0 {
            return Verdict::Valid;
        }
        self.insufficient_verdict(target)
    }

    fn has_writes_in_each_phase(&self) -> bool {
        let [before, during, between, after] = self.written.map(|writes| writes > 0);
        // A fault may keep the disks of a majority full while it lasts. Reads then continue, and
        // writes rightly fail.
        before && after && (during || between || self.out_of_space > 0)
    }

    fn insufficient_verdict(&self, target: CoverageTarget) -> Verdict {
        let first_unconfirmed_fault = self.first_unconfirmed_fault.as_ref().map_or_else(
            String::new,
            |first_unconfirmed_fault| {
                format!("a fault did not take effect, {first_unconfirmed_fault}; ")
            },
        );
        Verdict::Unknown(format!(
            "{first_unconfirmed_fault}insufficient coverage: {self:?}, required {target:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, RegisterResponse};

    const SECOND: u64 = 1_000_000_000;

    fn events(kinds: impl IntoIterator<Item = EventData>) -> Vec<Event> {
        kinds.into_iter().zip(1..).map(|(what, at_ns)| Event { at_ns, process: 1, what }).collect()
    }

    fn fault(outcome: FaultOutcome) -> EventData {
        EventData::Fault { name: "kill".into(), outcome, hosts: Vec::new() }
    }

    fn invoke() -> EventData {
        EventData::Invoke { key: "k".into(), action: Action::Delete, request: None }
    }

    fn done() -> EventData {
        EventData::Ok { answer: RegisterResponse::Changed { revision: 1 } }
    }

    fn refused() -> EventData {
        EventData::Ok { answer: RegisterResponse::Absent }
    }

    #[test]
    fn responses_are_counted_per_phase_and_each_phase_needs_enough() {
        let installed = fault(FaultOutcome::Installed);
        let healed = fault(FaultOutcome::Healed);
        let coverage =
            count(&events([refused(), refused(), installed, refused(), healed, refused()]));
        assert_eq!(
            (coverage.before, coverage.during, coverage.after, coverage.faults),
            (2, 1, 1, 1)
        );
        assert!(coverage.check(CoverageTarget { responses_per_phase: 1, faults: 1 }).is_valid());
        assert!(!coverage.check(CoverageTarget { responses_per_phase: 2, faults: 1 }).is_valid());
        assert!(!coverage.check(CoverageTarget { responses_per_phase: 1, faults: 2 }).is_valid());
    }

    #[test]
    fn responses_between_two_faults_do_not_count_as_during_either() {
        let pause = |outcome| EventData::Fault { name: "pause".into(), outcome, hosts: Vec::new() };
        let installed = fault(FaultOutcome::Installed);
        let healed = fault(FaultOutcome::Healed);
        let overlapping =
            [installed.clone(), pause(FaultOutcome::Begun), healed.clone(), invoke(), done()];
        let later = [
            pause(FaultOutcome::Healed),
            invoke(),
            done(),
            invoke(),
            done(),
            installed,
            healed,
            refused(),
        ];
        let coverage = count(&events(overlapping.into_iter().chain(later)));
        assert_eq!(
            (coverage.before, coverage.during, coverage.between, coverage.after),
            (0, 1, 2, 1)
        );
        assert_eq!((coverage.written, coverage.total_responses()), ([0, 1, 2, 0], 4));
    }

    /// Returns ten rejected operations followed by a write with this outcome.
    fn phase(end: EventData) -> Vec<EventData> {
        (0..10).flat_map(|_| [invoke(), refused()]).chain([invoke(), end]).collect()
    }

    fn verdict_of(ends: [EventData; 3]) -> Verdict {
        let [before, during, after] = ends.map(phase);
        let installed = vec![fault(FaultOutcome::Installed)];
        let healed = vec![fault(FaultOutcome::Healed)];
        let kinds = [before, installed, during, healed, after].concat();
        count(&events(kinds)).check(CoverageTarget { responses_per_phase: 10, faults: 1 })
    }

    #[test]
    fn a_cluster_that_responds_but_accepts_no_write_proves_nothing() {
        assert!(verdict_of([done(), done(), done()]).is_valid());
        assert!(!verdict_of([refused(), done(), done()]).is_valid());
        assert!(!verdict_of([done(), refused(), done()]).is_valid());
        assert!(!verdict_of([done(), done(), refused()]).is_valid());
        let without_faults = |end| count(&events([phase(refused()), phase(end)].concat()));
        let target = CoverageTarget { responses_per_phase: 4, faults: 0 };
        assert!(without_faults(done()).check_without_faults(target).is_valid());
        assert!(!without_faults(refused()).check_without_faults(target).is_valid());
    }

    #[test]
    fn full_disks_excuse_failed_writes_only_while_the_fault_lasts() {
        let full =
            || EventData::Fail { why: format!("{DISK_FULL_PREFIX}the disks of 1 and 2 are full") };
        assert!(verdict_of([done(), full(), done()]).is_valid());
        assert!(!verdict_of([done(), full(), full()]).is_valid());
    }

    #[test]
    fn a_write_in_flight_when_a_fault_starts_counts_for_no_phase() {
        let coverage =
            count(&events([invoke(), fault(FaultOutcome::Installed), done(), invoke(), done()]));
        assert_eq!((coverage.after, coverage.written), (2, [0, 0, 0, 1]));
    }

    #[test]
    fn the_first_fault_without_effect_is_named_with_its_reason() {
        let unclear = EventData::Fault {
            name: "pause a: it answers".into(),
            outcome: FaultOutcome::Unclear,
            hosts: Vec::new(),
        };
        let coverage = count(&events([unclear, fault(FaultOutcome::Skipped)]));
        assert_eq!(coverage.unconfirmed_faults, 2);
        match coverage.check(CoverageTarget { responses_per_phase: 0, faults: 0 }) {
            Verdict::Unknown(why) => {
                assert!(
                    why.starts_with("a fault did not take effect, pause a: it answers; "),
                    "{why}"
                )
            }
            other => panic!("{other:?}"),
        }
    }

    fn spared(hosts: &[&str]) -> EventData {
        let hosts = hosts.iter().map(ToString::to_string).collect();
        EventData::Fault {
            name: "a majority is unaffected".into(),
            outcome: FaultOutcome::Spared,
            hosts,
        }
    }

    /// Returns a history in which each client sends a write at 2 s, and the first response comes
    /// `delay_seconds` seconds later.
    fn outage(clients: u64, delay_seconds: u64) -> Vec<Event> {
        let event = |seconds: u64, process, what| Event { at_ns: seconds * SECOND, process, what };
        let invocations = (1..=clients).map(|process| event(2, process, invoke()));
        let later = [event(2 + delay_seconds, 1, done()), event(60, 0, spared(&[]))];
        [event(1, 0, spared(&["b", "c"]))].into_iter().chain(invocations).chain(later).collect()
    }

    #[test]
    fn a_long_outage_of_an_unaffected_majority_is_detected() {
        let verdict = |events: &[Event]| {
            count(events).check(CoverageTarget { responses_per_phase: 0, faults: 0 })
        };
        assert_eq!(verdict(&outage(20, 8)), Verdict::Valid);
        let why =
            "no write succeeded for 12.0 s, although a majority of the servers was unaffected";
        assert_eq!(verdict(&outage(20, 11)), Verdict::Unknown(why.to_owned()));
        assert_eq!(verdict(&outage(2, 11)), Verdict::Valid, "too few writes were attempted");
        // The gap counts only while a majority is unaffected.
        let history_with = |hosts: &[&str]| {
            [vec![Event { at_ns: 0, process: 0, what: spared(hosts) }], outage(20, 11)].concat()
        };
        let without_the_first = |mut events: Vec<Event>| {
            events.remove(1);
            events
        };
        assert_eq!(verdict(&without_the_first(history_with(&[]))), Verdict::Valid);
        assert!(!verdict(&without_the_first(history_with(&["a", "b"]))).is_valid());
    }
}
